//! The command line, and how much of it this machine can do.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Parser, ValueEnum as _};
use quorate_harness::disk::Disk;
use quorate_harness::lists::Control;
use quorate_harness::story::usage;
use quorate_harness::{cli, net, program};

use crate::nginx;
use crate::schedule::{Kind, Schedule, Style};
use crate::weather::Detour;

const RELEASE: &str = "QUORATE_OLD_BIN";
const NOTES: &str = "\
Environment:
  QUORATE_BIN      The binary under test [default: a release build of this tree]
  QUORATE_OLD_BIN  The binary from which the upgrade starts [default: a build of the last release]
  TMPDIR           The directory for the disk images, of up to 2 GiB for each node

Exit codes: 0 no violation, 1 violations, 2 wrong arguments, 130 interrupted.";

/// Runs secured nodes under a mixed load, injects random faults, and checks the guarantees. Without
/// root, it runs on loopback, and leaves out the faults that need namespaces or disks.
#[derive(Parser)]
#[command(bin_name = "scripts/drill.sh", after_help = NOTES, args_override_self = true)]
pub(crate) struct Plan {
    /// Begin new faults for this long
    #[arg(long, default_value = "10", value_parser = minutes)]
    minutes: f64,
    /// Begin new faults until exactly this many jobs have each added 1 with their completion
    #[arg(long, value_name = "N", conflicts_with = "minutes", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) jobs: Option<u64>,
    /// The seed of the schedule [default: random]
    #[arg(long, value_name = "N", default_value_t = rand::random::<u32>().into(), hide_default_value = true)]
    pub(crate) seed: u64,
    /// Number of machines
    #[arg(long, default_value = "3", value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|n| n.parse::<usize>()))]
    pub(crate) nodes: usize,
    /// Add a million keys, a memory limit, nginx, a load that does not back off, more faults and tighter
    /// limits. Needs root
    #[arg(long)]
    pub(crate) hard: bool,
    /// Inject no fault, but do what operators do. No guard may then fire. Needs root
    #[arg(long, conflicts_with = "hard")]
    pub(crate) calm: bool,
    /// Add a service in which one command in a hundred panics, loops or meets a changed row. QUORATE_BIN
    /// must be the example `buggy`, which is the default then
    #[arg(long, conflicts_with = "calm")]
    pub(crate) buggy: bool,
    /// The servers' `disk-reserve`, such as 16MiB [default: their own default]
    #[arg(long, value_name = "BYTES")]
    pub(crate) disk_reserve: Option<String>,
    /// The free space that `tight-disk` leaves, in MiB [default: 500, 600 or 800]
    #[arg(long, value_name = "MIB")]
    pub(crate) tight_disk: Option<u32>,
    /// Let the transactions on lists make a mistake. The checker fails if it has an effect
    #[arg(long, value_name = "MISTAKE")]
    pub(crate) control: Option<Control>,
    /// Draw only these faults
    #[arg(long = "only", value_name = "FAULT,…", value_delimiter = ',')]
    pub(crate) kinds: Vec<Kind>,
    /// Print the first 20 rounds that root would get, and exit: each fault, its severity, and its
    /// machines. They are counted from the primary, which is 0
    #[arg(long)]
    list: bool,
    #[arg(skip)]
    pub(crate) has_network: bool,
    #[arg(skip)]
    pub(crate) has_disks: bool,
    #[arg(skip)]
    pub(crate) left_out: Vec<String>,
    /// The program from which the upgrade starts.
    #[arg(skip)]
    pub(crate) release: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, &'static str> {
    text.parse().ok().filter(|minutes| (0.01..=10_000.0).contains(minutes)).ok_or("expected 0.01 to 10000")
}

fn list(kinds: &[Kind]) -> String {
    Vec::from_iter(kinds.iter().map(Kind::to_string)).join(",")
}

/// Returns the full path of the binary that `variable` names. Exits unless that is Quorate.
fn checked(variable: &str, path: &Path) -> PathBuf {
    let path = path.canonicalize().unwrap_or_else(|error| usage(format!("{variable}: {error}")));
    if !cli::command(&path).arg("--version").output().is_ok_and(|it| it.stdout.starts_with(b"quorate")) {
        usage(format!("{variable}: {} is not Quorate", path.display()));
    }
    path
}

