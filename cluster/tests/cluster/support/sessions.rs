//! Sessions, as the simplest thing that expires.

use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_machine::delta::{Command, DeltaResult, Outcome, SESSION_SERVICE};
use quorate_machine::{SessionCommand, SessionReply};
use quorate_service::codec;

use super::within;

/// Opens a session, and returns its number.
pub(crate) async fn open(node: &Node, ttl: Duration) -> u64 {
    let open = SessionCommand::Open { name: None, ttl_ms: Some(ttl.as_millis() as u64) };
    let command = Command::sessionless(SESSION_SERVICE, codec::encode(&open));
    reply(&node.propose(command, within(5000)).await.unwrap()).session
}

/// Creates the command that renews a session.
pub(crate) fn keep_alive(session: u64) -> Command {
    Command::sessionless(SESSION_SERVICE, codec::encode(&SessionCommand::KeepAlive { session }))
}

/// Returns the reply in an outcome. Panics if the session has expired.
#[track_caller]
pub(crate) fn reply(outcome: &Outcome) -> SessionReply {
    let DeltaResult::Reply(reply) = &outcome.result else { panic!("no session: {outcome:?}") };
    codec::decode(reply).unwrap()
}

/// Whether `node` has the session now.
pub(crate) fn is_open(node: &Node, session: u64) -> bool {
    node.state().read(|machine| machine.session(session)).unwrap().unwrap().is_some()
}
