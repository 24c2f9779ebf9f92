//! A term has one primary, a revision has one state hash, and only a wiped or damaged machine loses its vote.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use quorate_api::status::{Role, ServerStatus};

use crate::timeline::Record;

#[derive(Default)]
pub(super) struct Replicas {
    /// By term: the primary, and when it last had that role.
    primaries: BTreeMap<u64, (String, Duration)>,
    /// A checkpoint has the hash from before its revision, so the key also says which kind it is.
    hashes: BTreeMap<(&'static str, u64), String>,
    /// The new terms, each with the time in which it began.
    pub(super) elections: Vec<(u64, Range<Duration>)>,
}

impl Replicas {
    pub(super) fn check_primary(
        &mut self,
        server: &ServerStatus,
        seen: Range<Duration>,
    ) -> Result<(), String> {
        let (Some(Role::Primary), Some(term)) = (&server.role, server.term) else { return Ok(()) };
        if let Some((_, (_, last))) = self.primaries.last_key_value().filter(|(newest, _)| **newest < term) {
            self.elections.push((term, *last..seen.end));
        }
        match self.primaries.insert(term, (server.name.clone(), seen.start)) {
            Some((other, _)) if other != server.name => {
                Err(format!("{other} and {} in term {term}", server.name))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn check_hashes(&mut self, server: &ServerStatus) -> Result<(), String> {
        let state = server.revision.map(|revision| ("state", revision)).zip(server.state_hash.as_ref());
        let checkpoint = server.checkpoint.iter().map(|it| (("checkpoint", it.revision), &it.state_hash));
        for ((kind, revision), hash) in checkpoint.chain(state) {
            let first = self.hashes.entry((kind, revision)).or_insert_with(|| hash.clone());
            if first != hash {
                return Err(format!(
                    "at revision {revision}, the {kind} of {} is {hash}, not {first}",
                    server.name
                ));
            }
        }
        Ok(())
    }
}

/// `voters` is the answer to a request from the time `asked`.
pub(super) fn check_voters(
    record: &Record,
    machines: &[String],
    voters: &[String],
    asked: Duration,
) -> Result<(), String> {
    let wipes = record.spans.iter().filter(|span| span.kind.loses_data() && span.end >= asked);
    let wiped = Vec::from_iter(wipes.flat_map(|span| &span.machines));
    match machines.iter().find(|name| !voters.contains(name) && !wiped.contains(name)) {
        Some(name) => Err(format!("{name} was not wiped, but only {} vote", voters.join(" "))),
        None => Ok(()),
    }
}
