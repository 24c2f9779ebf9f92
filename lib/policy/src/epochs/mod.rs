//! Decides which cluster is the real one (design/identity.md).
//!
//! A cluster is replaced only by the party that creates the next epoch in its backup location, after a
//! challenge that the cluster did not answer. A server that reads that it was replaced stops.
//!
//! Each party reads the last epoch, calls [`decide`], and creates the epoch that it returns only if no
//! object has that number yet. So no two parties act on the same epoch.

mod epoch;
#[cfg(test)]
mod model;
#[cfg(test)]
mod tests;
mod writer;

use std::time::Duration;

pub use self::epoch::{Epoch, Kind, Word};
pub use self::writer::{History, Tenure};

/// The time between two looks of a server at its home.
pub const POLL: Duration = Duration::from_secs(2);
/// How long a challenge stays open if there is other evidence of the loss.
pub const SHORT_WAIT: Duration = Duration::from_secs(6);
/// How long it stays open otherwise.
pub const LONG_WAIT: Duration = Duration::from_secs(150);
/// The age at which the owner repeats its epoch, so that lifecycle rules always leave one.
const RENEWAL: Duration = Duration::from_hours(12);

/// A server, or the empty peers of one site.
#[derive(Debug, Clone, Default)]
pub struct Party {
    /// The id that its cluster has, or will get.
    pub cluster: String,
    /// What stands for it in a challenge: the id of its cluster, or the nonces of the empty peers.
    pub names: Vec<String>,
    /// Why it may challenge without a word.
    pub mandate: Mandate,
    /// The value of `--replaces`.
    pub word: Option<Word>,
    /// Whether it has `--restore-mode ask`.
    pub asks: bool,
    /// Whether the location has a folder with its cluster's id, or gets one before that cluster serves.
    pub has_folder: bool,
    /// Its wall clock, in milliseconds since 1970.
    pub time_ms: u64,
    /// Present if it serves clients already.
    pub server: Option<Server>,
}

/// What only a running server knows. It may create an epoch only after a quorum has confirmed its cluster.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// Only the primary renews an epoch, because the servers' flags and clocks may differ.
    pub is_primary: bool,
    /// The cluster that a person has declared lost, with the setting `replaces`.
    pub lost: Option<String>,
}

/// What permits one challenge, although the party has no word.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mandate {
    /// Nothing does.
    #[default]
    None,
    /// `--restore-from` or a backup schedule, unless the party or the owner has `--restore-mode ask`.
    Automatic,
    /// An act of a person: `--recover`, or the removal of the owner's folders.
    Person,
}

/// What a party does next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Nothing: its cluster owns the location.
    Own,
    /// It tries to create this epoch.
    Create(Epoch),
    /// It waits for an answer to its challenge.
    Wait,
    /// It waits for a person, who may give this word.
    Ask(Word),
    /// It stops: its cluster was replaced.
    Stop,
}

/// `waited` is the [`Epoch::settled`] of a challenge that the party has seen open for long enough. That
/// time must have passed before it read `last`.
pub fn decide(last: &Epoch, party: &Party, waited: Option<u64>) -> Step {
    let has_word = party.word.as_ref().is_some_and(|word| last.accepts(word));
    if last.owner == party.cluster {
        return if owes_answer(last, party) { Step::Create(last.alive(party)) } else { Step::Own };
    }
    if let Some(server) = &party.server {
        if last.has_replaced(&party.cluster) {
            return Step::Stop;
        }
        if has_word || server.lost.as_ref() == Some(&last.owner) {
            return Step::Create(last.replaced(party));
        }
    }
    let is_in = |names: &[String]| party.names.iter().any(|name| names.contains(name));
    let has_mandate = !is_in(&last.refused)
        && match party.mandate {
            Mandate::None => false,
            Mandate::Automatic => !party.asks && !last.asks,
            Mandate::Person => true,
        };
    // Peers that have won, and then crashed before their bootstrap, need no second word.
    let continues = party.word.is_some() && is_in(&last.challengers);
    if !(has_word || has_mandate || continues) {
        Step::Ask(last.word())
    } else if last.kind != Kind::Challenge || !is_in(&last.challengers) {
        Step::Create(last.challenged(party))
    } else if waited == Some(last.settled) {
        Step::Create(last.replaced(party))
    } else {
        Step::Wait
    }
}

/// Whether the owner must show that it lives.
fn owes_answer(last: &Epoch, owner: &Party) -> bool {
    let Some(server) = &owner.server else { return false };
    let is_outdated = last.asks != owner.asks
        || owner.has_folder && !last.has_folder && !last.former.is_empty()
        || Duration::from_millis(owner.time_ms.abs_diff(last.time_ms)) >= RENEWAL;
    !matches!(last.kind, Kind::Alive | Kind::Replaced) || server.is_primary && is_outdated
}

/// Measures how long a party has seen its challenge open. `T` is a point in time.
#[derive(Debug, Clone, Copy)]
pub struct Stopwatch<T>(Option<(u64, T)>);

impl<T> Default for Stopwatch<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: Copy + Ord + std::ops::Add<Duration, Output = T>> Stopwatch<T> {
    /// Notes that the `challenge` is open at the time `now`.
    pub fn note(&mut self, challenge: &Epoch, now: T) {
        if self.0.is_none_or(|(settled, _)| settled != challenge.settled) {
            self.0 = Some((challenge.settled, now));
        }
    }

    /// The argument `waited` of [`decide`], for a read that begins at the time `now`.
    pub fn waited(&self, wait: Duration, now: T) -> Option<u64> {
        self.0.filter(|(_, since)| now >= *since + wait).map(|(settled, _)| settled)
    }
}
