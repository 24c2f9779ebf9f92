//! Turns the differences between samples into lines. It does no IO, and reads no clock.

use std::collections::VecDeque;
use std::fmt;

use quorate_api::events::{ClusterEvent, EventKind};
use quorate_api::lfd::HealthChange;
use quorate_api::view::Health;
use quorate_server::restore::moment::utc;

use super::sample::{Sample, Server, or_dash};
use crate::dev::name::{Name, listed};

/// Milliseconds between two lines about the heartbeats.
const PULSE_MS: u64 = 5_000;
/// Number of lines and of keys to remember. A sample has far fewer.
const REMEMBERED: usize = 1_000;

/// Something that has happened, or a new state.
#[derive(Clone)]
pub(super) struct Line {
    pub(super) time_ms: u64,
    pub(super) text: String,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", clock(self.time_ms), self.text)
    }
}

/// Formats the time of day in UTC, as `HH:MM:SS`.
pub(super) fn clock(time_ms: u64) -> String {
    utc(time_ms).split([' ', '.']).nth(1).unwrap_or_default().to_owned()
}

/// Something that has happened. Each sample that has it gives it the same key.
struct Happening {
    key: String,
    line: Line,
}

#[derive(Default)]
pub(super) struct Story {
    sample: Sample,
    /// The keys of the happenings that have a line, the most recently seen one last.
    known: VecDeque<String>,
    /// The lines of the happenings, oldest first.
    history: VecDeque<Line>,
    last_pulse_ms: u64,
}

impl Story {
    pub(super) fn sample(&self) -> &Sample {
        &self.sample
    }

    pub(super) fn history(&self) -> &VecDeque<Line> {
        &self.history
    }

    /// Returns what has happened since the last sample, and then the states that have changed.
    pub(super) fn advance(&mut self, sample: Sample) -> Vec<Line> {
        let mut lines = Vec::new();
        for Happening { key, line } in happenings(&sample) {
            match self.known.iter().position(|known| *known == key) {
                Some(at) => drop(self.known.remove(at)),
                None => lines.push(line),
            }
            self.known.push_back(key);
        }
        lines.extend(view_changes(&self.sample, &sample));
        lines.sort_by_key(|line| line.time_ms);
        self.history.extend(lines.iter().cloned());
        self.history.make_contiguous().sort_by_key(|line| line.time_ms);
        self.history.drain(..self.history.len().saturating_sub(REMEMBERED));
        self.known.drain(..self.known.len().saturating_sub(REMEMBERED));

        let before = if self.sample.time_ms == 0 { Vec::new() } else { states(&self.sample) };
        let mut changed = states(&sample);
        changed.retain(|state| !before.contains(state));
        if sample.is_managed && sample.time_ms.abs_diff(self.last_pulse_ms) >= PULSE_MS {
            self.last_pulse_ms = sample.time_ms;
            changed.push(pulse(&sample));
        }
        lines.extend(changed.into_iter().map(|text| Line { time_ms: sample.time_ms, text }));
        self.sample = sample;
        lines
    }
}

fn happenings(sample: &Sample) -> Vec<Happening> {
    let cluster = sample.cluster.as_ref().and_then(|cluster| cluster.cluster_id.as_deref());
    let mut all = Vec::new();
    let mut add = |key, time_ms, text| all.push(Happening { key, line: Line { time_ms, text } });
    for server in &sample.servers {
        for change in server.lfd.iter().flat_map(|lfd| &lfd.changes) {
            let text = format!(
                "{} is {}: it {}",
                server.name,
                change.state.as_str(),
                heartbeat(server.name, change)
            );
            add(format!("{} {text}", change.time_ms), change.time_ms, text);
        }
    }
    // The next cluster in this directory uses the same ids and numbers again.
    let Some(cluster) = cluster else { return all };
    for event in &sample.events {
        if let Some(text) = describe(event, sample) {
            add(format!("{cluster} {}", event.id), event.time_ms, text);
        }
    }
    let statuses = sample.servers.iter().filter_map(|server| server.status.as_ref());
    let flushed =
        statuses.filter_map(|own| own.checkpoint.as_ref().filter(|last| own.flushed >= Some(last.revision)));
    if let Some(last) = flushed.max_by_key(|last| last.number) {
        let text = format!("checkpoint {}: a snapshot of revision {}", last.number, last.revision);
        add(format!("{cluster} {text}"), sample.time_ms, text);
    }
    all
}

