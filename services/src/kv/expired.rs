//! Finds the keys that have expired, but have no event yet.
//!
//! A key is absent from its deadline on, or from the end of its lease. Its event comes only when a tick removes its
//! row. A follower that went by the events alone could see the old leader's key beside the new one's.

use quorate_service::View;

use super::read::{Row, get};
use crate::expiry::{DEADLINES, LEASED};
use crate::leased::{COUNTER_TAG, REGISTER_TAG};
use crate::locks;

/// Maximum number of entries that are read from each index.
const MAX_DUE: usize = 256;

/// Returns the absent keys with this prefix whose rows await their removal. `None` if there are too many to tell.
pub fn expired(view: &View<'_>, prefix: &str) -> Option<Vec<Row>> {
    let mut tagged = DEADLINES.due(view, MAX_DUE + 1);
    let leases = [locks::ended_leases(view, MAX_DUE + 1), locks::leases_to_check(view, MAX_DUE + 1)].concat();
    if leases.len() > MAX_DUE {
        return None;
    }
    for lease in leases.iter().filter(|lease| locks::lease_deadline(view, **lease).is_none()) {
        for tag in [COUNTER_TAG, REGISTER_TAG] {
            if tagged.len() > MAX_DUE {
                return None;
            }
            tagged.extend(LEASED.names(view, *lease, format!("{tag}{prefix}"), None, MAX_DUE + 1));
        }
    }
    if tagged.len() > MAX_DUE {
        return None;
    }
    let names = tagged.iter().filter_map(|name| name.strip_prefix([COUNTER_TAG, REGISTER_TAG]));
    let rows = names.filter(|name| name.starts_with(prefix)).map(|name| get(view, name.to_owned()).row);
    // The entry of a key whose TTL was extended is early.
    Some(rows.filter(|row| row.value.is_none()).collect())
}
