//! A user's service with bugs in each callback, and the build that mends them.
//!
//! Its state is one number, which every call stirs. That number decides whether a call fails, so a dry run on
//! any other state than the log's lets a panic through, and a server stops.

use std::cell::Cell;

use quorate_service::{Context, Millis, QueryContext, Readable, Refusal, Service, Table, Tables, View};
use serde::{Deserialize, Serialize};

use crate::world::SOWN;

/// The message of the panic that only one server has. Unless that is the primary, no dry run sees it.
pub(crate) const SOWN_IN_ONE: &str = "a sown bug of one server";

const STATE: Table<(), State> = Table::new("state");
/// The same table, as a careless build has changed it.
const CHANGED: Table<(), (State, u64)> = Table::new("state");
const FILLER: Table<u64, String> = Table::new("filler");

thread_local! {
    /// Whether a server that starts now runs the mended build.
    pub(crate) static IS_MENDED: Cell<bool> = const { Cell::new(false) };
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct State {
    number: u64,
    pokes: u64,
    /// The uptime of the next tick, if one is due.
    due: Option<Millis>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// As a query, it only returns the count.
    Poke { salt: u64 },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Pokes {
    pub(crate) pokes: u64,
}

/// Version 1 has the bugs.
pub(crate) struct Buggy<const VERSION: u32> {
    pub(crate) has_own_bug: bool,
}

fn state(tables: &impl Readable) -> State {
    tables.get(&STATE, &()).unwrap_or_default()
}

/// Stirs the number and stores the state. Then one call in five fails.
fn stir(tables: &mut Tables<'_>, context: &mut Context<'_>, mut state: State, salt: u64) {
    state.number = (state.number ^ salt ^ context.revision()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 7;
    tables.put(&STATE, &(), &state);
    context.emit("number", &state.number);
    match state.number % 100 {
        _ if context.version() >= 2 => {}
        0 => (0..u64::MAX).for_each(|key| tables.put(&FILLER, &key, &"x".repeat(1 << 20))),
        1..8 => drop(tables.get(&CHANGED, &())),
        8..20 => panic!("{SOWN}"),
        _ => {}
    }
}

impl<const VERSION: u32> Service for Buggy<VERSION> {
    const NAME: &'static str = "buggy";
    const VERSION: u32 = VERSION;
    type Command = Request;
    type Reply = Pokes;
    type Query = Request;
    type Answer = Pokes;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Request,
    ) -> Result<Pokes, Refusal> {
        let Request::Poke { salt } = command;
        assert!(!(self.has_own_bug && salt.is_multiple_of(50)), "{SOWN_IN_ONE}");
        let old = state(tables);
        let pokes = old.pokes + 1;
        stir(tables, context, State { pokes, due: old.due.or(Some(context.uptime() + 500)), ..old }, salt);
        Ok(Pokes { pokes })
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        let state = state(tables);
        if state.due.is_some_and(|due| due <= context.uptime()) {
            stir(tables, context, State { due: None, ..state }, 0);
        }
    }

    fn session_ended(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        stir(tables, context, state(tables), context.session());
    }

    fn next_deadline(&self, view: &View<'_>) -> Option<Millis> {
        assert!(VERSION >= 2 || state(view).number % 31 != 1, "{SOWN}");
        None
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        assert!(VERSION >= 2 || state(view).number % 31 != 2, "{SOWN}");
        state(view).due
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, _: Request) -> Result<Pokes, Refusal> {
        Ok(Pokes { pokes: state(view).pokes })
    }
}
