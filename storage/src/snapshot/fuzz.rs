//! The fuzz target for snapshots.

use quorate_service::codec;
use quorate_service::tables::row_hash;

use super::{MAGIC, push_bytes, read_rows, write_frame};
use crate::data_size::DataSize;
use crate::store::FlushMeta;

/// Returns whether `input` is a list of the frames of a snapshot. Each has its length in its first byte.
pub fn run(input: &[u8]) -> bool {
    is_snapshot(&[MAGIC, input].concat());
    let mut file = MAGIC.to_vec();
    let mut rest = input;
    while let Some((frame, after)) =
        rest.split_first().and_then(|(it, rest)| rest.split_at_checked((*it).into()))
    {
        write_frame(&mut file, frame).expect("a small frame");
        rest = after;
    }
    is_snapshot(&[&file, rest].concat())
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    let key = b"counter/a";
    let value = b"value";
    let meta = codec::encode(&FlushMeta { hash: row_hash(key, value), ..FlushMeta::default() });
    let mut rows = Vec::new();
    push_bytes(&mut rows, key);
    push_bytes(&mut rows, value);
    [meta, rows, Vec::new()].map(|frame| [vec![frame.len() as u8], frame].concat()).concat()
}

fn is_snapshot(file: &[u8]) -> bool {
    let mut size = DataSize::default();
    let read = read_rows(file, |rows| {
        size = rows.iter().map(|(key, value)| DataSize::of(key, Some(value))).fold(size, DataSize::plus);
        Ok(())
    });
    read.is_ok()
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}
