//! Nothing acknowledged is lost: the final journal has each reply that a client got, and each state
//! that a client read.

use crate::history::History;
use crate::world::Broken;

const RULE: &str = "nothing acknowledged is lost";

pub(super) fn check(history: &History) -> Result<(), Broken> {
    let through = |revision| {
        let end = history.journal.partition_point(|entry| entry.revision <= revision);
        history.journal[..end].iter().rev()
    };
    for (write, reply) in history.acknowledged() {
        if through(reply.revision).next() != Some(&reply) {
            return Err(Broken::new(RULE, format!("the journal lacks {write}")));
        }
    }
    for read in &history.reads {
        let last = through(read.seen.revision).find(|entry| entry.change.key == read.key);
        if last.map(|entry| entry.change.id) != read.seen.value {
            return Err(Broken::new(RULE, format!("the journal has {last:?} at the revision of the {read}")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate_client::ReadLevel;

    use super::*;
    use crate::history::Outcome;
    use crate::history::examples::{read, two_writes};

    #[test]
    fn a_write_may_only_be_lost_if_nobody_has_seen_it() {
        let mut history = two_writes();
        assert_eq!(check(&history), Ok(()));
        history.journal.pop();
        assert!(check(&history).is_err());
        history.writes[1].outcome = Outcome::Unknown;
        assert_eq!(check(&history), Ok(()));
        history.reads.push(read(1, 40..50, ReadLevel::Stale { max_age: None }));
        assert!(check(&history).is_err());
    }
}
