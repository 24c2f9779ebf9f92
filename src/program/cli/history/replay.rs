//! Replays the archive on a backup.

use std::collections::BTreeSet;
use std::io;
use std::ops::ControlFlow;

use quorate_backup::{Part, Stored};
use quorate_machine::Registry;
use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, EntryReader, shorten_entry};
use quorate_service::codec;
use quorate_storage::offline::Replay;

use super::{Entry, History, Moment, Point, impossible};
use crate::cli::output::{CliError, Output};
use crate::cli::source::{self, Found, Source};

/// Fetches the state of SRC at a moment. Without one, that is the end of a destination's archive.
/// With `honours_revocations`, it lacks the tokens that the archive ends later.
pub(crate) async fn state_at(
    text: &str,
    moment: Option<Moment>,
    registry: &Registry,
    honours_revocations: bool,
) -> Result<Source, CliError> {
    let (backup, is_named) = match (source::find(text).await?, moment) {
        (Found::File(file), None) => return Source::of_file(&file, text),
        (Found::File(_), Some(_)) => {
            return Err(CliError::usage(
                "a snapshot file has only one moment; leave out --at, or name a destination",
            ));
        }
        (Found::Named(backup), None) => return Source::fetch(&backup).await,
        (Found::Named(backup), Some(_)) => (backup, true),
        (Found::Newest(backup), _) => (backup, false),
    };
    let (history, moment) = (History::around(backup.clone()).await?, moment.unwrap_or(Moment::End));
    let revision = history.revision_at(moment).await?;
    // So a person can avoid a damaged backup.
    let reaches = |start| {
        start == revision
            || Part::chain(&history.parts, start).iter().any(|part| (start..=part.last).contains(&revision))
    };
    let base =
        if is_named && reaches(backup.manifest().revision) { &backup } else { history.base_of(revision) };
    let mut source = Source::fetch(base).await?;
    let ended =
        if honours_revocations { history.tokens_ended_after(revision).await? } else { BTreeSet::new() };
    if revision > base.manifest().revision || !ended.is_empty() {
        let mut replay = source.load(registry)?;
        history.replay(&mut replay, revision, apply).await?;
        for name in ended {
            if replay.end_token(&name).map_err(cannot_replay)? {
                Output::note(&format!(
                    "the token {name} is left out, because it was revoked or rotated later"
                ));
            }
        }
        source = source.replaced_by(replay)?;
    }
    if matches!(moment, Moment::Time(time_ms) if source.logged_ms > time_ms) {
        let cause = format!("cannot reach {moment}: the backup has later changes");
        return Err(impossible(cause, None, Some(Point { revision, time_ms: source.logged_ms })));
    }
    Ok(source)
}

/// Checks SRC, and the archive after a destination's newest backup. Returns the backup, and the last
/// revision of that archive. `quick` only checks checksums.
pub(crate) async fn verify(
    text: &str,
    quick: bool,
    registry: &Registry,
) -> Result<(Source, Option<u64>), CliError> {
    let (source, history) = match source::find(text).await? {
        Found::File(file) => (Source::of_file(&file, text)?, None),
        Found::Named(backup) => (Source::fetch(&backup).await?, None),
        Found::Newest(backup) => (Source::fetch(&backup).await?, Some(History::around(backup).await?)),
    };
    let start = source.backup.manifest.revision;
    let history = history.filter(|history| history.parts.iter().any(|part| part.last > start));
    let lacking = source.lacking_service(registry);
    let Some(history) = history else {
        if !quick {
            source.rebuild()?;
        }
        return Ok((source, None));
    };
    let end = history.revision_at(Moment::End).await?;
    if quick || lacking.is_some() {
        for part in Part::chain(&history.parts, start) {
            history.read(part).await?;
        }
    }
    match lacking {
        _ if quick => {}
        Some(name) => {
            Output::note(&format!(
                "warning: the archive is not replayed, because this program lacks the service {name}"
            ));
            source.rebuild()?;
        }
        None => history.replay(&mut source.load(registry)?, end, apply).await?,
    }
    Ok((source, Some(end)))
}

fn apply(replay: &mut Replay, entry: &Entry) -> Result<ControlFlow<()>, CliError> {
    replay.apply(&entry.bytes).map(|_| ControlFlow::Continue(())).map_err(cannot_replay)
}

pub(super) fn cannot_replay(error: io::Error) -> CliError {
    CliError::failed(format!("cannot replay the archive in TMPDIR: {error}"))
}

impl History {
    /// The last backup at or before a revision that can be restored.
    pub(super) fn base_of(&self, revision: u64) -> &Stored {
        &self.backups
            [self.backups.partition_point(|backup| backup.manifest().revision <= revision).saturating_sub(1)]
    }

    /// Calls `apply` with the entries after the state of `replay`, up to the revision `until`, and
    /// compares the hashes at the checkpoints.
    pub(super) async fn replay(
        &self,
        replay: &mut Replay,
        until: u64,
        mut apply: impl FnMut(&mut Replay, &Entry) -> Result<ControlFlow<()>, CliError>,
    ) -> Result<(), CliError> {
        for part in Part::chain(&self.parts, replay.reader().revision()) {
            let start = replay.reader().revision();
            if start >= until {
                break;
            }
            let (entries, hashes) = self.read(part).await?;
            for mut entry in entries.into_iter().filter(|entry| entry.last > start && entry.first <= until) {
                if entry.first != replay.reader().revision() + 1 {
                    return Err(self.broken(
                        part,
                        format!("the archive's revision {} does not follow its backup", entry.first),
                    ));
                }
                if entry.last > until {
                    // An atomic batch is one delta, so this never splits it.
                    let bytes = shorten_entry(&entry.bytes, (until + 1 - entry.first) as usize)
                        .map_err(CliError::failed)?;
                    entry = Entry { last: until, bytes, ..entry };
                }
                if apply(replay, &entry)?.is_break() {
                    return Ok(());
                }
                for (revision, hash) in
                    hashes.iter().filter(|(at, _)| (entry.first..=entry.last).contains(at))
                {
                    let own = replay.reader().checkpoints().map_err(CliError::failed)?;
                    if !own.iter().any(|own| (own.revision, own.hash) == (*revision, *hash)) {
                        let cause = format!(
                            "the replay has another state hash at revision {revision} than the cluster had. Use the \
                             program that the servers ran, and check that its services are deterministic"
                        );
                        return Err(self.broken(part, cause));
                    }
                }
            }
        }
        Ok(())
    }

    /// The names of the tokens that a command after `revision` revokes or rotates, even beyond a gap.
    async fn tokens_ended_after(&self, revision: u64) -> Result<BTreeSet<String>, CliError> {
        let mut names = BTreeSet::new();
        for part in self.parts.iter().filter(|part| part.last > revision) {
            let read = self.read(*part).await;
            let hint = "Without --keep-security, a restore does not read the archive after its moment";
            let (entries, _) =
                read.map_err(|error| CliError::failed(format!("{}. {hint}", error.message)))?;
            for entry in entries {
                let deltas = EntryReader::new(&entry.bytes).map_err(CliError::failed)?;
                for (_, delta) in (entry.first..).zip(deltas).filter(|(at, _)| *at > revision) {
                    let delta = delta.map_err(CliError::failed)?;
                    if delta.service == ACCESS_SERVICE {
                        let command: AccessCommand = codec::decode(delta.body).map_err(CliError::failed)?;
                        names.extend(command.ended_token().map(str::to_owned));
                    }
                }
            }
        }
        Ok(names)
    }
}
