//! `quorate backup log`: prints the commands in the archive, with what they have changed.
//!
//! It replays them, because only the state knows what a transaction, a script or a tick has done.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use clap::Args;
use quorate_backup::{Depth, Point};
use quorate_cluster::node::LoggedDelta;
use quorate_machine::access::Level;
use quorate_machine::delta::{Delta, DeltaResult, Outcome, decode_entry};
use quorate_machine::{Registry, envelope, secrets};
use quorate_server::is_archive_record;
use quorate_server::restore::moment::zoned;
use quorate_server::restore::{Catalog, Entry, History, Moment, RestoreError};
use quorate_service::events::stored;
use quorate_service::{Names, Service as _};
use quorate_services::keyspace::Store;
use quorate_storage::offline::Replay;
use serde::Serialize;
use serde_json::Value;

use crate::cli::backups::source;
use crate::cli::text::output::{CliError, Output};
use crate::cli::text::terminal::cell;

/// The service of the Redis port's permissions. Most of its keys emit no events.
const REDIS: &str = "redis";

#[derive(Debug, Args)]
pub(crate) struct LogFlags {
    /// Backup location that holds the archive, or one backup in it to select that backup's cluster
    #[arg(value_name = "DEST")]
    from: String,
    /// Print only commands at or after this point in time [default: the start of the archive]
    #[arg(long, value_name = "T")]
    since: Option<Moment>,
    /// Print only commands up to this point in time [default: end]
    #[arg(long, value_name = "T")]
    until: Option<Moment>,
    /// Print only commands of this service, and other commands that changed its data
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Print only commands that changed a key or another topic with this prefix
    #[arg(long)]
    prefix: Option<String>,
}

/// One line of the output.
#[derive(Serialize)]
struct Line {
    revision: u64,
    time_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<String>,
    session: u64,
    service: String,
    command: Value,
    /// Why the command had no effect: the code of a refusal, `retry` or `not_applied`.
    #[serde(skip_serializing_if = "Option::is_none")]
    refused: Option<String>,
    changed: BTreeSet<Change>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Change {
    name: String,
    service: String,
}

struct Printer<'a> {
    flags: &'a LogFlags,
    registry: &'a Registry,
    /// The full name of `--service`.
    service: Option<&'a str>,
    json: bool,
    printed: u64,
    is_done: bool,
    /// Why commands that were asked for are missing.
    omissions: Vec<String>,
}

pub(crate) async fn run(flags: &LogFlags, registry: &Registry, json: bool) -> Result<(), CliError> {
    let service = flags.service.as_deref().map(|name| full_name(registry, name)).transpose()?;
    if let Some(
        (Moment::Revision(since), Moment::Revision(until)) | (Moment::Time(since), Moment::Time(until)),
    ) = flags.since.zip(flags.until)
        && since > until
    {
        return Err(CliError::usage("--since is later than --until; swap them"));
    }
    Output::make_private()?;
    let no_archive = || {
        CliError::failed(format!(
            "{} has no archive. To keep one, run `quorate backup schedule --continuous`",
            flags.from
        ))
    };
    let location = source::location(&flags.from)?;
    if source::is_file(&location) {
        return Err(no_archive());
    }
    let catalog = Catalog::open(&location, Depth::All).await?;
    let lines = catalog.lines()?;
    if lines.iter().all(|line| line.parts.is_empty()) {
        return Err(no_archive());
    }
    let mut printer =
        Printer { flags, registry, service, json, printed: 0, is_done: false, omissions: Vec::new() };
    for line in lines.iter().rev().filter(|line| !line.parts.is_empty()) {
        if printer.is_done {
            break;
        }
        if line.backups.is_empty() && lines.len() > 1 {
            if flags.overlaps(line.start(), line.end()) {
                printer.omissions.push(format!("the archive of cluster {} has no backup", line.id));
            }
        } else {
            let history = match line.check_one_history() {
                Err(cause) if !line.backups.is_empty() => {
                    let extent = line.end_of_agreement().map_or_else(
                        || "The log may show commands of either".to_owned(),
                        |end| format!("The log of that cluster ends with revision {end}"),
                    );
                    printer.omissions.push(format!("{}. {extent}", catalog.location.explain(cause)));
                    catalog.history_to_inspect(&line.id)?
                }
                _ => catalog.history(&line.id)?,
            };
            print_history(&history, &mut printer).await?;
        }
    }
    if !printer.omissions.is_empty() {
        return Err(CliError::failed(format!(
            "the log is incomplete: {}. To leave that part out, use --since or --until",
            printer.omissions.join("; ")
        )));
    }
    let spans = Vec::from_iter(lines.iter().rev().flat_map(|line| line.spans()));
    if let (0, Some(first), Some(last)) = (printer.printed, spans.first(), spans.last()) {
        Output::note(&format!(
            "no command matches; the archive reaches from {} to {}",
            zoned(first.from.time_ms),
            zoned(last.to.time_ms)
        ));
    }
    Ok(())
}

