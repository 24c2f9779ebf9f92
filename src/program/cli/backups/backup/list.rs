//! `quorate backup list`: the backups in a location, their spans, and the lineage of their clusters.

use quorate_api::backup::Backup;
use quorate_backup::{Ancestry, Line, Listing, Location, Point, Span};
use quorate_client::Client;
use quorate_server::restore::moment::{show, utc};
use quorate_text::shell;
use serde::Serialize;

use crate::cli::backups::source;
use crate::cli::text::output::{CliError, Output, Printed};
use crate::cli::text::status::{table, trimmed};
use crate::cli::text::terminal;

/// One backup with `--json`.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    backup: Backup,
    #[serde(skip_serializing_if = "Option::is_none")]
    archive_until: Option<Point>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_name: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ancestry: Option<&'a Ancestry>,
}

/// The location `from`, or else the one that the cluster uses.
pub(super) async fn location(client: &Client, from: Option<String>) -> Result<Location, CliError> {
    let from = match from {
        Some(from) => from,
        None => client.backups().await?.data.to.ok_or_else(|| {
            CliError::failed(
                "this cluster has not written a backup yet. Name a location: `quorate backup list DEST`",
            )
        })?,
    };
    source::location(&from)
}

pub(super) fn print(location: &Location, listing: &Listing) -> Printed {
    let lineage = listing.lineage();
    let place = |line: &Line| lineage.as_ref().ok()?.lines().rev().position(|other| other.id == line.id);
    let mut lines = Vec::from_iter(listing.lines());
    lines.sort_by_key(|line| (place(line), line.end().time_ms));
    let mut listed = Vec::new();
    let mut notes = Vec::new();
    for line in lines {
        line.incomplete.iter().for_each(|entry| Output::note(&format!("{} is incomplete", entry.location())));
        line.unreadable.iter().for_each(|(_, error)| Output::note(&error.to_string()));
        let spans = if line.parts.is_empty() { Vec::new() } else { line.spans() };
        listed.extend(line.backups.iter().map(|stored| Listed {
            backup: stored.describe(),
            archive_until:
                spans.iter().map(|span| span.to).find(|end| end.revision >= stored.manifest().revision),
            cluster_name: stored.cluster_name(),
            ancestry: stored.ancestry(),
        }));
        if spans.is_empty() && line.title() != line.id {
            notes.push(format!("cluster {} has no archive", line.title()));
        }
        for Span { from, to } in &spans {
            notes.push(format!(
                "cluster {} can be restored from {} to {}",
                line.title(),
                show(from),
                show(to)
            ));
        }
    }
    for lineage in lineage.iter().filter(|lineage| lineage.newest().is_ok()) {
        let oldest_first = lineage.predecessors.iter().rev().enumerate();
        notes.extend(oldest_first.map(|(place, line)| predecessor(location, line, place == 0)));
    }
    notes.extend(
        lineage.and_then(|lineage| lineage.newest()).err().map(|cause| location.explain(cause).to_string()),
    );

    let mut rows = table(&["time (UTC)", "revision", "bytes", "backup"]);
    for Listed { backup, .. } in &listed {
        rows.add_row([
            utc(backup.manifest.time_ms),
            backup.manifest.revision.to_string(),
            backup.bytes.to_string(),
            terminal::line(&backup.location),
        ]);
    }
    Printed {
        note: Some(notes.join("\n")).filter(|note| !note.is_empty()),
        ..Printed::local(trimmed(&rows), &listed)
    }
}

/// The command keeps the cluster's record, which links the clusters before and after it.
fn predecessor(location: &Location, line: &Line, is_oldest: bool) -> String {
    let id = shell::quote(&line.id);
    let command = match location.dir().map(shell::path) {
        _ if line.takeover.is_none() && !is_oldest => "first remove the older ones".to_owned(),
        Some(dir) => format!("rm -rf {dir}/*Z-{id}* {dir}/archive-{id}"),
        None => format!(
            "aws s3 rm {} --recursive --exclude '*' --include '*Z-'{id}'*' --include archive-{id}'/*'",
            shell::quote(format!("{location}/"))
        ),
    };
    format!(
        "cluster {} is a predecessor with {} bytes, which no schedule deletes. To remove it: {command}",
        line.title(),
        line.bytes()
    )
}
