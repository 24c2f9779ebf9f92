//! What the tests need from the chat's private tables.

use quorate_service::{Table, Tables};

use super::SERVICE;
use super::stored::State;

/// Counts `more` accounts that do not exist. The chat must have had a command.
pub(crate) fn count_accounts(tables: &mut Tables<'_>, more: u64) {
    let table = Table::<(), State>::of(SERVICE, "state");
    let state = tables.get(&table, &()).unwrap();
    tables.put(&table, &(), &State { accounts: state.accounts + more, ..state });
}
