//! Clients that only follow the locks. They run until their process is killed.

use std::rc::Rc;

use quorate_client::{Event, Position};
use serde::Deserialize;
use tokio::time::sleep;

use super::super::POLL;
use super::{Coordination, LOCK_PREFIX, LOCKS};
use crate::ledger::{Grant, Ledger};
use crate::world::trace;

/// The event of a lock.
#[derive(Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum Change {
    Granted { token: u64, value: String },
    Released { token: u64, cause: String },
}

/// Records all grants, from a watch of their prefix.
pub(super) async fn follow_grants(shared: Rc<Coordination>) {
    let mut watch = shared.client().watch_prefix("locks", LOCK_PREFIX, Some(Position::after(0)));
    loop {
        match watch.next().await {
            Ok(event) => record(&mut shared.ledger.borrow_mut(), event),
            Err(error) => {
                trace!("the watch of the locks fails: {error}");
                sleep(POLL).await;
            }
        }
    }
}

fn record(ledger: &mut Ledger, Event { position, topic: lock, data }: Event) {
    trace!("event {position}: {data}");
    match serde_json::from_value(data).expect("an event of a lock") {
        Change::Granted { token, value } => {
            let permits = value.parse().expect("the value of a claim is its permits");
            let revisions = position.revision..u64::MAX;
            ledger.grants.push(Grant { lock, token, permits, revisions, was_forced: false });
        }
        Change::Released { token, cause } => {
            let grant = ledger
                .grants
                .iter_mut()
                .rfind(|grant| grant.token == token && grant.revisions.end == u64::MAX);
            let grant = grant.expect("a grant ends once, after it has begun");
            (grant.revisions.end, grant.was_forced) = (position.revision, cause == "forced");
        }
    }
}

/// Records the leaders of an election, from long polls.
pub(super) async fn follow_leaders(shared: Rc<Coordination>) {
    let (election, mut known) = (shared.client().election(LOCKS[0]), None);
    loop {
        match election.next_leader(known.as_ref()).await {
            Ok(leader) => {
                shared.ledger.borrow_mut().leaders.extend(leader.as_ref().map(|leader| leader.token));
                known = leader;
            }
            Err(error) => {
                trace!("the leader is unknown: {error}");
                sleep(POLL).await;
            }
        }
    }
}