impl LogFlags {
    /// Whether `--since` and `--until` select anything from `first` to `last`.
    fn overlaps(&self, first: Point, last: Point) -> bool {
        self.since.is_none_or(|since| since.place_of(last).is_ge())
            && self.until.is_none_or(|until| until.place_of(first).is_le())
    }

    /// The same for what follows `before`, up to `last`.
    fn overlaps_gap(&self, before: Point, last: Point) -> bool {
        self.overlaps(before, last) && self.until.is_none_or(|until| until.place_of(before).is_lt())
    }
}

async fn print_history(history: &History<'_>, printer: &mut Printer<'_>) -> Result<(), CliError> {
    let Printer { flags, registry, .. } = *printer;
    let spans = history.line.spans();
    let agreed = history.line.end_of_agreement().unwrap_or(u64::MAX);
    for (n, span) in spans.iter().enumerate().filter(|(_, span)| span.from.revision < agreed) {
        if span.from != span.to && flags.overlaps(span.from, span.to) {
            let is_early = |backup: &Point| flags.since.is_some_and(|since| since.place_of(*backup).is_lt());
            let earlier =
                history.line.backups.iter().map(Point::of).filter(is_early).map(|backup| backup.revision);
            // A backup has the time at which it began, and may contain later commands.
            let mut earlier = earlier.rev().skip(usize::from(matches!(flags.since, Some(Moment::Time(_)))));
            let start = earlier.next().unwrap_or(0).max(span.from.revision);
            let source = history.base(start.min(agreed)).await?;
            history
                .replay(&mut source.load(registry)?, span.to.revision.min(agreed), |replay, entry| {
                    printer.print(replay, entry)
                })
                .await?;
        }
        if printer.is_done {
            break;
        }
        // Before the first part and after the last one, the archive promises nothing.
        let parts = &history.line.parts;
        let is_inside = parts.iter().any(|part| part.last <= span.to.revision)
            && parts.iter().any(|part| part.last > span.to.revision);
        let resumed = spans.get(n + 1).map_or(history.line.end(), |next| next.from);
        if is_inside && flags.overlaps_gap(span.to, resumed) {
            let (first, last) = (span.to.revision + 1, resumed.revision);
            printer.omissions.push(format!("the archive cannot show revisions {first} to {last}"));
        }
    }
    Ok(())
}

fn full_name<'a>(registry: &'a Registry, name: &'a str) -> Result<&'a str, CliError> {
    let own = ["access", "session", "system"].into_iter().find(|own| *own == name);
    own.or_else(|| Some(registry.resolve(name)?.name())).ok_or_else(|| {
        let names = Vec::from_iter(registry.iter().map(|service| registry.short_name(service.name())));
        CliError::usage(format!(
            "there is no service {name:?}; there are: {}, access, session, system",
            names.join(", ")
        ))
    })
}

