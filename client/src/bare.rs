//! Reads replies and answers that are no JSON objects, such as `Count(u64)`. A server sends them as
//! `{"value":5,"revision":7}`.

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wrapped<'a> {
    /// Absent if it is null, or if the reply is `()`.
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(rename = "revision")]
    _revision: IgnoredAny,
    #[serde(rename = "age_ms")]
    _age_ms: Option<IgnoredAny>,
}

/// Decodes the body, or else the value that it wraps.
pub(crate) fn from_body<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(body).or_else(|error| {
        let value = serde_json::from_slice(body)
            .map(|wrapped: Wrapped<'_>| wrapped.value.map_or("null", RawValue::get));
        // `from_str` would compile the decoder a second time.
        value.and_then(|value| serde_json::from_slice(value.as_bytes())).map_err(|_| error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    struct Count(u64);

    #[test]
    fn a_wrapped_value_is_read_as_its_own_type() {
        assert_eq!(from_body(br#"{"value":5,"revision":7}"#).ok(), Some(Count(5)));
        assert_eq!(from_body(br#"{"value":[1,2],"revision":7,"age_ms":3}"#).ok(), Some(vec![1, 2]));
        assert_eq!(from_body(br#"{"value":null,"revision":7}"#).ok(), Some(None::<Count>));
        assert_eq!(from_body(br#"{"revision":7}"#).ok(), Some(()));
        for other in [r#"{"previous":0,"value":5,"revision":7}"#, r#"{"value":5}"#, r#"{"revision":7}"#] {
            assert!(from_body::<Count>(other.as_bytes()).is_err(), "{other}");
        }
    }
}
