//! Servers of two versions talk to each other during an upgrade, so the bytes of a message must
//! never change.
//!
//! To add a variant, run `UPDATE_GOLDENFILES=1 scripts/test.sh quorate_cluster::message` and review
//! the new line in the golden file.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use quorate_machine::delta::DeltaResult;
use quorate_machine::versions::{ServiceVersion, Versions};
use quorate_policy::health::{Disk, Flush, HealthReport, Wait};
use quorate_service::{Refusal, codec};
use quorate_storage::raft_types::{Deltas, Entry, Payload, log_id};
use serde::de::DeserializeOwned;

use super::bootstrap::{Candidate, InitialCluster, InitialMember, Origin, View, WaitId};
use super::events::{Event, EventId, Phase};
use super::raft::{Rejection, TransferRefusal};
use super::*;
use crate::error::{Attempt, Code, NodeError};
use crate::transport::frame::{Frame, Kind, Route};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/message/testdata/bytes");

fn vote() -> Vote {
    Vote::new_committed(3, 1)
}

fn info() -> NodeInfo {
    NodeInfo { name: "S2".to_owned(), url: "http://b:1".to_owned(), peer: "b:2".to_owned(), witness: false }
}

fn found() -> Found {
    Found { node_id: 2, info: info(), listed_in: None }
}

fn hello() -> Hello {
    Hello { build: "0.1.0".to_owned(), oldest: 4, newest: 5, lineage: vec![[7; 16]] }
}

fn evidence() -> Evidence {
    Evidence { vote: vote(), acknowledged: log_id(3, 9), lacks: log_id(3, 8) }
}

fn append() -> Append {
    let payload = Payload::Normal(Deltas(Bytes::from_static(b"deltas")));
    let entries = vec![Entry { log_id: log_id(3, 8), payload }];
    Append { vote: vote(), prev_log_id: Some(log_id(2, 7)), entries, leader_commit: Some(log_id(2, 6)) }
}

fn chunk() -> SnapshotChunk {
    SnapshotChunk { transfer: 1, vote: vote(), offset: 2, bytes: Bytes::from_static(b"piece"), last: true }
}

fn cluster_keys() -> ClusterKeys {
    ClusterKeys {
        authorities: vec![vec![2], vec![3]],
        bridge: Some(vec![6]),
        sealed_key: vec![4],
        sealing_key: (&[5; 32][..]).try_into().unwrap(),
    }
}

fn cursor() -> Cursor {
    Cursor { node: 2, run: 3, position: 4 }
}

fn event() -> Event {
    let id = EventId::new("node2", 3, Phase::End);
    Event { time: 1, id, kind: "dead".to_owned(), server: "S2".to_owned(), cause: "why".to_owned() }
}

fn requests() -> Vec<Request> {
    let vote_request =
        || VoteRequest { vote: vote(), last_log_id: Some(log_id(2, 7)), leadership_transfer: false };
    let members = MembersRequest {
        if_membership: Some("1-2".to_owned()),
        node: Some(2),
        by: Some(3),
        if_settings: Some(4),
        ..MembersRequest::new(MemberOp::Replace, "S2")
    };
    vec![
        Request::Heartbeat(append()),
        Request::StreamAppend(append()),
        Request::Vote(vote_request()),
        Request::PreVote(vote_request()),
        Request::TransferLeader(Transfer { from: vote(), to: 2, last_log_id: Some(log_id(2, 7)) }),
        Request::Snapshot(chunk()),
        Request::Propose(vec![Command::sessionless("counter", vec![1, 2])]),
        Request::ReadIndex { lease: true },
        Request::Status,
        Request::Members(members),
        Request::Join(JoinRequest { info: info(), services: vec!["counter".to_owned()], former: None }),
        Request::Announce { node_id: 2, info: info() },
        Request::StillMember {
            node_id: 2,
            info: info(),
            membership: Some(log_id(1, 2)),
            listed_in: None,
            boot_id: None,
        },
        Request::Clock,
        Request::Removed,
        Request::Offer(5),
        Request::SendState { above: 6 },
        Request::State(chunk()),
        Request::Fence(evidence()),
        Request::Reversions,
        Request::LostEntries(evidence()),
        Request::WhyNotReady,
        Request::Meet(found()),
        Request::Retired1,
        Request::Hello(hello()),
        Request::ProposeFor(vec![(
            Author { principal: 3, checked: 2 },
            Command::sessionless("counter", vec![1, 2]),
        )]),
        Request::JoinWithToken(JoinWithToken {
            join: JoinRequest { info: info(), services: vec!["counter".to_owned()], former: None },
            secret: Secret::from([1; 32]),
            public_key: Bytes::from_static(b"key"),
        }),
        Request::UseKeys(cluster_keys()),
        Request::Build,
        Request::Superseded { by: [7; 16] },
        Request::DataHash,
        Request::Synced,
        Request::Retired2,
        Request::Retired3,
        Request::ProposeFenced(vec![(
            Author { principal: 3, checked: 2 },
            Some(9),
            Command::sessionless("counter", vec![1, 2]),
        )]),
        Request::Script { stamp: Stamp::default(), unused: "counter".to_owned(), body: vec![1, 2].into() },
        Request::Events(Some(cursor())),
        Request::Room,
        Request::Candidacy,
        Request::Standing(Nonce(5)),
        Request::ClusterId,
        Request::Retired4,
        Request::Retired5,
        Request::Retired6,
        Request::Flushes,
        Request::Cursor(9),
        Request::PeerState,
        Request::Vacancy(Nonce(5)),
        Request::Health,
        Request::ReadProbe("/b".to_owned(), 7),
    ]
}

