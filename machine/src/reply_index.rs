//! Finds a kept reply in a list without reading the whole list each time. A client repeats a whole
//! batch after a failover, so each reply of a list is looked up.

use quorate_service::codec::{self, CodecError};

/// A kept reply: the sequence, the hash of the service and body, and the encoded outcome.
pub(super) type Kept<'a> = (u64, u64, &'a [u8]);

/// Takes the first reply from a list.
#[inline]
fn take_kept<'a>(list: &mut &'a [u8]) -> Result<Kept<'a>, CodecError> {
    Ok((codec::take_number(list)?, codec::take_number(list)?, codec::take_bytes(list)?))
}

/// Iterates over the replies of a list. The caller stops at an error.
pub(super) fn each_kept(mut list: &[u8]) -> impl Iterator<Item = Result<Kept<'_>, CodecError>> {
    std::iter::from_fn(move || (!list.is_empty()).then(|| take_kept(&mut list)))
}

/// Where the replies of one list of [`Kept`] begin. The list may grow at its end. After any other
/// change, the index must be cleared.
#[derive(Default)]
pub(super) struct ReplyIndex {
    /// The sequence and the offset of each reply, by sequence.
    places: Vec<(u64, usize)>,
    /// The length of the part of the list that is indexed.
    end: usize,
}

impl ReplyIndex {
    pub(super) fn clear(&mut self) {
        self.places.clear();
        self.end = 0;
    }

    pub(super) fn find<'a>(&mut self, list: &'a [u8], sequence: u64) -> Result<Option<Kept<'a>>, CodecError> {
        let mut rest = &list[self.end..];
        while !rest.is_empty() {
            let (found, ..) = take_kept(&mut rest)?;
            match self.places.last() {
                Some((last, _)) if *last > found => {
                    let place = self.places.partition_point(|(other, _)| *other < found);
                    self.places.insert(place, (found, self.end));
                }
                _ => self.places.push((found, self.end)),
            }
            self.end = list.len() - rest.len();
        }
        let place = self.places.binary_search_by_key(&sequence, |(sequence, _)| *sequence).ok();
        place.map(|place| take_kept(&mut &list[self.places[place].1..])).transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_read_once_however_many_replies_are_looked_up() {
        let mut index = ReplyIndex::default();
        let mut list = Vec::new();
        for sequence in [5_u64, 2, 9, 3] {
            assert_eq!(index.find(&list, sequence), Ok(None));
            codec::push_item(&(sequence, sequence + 1, codec::Raw(b"reply")), &mut list);
            assert_eq!(index.find(&list, sequence), Ok(Some((sequence, sequence + 1, &b"reply"[..]))));
        }
        // A search from the start would fail at this byte.
        list[0] = u8::MAX;
        assert_eq!(index.find(&list, 2), Ok(Some((2, 3, &b"reply"[..]))));
        assert_eq!(index.find(&list, 4), Ok(None));
    }
}
