//! The command line.

use std::ops::RangeInclusive;
use std::str::FromStr;

use clap::{ArgGroup, Parser};

use crate::run::Run;

/// Searches for bugs in a simulated cluster. The same seed always gives the same run.
#[derive(Debug, Parser)]
#[command(bin_name = "scripts/simulate.sh", group = ArgGroup::new("work").required(true).multiple(true))]
pub(super) struct Args {
    /// Run these seeds, such as 1..1000 or 7,20..29. A range includes its end
    #[arg(long, group = "work", value_delimiter = ',', value_parser = range::<u64>)]
    seeds: Vec<RangeInclusive<u64>>,
    /// Stop after this time. Without --seeds, begin with seed 1
    #[arg(long, group = "work", value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) minutes: Option<u32>,
    /// Run one seed
    #[arg(long, group = "work", conflicts_with_all = ["seeds", "minutes"])]
    pub(super) seed: Option<u64>,
    /// Print the faults and the logs of all processes. QUORATE_LOG=debug prints more
    #[arg(long, conflicts_with_all = ["seeds", "minutes"])]
    pub(super) trace: bool,
    /// Leave out the faults with these numbers, such as 2,5..9
    #[arg(long, value_name = "FAULTS", value_delimiter = ',', value_parser = range::<u16>)]
    #[arg(conflicts_with_all = ["seeds", "minutes"])]
    without: Vec<RangeInclusive<u16>>,
    /// Keep the cluster and the faults, but draw other delays and election timeouts
    #[arg(long, value_name = "NUMBER", default_value_t = 0, conflicts_with_all = ["seeds", "minutes"])]
    timing: u64,
    /// Stop at the first failure, and do not shorten its story
    #[arg(long)]
    pub(super) fail_fast: bool,
    /// Do not replay a failure to find the faults that matter
    #[arg(long)]
    whole_story: bool,
    /// Measure the speed: three servers, a light load, no faults
    #[arg(long)]
    quiet_cluster: bool,
    /// Run the seed in this process
    #[arg(long, hide = true)]
    pub(super) child: bool,
}

impl Args {
    pub(super) fn seeds(&self) -> impl Iterator<Item = u64> {
        let all = self.seeds.is_empty().then_some(1..=u64::MAX);
        self.seeds.iter().cloned().chain(all).flatten()
    }

    pub(super) fn run(&self, seed: u64) -> Run {
        let without = self.without.iter().cloned().flatten().map(usize::from).collect();
        Run { seed, without, timing: self.timing, quiet: self.quiet_cluster }
    }

    /// Whether a failure is replayed with fewer faults. After a trace, the story must match it.
    pub(super) fn shortens(&self) -> bool {
        !(self.whole_story || self.fail_fast || self.trace)
    }
}

fn range<T: FromStr + Ord>(text: &str) -> Result<RangeInclusive<T>, &'static str> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    match (first.parse::<T>(), last.parse::<T>()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first..=last),
        _ => Err("write a number, or FIRST..LAST with FIRST not above LAST"),
    }
}