fn status() -> NodeStatus {
    NodeStatus {
        node_id: 2,
        info: info(),
        term: 3,
        leader: Some(1),
        ready: true,
        last_log: 4,
        committed: 5,
        applied: 6,
        revision: 7,
        state_hash: 8,
        time: 9,
        flushed: 10,
        dirty_bytes: 11,
        log_bytes: 12,
        disk_free: 13,
        disk_low: false,
        clock_ahead_ms: Some(14),
        uptime_secs: 15,
        silent_ms: BTreeMap::from([(1, None), (2, Some(16))]),
        heard: BTreeSet::from([1, 2]),
        strays: vec!["S4".to_owned()],
        checkpoints: vec![Checkpoint { number: 17, revision: 18, time: 19, hash: 20 }],
        differs_at: Some(21),
        ports: OptionalPorts::default(),
        boot_id: None,
    }
}

fn replies() -> Vec<Reply> {
    let membership = MembersReply {
        membership: "1-2".to_owned(),
        voters: vec!["S1".to_owned()],
        learners: vec!["S2".to_owned()],
        primary: Some("S1".to_owned()),
    };
    let outcome = Outcome { revision: 1, result: DeltaResult::SessionExpired };
    vec![
        Reply::Heartbeat(HeartbeatReply::Success),
        Reply::StreamAppend(AppendReply::Rejected(Rejection::Conflict(log_id(3, 8)))),
        Reply::Vote(VoteReply { vote: vote(), granted: true, last_log_id: Some(log_id(2, 7)) }),
        Reply::TransferLeader(TransferReply::Accepted),
        Reply::Snapshot(Some(vote())),
        Reply::Propose(vec![outcome]),
        Reply::ReadIndex(Some(log_id(2, 7))),
        Reply::Status(Box::new(status())),
        Reply::Members(membership),
        Reply::Join(JoinReply { cluster: [7; 16], node_id: 2, peers: vec!["a:1".to_owned()] }),
        Reply::Announced,
        Reply::StillMember(Some(Removal {
            membership: "1-2".to_owned(),
            urls: vec!["http://a:1".to_owned()],
            is_final: false,
        })),
        Reply::Clock(1),
        Reply::Removed,
        Reply::Offer,
        Reply::StateSent,
        Reply::Fenced,
        Reply::Reversions(vec![Reversion { node_id: 2, evidence: evidence(), fenced: true }]),
        Reply::WhyNotReady(Some("why".to_owned())),
        Reply::Met { here: found(), known: vec![found()] },
        Reply::Retired1,
        Reply::Hello(hello()),
        Reply::JoinedWithToken(
            JoinReply { cluster: [7; 16], node_id: 2, peers: vec!["a:1".to_owned()] },
            Issued { certificate: vec![1], keys: cluster_keys() },
        ),
        Reply::KeysUsed,
        Reply::Build(Build {
            release: "0.2.0".to_owned(),
            supports: Versions {
                cluster: 2,
                services: [("a".to_owned(), ServiceVersion { version: 3, commands: 4 })].into(),
            },
        }),
        Reply::DataHash(Some(DataHash { checkpoint: 1, all: 2, data: 3 })),
        Reply::Synced([(1, 9), (2, 0)].into()),
        Reply::Retired2,
        Reply::Retired3,
        Reply::ReadIndexAt { log_id: Some(log_id(2, 7)), uptime: 9 },
        Reply::Events(EventPage { events: vec![event()], cursor: cursor() }),
        Reply::Room(Room { free: 2, reserve: 1, unused: Some("a".to_owned()) }),
        Reply::Candidacy(Candidacy { last_log_id: Some(log_id(2, 7)), is_fit: true }),
        Reply::Standing(Standing::Entering),
        Reply::ClusterId([7; 16]),
        Reply::OriginalRuns("a:1".to_owned()),
        Reply::Retired4,
        Reply::Retired5,
        Reply::Retired6,
        Reply::Flushes(true),
        Reply::Cursor(Some("k".into())),
        Reply::PeerState(PeerState::Empty { nonce: Nonce(5), is_cleared: true }),
        Reply::Vacancy(true),
        Reply::Health(Box::new(health_report())),
        Reply::ReadIndexAfterOutage { log_id: Some(log_id(2, 7)), uptime: Some(9), downtime: 3 },
        Reply::ReadProbe(Some("missing".to_owned())),
    ]
}

