//! Each script in `testdata` describes what server 1 knows, and `decide` shows its decision.
//!
//! ```text
//! voters IDS [IDS] [witnesses=IDS]   the default is 1,2,3; two lists are a joint membership
//! server ID FACT…                    all voters answer, have caught up and are healthy, unless this says otherwise
//! leader ID [silent]                 the default is 1
//! recent [lasted=S] [leaderless=S] [commits]     by default, each cause has lasted 10 s
//! decide                             prints the decision, and resets the cluster
//! ```
//!
//! Times are in seconds, and sizes in MiB. [`Runner::fact`] lists the facts.

use std::error::Error;
use std::fmt::Write as _;

use test_each_file::test_each_path;

use super::*;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

struct Runner {
    quorum: Quorum,
    leader: NodeId,
    hears_primary: bool,
    /// Server 1 too.
    servers: BTreeMap<NodeId, Peer>,
    lasted: Duration,
    recent: Recent,
}

impl Default for Runner {
    fn default() -> Self {
        let healthy = |id| {
            let reaches = (1..=5).filter(|other| *other != id).map(|other| (other, true));
            let report = HealthReport { reaches: Some(reaches.collect()), ..HealthReport::default() };
            (id, Peer { report, answers: true, matched: Some(100), is_caught_up: true, ..Peer::default() })
        };
        Self {
            quorum: Quorum::of(1..=3),
            leader: 1,
            hears_primary: true,
            servers: (1..=5).map(healthy).collect(),
            lasted: Duration::from_secs(10),
            recent: Recent::default(),
        }
    }
}

fn ids(text: &str) -> Result<BTreeSet<NodeId>> {
    text.split_terminator(',').map(|id| Ok(id.parse()?)).collect()
}

fn seconds(text: &str) -> Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse()?)?)
}

fn mib(text: &str) -> Result<u64> {
    Ok(text.parse::<u64>()? << 20)
}

impl Runner {
    fn fact(peer: &mut Peer, name: &str, value: &str) -> Result<()> {
        let wait = |limit| {
            let time = seconds(value)?;
            Result::Ok(Wait { time, since_long: (time >= limit).then_some(Duration::ZERO) })
        };
        let report = &mut peer.report;
        match name {
            "silent" => *peer = Peer { report: report.clone(), ..Peer::default() },
            "lagging" => (peer.is_caught_up, peer.matched) = (false, Some(1)),
            "age" => peer.age = seconds(value)?,
            "sync" => report.sync = wait(STALLED_SYNC)?,
            "again" => report.sync_stalls_again = true,
            "stalled_ago" => report.sync.since_long = Some(seconds(value)?),
            "reads" => report.reads = wait(report::SLOW_READS)?,
            "slow_reads_ago" => report.reads.since_long = Some(seconds(value)?),
            "block" => report.block = wait(report::BLOCKED)?,
            "blocked_ago" => report.block.since_long = Some(seconds(value)?),
            "flushed" => report.flush.revision = value.parse()?,
            "backlog" => report.flush.backlog_percent = value.parse()?,
            "write_wait" => report.flush.write_wait = seconds(value)?,
            "backlog_wait" => report.flush.backlog_wait = seconds(value)?,
            "snapshot" => report.flush.own_snapshot = seconds(value)?,
            "lag" => report.apply_lag = seconds(value)?,
            "commit_wait" => report.commit_wait = seconds(value)?,
            "free" => report.disk = Some(Disk { free: mib(value)?, reserve: 64 << 20, floor: DISK_FLOOR }),
            "memory" => report.memory_limit = Some(mib(value)?),
            "used" => report.memory_used = Some(mib(value)?),
            "damaged" => report.is_damaged = true,
            "differs" => report.differs = true,
            "old_release" => report.reaches = None,
            "reaches" => report.reaches = Some(ids(value)?.into_iter().map(|id| (id, true)).collect()),
            "gave_way" => {
                let (cause, ago) = value.split_once(',').ok_or("expected CAUSE,SECONDS")?;
                report.gave_way = Some((cause.to_owned(), seconds(ago)?));
            }
            _ => return Err(format!("there is no fact {name}").into()),
        }
        Ok(())
    }

    fn decide(mut self) -> Result<String> {
        let view = View {
            id: 1,
            quorum: self.quorum,
            leader: Some(self.leader),
            hears_primary: self.hears_primary,
            silence_limit: Duration::from_secs(1),
            election_timeout: Duration::from_millis(750),
            own: self.servers.remove(&1).ok_or("server 1 is missing")?.report,
            peers: self.servers,
        };
        self.recent.lasted = cause::find(&view).into_iter().map(|cause| (cause, self.lasted)).collect();
        let decision = decide(&view, &self.recent);
        let causes = Vec::from_iter(decision.causes.iter().map(|cause| cause.name()));
        let mut output = if causes.is_empty() { "healthy".to_owned() } else { causes.join(", ") };
        if let Some((id, cause)) = decision.hand_over {
            write!(output, "\nhand over to {id}: {}", cause.name())?;
        }
        let actions = [
            (decision.probes, "probe"),
            (decision.delays_campaign, "delay campaign"),
            (decision.quorum_is_low, "the quorum's disks are low"),
            (decision.primary_stalls, "the primary stalls"),
            (decision.memory_is_tight, "the quorum's memory is tight"),
        ];
        for (_, action) in actions.iter().filter(|(holds, _)| *holds) {
            write!(output, "\n{action}")?;
        }
        if let Some(bytes) = decision.memory {
            write!(output, "\nplan with {} MiB", bytes >> 20)?;
        }
        Ok(output)
    }
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(&mut self, command: &goldenscript::Command, _: &goldenscript::Context) -> Result<String> {
        let mut args = command.consume_args();
        let words = Vec::from_iter(std::iter::from_fn(|| args.next_pos()));
        match (command.name.as_str(), &words[..]) {
            ("voters", sets) => {
                let sets = sets.iter().map(|set| ids(set)).collect::<Result<_>>()?;
                self.quorum =
                    Quorum::joint(sets).with_witnesses(ids(args.take_key("witnesses").unwrap_or(""))?);
            }
            ("server", [id, flags @ ..]) => {
                let peer = self.servers.get_mut(&id.parse()?).ok_or("there is no such server")?;
                flags.iter().try_for_each(|flag| Self::fact(peer, flag, ""))?;
                while let Some((name, value)) = args.next_key() {
                    Self::fact(peer, name, value)?;
                }
            }
            ("leader", [id, silent @ ..]) => {
                (self.leader, self.hears_primary) = (id.parse()?, silent.is_empty())
            }
            ("recent", flags) => {
                self.lasted = args.take_key("lasted").map_or(Ok(self.lasted), seconds)?;
                self.recent.leaderless = seconds(args.take_key("leaderless").unwrap_or("0"))?;
                self.recent.commits_beside_sync = flags == ["commits"];
            }
            ("decide", []) => return std::mem::take(self).decide(),
            _ => return Err(format!("cannot run {}", command.name).into()),
        }
        args.reject_next()?;
        Ok(String::new())
    }
}

test_each_path! { in "lib/policy/src/health/testdata" as scripts => run }

fn run(path: &std::path::Path) {
    goldenscript::run(&mut Runner::default(), path).unwrap();
}
