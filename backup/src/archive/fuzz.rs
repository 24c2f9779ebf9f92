//! The fuzz target for the parts of an archive.

use bytes::Bytes;

use super::{Entries, Part};

/// Returns whether `input` is a line with the names of parts, and then a part before its compression.
pub fn run(input: &[u8]) -> bool {
    let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return false };
    let names = String::from_utf8_lossy(&input[..end]);
    let plain = &input[end + 1..];
    let parts = names.split(' ').filter_map(|path| path.split_once('/'));
    let mut parts = Vec::from_iter(parts.filter_map(|(day, name)| Part::parse(day, name, 1)));
    parts.sort_unstable();
    let chain = Part::chain(&parts, 0);
    assert!(chain.is_sorted_by(|before, after| after.first - 1 <= before.last && before.last < after.last));
    let Some(entries) = Entries::decode(Bytes::copy_from_slice(plain)) else { return false };
    assert_eq!(entries.encode(), plain);
    !chain.is_empty()
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    let parts = [(1, 5), (4, 9)].map(|(first, last)| Part { first, last, time_ms: 7, bytes: 0 });
    let names = parts.map(|part| format!("{}/{}", part.day(), part.name())).join(" ");
    let entries = Entries { hashes: vec![(3, 4)], entries: vec!["one".into(), "two".into()] };
    [names.as_bytes(), b"\n", &entries.encode()].concat()
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}