/// Says what the server did with the heartbeat on which its LFD has based a change.
fn heartbeat(server: Name, HealthChange { state, answered, exited, .. }: &HealthChange) -> String {
    let lfd = server.lfd();
    match state {
        Health::Alive => format!("answered heartbeat {answered} of {lfd}"),
        _ if *exited => format!("exited after heartbeat {answered} of {lfd}"),
        _ => format!("missed the heartbeats of {lfd} from {} on", answered + 1),
    }
}

/// Returns `None` for an event that only repeats what an LFD says.
fn describe(event: &ClusterEvent, sample: &Sample) -> Option<String> {
    let server = event.server.parse().ok().and_then(|name| sample.server(name));
    let changes = server.and_then(|server| server.lfd.as_ref()).map_or(&[][..], |lfd| &lfd.changes);
    let text = format!("{} {}: {}", event.server, event.kind.as_str().replace('_', " "), event.cause);
    let cause = match event.kind {
        EventKind::Suspected | EventKind::Dead | EventKind::Alive | EventKind::Started
            if sample.is_managed =>
        {
            return None;
        }
        EventKind::Joined | EventKind::Promoted => Health::Alive,
        EventKind::Replaced | EventKind::Removed | EventKind::Demoted => Health::Dead,
        _ => return Some(text),
    };
    // If the health does not fit, an operator or the return of another server has caused the change.
    let last =
        changes.iter().rfind(|change| change.time_ms <= event.time_ms).filter(|last| last.state == cause);
    let viewed = sample.viewed(&event.server).filter(|viewed| viewed.since_ms <= event.time_ms);
    Some(match (server.zip(last), viewed) {
        (Some((server, last)), _) => format!("{text} ({} {})", server.name, heartbeat(server.name, last)),
        (None, Some(viewed))
            if viewed.lfd_silent && viewed.state == Health::Dead && cause == Health::Dead =>
        {
            format!("{text} ({} and {} missed the heartbeats of the GFD)", viewed.name, viewed.lfd)
        }
        _ => text,
    })
}

fn view_changes(before: &Sample, now: &Sample) -> Vec<Line> {
    let mut lines = Vec::new();
    for viewed in now.view().iter().flat_map(|view| &view.members) {
        let Some(old) = before.viewed(&viewed.name) else { continue };
        if viewed.lfd_silent != old.lfd_silent {
            let verb = if viewed.lfd_silent { "misses" } else { "answers" };
            lines.push(Line {
                time_ms: now.time_ms,
                text: format!("{} {verb} the heartbeats of the GFD", viewed.lfd),
            });
        }
        if viewed.state != old.state {
            let text = format!("the GFD tells the manager that {} is {}", viewed.name, viewed.state.as_str());
            lines.push(Line { time_ms: viewed.since_ms, text });
        }
    }
    lines
}

/// Describes the present. Servers in the same state share a line.
fn states(sample: &Sample) -> Vec<String> {
    let mut groups: Vec<(String, Vec<Name>)> = Vec::new();
    for server in &sample.servers {
        let state = state(server);
        match groups.iter_mut().find(|(shared, _)| *shared == state) {
            Some((_, names)) => names.push(server.name),
            None => groups.push((state, vec![server.name])),
        }
    }
    let servers = groups.iter().map(|(state, names)| format!("{}: {state}", listed(names)));
    [sample.membership()]
        .into_iter()
        .chain(sample.tolerance())
        .chain(sample.last_delta())
        .chain(servers)
        .collect()
}

fn state(server: &Server) -> String {
    let Some(status) = &server.status else { return server.state().to_owned() };
    let counter = server.counter.map(|value| format!("counter {value}, ")).unwrap_or_default();
    format!("{counter}revision {}, hash {:.8}", or_dash(status.revision), or_dash(status.state_hash.as_ref()))
}

fn pulse(sample: &Sample) -> String {
    let counts = |server: &Server| {
        format!("{} {}/{}", server.name, or_dash(server.lfd_heartbeat()), or_dash(server.gfd_heartbeat()))
    };
    format!("heartbeats of LFD/GFD: {}", Vec::from_iter(sample.servers.iter().map(counts)).join(", "))
}
