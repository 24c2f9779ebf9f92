//! Finds the tokens of a restored state that must not return.
//!
//! The archives show revocations. Those in a gap, in deleted parts, or in a cluster without an archive show
//! only in a later backup, which lacks the token.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::backup::Manifest;
use quorate_backup::{Line, Position, short_id};
use quorate_machine::access::{AccessCommand, Grant};
use quorate_machine::delta::ACCESS_SERVICE;
use quorate_machine::{Reader, Registry};
use quorate_service::tables::Damage;

use super::catalog::Catalog;
use super::error::RestoreError;
use super::history::History;
use super::source::Source;

/// What becomes of the tokens that a successor lacks only because a person has restored it without them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Discarded {
    /// A person asks for them, perhaps to correct that restore.
    Return,
    StayRevoked,
}

/// The hash of the secret, and the permissions of each token, by its name.
struct Tokens(BTreeMap<String, ([u8; 32], Vec<Grant>)>);

impl Tokens {
    fn of(reader: &Reader<'_>) -> Result<Self, Damage> {
        let hashes = reader.token_hashes()?;
        let principals = reader.principals()?.into_iter();
        Ok(Self(
            principals.filter_map(|it| Some((it.name.clone(), (*hashes.get(&it.name)?, it.allow)))).collect(),
        ))
    }

    fn hash(&self, name: &str) -> Option<[u8; 32]> {
        self.0.get(name).map(|(hash, _)| *hash)
    }

    /// Whether the token still has its secret and all its permissions in a `later` state.
    fn lasts(&self, name: &str, later: &Self) -> bool {
        self.0.get(name).zip(later.0.get(name)).is_some_and(|((hash, allow), (later_hash, later_allow))| {
            hash == later_hash && allow.iter().all(|grant| later_allow.iter().any(|it| it.includes(grant)))
        })
    }
}

impl Source {
    /// Removes these tokens, and notes each.
    pub fn without_tokens(
        mut self,
        ended: BTreeSet<String>,
        registry: &Registry,
    ) -> Result<Self, RestoreError> {
        if ended.is_empty() {
            return Ok(self);
        }
        let mut replay = self.load(registry)?;
        for name in ended {
            replay.end_token(&name).map_err(RestoreError::Replay)?;
            self.notes.push(format!(
                "the token {name} is left out, because it was revoked, rotated or restricted later"
            ));
        }
        self.replaced_by(replay)
    }
}

impl Catalog {
    /// Removes the tokens that its cluster or a successor has ended later from `state`, and notes each.
    pub async fn without_ended_tokens(
        &self,
        state: Source,
        registry: &Registry,
    ) -> Result<Source, RestoreError> {
        let ended = self.tokens_to_leave_out(&state, registry).await?;
        state.without_tokens(ended, registry)
    }

    /// The names of the tokens that [`Self::without_ended_tokens`] removes.
    pub async fn tokens_to_leave_out(
        &self,
        state: &Source,
        registry: &Registry,
    ) -> Result<BTreeSet<String>, RestoreError> {
        self.ended_tokens(state, Discarded::Return, registry).await
    }

    pub(super) async fn ended_tokens(
        &self,
        state: &Source,
        discarded: Discarded,
        registry: &Registry,
    ) -> Result<BTreeSet<String>, RestoreError> {
        let manifest = &state.backup.manifest;
        let tokens = state.read_state(registry, Tokens::of)?;
        let mut ended = BTreeSet::new();
        for line in self.listing.descendants(&manifest.cluster_id) {
            line.check_end_known().map_err(|cause| self.location.explain(cause))?;
            let history = History::unchecked(&self.location, line, None);
            let is_own = line.id == short_id(&manifest.cluster_id);
            let mut start = if is_own { manifest.revision } else { 0 };
            let mut has_these_tokens = is_own || discarded == Discarded::StayRevoked || keeps_tokens(line);
            // A line that went back further never had the tokens that were created or rotated in between.
            // Without the state at that fork, it may have had, and revoked, any of them.
            let mut shared = Vec::from_iter(tokens.0.keys());
            if let Some(fork) = self.fork_before(line, manifest)
                && let Some(inherited) = self.tokens_at(fork, registry).await
            {
                shared.retain(|name| inherited.hash(name) == tokens.hash(name));
            }
            if (is_own || !shared.is_empty())
                && let Some(later) = newest_intact(line, start).await?
            {
                let (valid, provenance) =
                    later.read_state(registry, |reader| Ok((Tokens::of(reader)?, reader.provenance()?)))?;
                let gone = Vec::from_iter(shared.iter().copied().filter(|name| !tokens.lasts(name, &valid)));
                // A successor that a person has restored may have begun without any tokens.
                has_these_tokens |= provenance.keeps_tokens || gone.len() < shared.len();
                if has_these_tokens {
                    ended.extend(gone.into_iter().cloned());
                    start = later.backup.manifest.revision;
                }
            }
            let commands: Vec<AccessCommand> =
                history.commands_after(start, ACCESS_SERVICE, usize::MAX).await?;
            let mut named = Vec::from_iter(commands.iter().filter_map(AccessCommand::ended_token));
            named.retain(|name| tokens.0.contains_key(*name) && !ended.contains(*name));
            // The archive also has refused commands. Each one counts, unless a replay proves that its token is valid.
            if !named.is_empty()
                && let Some(valid) = last_tokens(&history, registry).await
            {
                named.retain(|name| !tokens.lasts(name, &valid));
            }
            ended.extend(named.into_iter().map(str::to_owned));
        }
        Ok(ended)
    }

    /// The tokens at a position; `None` if that can no longer be restored.
    async fn tokens_at(&self, at: &Position, registry: &Registry) -> Option<Tokens> {
        let state = self.history(&at.cluster_id).ok()?.state(at.revision, registry).await.ok()?;
        state.read_state(registry, Tokens::of).ok()
    }

    /// The earliest position to which the line or an ancestor went back, if that is before `state`.
    fn fork_before(&self, line: &Line, state: &Manifest) -> Option<&Position> {
        let parent_of = |cluster_id: &str| {
            let line = self.listing.line(cluster_id).filter(|line| line.id != short_id(&state.cluster_id))?;
            line.ancestry()?.parent.as_ref()
        };
        let forks = std::iter::successors(parent_of(&line.id), |fork| parent_of(&fork.cluster_id));
        forks
            .take(self.listing.lines().count())
            .min_by_key(|fork| fork.revision)
            .filter(|fork| fork.revision < state.revision)
    }
}

/// The tokens at the end of a history; `None` if no replay gets there.
async fn last_tokens(history: &History<'_>, registry: &Registry) -> Option<Tokens> {
    let end = history.line.newest().ok()?.revision;
    let base = history.base(end).await.ok()?;
    let mut replay = base.load(registry).ok()?;
    history.apply(&mut replay, end).await.ok()?;
    let reader = replay.reader();
    if reader.revision() == end { Tokens::of(&reader).ok() } else { None }
}

fn keeps_tokens(line: &Line) -> bool {
    line.takeover.as_ref().is_some_and(|takeover| takeover.keeps_tokens)
}

/// Downloads the newest backup after `revision` that is not damaged.
async fn newest_intact(line: &Line, revision: u64) -> Result<Option<Source>, RestoreError> {
    for backup in line.backups.iter().rev().filter(|backup| backup.manifest().revision > revision) {
        match Source::fetch(backup).await {
            Err(error) if error.is_damaged_backup() => {}
            fetched => return fetched.map(Some),
        }
    }
    Ok(None)
}
