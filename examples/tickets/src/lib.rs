//! An example of a service: numbered tickets for people who wait at a desk.
use std::ops::{Bound::Included, ControlFlow};

use quorate_service::{Context, QueryContext, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

/// The service. The book explains it in "Writing a service".
pub struct Tickets;

/// The people who wait, by desk and number.
const WAITING: Table<(String, u64), String> = Table::new("waiting");
/// The last number of each desk.
const LAST: Table<String, u64> = Table::new("last");

/// A request that changes the state.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// Takes a ticket.
    Take { desk: String, who: String },
    /// Calls the next person.
    Call { desk: String },
}

/// A request that only reads.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// Shows who has a ticket.
    Show { desk: String, number: u64 },
}

/// A place in the queue of a desk.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct Ticket {
    pub number: u64,
    pub who: String,
}

impl Service for Tickets {
    const NAME: &'static str = "tickets";
    type Command = Command;
    type Reply = Ticket;
    type Query = Query;
    type Answer = Ticket;

    fn apply(&self, tables: &mut Tables, context: &mut Context, command: Command) -> Result<Ticket, Refusal> {
        match command {
            Command::Take { desk, who } => {
                let number = tables.get(&LAST, &desk).unwrap_or(0) + 1;
                tables.put(&LAST, &desk, &number);
                tables.put(&WAITING, &(desk, number), &who);
                Ok(Ticket { number, who })
            }
            Command::Call { desk } => {
                let (from, to) = ((desk.clone(), 0), (desk.clone(), u64::MAX));
                let mut next = None;
                tables.range(&WAITING, (Included(&from), Included(&to)), |(_, number), who| {
                    next = Some(Ticket { number, who });
                    ControlFlow::Break(())
                });
                let ticket = next.ok_or_else(|| Refusal::of("nobody_waits").with("desk", &desk))?;
                tables.remove(&WAITING, &(desk.clone(), ticket.number));
                context.emit(&desk, &ticket);
                Ok(ticket)
            }
        }
    }

    fn query(&self, view: &View, _: &QueryContext, query: Query) -> Result<Ticket, Refusal> {
        let Query::Show { desk, number } = query;
        let gone = || Refusal::new("not_found", format!("{number} does not wait")).with_status(404);
        Ok(Ticket { number, who: view.get(&WAITING, &(desk, number)).ok_or_else(gone)? })
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        (key == "nobody_waits").then_some("nobody waits at {desk}")
    }
}
