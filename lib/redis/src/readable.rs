//! Bytes that people can read in JSON: a string if they are UTF-8, and otherwise `{"base64":"…"}`.
//! Binary formats get the bytes as they are. Use it with `#[serde(with = "readable")]`.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

#[derive(Serialize, Deserialize)]
#[serde(untagged, deny_unknown_fields, expecting = "expected a string, or an object with the field base64")]
enum Json {
    Text(String),
    Binary { base64: String },
}

/// Writes bytes.
pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    if !serializer.is_human_readable() {
        return serializer.serialize_bytes(bytes);
    }
    match str::from_utf8(bytes) {
        Ok(text) => serializer.serialize_str(text),
        Err(_) => Json::Binary { base64: BASE64_STANDARD.encode(bytes) }.serialize(serializer),
    }
}

/// Reads what [`serialize`] has written. A binary format must be able to lend its input.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    deserialize_with(deserializer, Bytes::copy_from_slice)
}

/// Like [`deserialize`], and returns what `copy` makes of the bytes.
pub(crate) fn deserialize_with<'de, D: Deserializer<'de>, T>(
    deserializer: D,
    copy: impl FnOnce(&[u8]) -> T,
) -> Result<T, D::Error> {
    if !deserializer.is_human_readable() {
        return <&[u8]>::deserialize(deserializer).map(copy);
    }
    match Json::deserialize(deserializer)? {
        Json::Text(text) => Ok(copy(text.as_bytes())),
        Json::Binary { base64 } => match BASE64_STANDARD.decode(base64) {
            Ok(bytes) => Ok(copy(&bytes)),
            Err(error) => Err(D::Error::custom(format_args!("invalid base64 ({error})"))),
        },
    }
}
