//! A rate limit holds: in any time, clients get at most a burst, and the tokens that the bucket gains
//! meanwhile.

use super::uptime::Uptime;
use crate::ledger::{BURST, Ledger, REFILL};
use crate::world::Broken;

pub(super) fn check(ledger: &Ledger, uptime: &Uptime) -> Result<(), Broken> {
    for (index, first) in ledger.takes.iter().enumerate() {
        for (last, taken) in ledger.takes[index..].iter().zip(1_u64..) {
            if taken > BURST + uptime.most(first.start..last.end).div_duration_f64(REFILL) as u64 {
                let detail = format!("{taken} tokens were taken from {:?} to {:?}", first.start, last.end);
                return Err(Broken::new("rate limits hold", detail));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::examples::millis;

    #[test]
    fn a_bucket_saves_no_more_than_a_burst() {
        let passes = |times: &[u64]| {
            let takes = times.iter().map(|&at| millis(at..at + 10)).collect();
            check(&Ledger { takes, ..Ledger::default() }, &Uptime::default()).is_ok()
        };
        assert!(passes(&[0, 10, 1_000, 2_000]));
        assert!(!passes(&[0, 9_000, 9_010, 9_900]));
    }
}
