//! The binary encoding of records. Only this module calls bincode.
//!
//! Every record starts with a version byte, so that later versions can recognise old records.
//! bincode stores enum variants and fields by position, without names. So new variants must be
//! appended, and the fields of a variant or a struct must never change. The tests of each record
//! type pin its bytes.
//!
//! A later build adds data to a record as *extensions* after the value ([`extend`]). Each has a tag
//! and a length, so that builds which do not know it can skip it.

use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use smallvec::SmallVec;

/// The version byte of all records that this build writes.
pub const RECORD_VERSION: u8 = 1;

/// Why a record cannot be decoded. On disk, this means damage; from a peer, a malformed message.
#[derive(Debug, Clone, thiserror::Error, PartialEq, Eq)]
pub enum CodecError {
    /// The record has no bytes, not even the version.
    #[error("the record is empty")]
    Empty,
    /// The record was written by an unknown version of Quorate.
    #[error("the record has version {0}, but this build reads version {RECORD_VERSION}")]
    Version(u8),
    /// The bytes are not a record of the expected type.
    #[error("the record does not decode: {0}")]
    Malformed(String),
}

const CONFIG: bincode::config::Configuration = bincode::config::standard();

/// Maximum size of a decoded collection, in bytes, so that a malicious length cannot exhaust the
/// memory.
const DECODE_LIMIT: usize = 64 << 20;

/// Encodes a version byte and `value`.
pub fn encode<T: Serialize + ?Sized>(value: &T) -> Vec<u8> {
    let mut out = Vec::with_capacity(64);
    encode_into(value, &mut out);
    out
}

/// Appends a version byte and `value` to `out`.
pub fn encode_into<T: Serialize + ?Sized>(value: &T, out: &mut Vec<u8>) {
    out.push(RECORD_VERSION);
    push_item(value, out);
}

/// The first byte of an extension. It distinguishes extensions from most kinds of garbage.
const EXTENSION: u8 = b'+';

/// Appends an extension to an encoded record. The `tag` identifies its type among the extensions of
/// this kind of record. A changed type needs a new tag.
pub fn extend<T: Serialize + ?Sized>(record: &mut Vec<u8>, tag: u32, value: &T) {
    extend_with(record, tag, |record| push_item(value, record));
}

/// Like [`extend`], with a function that appends the content.
#[doc(hidden)]
#[inline]
pub fn extend_with(record: &mut Vec<u8>, tag: u32, write: impl FnOnce(&mut Vec<u8>)) {
    record.push(EXTENSION);
    push_number(tag.into(), record);
    push_sized(record, write);
}

/// Decodes a whole record, and skips its extensions. The value can borrow from the record.
///
/// # Errors
/// [`CodecError`] if the record is empty, has another version, or is malformed.
pub fn decode<'a, T: Deserialize<'a>>(record: &'a [u8]) -> Result<T, CodecError> {
    let mut rest = body(record)?;
    let value = take(&mut rest)?;
    if !rest.is_empty() {
        each_extension(rest).try_for_each(|extension| extension.map(drop))?;
    }
    Ok(value)
}

/// Decodes a whole record, and its extension with this tag if it has one.
///
/// # Errors
/// As [`decode`].
pub fn decode_extended<'a, T: Deserialize<'a>, E: Deserialize<'a>>(
    record: &'a [u8],
    tag: u32,
) -> Result<(T, Option<E>), CodecError> {
    let mut rest = body(record)?;
    let value = take(&mut rest)?;
    if rest.is_empty() {
        return Ok((value, None));
    }
    let mut wanted = None;
    for extension in each_extension(rest) {
        let (found, content) = extension?;
        wanted = wanted.or((found == tag).then_some(content));
    }
    Ok((value, wanted.map(|mut content| take(&mut content)).transpose()?))
}

/// Maximum number of extensions of a record.
const MAX_EXTENSIONS: usize = 256;

/// Splits the bytes after a value into the tags and contents of its extensions.
///
/// # Errors
/// [`CodecError::Malformed`] if the bytes are something else.
pub fn extensions(rest: &[u8]) -> Result<Vec<(u32, &[u8])>, CodecError> {
    each_extension(rest).collect()
}

/// Like [`extensions`], without an allocation.
#[inline]
pub fn each_extension(all: &[u8]) -> impl Iterator<Item = Result<(u32, &[u8]), CodecError>> {
    let mut rest = all;
    (0..).map_while(move |place| {
        let mut after = std::mem::take(&mut rest);
        let is_extension = *after.split_off_first()? == EXTENSION && place < MAX_EXTENSIONS;
        let tag = take_number(&mut after).ok().and_then(|tag| u32::try_from(tag).ok());
        Some(match (is_extension, tag, take_bytes(&mut after)) {
            (true, Some(tag), Ok(content)) => {
                rest = after;
                Ok((tag, content))
            }
            _ => Err(CodecError::Malformed(format!("{} bytes after the value", all.len()))),
        })
    })
}

