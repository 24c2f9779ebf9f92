//! The writes that the service `redis` can express. Hooks see them in this form.

use quorate_redis::{Action, Call, Condition, NewTtl, Write};
use quorate_services::redis::{self, Command};

/// The command of the service `redis` that does the same as `call`, if there is one.
pub(crate) fn command(call: &Call) -> Option<Command> {
    let Call { database: 0, action: Action::Write(write) } = call else { return None };
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    Some(match write {
        Write::Increase { key, by } => Command::Increase { key: text(key)?, by: *by },
        Write::Append { key, value } => Command::Append { key: text(key)?, text: text(value)? },
        Write::Delete { keys } => {
            Command::Delete { keys: keys.iter().map(|key| text(key)).collect::<Option<_>>()? }
        }
        Write::Set { key, value, only_if, ttl: NewTtl::Remove, get } => {
            let only_if = match only_if {
                Condition::Always => redis::Condition::Always,
                Condition::Absent => redis::Condition::Absent,
                Condition::Present => redis::Condition::Present,
                Condition::Equal(value) => redis::Condition::Equal(text(value)?),
                _ => return None,
            };
            Command::Set { key: text(key)?, text: text(value)?, only_if, get: *get }
        }
        _ => return None,
    })
}
