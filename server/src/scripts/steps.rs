//! Runs the steps of a job, and the commands that its scripts call.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_lua::{Aborted, Limits, Sandbox, Script};
use quorate_ports::Caller;
use quorate_redis::{Action, Call, Database, MAX_REPLY_BYTES, Parsed, Read, Rejected, Reply, execute, find};
use quorate_service::codec;
use quorate_services::keyspace::call_needs;
use tokio::time::Instant;

use super::listing::{self, ForeignCursors};
use super::overlay::{Overlay, exceeded};
use super::request::{Eval, Step, Work};
use crate::access::{User, denial};

/// The client for which a job runs.
pub(super) struct Owner {
    pub(super) caller: Caller,
    pub(super) user: User,
    pub(super) cursors: ForeignCursors,
}

/// The scripts that the jobs of a batch have used. Most jobs have the same source, so its SHA-1 is
/// computed once.
#[derive(Default)]
pub(super) struct Sources(BTreeMap<Bytes, Script>);

impl Sources {
    fn script(&mut self, source: &Bytes) -> Result<Script, Reply> {
        if let Some(script) = self.0.get(source) {
            return Ok(script.clone());
        }
        Script::new(source.clone()).inspect(|script| drop(self.0.insert(source.clone(), script.clone())))
    }
}

/// Runs `work` for `owner`, and returns its reply.
///
/// # Errors
/// At a limit. The writes to `keys` must then be discarded.
pub(super) fn run(
    work: &Work,
    owner: &Owner,
    keys: &mut Overlay<'_>,
    sources: &mut Sources,
    sandbox: &mut Sandbox,
    limits: Limits,
) -> Result<Reply, Aborted> {
    for condition in &work.watched {
        if !keys.is_as_watched(condition)? {
            return Ok(Reply::NullArray);
        }
    }
    let (begun, mut replies, mut bytes) = (Instant::now(), Vec::with_capacity(work.steps.len()), 0);
    for step in &work.steps {
        // The sandbox limits each script, and not their sum.
        if !replies.is_empty() && begun.elapsed() > limits.time {
            return Err(Aborted::Time(limits.time));
        }
        let reply = match step {
            Step::Call(call) => execute_for(owner, keys, call)?,
            Step::Eval(database, eval) => match sources.script(&eval.script) {
                Ok(script) => evaluate(&script, eval, *database, owner, keys, sandbox)?,
                Err(error) => error,
            },
            Step::Compile(source) => Script::new(source.clone())
                .and_then(|script| sandbox.compile(&script).map(|()| Reply::bulk(script.sha().to_owned())))
                .unwrap_or_else(|error| error),
            Step::Done(reply) => reply.clone(),
        };
        if work.steps.len() > 1 {
            bytes += codec::encode(&reply).len();
            if bytes > MAX_REPLY_BYTES {
                return Err(exceeded(format_args!("{} MiB of replies", MAX_REPLY_BYTES >> 20)));
            }
        }
        replies.push(reply);
    }
    Ok(Reply::Array(replies))
}

fn evaluate(
    script: &Script,
    eval: &Eval,
    mut database: Database,
    owner: &Owner,
    keys: &mut Overlay<'_>,
    sandbox: &mut Sandbox,
) -> Result<Reply, Aborted> {
    let is_read_only = eval.is_read_only || script.is_read_only();
    sandbox.run(script, &eval.keys, &eval.arguments, &mut |words| match parse(&words, database, is_read_only)
    {
        Ok(Parsed::Call(call)) => execute_for(owner, keys, &call),
        Ok(Parsed::Select(selected)) => {
            database = selected;
            Ok(Reply::OK)
        }
        Ok(Parsed::Other) => Ok(Reply::error("This Redis command is not allowed from script")),
        Ok(Parsed::Reply(reply)) | Err(reply) => Ok(reply),
    })
}

/// Parses the arguments of `redis.call`. The errors have the words of Redis.
fn parse(words: &[Bytes], database: Database, is_read_only: bool) -> Result<Parsed, Reply> {
    let words = Vec::from_iter(words.iter().map(|word| &word[..]));
    let spec = find(&words).map_err(|rejected| match rejected {
        Rejected::Unknown => Reply::error("Unknown Redis command called from script"),
        Rejected::Arity(_) => Reply::error("Wrong number of args calling Redis command from script"),
        Rejected::Unsupported(error) => error,
    })?;
    if is_read_only && spec.has("write") {
        return Err(Reply::error("Write commands are not allowed from read-only scripts."));
    }
    match spec.name {
        // Nothing that the script has written is replicated yet.
        "WAIT" => Ok(Parsed::Reply(Reply::Integer(0))),
        "WAITAOF" => Ok(Parsed::Reply(Reply::Array(vec![Reply::Integer(0); 2]))),
        _ => spec.parse(database, &words),
    }
}

/// Runs a call if `owner` has the permissions for it.
fn execute_for(owner: &Owner, keys: &mut Overlay<'_>, call: &Call) -> Result<Reply, Aborted> {
    if let Err(missing) = owner.user.check_needs(|check| call_needs(call, check)) {
        return Ok(denial(&missing));
    }
    let database = call.database;
    match &call.action {
        Action::Read(Read::Keys { pattern }) => listing::all(keys, database, pattern, listing::array),
        Action::Read(Read::Size) => {
            listing::all(keys, database, b"*", |all| Reply::Integer(all.len() as i64))
        }
        Action::Read(Read::Scan(scan)) => listing::scan(keys, &owner.caller, &owner.cursors, database, scan),
        Action::Read(Read::RandomKey) => {
            let reply = execute(keys, call)?;
            if let Reply::Bulk(key) = &reply {
                keys.note_listed(database, std::slice::from_ref(key));
            }
            Ok(reply)
        }
        _ => execute(keys, call),
    }
}
