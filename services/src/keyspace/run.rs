//! Applies a command. If it is refused, it has changed nothing.

use quorate_redis::{
    Action, Call, DATABASES, Key, Keyspace as _, MAX_KEY_BYTES, MAX_VALUE_BYTES, Reply, Value, Write, execute,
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
/// A pipeline begins no further call after it has [spent](Meter::spent) this many bytes.
const PIPELINE_BYTES: usize = 4 << 20;

pub(super) fn command(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    command: Command,
) -> Result<Applied, Refusal> {
    let reply = match command {
        Command::Call(one) => call(tables, context, &one)?,
        Command::Pipeline { calls } => pipeline(tables, context, &calls),
        Command::Multi { conditions, calls } => metered(tables, context, Writes::Anytime, |keys| {
            transaction::run(keys, &conditions, &calls, execute)
        })?,
        Command::Script { conditions, effects, reply, .. } => {
            let writes = match effects[..] {
                [] | [Effect::Put { .. } | Effect::Remove { .. }] => Writes::Last,
                _ => Writes::Anytime,
            };
            metered(tables, context, writes, |keys| script(keys, &conditions, effects))?;
            reply
        }
        Command::Flush(first) => {
            return metered(tables, context, Writes::Anytime, |keys| flush(keys, first))
                .map(|rest| Applied::Flushed { rest });
        }
    };
    Ok(Applied::Reply(reply))
}

/// When a command writes.
#[derive(Clone, Copy)]
enum Writes {
    /// It ends with its only write, so no refusal can follow that.
    Last,
    /// Its writes must be undone after a refusal.
    Anytime,
}

/// Runs `work` within the limits of one command, and charges it to the entry.
fn metered<T>(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    writes: Writes,
    work: impl FnOnce(&mut Writing<'_, '_, '_>) -> Result<T, Refusal>,
) -> Result<T, Refusal> {
    let mut meter = Meter::default();
    let run = |tables: &mut Tables<'_>, context: &mut Context<'_>| {
        work(&mut Writing { tables, context, meter: &mut meter })
    };
    let result = match writes {
        Writes::Last => run(tables, context),
        Writes::Anytime => tables.all_or_nothing(context, run),
    };
    context.spend(meter.spent());
    result
}

fn call(tables: &mut Tables<'_>, context: &mut Context<'_>, call: &Call) -> Result<Reply, Refusal> {
    let writes = match call.action {
        Action::Write(
            Write::Increase { .. } | Write::Set { .. } | Write::SetExpiring { .. } | Write::Expire { .. },
        ) => Writes::Last,
        _ => Writes::Anytime,
    };
    metered(tables, context, writes, |keys| execute(keys, call))
}

fn pipeline(tables: &mut Tables<'_>, context: &mut Context<'_>, calls: &[Call]) -> Reply {
    let mut replies = Vec::with_capacity(calls.len());
    for next in calls.iter().take(transaction::MAX_OPERATIONS) {
        let Ok(reply) = call(tables, context, next) else { break };
        replies.push(reply);
        if context.spent() >= PIPELINE_BYTES {
            break;
        }
    }
    Reply::Array(replies)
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
        Effect::Remove { database, key } => keys.remove_for_script(Key { database, name: &key }),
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
