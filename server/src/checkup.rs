//! Measures this server's disk, limits and connections. `quorate doctor` judges the results.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::Duration;

use quorate_api::checkup::{Checkup, IdempotencyShare, Link, Report};
use quorate_api::panics::PanicCount;
use quorate_cluster::node::{MemoryUse, Node};
use quorate_cluster::open_files::Budget;
use quorate_machine::Reader;
use quorate_ports::ErrorResponse;
use quorate_resolver::{Resolver, host_of};
use quorate_service::tables::Damage;
use quorate_storage::fs::UNKNOWN_SPACE;
use quorate_storage::node_disk::free_bytes;
use quorate_storage::ram::Ram;
use quorate_tls::HttpCertificate;
use tokio::time::Instant;

use crate::backups::Backups;
use crate::panics::count_of;
use crate::pipeline::{Pipeline, RequestError};

/// How long the disk is measured.
const PERIOD: Duration = Duration::from_secs(2);
/// Pause between two syncs, which leaves the disk to the log.
const PAUSE: Duration = Duration::from_millis(5);
/// A disk that has not answered by then hangs.
const LIMIT: Duration = Duration::from_secs(10);
/// Refusals keep the data just below `max-state-size`, so it counts as full from this share.
const STATE_FULL_PERCENT: u64 = 99;
/// What the status says then.
pub(crate) const STATE_FULL: &str = "the data has reached max-state-size";
/// The doctor reports a failed call of a service for a day. The data that caused it may be gone by then.
const PANIC_IS_RECENT_MS: u64 = 24 * 3_600_000;

/// Measures everything except the fault detectors.
pub(crate) async fn report(
    pipeline: &Pipeline,
    backups: &Backups,
    certificate: Option<&HttpCertificate>,
) -> Result<Report, ErrorResponse> {
    let (node, mut report) = (pipeline.node(), Report::default());
    let (checkup, inspected, verdict, unconditional) =
        tokio::join!(measure(node), backups.inspect(), backups.check_restore(), backups.unconditional());
    let dns_error = |to: &Link| Some((to.name.clone(), Resolver::system().failure(host_of(&to.peer))?));
    report.dns_errors = checkup.links.iter().filter_map(dns_error).collect();
    report.checkup = checkup;
    report.health_causes = node.health_causes().into_iter().map(|cause| cause.name().to_owned()).collect();
    match inspected {
        Ok(missing_in) => report.backup_missing_in = missing_in,
        Err(error) => report.checkup.backup_error = Some(error.to_string()),
    }
    report.restore_error = verdict.error;
    report.unconfirmed_restore_of = backups.unconfirmed_restore()?;
    report.unconditional_writes_in = unconditional;
    report.restores_unattended = backups.restores_unattended();
    report.archive_age_ms = backups.archive_age_ms()?;
    let now = (node.wall() / 1000).cast_signed();
    report.http_certificate_secs = certificate.map(|it| it.expires().as_secs().cast_signed() - now);
    report.logged_time_ahead_ms = node.logged_time_lead();
    if node.is_primary() {
        report.schedule_errors = crate::schedules::errors(pipeline)?;
    }
    report.no_majority_at = node.no_majority_at();
    (report.memory_bytes, report.memory_limit_bytes) = Ram::read().map(|ram| (ram.used, ram.limit)).unzip();
    (report.state_bytes, report.state_limit_bytes) = state_size(pipeline)?.unzip();
    let memory = pipeline.memory_use()?;
    report.data_memory_bytes = Some(memory.data);
    report.data_memory_limit_bytes = memory.limit.into_iter().chain(memory.own_limit).min();
    report.memory_is_wasted = memory.is_wasted;
    report.idempotency_keys = pipeline.read_state(|reader| fullest_key_share(reader, memory))?;
    report.shared_names = pipeline.shared_names().await?;
    report.panics = recent_panics(pipeline)?;
    report.damage = node.state().damage().borrow().clone();
    Ok(report)
}

/// The callbacks of users' services that have failed lately.
pub(crate) fn recent_panics(pipeline: &Pipeline) -> Result<Vec<PanicCount>, RequestError> {
    let now = pipeline.node().wall();
    let records = pipeline.read_state(|reader| reader.panics())?;
    Ok(records.iter().filter(|record| now < record.time + PANIC_IS_RECENT_MS).map(count_of).collect())
}

fn fullest_key_share(reader: &Reader<'_>, memory: MemoryUse) -> Result<Option<IdempotencyShare>, Damage> {
    let mut shares = Vec::new();
    for share in reader.key_shares(memory.room())? {
        // A revoked token adds no more keys, so its share cannot run out.
        if share.principal == 0 || reader.principal_name(share.principal)?.is_some() {
            shares.push(share);
        }
    }
    // The principal with the most keys has the least left.
    let Some(fullest) = shares.into_iter().max_by_key(|share| share.used) else { return Ok(None) };
    let mut share = IdempotencyShare::default();
    share.owner = owner_of_keys(reader, fullest.principal)?;
    share.bytes = fullest.used;
    share.limit_bytes = fullest.limit;
    Ok(Some(share))
}

