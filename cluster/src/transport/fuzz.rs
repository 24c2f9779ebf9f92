//! The fuzz target for the frames and messages of the peer protocol.

use bytes::BytesMut;

use super::frame::{Frame, Kind, NO_CLUSTER, Route};
use crate::message::{decode_answer, decode_request, encode_answer, encode_request};

/// Returns whether `input` is a frame with a message. Its length and its checksum are corrected first.
pub fn run(input: &[u8]) -> bool {
    let _ = Frame::decode(&mut input.into());
    let Some(rest) = input.get(8..) else { return false };
    let prefix = [rest.len() as u32, crc32fast::hash(rest)].map(u32::to_le_bytes);
    let mut buffer = BytesMut::from(&[prefix.as_flattened(), rest].concat()[..]);
    let Ok(Some(frame)) = Frame::decode(&mut buffer) else { return false };
    // A server must be able to pass on what it has accepted.
    match frame.kind {
        Kind::Reply => decode_answer(&frame.content)
            .map(|answer| decode_answer(&encode_answer(&answer)).expect("an encoded answer"))
            .is_ok(),
        Kind::Request | Kind::Ordered => decode_request(&frame.content)
            .map(|request| decode_request(&encode_request(&request)).expect("an encoded request"))
            .is_ok(),
    }
}

/// Returns a frame for each message of the golden file.
pub fn samples() -> Vec<Vec<u8>> {
    let frame = |line: &str| {
        let (name, hex) = line.split_once(' ')?;
        let (kind, hex) = match name.split_once("::")?.0 {
            "Request" => (Kind::Request, hex.to_owned()),
            // `Ok` follows the version.
            "Reply" => (Kind::Reply, hex.replacen("01", "0100", 1)),
            _ => return None,
        };
        let content = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).ok());
        let route = Route { cluster: NO_CLUSTER, from: 1, to: 2 };
        let mut bytes = Vec::new();
        Frame { kind, id: 3, route, content: content.collect::<Option<_>>()? }.encode_into(&mut bytes);
        Some(bytes)
    };
    include_str!("../message/testdata/bytes").lines().filter_map(frame).collect()
}

#[test]
fn the_samples_are_accepted() {
    assert!(samples().len() > 20);
    samples().iter().for_each(|sample| assert!(run(sample), "{}", sample.escape_ascii()));
}
