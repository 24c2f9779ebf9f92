//! The client of the simulation. It sends one write after the other and retries each until it is
//! acknowledged. It uses the peer protocol, like a follower that forwards commands.

use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::message::{MemberOp, MembersRequest, NodeStatus, Reply, Request};
use quorate_cluster::transport::frame::Route;
use quorate_cluster::transport::lane::Lane;
use quorate_machine::delta::{Command, DeltaResult, Outcome, SESSION_SERVICE};
use quorate_machine::{SessionCommand, SessionReply};
use quorate_service::codec;

use crate::run::{SERVERS, Seen, WRITES};
use crate::server::{CLUSTER, Network, address};
use crate::tally;

/// Time limit for one attempt with one server.
const ATTEMPT: Duration = Duration::from_millis(700);
const PAUSE: Duration = Duration::from_millis(10);
const KEY: &str = "writes";

/// Connects to a server.
pub(crate) async fn connect(name: &str) -> Lane {
    // Without the server's node id, only status requests are answered.
    lane(name, status(&lane(name, 0)).await.node_id)
}

/// Makes all three servers voters, and returns the connections to them.
pub(crate) async fn promote_all() -> Vec<Lane> {
    let mut servers = Vec::new();
    for name in SERVERS {
        servers.push(connect(name).await);
    }
    for name in &SERVERS[1..] {
        ask(&servers, &Request::Members(MembersRequest::new(MemberOp::Promote, *name))).await;
    }
    servers
}

/// Makes all three servers voters, writes, and compares the final state of the servers.
pub(crate) async fn write(seen: Seen) -> turmoil::Result {
    let servers = promote_all().await;
    let open = SessionCommand::Open { name: None, ttl_ms: Some(3_600_000) };
    let opened = propose(&servers, Command::sessionless(SESSION_SERVICE, codec::encode(&open))).await;
    let DeltaResult::Reply(reply) = opened.result else { panic!("no session: {opened:?}") };
    let SessionReply { session, .. } = codec::decode(&reply).unwrap();
    for sequence in 1..=WRITES {
        let command = Command { session, sequence, acked: sequence - 1, ..tally::add(KEY) };
        // Each write adds one, so a write that was lost or applied twice shows in all later
        // replies.
        assert_eq!(tally::value(&propose(&servers, command).await), sequence);
        seen.acknowledge(sequence);
        seen.note(&format!("write {sequence} is acknowledged"));
    }
    converge(&servers).await;
    Ok(())
}

/// Waits until all servers have applied the same log, and checks that their states are equal.
pub(crate) async fn converge(servers: &[Lane]) {
    loop {
        let mut all = Vec::new();
        for server in servers {
            all.push(status(server).await);
        }
        if all.iter().all(|one| one.applied == one.last_log && one.last_log == all[0].last_log) {
            assert!(all.iter().all(|one| one.state_hash == all[0].state_hash), "{all:#?}");
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn lane(name: &str, node_id: u64) -> Lane {
    Lane::new(Arc::new(Network), address(name), Route { cluster: CLUSTER, from: 1, to: node_id })
}

pub(crate) async fn status(server: &Lane) -> NodeStatus {
    match ask(std::slice::from_ref(server), &Request::Status).await {
        Reply::Status(status) => *status,
        other => panic!("{other:?}"),
    }
}

pub(crate) async fn propose(servers: &[Lane], command: Command) -> Outcome {
    match ask(servers, &Request::Propose(vec![command])).await {
        Reply::Propose(mut outcomes) => outcomes.pop().expect("an outcome for each command"),
        other => panic!("{other:?}"),
    }
}

/// Sends the request to one server after the other until one succeeds.
async fn ask(servers: &[Lane], request: &Request) -> Reply {
    loop {
        for server in servers {
            if let Ok(reply) = server.call(request, ATTEMPT).await {
                return reply;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}