fn health_report() -> HealthReport {
    let secs = std::time::Duration::from_secs;
    let wait = |time| Wait { time: secs(time), since_long: Some(secs(time + 1)) };
    HealthReport {
        sync: wait(1),
        sync_stalls_again: true,
        reads: wait(3),
        block: wait(5),
        flush: Flush {
            revision: 7,
            backlog_percent: 8,
            write_wait: secs(9),
            backlog_wait: secs(10),
            own_snapshot: secs(11),
        },
        apply_lag: secs(12),
        commit_wait: secs(13),
        quorum_silence: secs(14),
        disk: Some(Disk { free: 15, reserve: 16, floor: 17 }),
        memory_limit: Some(18),
        unused: Some(23),
        memory_used: Some(19),
        wall_ms: Some(20),
        is_damaged: true,
        differs: false,
        is_out_of_service: true,
        reaches: Some([(21, true)].into()),
        gave_way: Some(("stuck".to_owned(), secs(22))),
    }
}

#[test]
fn the_messages_of_a_founding_keep_their_bytes() {
    let info = NodeInfo { name: "a".to_owned(), url: "u".to_owned(), peer: "p".to_owned(), witness: false };
    let member = InitialMember { nonce: Nonce(5), info };
    let origin = Some(Origin { cluster_id: "c".to_owned(), revision: 9 });
    let view = Some(View { waits: vec![WaitId(6)], origin: Ok(origin.clone()) });
    let peers = vec!["p".to_owned()];
    let versions = Versions::default();
    let candidate = Candidate {
        member: member.clone(),
        wait: WaitId(6),
        peers,
        versions: versions.clone(),
        view,
        clones: true,
        question: None,
    };
    let initial = InitialCluster {
        cluster_id: "d".to_owned(),
        members: vec![member],
        origin,
        time: 7,
        commands: Vec::new(),
        fork: None,
        first_node_id: None,
        replaced: None,
    };
    let member = (5_u8, "a", "u", "p", false);
    let origin = Some(("c", 9_u8));
    assert_eq!(
        codec::encode(&Standing::Empty(Box::new(candidate))),
        codec::encode(&(0_u8, member, 6_u8, vec!["p"], versions, Some((vec![6_u8], 0_u8, origin))))
    );
    assert_eq!(
        codec::encode(&Standing::Member(Some(initial))),
        codec::encode(&(2_u8, Some(("d", vec![member], origin, 7_u8, 0_u8))))
    );
}

