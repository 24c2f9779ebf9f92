//! No fenced write after a loss: the journal has a fenced write only between the beginning and the
//! end of its grant.

use crate::history::History;
use crate::ledger::Ledger;
use crate::world::Broken;

pub(super) fn check(history: &History, ledger: &Ledger) -> Result<(), Broken> {
    for entry in &history.journal {
        let Some(&token) = history.fences.get(&entry.change.id) else { continue };
        let grant = ledger.grant(token);
        if !grant.is_some_and(|grant| grant.revisions.contains(&entry.revision)) {
            let grant = grant.map_or_else(|| format!("the unknown grant {token}"), ToString::to_string);
            let detail =
                format!("revision {} has applied write {} under {grant}", entry.revision, entry.change.id);
            return Err(Broken::new("no fenced write after a loss", detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::examples::two_writes;
    use crate::ledger::examples::grant;

    #[test]
    fn a_fenced_write_needs_its_grant() {
        // Write 1 has revision 2.
        let history = History { fences: [(1, 7)].into(), ..two_writes() };
        let passes = |grant| check(&history, &Ledger { grants: vec![grant], ..Ledger::default() }).is_ok();
        assert!(passes(grant(7, 1, 1..3)));
        assert!(!passes(grant(7, 1, 0..1)));
        assert!(!passes(grant(8, 1, 1..3)));
    }
}