/// Names a principal that has idempotency keys, for people.
fn owner_of_keys(reader: &Reader<'_>, principal: u64) -> Result<String, Damage> {
    if principal == 0 {
        return Ok("the clients without a token".to_owned());
    }
    Ok(reader
        .principal_name(principal)?
        .map_or_else(|| "a former token".to_owned(), |name| format!("the token {name}")))
}

/// Returns the size of the state and its limit, if `max-state-size` is set.
pub(crate) fn state_size(pipeline: &Pipeline) -> Result<Option<(u64, u64)>, RequestError> {
    pipeline.read_state(|reader| Ok(reader.state_size().zip(reader.settings()?.max_state_size())))
}

/// Whether the state is known to have no room for new data.
pub(crate) fn is_state_full(pipeline: &Pipeline) -> bool {
    matches!(state_size(pipeline), Ok(Some((size, limit))) if size > limit / 100 * STATE_FULL_PERCENT)
}

/// Measures everything that needs only the node.
async fn measure(node: &Node) -> Checkup {
    let dir = node.state().dir().to_owned();
    let disk = tokio::time::timeout(LIMIT, node.state().blocking().run(move || disk(&dir)));
    let (disk, pings) = tokio::join!(disk, node.pings());
    let disk = disk.map_err(io::Error::from).flatten();
    let links = pings.into_iter().map(|(info, ping)| Link {
        name: info.name,
        peer: info.peer,
        round_trip_us: ping.as_ref().ok().map(|ping| ping.round_trip.as_micros() as u64),
        clock_offset_ms: ping.as_ref().ok().map(|ping| ping.clock_offset_ms),
        error: ping.err().map(|error| error.to_string()),
    });
    Checkup {
        name: node.name().to_owned(),
        links: links.collect(),
        disk_reserve: node.disk_reserve(),
        heartbeat_ms: node.timing().heartbeat.as_millis() as u64,
        election_timeout_ms: node.timing().election.0.as_millis() as u64,
        certificate_secs: node
            .keyring()
            .map(|keys| keys.expires().as_secs().saturating_sub(node.wall() / 1000)),
        ..disk.unwrap_or_else(|error| Checkup { disk_error: Some(error.to_string()), ..Checkup::default() })
    }
}

fn disk(dir: &Path) -> Checkup {
    let (space, fsync) = (rustix::fs::statvfs(dir).ok(), fsync_p99(dir));
    let open = procfs::process::Process::myself().and_then(|it| it.fd_count()).ok().map(|files| files as u64);
    Checkup {
        fsync_p99_us: fsync.as_ref().ok().map(|time| time.as_micros() as u64),
        disk_error: fsync.err().map(|error| error.to_string()),
        disk_free: free_bytes(dir).ok().filter(|free| *free != UNKNOWN_SPACE),
        // File systems without a limit report no inodes at all.
        inodes_free: space.filter(|space| space.f_files > 0).map(|space| space.f_favail),
        descriptors_free: Budget::of_process()
            .limit
            .zip(open)
            .map(|(limit, open)| limit.saturating_sub(open)),
        ..Checkup::default()
    }
}

/// Overwrites and syncs a block again and again, as the log does.
fn fsync_p99(dir: &Path) -> io::Result<Duration> {
    let file = tempfile::tempfile_in(dir)?;
    let sync = || {
        let begun = Instant::now();
        file.write_all_at(&[1; 4096], 0)?;
        file.sync_data().map(|()| begun.elapsed())
    };
    // The first write also allocates the block.
    sync()?;
    let begun = Instant::now();
    let mut syncs = vec![sync()?];
    let mut stalls = vec![Duration::ZERO];
    while begun.elapsed() < PERIOD {
        let paused = Instant::now();
        std::thread::sleep(PAUSE);
        stalls.push(paused.elapsed().saturating_sub(PAUSE));
        syncs.push(sync()?);
    }
    Ok(disk_share(syncs, stalls))
}

/// A CPU quota stops the whole process, in syncs and in pauses alike. What the pauses lose is not the disk's time.
fn disk_share(syncs: Vec<Duration>, stalls: Vec<Duration>) -> Duration {
    let p99 = |mut times: Vec<Duration>| {
        times.sort_unstable();
        times[times.len() * 99 / 100]
    };
    let fastest = syncs.iter().copied().min().unwrap_or_default();
    p99(syncs).saturating_sub(p99(stalls)).max(fastest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_process_is_no_slow_disk() {
        let share = |syncs: [u64; 3], stalls: [u64; 3]| {
            let [syncs, stalls] = [syncs, stalls].map(|times| times.map(Duration::from_millis).to_vec());
            disk_share(syncs, stalls).as_millis()
        };
        assert_eq!(share([1, 86, 2], [0, 0, 80]), 6);
        assert_eq!(share([1, 86, 2], [0, 0, 0]), 86);
        assert_eq!(share([60, 70, 60], [0, 0, 80]), 60, "every sync is slow");
    }
}