/// Formats the enums that messages contain, and the `Result` that wraps each reply.
fn parts() -> String {
    use Code::*;
    use MemberOp::*;
    let refusal = Refusal::new("code", "detail").with_current(1);
    let results = [
        DeltaResult::Reply(b"reply"[..].into()),
        DeltaResult::Refused(Box::new(refusal)),
        DeltaResult::SessionExpired,
        DeltaResult::SequenceReused,
        DeltaResult::SequenceAcked,
        DeltaResult::SessionFull,
        DeltaResult::Unsupported("counter".to_owned()),
        DeltaResult::PermissionsChanged,
    ];
    let codes = [
        Overloaded,
        NoPrimary,
        NotPrimary,
        NotReady,
        ShuttingDown,
        Timeout,
        DiskFull,
        Changed,
        BadRequest,
        NotFound,
        Refused,
        Failed,
        Misdirected,
        NotServing,
    ];
    let error = NodeError::unknown(Timeout, "why").with_primary(Some("http://a:1".to_owned())).retry_after(7);
    [
        lines("MemberOp", &[Promote, Demote, Remove, Transfer, Replace, Finish, TakeBack, Retire]),
        lines("DeltaResult", &results),
        lines("Code", &codes),
        lines("Attempt", &[Attempt::NotApplied, Attempt::Unknown]),
        lines("Phase", &[Phase::Begin, Phase::Doubt, Phase::End]),
        lines("Result", &[Ok(Reply::Announced), Err(error)]),
    ]
    .concat()
}

fn frames() -> String {
    let line = |kind| {
        let route = Route { cluster: [7; 16], from: 1, to: 2 };
        let mut bytes = Vec::new();
        Frame { kind, id: 9, route, content: Bytes::from_static(b"content") }.encode_into(&mut bytes);
        format!("Frame::{kind:?} {}\n", hex(&bytes))
    };
    [Kind::Request, Kind::Ordered, Kind::Reply].map(line).concat()
}

/// Formats each variant of an enum as a line with its name and its bytes. The first byte is the
/// version of the format, the second byte is the number of the variant.
fn lines<T: Serialize + DeserializeOwned + std::fmt::Debug>(kind: &str, variants: &[T]) -> String {
    let line = |(number, variant): (usize, &T)| {
        let bytes = codec::encode(variant);
        assert_eq!(
            usize::from(bytes[1]),
            number,
            "{variant:?}: the list in this test must follow the order of the variants"
        );
        let name: String = format!("{variant:?}").chars().take_while(char::is_ascii_alphanumeric).collect();
        format!("{kind}::{name} {}\n", hex(&bytes))
    };
    let next = [codec::encode(&variants[0])[0], variants.len() as u8];
    let is_complete =
        codec::decode::<T>(&next).is_err_and(|error| error.to_string().contains("invalid value: integer"));
    assert!(is_complete, "the list in this test lacks the last variant of {kind}");
    variants.iter().enumerate().map(line).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn two_builds_use_the_newest_version_that_both_support() {
    let build = |oldest, newest| Hello { oldest, newest, ..hello() };
    for (other, common) in [((4, 5), Some(5)), ((5, 9), Some(5)), ((1, 4), Some(4)), ((6, 7), None)] {
        let this = build(4, 5);
        let other = build(other.0, other.1);
        assert_eq!([this.common_version(&other), other.common_version(&this)], [common; 2], "{other:?}");
    }
}

#[test]
fn the_bytes_of_messages_never_change() {
    let now = lines("Request", &requests()) + &lines("Reply", &replies()) + &parts() + &frames();
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(GOLDEN, &now).unwrap();
    }
    let golden = std::fs::read_to_string(GOLDEN).unwrap();
    for (now, golden) in now.lines().zip(golden.lines()) {
        assert_eq!(now, golden, "servers of other versions would not understand the new bytes");
    }
    assert_eq!(now.lines().count(), golden.lines().count(), "{GOLDEN} lacks a new message");
}

#[test]
fn every_message_may_have_an_extension_of_a_later_build() {
    fn check<T: Serialize + DeserializeOwned>(message: &T) {
        let plain = codec::encode(message);
        let extended = [&plain[..], b"+\x09\x03new"].concat();
        assert_eq!(codec::encode(&codec::decode::<T>(&extended).unwrap()), plain);
    }
    requests().iter().for_each(check);
    replies().iter().for_each(check);
}

#[test]
fn the_optional_ports_are_an_extension_of_the_status() {
    let ports = OptionalPorts { redis: None, sentinel: Some(([10, 0, 0, 1], 7).into()) };
    let answer = |status| Ok(Reply::Status(Box::new(status)));
    let plain = encode_answer(&answer(status()));
    let extended = encode_answer(&answer(NodeStatus { ports, ..status() }));
    assert_eq!(plain, codec::encode(&answer(status())));
    assert_eq!(extended, [&plain[..], &[b'+', 1, 8, 0, 1, 0, 10, 0, 0, 1, 7]].concat());
    assert!(matches!(decode_answer(&extended), Ok(Ok(Reply::Status(status))) if status.ports == ports));
}

