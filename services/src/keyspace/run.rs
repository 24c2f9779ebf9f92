//! Applies a command: all of it, or nothing.

use quorate_redis::{
    Action, Call, DATABASES, Key, Keyspace as _, MAX_KEY_BYTES, MAX_VALUE_BYTES, Value, Write, execute,
};
use quorate_service::{Context, Refusal, Tables};

use super::command::{Applied, Command, Effect};
use super::condition::Condition;
use super::flush::Flush;
use super::meter::Meter;
use super::transaction;
use super::writing::Writing;

/// The code of the refusal for a script whose condition does not hold. No session stores it.
pub const CONFLICT: &str = "conflict";

/// A step of a flush ends after this much [work](Meter::work): about 1,500 keys, or 4 MiB of values.
const FLUSH_WORK: usize = 8 << 20;

pub(super) fn command(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    command: Command,
) -> Result<Applied, Refusal> {
    let mut meter = Meter::default();
    let needs_no_undo = needs_no_undo(&command);
    let run = |tables: &mut Tables<'_>, context: &mut Context<'_>| {
        let keys = &mut Writing { tables, context, meter: &mut meter };
        match command {
            Command::Call(call) => execute(keys, &call).map(Applied::Reply),
            Command::Multi { conditions, calls } => {
                transaction::run(keys, &conditions, &calls, execute).map(Applied::Reply)
            }
            Command::Script { conditions, effects, reply, .. } => {
                script(keys, &conditions, effects).map(|()| Applied::Reply(reply))
            }
            Command::Flush(first) => flush(keys, first).map(|rest| Applied::Flushed { rest }),
        }
    };
    let result = if needs_no_undo { run(tables, context) } else { tables.all_or_nothing(context, run) };
    context.spend(meter.spent());
    result
}

/// The most frequent calls end with their only write, so no refusal can follow it.
fn needs_no_undo(command: &Command) -> bool {
    let Command::Call(Call { action: Action::Write(write), .. }) = command else { return false };
    matches!(write, Write::Increase { .. } | Write::Set { .. } | Write::SetExpiring { .. })
}

fn script(
    keys: &mut Writing<'_, '_, '_>,
    conditions: &[Condition],
    effects: Vec<Effect>,
) -> Result<(), Refusal> {
    if !transaction::may_run(keys, conditions, effects.len())? {
        return Err(Refusal::of("conflict"));
    }
    effects.into_iter().try_for_each(|effect| match effect {
        Effect::Put { database, key, value, expiry } => {
            if database >= DATABASES || key.len() > MAX_KEY_BYTES || value.len() > MAX_VALUE_BYTES {
                let refusal =
                    Refusal::of("bad_effect").with("key", MAX_KEY_BYTES).with("value", MAX_VALUE_BYTES);
                return Err(refusal.with("databases", DATABASES).with_status(400));
            }
            keys.put(Key { database, name: &key }, Value::Bytes(value), expiry)
        }
        Effect::Remove { database, key } => keys.remove(Key { database, name: &key }).map(drop),
        Effect::Flush(database) => keys.flush(database),
    })
}

fn flush(keys: &mut Writing<'_, '_, '_>, first: Flush) -> Result<Option<Flush>, Refusal> {
    let mut rest = Some(first);
    while let Some(flush) = rest.take_if(|_| keys.meter.work() < FLUSH_WORK) {
        rest = flush.page(keys)?;
    }
    Ok(rest)
}
