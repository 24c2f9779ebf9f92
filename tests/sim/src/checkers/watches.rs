//! Watches have no gap and no double: a watch returns exactly the journal's entries for its topic, in
//! order. When all faults have ended, it reaches the last acknowledged write.

use crate::history::History;
use crate::world::Broken;

pub(super) fn check(history: &History) -> Result<(), Broken> {
    for (number, watch) in history.watches.iter().enumerate() {
        let end = watch.position.max(history.goal_of(watch));
        let mut due = history.journal.iter().filter(|entry| entry.revision <= end && watch.wants(entry));
        let mut events = watch.events.iter();
        loop {
            match (events.next(), due.next()) {
                (None, None) => break,
                (event, entry) if event == entry => {}
                (event, entry) => {
                    let detail = format!("watch {number} returned {event:?} in the place of {entry:?}");
                    return Err(Broken::new("watches have no gap or double", detail));
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Watch;
    use crate::history::examples::{entry, two_writes};
    use crate::journal::Id;

    #[test]
    fn a_watch_returns_each_event_of_its_topic_once() {
        let passes = |key, ids: &[Id]| {
            let events: Vec<_> = ids.iter().copied().map(entry).collect();
            let position = events.last().map_or(0, |event| event.revision);
            check(&History { watches: vec![Watch { key, events, position }], ..two_writes() }).is_ok()
        };
        assert!(passes(None, &[0, 1]));
        assert!(passes(Some(7), &[]));
        assert!(!passes(Some(7), &[0, 1]));
        for wrong in [&[1][..], &[0], &[0, 0, 1], &[1, 0]] {
            assert!(!passes(None, wrong), "{wrong:?}");
        }
    }
}
