//! Removes the rows of expired keys, and emits their events. A tick removes at most about 500 for
//! TTLs, and as many for leases, so that neither delays the other.

use quorate_service::{Context, Table, Tables};

use crate::expiry::{self, Content, DEADLINES, LEASED};
use crate::index::{ROW_COST, SWEEP_BUDGET, takes_turns};
use crate::locks;
use crate::register::Data;
use crate::strings::Other;

/// The last removed key of each lease whose sweep is unfinished.
const CURSORS: Table<u64, String> = Table::new("lease_cursors");

pub(super) fn past_deadlines(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    DEADLINES.sweep(tables, |tables, (_, tagged)| settle(tables, context, tagged));
}

pub(super) fn ended_leases(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    let leases = locks::ended_leases(tables, SWEEP_BUDGET / ROW_COST);
    if takes_turns(context) { in_turns(tables, context, leases) } else { in_order(tables, context, leases) }
}

/// Gives each lease an equal share of the budget, so that one with many keys delays no other.
fn in_turns(tables: &mut Tables<'_>, context: &mut Context<'_>, leases: Vec<u64>) {
    let mut spent = 0;
    for (sharers, lease) in (1..=leases.len()).rev().zip(leases) {
        let Some(left) = SWEEP_BUDGET.checked_sub(spent) else { return };
        let is_done =
            LEASED.sweep_in_turns(tables, &CURSORS, lease, &mut (left / sharers), |tables, (_, tagged)| {
                let read = settle(tables, context, tagged);
                spent += ROW_COST + read;
                read
            });
        if is_done {
            locks::forget_ended(tables, lease);
        }
    }
}

fn in_order(tables: &mut Tables<'_>, context: &mut Context<'_>, leases: Vec<u64>) {
    let mut budget = SWEEP_BUDGET;
    for lease in leases {
        let is_done = LEASED.sweep(tables, lease..lease + 1, &mut budget, |tables, (_, tagged)| {
            settle(tables, context, tagged)
        });
        if !is_done {
            return;
        }
        locks::forget_ended(tables, lease);
    }
}

fn settle(tables: &mut Tables<'_>, context: &mut Context<'_>, tagged: &str) -> usize {
    let mut name = tagged.chars();
    match name.next() {
        Some(<i64 as Content>::TAG) => expiry::settle_due::<i64>(tables, context, name.as_str()),
        Some(Data::TAG) => expiry::settle_due::<Data>(tables, context, name.as_str()),
        _ => expiry::settle_due::<Other>(tables, context, name.as_str()),
    }
}