impl Plan {
    /// As root, this returns in new namespaces.
    pub(crate) fn from_arguments() -> Self {
        let mut plan = Self::parse();
        let possible = Kind::all(plan.style());
        if let Some(kind) = plan.kinds.iter().find(|kind| !possible.contains(kind)) {
            let flag = match (plan.style(), kind.is_chore()) {
                (Style::Calm, _) => "without --calm",
                (_, true) => "with --calm",
                (Style::Hard, false) => "without --hard",
                (Style::Plain, false) => "with --hard",
            };
            usage(format!("the fault {kind} is drawn only {flag}"));
        }
        let is_wanted = |kind: &Kind| plan.kinds.is_empty() || plan.kinds.contains(kind);
        plan.kinds = possible.into_iter().filter(is_wanted).collect();
        if plan.list {
            for round in Schedule::new(plan.seed, plan.nodes, &plan.kinds).take(20) {
                let faults =
                    round.faults.iter().map(|it| format!("{} {:?} {:?}", it.kind, it.severity, it.targets));
                // The reader may be `head`.
                let _ = writeln!(io::stdout(), "{}", Vec::from_iter(faults).join(" + "));
            }
            std::process::exit(0);
        }
        tempfile::tempfile().unwrap_or_else(|error| usage(format!("TMPDIR: {error}")));
        checked("QUORATE_BIN", &program());
        let network = net::available().inspect(|()| net::isolate());
        let disks = network.clone().and_then(|()| Disk::try_new(8 << 20));
        if plan.hard
            && let Some(why) = disks.as_ref().err().cloned().or_else(nginx::missing)
        {
            usage(format!("--hard cannot run here: {why}"));
        }
        if plan.calm
            && let Err(why) = &network
        {
            usage(format!("--calm cannot run here: {why}"));
        }
        plan.has_network =
            plan.require("network namespaces and host names", network, Kind::needs_network).is_some();
        if plan.has_network && plan.kinds.iter().any(|kind| kind.needs_detour()) {
            plan.require("a TAP device", Detour::available(), Kind::needs_detour);
        }
        plan.has_disks = plan.require("a disk for each node", disks, Kind::needs_disks).is_some();
        if plan.kinds.contains(&Kind::Upgrade) {
            let path = std::env::var_os(RELEASE)
                .filter(|path| !path.is_empty())
                .ok_or(format!("{RELEASE} is not set"));
            let path = plan.require("the last release", path, |kind| kind == Kind::Upgrade);
            plan.release = path.map(|path| checked(RELEASE, path.as_ref()));
        }
        plan.left_out.iter().for_each(|part| println!("Left out: {part}"));
        if plan.kinds.is_empty() {
            usage("none of the faults in --only can run here");
        }
        plan
    }

    /// Leaves out the kinds that need a `part` that is missing.
    fn require<T>(&mut self, part: &str, found: Result<T, String>, needs: fn(Kind) -> bool) -> Option<T> {
        if let Err(why) = &found {
            let faults: String =
                self.kinds.extract_if(.., |kind| needs(*kind)).map(|kind| format!(", {kind}")).collect();
            self.left_out.push(format!("{part}{faults} ({why})"));
        }
        found.ok()
    }

    fn style(&self) -> Style {
        match (self.hard, self.calm) {
            (true, _) => Style::Hard,
            (_, true) => Style::Calm,
            _ => Style::Plain,
        }
    }

    /// The least time for which new faults begin.
    pub(crate) fn length(&self) -> Duration {
        if self.jobs.is_some() { Duration::ZERO } else { Duration::from_secs_f64(self.minutes * 60.0) }
    }

    /// The command that repeats the schedule, also on a machine that could run more faults.
    pub(crate) fn command(&self) -> String {
        let Self { minutes, jobs, seed, nodes, kinds, .. } = self;
        let length = jobs.map_or_else(|| format!("--minutes {minutes}"), |jobs| format!("--jobs {jobs}"));
        let only = if *kinds == Kind::all(self.style()) {
            String::new()
        } else {
            format!(" --only {}", list(kinds))
        };
        let set = |name, path: &Path| format!("{name}='{}' ", path.to_string_lossy().replace('\'', r"'\''"));
        let new = set("QUORATE_BIN", &program());
        let old = String::from_iter(self.release.as_ref().map(|path| set(RELEASE, path)));
        let style = match self.style() {
            Style::Plain => "",
            Style::Hard => "--hard ",
            Style::Calm => "--calm ",
        };
        let buggy = if self.buggy { "--buggy " } else { "" };
        let reserve =
            self.disk_reserve.as_ref().map_or(String::new(), |bytes| format!("--disk-reserve {bytes} "));
        let tight = self.tight_disk.map_or(String::new(), |mib| format!("--tight-disk {mib} "));
        let control = self.control.and_then(|control| control.to_possible_value());
        let control = control.map_or(String::new(), |value| format!("--control {} ", value.get_name()));
        format!(
            "{new}{old}scripts/drill.sh {style}{buggy}{control}{reserve}{tight}{length} --seed {seed} --nodes {nodes}{only}"
        )
    }
}
