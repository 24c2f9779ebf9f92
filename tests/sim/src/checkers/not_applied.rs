//! "Not applied" is true: the journal has no write that was refused, and none whose calls all ended
//! with that error.

use std::collections::BTreeSet;

use crate::history::{History, Outcome};
use crate::world::Broken;

pub(super) fn check(history: &History) -> Result<(), Broken> {
    let (mut possible, mut refused) = (BTreeSet::new(), BTreeSet::new());
    for write in &history.writes {
        match write.outcome {
            Outcome::Applied(_) | Outcome::Unknown | Outcome::Forgotten => possible.insert(write.id),
            Outcome::Refused(_) => refused.insert(write.id),
            Outcome::NotApplied => continue,
        };
    }
    for entry in &history.journal {
        let id = entry.change.id;
        if refused.contains(&id) || !possible.contains(&id) {
            let calls = history.writes.iter().filter(|write| write.id == id);
            let calls: Vec<String> = calls.map(ToString::to_string).collect();
            let detail = format!("revision {} has applied {}", entry.revision, calls.join(", "));
            return Err(Broken::new("\"not applied\" is true", detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::examples::{two_writes, write};

    #[test]
    fn an_applied_write_needs_a_call_that_may_have_applied_it() {
        let mut history = two_writes();
        history.writes[1].outcome = Outcome::NotApplied;
        assert!(check(&history).is_err());
        history.writes.push(write(1, 40..50, Outcome::Unknown));
        assert_eq!(check(&history), Ok(()));
        history.writes[1].outcome = Outcome::Refused(None);
        assert!(check(&history).is_err());
    }
}