#[test]
fn the_boot_id_is_an_extension_of_the_status() {
    let boot_id = Some(BootId(7));
    let answer = |status| Ok(Reply::Status(Box::new(status)));
    let extended = encode_answer(&answer(NodeStatus { boot_id, ..status() }));
    assert_eq!(extended, [&codec::encode(&answer(status()))[..], &[b'+', 5, 2, 1, 7]].concat());
    assert!(matches!(decode_answer(&extended), Ok(Ok(Reply::Status(status))) if status.boot_id == boot_id));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20_000, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    /// A server decodes the requests of unknown peers. Bytes from 251 on announce long numbers and lengths.
    #[test]
    fn a_damaged_request_never_panics(
        request: Index,
        damage in vec((any::<Index>(), prop_oneof![any::<u8>(), 251..=255_u8]), 1..6),
        tail in vec(any::<u8>(), 0..12),
    ) {
        let mut bytes = [codec::encode(request.get(&requests())), tail].concat();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        let _ = codec::decode::<Request>(&bytes);
    }
}

/// Release 0.2.0 sends openraft's types. The golden file has one value of each; this test has the
/// other variants.
#[test]
fn raft_messages_have_the_bytes_of_the_first_release() {
    use openraft::raft as lib;
    use quorate_storage::raft_types::TypeConfig;

    fn check<Ours, Theirs>(values: impl IntoIterator<Item = Ours>)
    where
        Ours: Serialize + From<Theirs> + Into<Theirs> + Copy + PartialEq + std::fmt::Debug,
        Theirs: Serialize,
    {
        for ours in values {
            let theirs: Theirs = ours.into();
            assert_eq!(codec::encode(&ours), codec::encode(&theirs), "{ours:?}");
            assert_eq!(Ours::from(theirs), ours);
        }
    }

    let entry = log_id(2, 7);
    let last_log_id = Some(log_id(3, 8));
    let later = Vote::new(4, 2);
    let bytes = [
        (codec::encode(&HeartbeatReply::Success), codec::encode(&0_u32)),
        (codec::encode(&HeartbeatReply::PartialSuccess(last_log_id)), codec::encode(&(1_u32, last_log_id))),
        (codec::encode(&HeartbeatReply::Conflict), codec::encode(&2_u32)),
        (codec::encode(&HeartbeatReply::HigherVote(later)), codec::encode(&(3_u32, later))),
        (
            codec::encode(&VoteRequest { vote: later, last_log_id, leadership_transfer: true }),
            codec::encode(&(later, last_log_id, true)),
        ),
    ];
    assert!(bytes.iter().all(|(ours, theirs)| ours == theirs), "{bytes:?}");
    for ours in [
        AppendReply::Matches(last_log_id),
        AppendReply::Rejected(Rejection::Conflict(entry)),
        AppendReply::Rejected(Rejection::HigherVote(later)),
    ] {
        let result = lib::AppendResult::<TypeConfig>::from(ours);
        assert_eq!(AppendReply::from(result.clone()), ours);
        let theirs: lib::StreamAppendResult<TypeConfig> = result.map_err(Into::into);
        assert_eq!(codec::encode(&ours), codec::encode(&theirs), "{ours:?}");
    }
    check::<_, lib::VoteResponse<TypeConfig>>([VoteReply { vote: later, granted: false, last_log_id }]);
    check::<_, lib::TransferLeaderRequest<TypeConfig>>([Transfer { from: vote(), to: 2, last_log_id }]);
    check::<_, lib::TransferLeaderResponse<TypeConfig>>([
        TransferReply::Accepted,
        TransferReply::Refused(TransferRefusal::VoteChanged { expected: vote(), actual: later }),
        TransferReply::Refused(TransferRefusal::LogNotSynced { expected: last_log_id, actual: Some(entry) }),
    ]);
}

#[test]
fn a_transfer_lifts_only_the_lease_of_the_term_before() {
    let lifts = |leadership_transfer, term| {
        let request = VoteRequest { vote: Vote::new(5, 2), last_log_id: None, leadership_transfer };
        request.at_voter(Vote::new_committed(term, 1)).leadership_transfer_from.is_some()
    };
    assert_eq!([3, 4, 5].map(|term| lifts(true, term)), [false, true, false]);
    assert!(!lifts(false, 4));
}
