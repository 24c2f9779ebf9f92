use proptest::prelude::*;

use super::*;
use crate::{Context, Moment};

/// The block that `emit` makes at revision 7.
fn block(cluster_version: u32, emit: impl FnOnce(&mut Context<'_>)) -> Vec<u8> {
    let (mut emitted, mut blocks) = (Emitted::default(), Vec::new());
    let at = Moment { revision: 7, cluster_version, ..Moment::default() };
    emit(&mut Context::new("a", at, 0, &mut emitted));
    emitted.finish(|_, block| blocks.extend_from_slice(block.0));
    blocks
}

fn rendered(block: &[u8]) -> Result<Vec<Event>, CodecError> {
    stored(block).map(|event| event?.render()).collect()
}

/// Checks that a watch cannot tell `emit_packed` from `emit`. Returns whether the event was packed.
fn is_packed(event: &impl Serialize) -> bool {
    let json = block(3, |context| context.emit("t", event));
    let packed = block(3, |context| context.emit_packed("t", event));
    assert_eq!(rendered(&packed).unwrap(), rendered(&json).unwrap());
    assert_eq!(block(2, |context| context.emit_packed("t", event)), json, "old servers write JSON");
    packed != json
}

#[derive(Debug, Clone, Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum Sample {
    Nothing,
    Numbers {
        small: u8,
        large: u64,
        signed: i64,
    },
    Others {
        text: Option<String>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        flag: bool,
        cause: Cause,
    },
}

#[derive(Debug, Clone, Serialize)]
enum Cause {
    Expired,
}

#[derive(Serialize)]
struct Field<T> {
    v: T,
}

#[test]
fn the_encoding_of_a_block_is_pinned() {
    let mut emitted = Emitted::default();
    emitted.push(7, "a", "t", &1);
    emitted.push(7, "b", "u", &"x");
    emitted.push(8, "a", "t", &2);
    let mut encoded = Vec::new();
    emitted.finish(|extent, block| {
        assert_eq!((extent.first, extent.last, extent.events), ((7, 0), (8, 0), 3));
        encoded = codec::encode(&block);
    });
    let wanted = [
        &[1, 26][..],
        b"\x07\x00\x01a\x01t\x011",
        b"\x07\x01\x01b\x01u\x03\"x\"",
        b"\x08\x00\x01a\x01t\x012",
    ];
    assert_eq!(encoded, wanted.concat(), "the format has changed, so old blocks cannot be read");
    let block: &[u8] = codec::decode(&encoded).unwrap();
    let positions: Vec<Position> = stored(block).map(|event| event.unwrap().position).collect();
    assert_eq!(positions, [(7, 0), (7, 1), (8, 0)]);
    assert_eq!(rendered(block).unwrap()[1].data, "\"x\"");
    emitted.finish(|_, _| panic!("no event was emitted since"));
}

#[test]
fn the_encoding_of_packed_events_is_pinned() {
    let block = block(3, |context| {
        context.emit_packed("t", &Field { v: None::<u8> });
        context.emit_packed("t", &Field { v: true });
        context.emit_packed("t", &Field { v: "u" });
        context.emit_packed("t", &Field { v: Cause::Expired });
        [5_i64, 300, -2].iter().for_each(|v| context.emit_packed("t", &Field { v }));
    });
    let values = stored(&block).map(|event| event.unwrap().data.strip_prefix(b"\xc1\x81\xa1v").unwrap());
    let wanted: [&[u8]; 7] = [b"\xc0", b"\xc3", b"\xa1u", b"\xa7Expired", b"\x05", b"\xcd\x01\x2c", b"\xfe"];
    assert_eq!(Vec::from_iter(values), wanted, "the format has changed, so the hashes of replicas differ");
}

#[test]
fn an_event_whose_json_may_be_too_large_is_not_packed() {
    // A zero takes six bytes in JSON.
    for (length, wanted) in [(4_096, true), (MAX_EVENT_BYTES / 6, false)] {
        assert_eq!(is_packed(&Field { v: "\0".repeat(length) }), wanted);
    }
}

#[test]
fn control_characters_in_a_topic_become_spaces() {
    let block = block(3, |context| context.emit("one\r\ntwo", &1));
    assert_eq!(rendered(&block).unwrap()[0].topic, "one  two");
}

#[test]
fn a_damaged_block_is_refused() {
    assert!(rendered(&[7, 0]).is_err());
    for data in [&b"\xfe"[..], b"\xc1", b"\xc1\xc1", b"\xc1\x81\xa1v", b"\xc1\x81\xa1v\xcd\x01"] {
        assert!(Stored { position: (7, 0), service: "a", topic: "t", data }.render().is_err(), "{data:?}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_packed_event_is_rendered_as_its_json(
        text in proptest::option::of("(?s).{0,300}"),
        (small, large, signed, flag) in any::<(u8, u64, i64, bool)>(),
        shift in 0..64,
    ) {
        let numbers = Sample::Numbers { small, large: large >> shift, signed: signed >> shift };
        let limits = Sample::Numbers { small, large: u64::MAX, signed: i64::MIN };
        for event in [Sample::Nothing, numbers, limits, Sample::Others { text, flag, cause: Cause::Expired }] {
            prop_assert!(is_packed(&event));
        }
    }
}
