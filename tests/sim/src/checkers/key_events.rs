//! The events of a key add up to its value: each one changes it, and a read finds what the last one
//! says. Only the event of an expiry may come later than its effect.

use crate::ledger::{KeyHistory, Ledger};
use crate::world::Broken;

pub(crate) fn check(ledger: &Ledger) -> Result<(), Broken> {
    for (name, KeyHistory { events, reads }) in &ledger.keys {
        let broken = |why| Err(Broken::new("the events of a key add up", format!("{name}: {why}")));
        let last_of = |count: usize| events[..count].last();
        let value_after = |count| last_of(count).and_then(|event| event.value.as_ref());
        if let Some(index) = (0..events.len()).find(|index| value_after(*index) == value_after(index + 1)) {
            return broken(format!("{:?} changes nothing", events[index]));
        }
        for (revision, value) in reads {
            let count = events.partition_point(|event| event.revision <= *revision);
            let has_expired = value.is_none() && events.get(count).is_some_and(|next| next.is_expiry);
            if value.as_ref() != value_after(count) && !has_expired {
                return broken(format!("{value:?} at revision {revision}, after {:?}", last_of(count)));
            }
        }
    }
    Ok(())
}