impl Printer<'_> {
    fn print(&mut self, replay: &mut Replay, entry: &Entry) -> Result<ControlFlow<()>, CliError> {
        let (outcomes, blocks) = replay.apply_with_events(&entry.bytes).map_err(RestoreError::Replay)?;
        let mut changes = BTreeMap::<u64, BTreeSet<Change>>::new();
        for event in blocks.iter().flat_map(|block| stored(block)) {
            let event = event.map_err(CliError::failed)?;
            if self.wants(event.service, event.topic) {
                let change = Change { name: event.topic.to_owned(), service: event.service.to_owned() };
                changes.entry(event.position.0).or_default().insert(change);
            }
        }
        let deltas = decode_entry(&entry.bytes).map_err(CliError::failed)?;
        for ((revision, delta), outcome) in (entry.first..).zip(deltas).zip(outcomes) {
            let point = Point { revision, time_ms: entry.time_ms };
            self.is_done |= self.flags.until.is_some_and(|until| until.place_of(point).is_gt());
            if self.is_done {
                return Ok(ControlFlow::Break(()));
            }
            if self.flags.since.is_some_and(|since| since.place_of(point).is_lt()) || is_archive_record(delta)
            {
                continue;
            }
            let (mut changed, refused) =
                (changes.remove(&revision).unwrap_or_default(), refusal(revision, outcome));
            if refused.is_none() {
                self.add_redis_keys(&delta, &mut changed);
            }
            let is_of_service =
                |service| !envelope::all_parts(delta.service, delta.body, |part| part.service != service);
            if changed.is_empty() && (self.flags.prefix.is_some() || !self.service.is_none_or(is_of_service))
            {
                continue;
            }
            let name = replay.reader().principal_name(delta.author.principal).map_err(CliError::failed)?;
            let LoggedDelta { principal, session, service, command, .. } =
                LoggedDelta::new(self.registry, revision, &delta, name);
            let line = Line {
                revision,
                time_ms: entry.time_ms,
                principal,
                session,
                service,
                command,
                refused,
                changed,
            };
            let text = if self.json {
                serde_json::to_string(&line).map_err(CliError::failed)?
            } else {
                self.text(&line)
            };
            // The data of a service may contain a token.
            self.is_done = !Output::is_wanted(&secrets::redact(&text))?;
            self.printed += 1;
        }
        Ok(ControlFlow::Continue(()))
    }

    fn wants(&self, service: &str, name: &str) -> bool {
        self.service.is_none_or(|wanted| wanted == service)
            && self.flags.prefix.as_ref().is_none_or(|prefix| name.starts_with(prefix))
    }

    /// Adds the keys that a command of the Redis port may write, unless an event has named them.
    fn add_redis_keys(&self, delta: &Delta<'_>, changed: &mut BTreeSet<Change>) {
        let Some(store) = self.registry.get(Store::NAME).filter(|_| delta.service == Store::NAME) else {
            return;
        };
        store.check_command(delta.body, &mut |need| {
            let name = match need.names {
                _ if need.level == Level::Read => return,
                Names::Prefix(name) if self.wants(REDIS, name) => name,
                // A flush of a database.
                Names::All if self.service.is_none_or(|wanted| wanted == REDIS) => "*",
                _ => return,
            };
            let first = Change { name: name.to_owned(), service: String::new() };
            if changed.range(&first..).next().is_none_or(|change| change.name != name) {
                changed.insert(Change { service: REDIS.to_owned(), ..first });
            }
        });
    }

    fn text(&self, line: &Line) -> String {
        let who = line
            .principal
            .clone()
            .or_else(|| (line.session != 0).then(|| format!("session {}", line.session)));
        let names = Vec::from_iter(BTreeSet::from_iter(
            line.changed.iter().map(|change| change.name.replace(char::is_control, " ")),
        ));
        let effect = match &line.refused {
            Some(code) => format!("({code})"),
            None if names.is_empty() => "-".to_owned(),
            None => names.join(" "),
        };
        let [effect, command] = [effect, line.command.to_string()].map(|text| cell(&secrets::redact(&text)));
        let (time, service) = (zoned(line.time_ms), self.registry.short_name(&line.service));
        format!("{}\t{time}\t{}\t{effect}\t{service} {command}", line.revision, who.as_deref().unwrap_or("-"))
    }
}

fn refusal(revision: u64, outcome: Outcome) -> Option<String> {
    match outcome.result {
        _ if outcome.revision != revision => Some("retry".to_owned()),
        DeltaResult::Reply(_) => None,
        DeltaResult::Refused(refusal) => Some(refusal.code.to_string()),
        _ => Some("not_applied".to_owned()),
    }
}
