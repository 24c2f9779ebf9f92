//! Raft requests that nobody in the cluster has sent, and honest requests that look like them.

use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::message::raft::{Append, Transfer, VoteRequest};
use quorate_cluster::message::{MemberOp, MembersRequest, Reply, Request, SnapshotChunk};
use quorate_cluster::node::parse_cluster_id;
use quorate_cluster::transport::frame::{Frame, Kind, MAX_CONTENT, Route};
use quorate_cluster::transport::lane::CallError;
use quorate_storage::raft_types::{Entry, NodeId, Payload, Vote, log_id};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;

use crate::support::{Cluster, Options, PATIENCE, eventually, tally, within};

const LIMIT: Duration = Duration::from_secs(5);
/// A node id that the cluster has never assigned.
const NOBODY: NodeId = 99;

/// Sends a request to `name` in the name of node `from`.
pub(crate) async fn forge(
    cluster: &Cluster,
    name: &str,
    from: NodeId,
    request: Request,
) -> Result<Reply, CallError> {
    let lane = cluster.lane(name, from);
    let kind = if matches!(request, Request::StreamAppend(_)) { Kind::Ordered } else { Kind::Request };
    lane.send(kind, &request)?.within(LIMIT).await
}

/// All kinds of requests with which `node` could take over the cluster in `term`.
fn takeovers(node: NodeId, term: u64) -> Vec<Request> {
    let last = Some(log_id(term, 1 << 40));
    let (candidate, primary) = (Vote::new(term, node), Vote::new_committed(term, node));
    let vote = || VoteRequest { vote: candidate, last_log_id: last, leadership_transfer: false };
    let append = |entries| Append { vote: primary, prev_log_id: None, entries, leader_commit: None };
    let entry = Entry { log_id: log_id(term, 1), payload: Payload::Blank };
    let chunk = || SnapshotChunk { transfer: 1, vote: primary, offset: 0, bytes: "x".into(), last: false };
    vec![
        Request::Snapshot(chunk()),
        Request::State(chunk()),
        Request::PreVote(vote()),
        Request::Vote(vote()),
        Request::Vote(VoteRequest { leadership_transfer: true, ..vote() }),
        Request::Heartbeat(append(Vec::new())),
        Request::StreamAppend(append(vec![entry])),
        Request::TransferLeader(Transfer { from: primary, to: node, last_log_id: last }),
    ]
}

/// Neither a server outside the cluster nor a term that cannot exist changes anything.
#[tokio::test(start_paused = true)]
async fn forged_votes_and_appends_do_not_depose_the_primary() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let (term, member) = (cluster.status(&primary).term, cluster.status(&primary).node_id);
    let backup = cluster.status(&cluster.others(&primary)[0]).node_id;
    for name in cluster.names() {
        for (node, term) in
            [(NOBODY, term + 1), (member, u64::MAX), (backup, u64::MAX), (backup, term + (1 << 20))]
        {
            for request in takeovers(node, term) {
                let what = format!("{name}, node {node}, term {term}: {request:?}");
                let reply = forge(&cluster, &name, node, request).await;
                assert!(matches!(reply, Err(CallError::Peer(_))), "{what}: {reply:?}");
            }
        }
        // A member may not speak for another one.
        for request in takeovers(backup, term + 1) {
            assert!(forge(&cluster, &name, NOBODY, request).await.is_err());
        }
    }
    for name in cluster.names() {
        assert_eq!(cluster.status(&name).term, term, "{name}");
    }
    assert!(cluster.node(&primary).is_primary());
    cluster.node(&primary).propose(tally::add("hits"), within(5000)).await.unwrap();
    cluster.finish().await;
}

/// Large requests that never arrive completely. They name a member as the sender, so the server
/// accepts them at first.
#[tokio::test(start_paused = true)]
async fn half_requests_in_the_name_of_a_member_use_limited_memory() {
    let cluster = Cluster::single(Options::default()).await;
    let cluster_id = parse_cluster_id(cluster.node("S1").cluster_id()).unwrap();
    let route = Route { cluster: cluster_id, from: 1, to: 1 };
    let mut request = Vec::new();
    let content = vec![0; MAX_CONTENT].into();
    Frame { kind: Kind::Request, id: 1, route, content }.encode_into(&mut request);
    let half = Bytes::from(request).slice(..16 << 20);
    let mut open = JoinSet::new();
    for _ in 0..10 {
        let mut stream = cluster.dial_as("S1", 1).dial(&cluster.address("S1")).await.unwrap();
        let half = half.clone();
        // Ends when the server closes the connection.
        open.spawn(async move {
            let _ = stream.write_all(&half).await;
            let _ = stream.read_u8().await;
        });
    }
    // The server keeps at most 48 MiB, which is three of these requests.
    for _ in 0..7 {
        tokio::time::timeout(PATIENCE, open.join_next()).await.expect("it is closed").unwrap().unwrap();
    }
    cluster.node("S1").propose(tally::add("hits"), within(5000)).await.unwrap();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_primary_serves_only_members() {
    let cluster = Cluster::single(Options::default()).await;
    let before = cluster.status("S1").revision;
    let remove = Request::Members(MembersRequest::new(MemberOp::Remove, "S1".to_owned()));
    for request in [remove, Request::Propose(vec![tally::add("hits")]), Request::ReadIndex { lease: false }] {
        let error = forge(&cluster, "S1", NOBODY, request).await.unwrap_err();
        assert!(error.to_string().contains("is not a member"), "{error}");
    }
    assert_eq!(cluster.status("S1").revision, before);
    cluster.finish().await;
}

/// The only servers that know the candidate are the candidate itself and servers that are down.
#[tokio::test(start_paused = true)]
async fn a_voter_that_lags_behind_elects_a_server_that_it_does_not_know() {
    let (mut cluster, [primary, lagging, removed]) = Cluster::three_by_role().await;
    cluster.kill(&lagging).await;
    cluster.join_as_voter("S4").await;
    cluster.change(MemberOp::Remove, &removed).await;
    eventually("S4 has everything", async || {
        cluster.status("S4").applied == cluster.status(&primary).last_log
    })
    .await;
    let members = cluster.node("S4").member_names();
    cluster.kill(&removed).await;
    cluster.kill(&primary).await;
    cluster.start(&lagging).await;
    // Only S4 has the new membership, and only a primary sends entries. After that, either server
    // may win another election.
    eventually("the lagging server has caught up with S4", async || {
        let node = cluster.node(&lagging);
        node.ready() && node.member_names() == members
    })
    .await;
    cluster.finish().await;
}
