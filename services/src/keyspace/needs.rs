//! The permissions that commands need. They are those of the service `redis`, in every database.
//!
//! Database 0 also has all counters and registers. A cache's `clear()` names no key, so its user may not know
//! that. A flush of that database therefore also needs their permissions.

use quorate_redis::{Action, Call, Database, Target, Write};
use quorate_service::{Names, Need, Service as _};

use super::command::{Command, Effect};
use crate::counter::Counter;
use crate::register::Register;
use crate::strings::SERVICE;

/// The names for which a key needs a permission. The prefix of a permission is a text, so it can match only
/// the part of the key before the first byte that is not UTF-8.
pub fn names(key: &[u8]) -> Names<'_> {
    Names::Prefix(key.utf8_chunks().next().map_or("", |chunk| chunk.valid()))
}

/// Passes each permission that a call needs to `need`.
pub fn call_needs(call: &Call, need: &mut dyn FnMut(Need<'_>)) {
    if let Action::Write(Write::Flush { all }) = call.action {
        flush_needs((!all).then_some(call.database), need);
    }
    call.visit_accesses(|access| {
        let names = match &access.target {
            Target::Key(key) => names(key),
            Target::Prefix(prefix) => names(prefix),
        };
        need(if access.writes { Need::write(SERVICE, names) } else { Need::read(SERVICE, names) });
    });
}

pub(super) fn of_command(command: &Command, need: &mut dyn FnMut(Need<'_>)) {
    let mut needs_nothing = true;
    let mut note = |needed: Need<'_>| {
        needs_nothing = false;
        need(needed);
    };
    if let Command::Multi { conditions, .. } | Command::Script { conditions, .. } = command {
        conditions.iter().for_each(|condition| note(Need::read(SERVICE, names(&condition.key))));
    }
    match command {
        Command::Call(call) => call_needs(call, &mut note),
        Command::Multi { calls, .. } | Command::Pipeline { calls } => {
            calls.iter().for_each(|call| call_needs(call, &mut note));
        }
        Command::Script { effects, .. } => effects.iter().for_each(|effect| match effect {
            Effect::Put { key, .. } | Effect::Remove { key, .. } => note(Need::write(SERVICE, names(key))),
            Effect::Flush(database) => flush_needs(*database, &mut note),
        }),
        Command::Flush(flush) => flush_needs(Some(flush.database()), &mut note),
    }
    if needs_nothing {
        // Nobody may write to the log without any permission.
        need(Need::read(SERVICE, Names::Any));
    }
}

/// `None` stands for all databases.
fn flush_needs(database: Option<Database>, need: &mut dyn FnMut(Need<'_>)) {
    need(Need::admin(SERVICE, Names::All));
    if matches!(database, None | Some(0)) {
        need(Need::write(Counter::NAME, Names::All));
        need(Need::write(Register::NAME, Names::All));
    }
}
