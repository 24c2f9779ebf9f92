//! A service that raises the counts of other services, so that a script reaches their real limits in a
//! few commands. `POST headstart/queues {"count":9992}` leaves room for eight more queues.

use quorate_service::{Context, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Serialize};

use crate::{chat, jobs};

pub(super) struct HeadStart;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Command {
    Accounts {
        count: u64,
    },
    Queues {
        count: u64,
    },
    /// For the queue `default`.
    Jobs {
        dead: u64,
        kept: u64,
    },
}

#[derive(Serialize, Deserialize)]
pub(super) struct Raised {}

#[derive(Serialize, Deserialize)]
pub(super) enum Query {}

impl Service for HeadStart {
    const NAME: &'static str = "headstart";
    const IS_BUILT_IN: bool = true;
    type Command = Command;
    type Reply = Raised;
    type Query = Query;
    type Answer = ();

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Command) -> Result<Raised, Refusal> {
        match command {
            Command::Accounts { count } => chat::tests::count_accounts(tables, count),
            Command::Queues { count } => jobs::tests::count_queues(tables, count),
            Command::Jobs { dead, kept } => jobs::tests::count_jobs(tables, context, dead, kept),
        }
        Ok(Raised {})
    }

    fn query(&self, _: &View, _: &QueryContext, query: Query) -> Result<(), Refusal> {
        match query {}
    }
}
