//! The loads keep the data at one size, so a machine must not need more and more of anything.

use std::fmt;

use quorate_harness::Cluster;
use quorate_harness::usage::{self, RESOURCES, Usage};

/// A resource has grown if it exceeds its allowance after this many rounds in a row.
const ROUNDS: usize = 3;
/// The log and the caches fill up, and a passive primary gets all connections.
const ALLOWANCES: Usage = [128, 352, 64, 16, 128];

/// What the hard drill allows in addition. Its caches and unflushed rows take up to 200 MiB. A flush and a
/// snapshot copy its data, and the fault `growth` doubles the keys.
const FOR_BALLAST: Usage = [200, 0, 320, 0, 0];

/// For each resource, the highest use of any machine after each round.
#[derive(Default)]
pub(super) struct Growth([Vec<u64>; RESOURCES.len()]);

impl Growth {
    pub(super) fn measure(&mut self, cluster: &Cluster, has_much_data: bool) -> Result<(), String> {
        for (series, used) in self.0.iter_mut().zip(usage::highest(cluster)) {
            series.push(used);
        }
        for (n, resource) in RESOURCES.into_iter().enumerate() {
            if has_grown(&self.0[n], ALLOWANCES[n] + if has_much_data { FOR_BALLAST[n] } else { 0 }) {
                return Err(format!("{resource} after each round: {:?}", self.0[n]));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ends = self.0.iter().zip(RESOURCES).filter_map(|(series, resource)| {
            Some(format!("{} to {} {resource}", series.first()?, series.last()?))
        });
        write!(f, "from the first round to the last: {}", Vec::from_iter(ends).join(", "))
    }
}

pub(super) fn has_grown(series: &[u64], allowance: u64) -> bool {
    series.iter().rev().take(ROUNDS).all(|used| *used > series[0] + allowance)
}
