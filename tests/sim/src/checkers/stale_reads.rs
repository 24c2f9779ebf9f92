//! The age of stale reads: an answer includes every write that was acknowledged more than its
//! `age_ms`, or the request's `max_age_ms`, before the read began.

use std::time::Duration;

use quorate_client::ReadLevel;

use crate::history::History;
use crate::world::Broken;

const RULE: &str = "the age of stale reads";

pub(super) fn check(history: &History, drift: f64) -> Result<(), Broken> {
    for read in &history.reads {
        let ReadLevel::Stale { max_age } = read.level else { continue };
        // `age_ms` is rounded down. A server that does not know the age omits it.
        let reported = read.seen.age_ms.map(|ms| Duration::from_millis(ms + 1));
        let Some(age) = reported.into_iter().chain(max_age).min() else { continue };
        // The server's clock may be slow.
        let age = age.div_f64(1.0 - drift);
        let is_older =
            |at: Duration| at + age + history.standstill(at..read.returned.time) < read.called.time;
        if let Some(write) = history.missed_by(read, |write| is_older(write.returned.time)) {
            return Err(Broken::new(RULE, format!("the {read} misses the older {write}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::examples::{read, two_writes};

    #[test]
    fn an_answer_is_no_older_than_reported_or_requested() {
        // The read misses a write that was acknowledged 100 ms before it.
        let passes = |age_ms, max_age_ms: Option<u64>, drift| {
            let mut read =
                read(0, 130..140, ReadLevel::Stale { max_age: max_age_ms.map(Duration::from_millis) });
            read.seen.age_ms = age_ms;
            check(&History { reads: vec![read], ..two_writes() }, drift).is_ok()
        };
        assert!(passes(None, None, 0.0));
        assert!(passes(Some(100), Some(200), 0.0));
        assert!(!passes(Some(90), None, 0.0));
        assert!(passes(Some(90), None, 0.2));
        assert!(!passes(Some(100), Some(50), 0.0));
    }
}