/// Bytes that need no allocation if there are at most `N`. They have the same encoding as text.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SmallBytes<const N: usize>(SmallVec<[u8; N]>);

impl<const N: usize> From<&[u8]> for SmallBytes<N> {
    fn from(bytes: &[u8]) -> Self {
        Self(SmallVec::from_slice(bytes))
    }
}

impl<const N: usize> Deref for SmallBytes<N> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl<const N: usize> Serialize for SmallBytes<N> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de, const N: usize> Deserialize<'de> for SmallBytes<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&[u8]>::deserialize(deserializer).map(Self::from)
    }
}

/// Bytes with the same encoding as text. serde would encode a `[u8]` byte by byte.
pub struct Raw<'a>(pub &'a [u8]);

impl Serialize for Raw<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Appends `item` to a list, without a version byte. [`take`] and [`items`] read such lists.
pub fn push_item<T: Serialize + ?Sized>(item: &T, list: &mut Vec<u8>) {
    // Writing to a `Vec` cannot fail, and the serializers of our types return no errors.
    bincode::serde::encode_into_writer(item, VecWriter(list), CONFIG)
        .expect("encoding to memory cannot fail");
}

/// Numbers below this one are encoded as a single byte. It marks a number of two bytes, and the next
/// two values mark numbers of four and eight.
const LONG: u8 = 251;

/// Appends a number like [`push_item`], but inlined. For code that runs on every command.
#[doc(hidden)]
#[inline]
pub fn push_number(number: u64, list: &mut Vec<u8>) {
    let [a, b, c, d, e, f, g, h] = number.to_le_bytes();
    match number {
        ..251 => list.push(a),
        251..0x1_0000 => list.extend_from_slice(&[LONG, a, b]),
        0x1_0000..0x1_0000_0000 => list.extend_from_slice(&[LONG + 1, a, b, c, d]),
        _ => list.extend_from_slice(&[LONG + 2, a, b, c, d, e, f, g, h]),
    }
}

/// Appends bytes like a text or a [`Raw`]. See [`push_number`].
#[doc(hidden)]
#[inline]
pub fn push_bytes(bytes: &[u8], list: &mut Vec<u8>) {
    push_number(bytes.len() as u64, list);
    list.extend_from_slice(bytes);
}

/// Takes what [`push_number`] has appended from the front of a list.
#[doc(hidden)]
#[inline]
pub fn take_number(list: &mut &[u8]) -> Result<u64, CodecError> {
    let (number, rest) = match **list {
        [a @ 0..LONG, ref rest @ ..] => (a.into(), rest),
        [LONG, a, b, ref rest @ ..] => (u16::from_le_bytes([a, b]).into(), rest),
        [252, a, b, c, d, ref rest @ ..] => (u32::from_le_bytes([a, b, c, d]).into(), rest),
        [253, a, b, c, d, e, f, g, h, ref rest @ ..] => (u64::from_le_bytes([a, b, c, d, e, f, g, h]), rest),
        _ => return Err(missing("a number")),
    };
    *list = rest;
    Ok(number)
}

/// Takes what [`push_bytes`] has appended from the front of a list.
#[doc(hidden)]
#[inline]
pub fn take_bytes<'a>(list: &mut &'a [u8]) -> Result<&'a [u8], CodecError> {
    let length = usize::try_from(take_number(list)?).unwrap_or(usize::MAX);
    list.split_off(..length).ok_or_else(|| missing("the end of a text"))
}

#[cold]
fn missing(what: &str) -> CodecError {
    CodecError::Malformed(format!("{what} is missing"))
}

/// Appends the bytes that `write` produces, encoded like [`Raw`], but without a copy. Returns their
/// number.
pub fn push_sized(list: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> usize {
    let at = list.len();
    list.push(0);
    write(list);
    let length = list.len() - at - 1;
    if length < usize::from(LONG) {
        list[at] = length as u8;
    } else {
        let mut head = Vec::new();
        push_number(length as u64, &mut head);
        list.splice(at..=at, head);
    }
    length
}

/// Appends to a `Vec`. Optimised for single bytes, which are the most frequent writes.
struct VecWriter<'a>(&'a mut Vec<u8>);

