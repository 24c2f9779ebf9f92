//! The permissions that commands need. They are those of the service `redis`, in every database.

use quorate_redis::{Call, Target};
use quorate_service::{Names, Need};

use super::command::{Command, Effect};
use crate::strings::SERVICE;

/// The names for which a key needs a permission. The prefix of a permission is a text, so it can match only
/// the part of the key before the first byte that is not UTF-8.
pub fn names(key: &[u8]) -> Names<'_> {
    Names::Prefix(key.utf8_chunks().next().map_or("", |chunk| chunk.valid()))
}

/// Passes each permission that a call needs to `need`.
pub fn call_needs(call: &Call, need: &mut dyn FnMut(Need<'_>)) {
    if call.needs_admin() {
        need(admin());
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
        Command::Script { effects, .. } => effects.iter().for_each(|effect| {
            note(match effect {
                Effect::Put { key, .. } | Effect::Remove { key, .. } => Need::write(SERVICE, names(key)),
                Effect::Flush(_) => admin(),
            });
        }),
        Command::Flush(_) => note(admin()),
    }
    if needs_nothing {
        // Nobody may write to the log without any permission.
        need(Need::read(SERVICE, Names::Any));
    }
}

fn admin() -> Need<'static> {
    Need::admin(SERVICE, Names::All)
}
