//! Exactly once: no write is applied twice, and each repeat gets the first reply or refusal.

use std::collections::BTreeMap;

use crate::history::{History, Outcome};
use crate::world::Broken;

const RULE: &str = "exactly once";

pub(super) fn check(history: &History) -> Result<(), Broken> {
    let mut revisions = BTreeMap::new();
    for entry in &history.journal {
        let (id, revision) = (entry.change.id, entry.revision);
        if let Some(first) = revisions.insert(id, revision) {
            return Err(Broken::new(
                RULE,
                format!("write {id} was applied at revisions {first} and {revision}"),
            ));
        }
    }
    let mut replies = BTreeMap::new();
    for write in &history.writes {
        let detail = match write.outcome {
            Outcome::NotApplied | Outcome::Unknown => continue,
            Outcome::Forgotten => format!("the session has forgotten {write}"),
            Outcome::Applied(reply) if reply.change.id != write.id => {
                format!("{write} got another's reply")
            }
            Outcome::Applied(_) | Outcome::Refused(_) => match replies.insert(write.id, write.outcome) {
                Some(first) if first != write.outcome => {
                    format!("the first reply to {write} was: {first}")
                }
                _ => continue,
            },
        };
        return Err(Broken::new(RULE, detail));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::examples::{entry, two_writes, write};
    use crate::journal::Entry;

    #[test]
    fn a_write_that_is_applied_twice_is_rejected() {
        let mut history = two_writes();
        history.journal.push(Entry { revision: 3, ..entry(0) });
        assert!(check(&history).is_err());
    }

    #[test]
    fn a_repeat_must_get_the_first_reply() {
        let repeat = |outcome| {
            let mut history = two_writes();
            history.writes.push(write(0, 40..50, outcome));
            check(&history)
        };
        assert_eq!(repeat(Outcome::Applied(entry(0))), Ok(()));
        assert_eq!(repeat(Outcome::NotApplied), Ok(()));
        assert!(repeat(Outcome::Applied(Entry { revision: 3, ..entry(0) })).is_err());
        assert!(repeat(Outcome::Applied(entry(1))).is_err());
        assert!(repeat(Outcome::Refused(Some(1))).is_err());
        assert!(repeat(Outcome::Forgotten).is_err());
    }
}