impl bincode::enc::write::Writer for VecWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        match bytes {
            [byte] => self.0.push(*byte),
            bytes => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }
}

/// Takes the first item from the front of a list.
///
/// # Errors
/// [`CodecError::Malformed`]. The list then stays unchanged.
pub fn take<'a, T: Deserialize<'a>>(list: &mut &'a [u8]) -> Result<T, CodecError> {
    let item = bincode::serde::borrow_decode_from_slice(list, CONFIG.with_limit::<DECODE_LIMIT>());
    let (item, used) = item.map_err(|e| CodecError::Malformed(e.to_string()))?;
    *list = &list[used..];
    Ok(item)
}

/// Iterates over the items of a list. Ends after an error.
pub fn items<'a, T: Deserialize<'a>>(mut list: &'a [u8]) -> impl Iterator<Item = Result<T, CodecError>> {
    std::iter::from_fn(move || {
        if list.is_empty() {
            return None;
        }
        let item = take(&mut list);
        if item.is_err() {
            list = &[];
        }
        Some(item)
    })
}

/// Checks the version byte of a record, and returns the rest.
///
/// # Errors
/// [`CodecError`] if the record is empty or has another version.
pub fn body(record: &[u8]) -> Result<&[u8], CodecError> {
    match record.split_first() {
        None => Err(CodecError::Empty),
        Some((&RECORD_VERSION, body)) => Ok(body),
        Some((&version, _)) => Err(CodecError::Version(version)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_have_pinned_bytes_and_unknown_ones_are_skipped() {
        let mut record = encode(&7_u8);
        extend(&mut record, 9, "later");
        extend(&mut record, 1, &5_u8);
        assert_eq!(record, b"\x01\x07+\x09\x06\x05later+\x01\x01\x05");
        assert_eq!(decode(&record), Ok(7_u8));
        assert_eq!(decode_extended(&record, 1), Ok((7_u8, Some(5_u8))));
        assert_eq!(decode_extended(&record, 2), Ok((7_u8, None::<u8>)));
        assert!(decode::<u8>(&record[..record.len() - 1]).is_err());
    }

    #[test]
    fn a_record_is_a_version_byte_and_its_body() {
        assert_eq!(encode(&("ab", 7u64)), [1, 2, b'a', b'b', 7]);
        assert_eq!(decode::<(String, u64)>(&[1, 2, b'a', b'b', 7]), Ok(("ab".to_owned(), 7)));
    }

    #[test]
    fn empty_unknown_malformed_and_overlong_records_are_refused() {
        assert_eq!(decode::<u64>(&[]), Err(CodecError::Empty));
        assert_eq!(decode::<u64>(&[9, 1]), Err(CodecError::Version(9)));
        assert!(matches!(decode::<String>(&[1, 200, b'a']), Err(CodecError::Malformed(_))));
        assert!(matches!(decode::<u64>(&[1, 1, 1]), Err(CodecError::Malformed(_))));
    }

    #[test]
    fn push_sized_encodes_like_raw() {
        for length in [0, 1, 250, 251, 300, 70_000] {
            let bytes = vec![7; length];
            let (mut sized, mut raw) = (vec![1, 2], vec![1, 2]);
            assert_eq!(push_sized(&mut sized, |list| list.extend_from_slice(&bytes)), length);
            push_item(&Raw(&bytes), &mut raw);
            assert_eq!(sized, raw);
        }
    }

    #[test]
    fn numbers_and_bytes_have_the_encoding_of_items() {
        let powers = (0..64).flat_map(|bits| [(1 << bits) - 1, 1 << bits]);
        for number in powers.chain([250, 251, u64::MAX]) {
            let bytes = vec![7; number as usize % 300];
            let (mut list, mut item) = (Vec::new(), Vec::new());
            push_number(number, &mut list);
            push_bytes(&bytes, &mut list);
            push_item(&(number, Raw(&bytes)), &mut item);
            assert_eq!(list, item);
            for end in 0..=list.len() {
                let rest = &mut &list[..end];
                let taken = take_number(rest).and_then(|number| Ok((number, take_bytes(rest)?)));
                assert_eq!(taken.ok(), (end == list.len()).then_some((number, &bytes[..])));
            }
        }
        assert!(take_number(&mut &[254; 17][..]).is_err());
    }

    #[test]
    fn a_malicious_length_is_rejected() {
        // 253 means that a u64 length follows. It says 2^60 bytes, but there are none.
        let record = [1, 253, 0, 0, 0, 0, 0, 0, 0, 16];
        assert!(matches!(decode::<Vec<u8>>(&record), Err(CodecError::Malformed(_))));
    }
}
