//! The series with which both detectors report on the states of a server.

use quorate_api::view::Health;

type Series = ([(&'static str, String); 2], u64);

/// Returns a series for each state, with the labels `server` and `state`.
pub(super) fn by_state(server: &str, value: impl Fn(Health) -> u64) -> [Series; 3] {
    [(Health::Alive, "alive"), (Health::Suspect, "suspect"), (Health::Dead, "dead")]
        .map(|(state, word)| ([("server", server.to_owned()), ("state", word.to_owned())], value(state)))
}

/// Returns 1 for the server's `current` state, and 0 for the others.
pub(super) fn one_of(server: &str, current: Health) -> [Series; 3] {
    by_state(server, |state| (state == current).into())
}
