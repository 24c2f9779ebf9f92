//! Removes the rows of expired keys, and emits their events. A tick removes at most about 500 for
//! TTLs, and as many for leases, so that neither delays the other.

use quorate_service::{Context, Tables};

use crate::expiry::{self, Content, DEADLINES, LEASED};
use crate::index::{ROW_COST, SWEEP_BUDGET};
use crate::locks;
use crate::register::Data;
use crate::strings::Other;

pub(super) fn past_deadlines(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    DEADLINES.sweep(tables, |tables, (_, tagged)| remove(tables, context, tagged));
}

pub(super) fn ended_leases(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    let mut budget = SWEEP_BUDGET;
    for lease in locks::ended_leases(tables, SWEEP_BUDGET / ROW_COST) {
        let is_done = LEASED.sweep(tables, lease..lease + 1, &mut budget, |tables, (_, tagged)| {
            remove(tables, context, tagged)
        });
        if !is_done {
            return;
        }
        locks::forget_ended(tables, lease);
    }
}

fn remove(tables: &mut Tables<'_>, context: &mut Context<'_>, tagged: &str) -> usize {
    let mut name = tagged.chars();
    match name.next() {
        Some(<i64 as Content>::TAG) => expiry::remove_expired::<i64>(tables, context, name.as_str()),
        Some(Data::TAG) => expiry::remove_expired::<Data>(tables, context, name.as_str()),
        _ => expiry::remove_expired::<Other>(tables, context, name.as_str()),
    }
}
