//! An atomic batch applies all its commands or none, with their events. Each batch adds 1 to a
//! counter and writes to the journal, so the counter's events must count these writes.

use crate::history::History;
use crate::world::Broken;

pub(super) fn check(history: &History) -> Result<(), Broken> {
    let applied = history.journal.iter().filter(|entry| history.atomic.contains(&entry.change.id));
    let mut due = applied.map(|entry| entry.revision).zip(1..);
    for &event in &history.atomic_counts {
        let due = due.next();
        if due != Some(event) {
            let detail = format!("the counter's revision and value are {event:?}, but must be {due:?}");
            return Err(Broken::new("a batch is atomic", detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::examples::two_writes;

    #[test]
    fn each_add_needs_its_write_and_each_write_its_add() {
        let passes = |atomic: &[usize], counts: &[(u64, i64)]| {
            let atomic = atomic.iter().copied().collect();
            check(&History { atomic, atomic_counts: counts.to_vec(), ..two_writes() }).is_ok()
        };
        assert!(passes(&[0, 1], &[(1, 1), (2, 2)]) && passes(&[1, 7], &[(2, 1)]));
        assert!(!passes(&[0, 1], &[(2, 1)]), "a write without its add");
        assert!(!passes(&[1, 7], &[(2, 2)]), "the row of a refused batch");
        assert!(!passes(&[1, 7], &[(1, 1), (2, 1)]), "the event of a refused batch");
    }
}
