//! The fuzz target for the deltas of an entry, as the log, the archive and the peers have them.

use super::{Author, Command, decode_entry, encode_entry_with_uptime, shorten_entry};

/// Returns whether `input` is an entry. If so, a shortened entry must have the same first deltas.
pub fn run(input: &[u8]) -> bool {
    let Ok(deltas) = decode_entry(input) else { return false };
    let count = deltas.len().div_ceil(2);
    let shortened = shorten_entry(input, count).expect("a valid entry");
    assert_eq!(decode_entry(&shortened).expect("an encoded entry"), deltas[..count]);
    true
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    let plain = Command::sessionless("counter", "body");
    let author = Author { principal: 3, checked: 4 };
    let numbered = |sequence| Command { session: 2, sequence, author, fence: Some(5), ..plain.clone() };
    encode_entry_with_uptime(7, Some(8), &[numbered(1), numbered(2), plain.clone()]).into()
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}
