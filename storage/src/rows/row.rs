//! A row in memory. A short one is a single piece, so a lookup rarely waits for memory twice.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

use quorate_service::tables::row_hash;

/// A key: the names of a service and a table, and about 30 more bytes without an allocation.
pub(super) type Key = Blob<46>;
/// A value: a number with a deadline needs no allocation.
pub(super) type Value = Blob<22>;

/// A row, or the fact that it is absent.
pub(super) struct Row {
    pub(super) key: Key,
    pub(super) value: Option<Value>,
    /// The row's part of the state hash; 0 if it is absent.
    pub(super) hash: u128,
    /// `None` if the row is clean: the store has the same.
    pub(super) dirty: Option<Dirty>,
}

const _: () = assert!(size_of::<Row>() <= 96);

/// Where a changed row waits for its flush.
#[derive(Clone, Copy)]
pub(super) struct Dirty {
    /// Tells the live rows from the frozen ones. It alternates with each flush.
    pub(super) epoch: bool,
    /// The index in the list of that epoch's rows.
    pub(super) place: u32,
    /// Neither the store nor a flush has this key, so a removal leaves nothing to flush.
    pub(super) is_new: bool,
    /// The row was written without being read, like an entry of an index or a queue. Few such rows are
    /// looked up later.
    pub(super) is_blind: bool,
}

impl Row {
    /// A row as the store has it.
    pub(super) fn clean(key: &[u8], value: Option<&[u8]>) -> Self {
        let mut row = Self { key: key.into(), value: None, hash: 0, dirty: None };
        row.set(value);
        row
    }

    pub(super) fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }

    pub(super) fn set(&mut self, value: Option<&[u8]>) {
        self.hash = value.map_or(0, |value| row_hash(&self.key, value));
        self.value = value.map(Value::from);
    }
}

/// Bytes that are inline if there are at most `N`, and otherwise shared between clones.
#[derive(Clone)]
pub(super) enum Blob<const N: usize> {
    /// The length, and the bytes, padded with zeros.
    Inline(u8, [u8; N]),
    Shared(Arc<[u8]>),
}

impl<const N: usize> Blob<N> {
    /// The number of bytes that are not inline.
    pub(super) fn heap_bytes(&self) -> usize {
        match self {
            Self::Inline(..) => 0,
            Self::Shared(bytes) => bytes.len(),
        }
    }
}

impl<const N: usize> From<&[u8]> for Blob<N> {
    fn from(bytes: &[u8]) -> Self {
        const { assert!(N <= u8::MAX as usize) };
        let mut inline = [0; N];
        let Some(used) = inline.get_mut(..bytes.len()) else { return Self::Shared(bytes.into()) };
        used.copy_from_slice(bytes);
        Self::Inline(bytes.len() as u8, inline)
    }
}

impl<const N: usize> Deref for Blob<N> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Shared(bytes) => bytes,
        }
    }
}

impl<const N: usize> Borrow<[u8]> for Blob<N> {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl<const N: usize> PartialEq for Blob<N> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl<const N: usize> Eq for Blob<N> {}

impl<const N: usize> Ord for Blob<N> {
    /// The order of the bytes. Each new row takes dozens of comparisons, and whole words need no call of `memcmp`.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (Self::Inline(length, bytes), Self::Inline(other_length, other_bytes)) = (self, other) else {
            return (**self).cmp(&**other);
        };
        let (words, rest) = bytes.as_chunks();
        let (other_words, other_rest) = other_bytes.as_chunks();
        for (word, other_word) in words.iter().zip(other_words) {
            if word != other_word {
                return u64::from_be_bytes(*word).cmp(&u64::from_be_bytes(*other_word));
            }
        }
        (rest, length).cmp(&(other_rest, other_length))
    }
}

impl<const N: usize> PartialOrd for Blob<N> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_the_order_of_their_bytes() {
        let ends: [&[u8]; 6] = [b"", b"\0", b"\0\0", b"\0\x01", b"\x01\0", b"\xff"];
        let with_ends = |length| ends.map(|end| [&vec![1; length], end].concat());
        let keys = Vec::from_iter((0..50).flat_map(with_ends));
        for one in &keys {
            for other in &keys {
                assert_eq!(Key::from(&one[..]).cmp(&Key::from(&other[..])), one.cmp(other));
            }
        }
    }
}
