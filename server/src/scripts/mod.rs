//! The Lua scripts of Redis clients (design/redis.md).
//!
//! Lua never runs in `apply`. The client's server sends the script to the primary, which runs it on a
//! worker thread. What the script has read and written becomes one transaction, and if a condition of
//! it fails, the script runs again. This file is the side of the client's server.
//!
//! | module | job |
//! |---|---|
//! | `request` | what clients ask for, and what travels to the primary |
//! | `cache` | finds scripts by their SHA-1 |
//! | `primary` | repeats a job until it has an outcome |
//! | `lane`, `keys` | order the jobs, and take turns at the proposer |
//! | `worker` | the thread of a lane |
//! | `attempt`, `steps`, `listing` | run a job once |
//! | `overlay`, `replica` | the keys that a job sees, and the record of what it uses |
//! | `absent` | replaces all this in a build without the feature `scripts` |

mod attempt;
mod cache;
mod keys;
mod lane;
mod listing;
mod overlay;
mod primary;
mod replica;
mod request;
mod steps;
#[cfg(test)]
mod tests;
mod worker;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_cluster::error::{Attempt, Code};
pub(crate) use quorate_cluster::message::Stamp;
use quorate_cluster::node::ScriptRunner;
use quorate_lua::{SYNTAX_ERROR, Script};
use quorate_machine::delta::DeltaResult;
use quorate_machine::secrets;
use quorate_ports::Caller;
use quorate_redis::{Database, MAX_REPLY_BYTES, Reply};
use quorate_service::{Level, Names, Refusal, Service as _, codec};
use quorate_services::keys::Keys;
use quorate_services::keyspace::{Applied, Condition, Store};
use quorate_services::redis::Redis;
use tokio::sync::Semaphore;

use self::primary::Primary;
use self::request::{Action, Request, Step, Sweep, Work};
pub(crate) use self::request::{Eval, Item};
use crate::pipeline::{ErrorKind, Pipeline, RequestError, deadline};
use crate::sweep;

/// Maximum number of pipelined scripts that share a transaction.
const MAX_GROUP: usize = 32;
/// Maximum size of the scripts, keys and arguments of one job.
const MAX_WORK_BYTES: usize = 16 << 20;
/// Maximum number of sweeps that a server carries out for scripts at a time. Each keeps its keys in memory.
const MAX_SWEEPS: usize = 4;
/// The number of digits of a SHA-1.
const SHA_DIGITS: usize = 40;

const HELP: [&str; 5] = [
    "SCRIPT <subcommand> [<arg> ...]. Subcommands are:",
    "EXISTS <sha1> [<sha1> ...]: whether each script is in the cache.",
    "FLUSH [ASYNC|SYNC]: empty the cache of this server and of the primary.",
    "KILL: does nothing, because a script ends at its time limit.",
    "LOAD <script>: add a script to the cache, and return its SHA-1.",
];

type Result<T = Reply> = std::result::Result<T, RequestError>;

/// Has the scripts of this server's clients run. While a clone exists, the server also runs those of the
/// other servers when it leads.
#[derive(Clone)]
pub(crate) struct Scripts {
    pipeline: Pipeline,
    /// `None` if scripts are turned off.
    primary: Option<Arc<Primary>>,
    sweeps: Arc<Semaphore>,
}

/// A caller that may use scripts.
struct Client<'a> {
    pipeline: &'a Pipeline,
    primary: &'a Primary,
    caller: &'a Caller,
    principal: u64,
    sweeps: &'a Semaphore,
    /// The new sources in this request, by SHA-1, each with the index of its step. They enter the cache
    /// when they have compiled.
    new: BTreeMap<String, (usize, Script)>,
}

impl Scripts {
    pub(crate) fn start(pipeline: Pipeline, is_on: bool) -> Self {
        let primary = is_on.then(|| Arc::new(Primary::start(pipeline.clone())));
        pipeline.node().set_script_runner(
            primary.as_ref().map(|primary| Arc::downgrade(primary) as Weak<dyn ScriptRunner>),
        );
        Self { pipeline, primary, sweeps: Arc::new(Semaphore::new(MAX_SWEEPS)) }
    }

    /// The number of scripts in this server's cache.
    pub(crate) fn cached(&self) -> usize {
        self.primary.as_ref().map_or(0, |primary| primary.cache().count())
    }

    /// Runs a script.
    pub(crate) async fn eval(&self, caller: &Caller, stamp: Stamp, database: Database, eval: Eval) -> Result {
        let mut client = self.admit(caller, Names::Any, Level::Read).await?;
        match client.step(0, database, eval).await? {
            // A session must not store `NOSCRIPT`: the client sends the source under the same sequence.
            Step::Done(error) => Ok(error),
            step => client.run(stamp, Vec::new(), vec![step]).await.map(only),
        }
    }

    /// Runs pipelined scripts in order, and returns a result for each. Neighbours share a transaction,
    /// because a conflict could otherwise let one overtake another. It ends early after long replies.
    pub(crate) async fn eval_each(&self, caller: &Caller, database: Database, evals: &[Eval]) -> Vec<Result> {
        let mut results = Vec::with_capacity(evals.len());
        let mut bytes = 0;
        for group in evals.chunks(MAX_GROUP) {
            if group.len() > 1 {
                let items = group.iter().map(|eval| (database, Item::Eval(eval.clone()))).collect();
                match self.exec(caller, Stamp::default(), Vec::new(), items).await {
                    Ok(Reply::Array(replies)) => {
                        results.extend(replies.into_iter().map(Ok));
                        continue;
                    }
                    Err(error) if !may_concern_only_some(&error) => {
                        results.extend(vec![Err(error); group.len()]);
                        continue;
                    }
                    // Nothing was done because of a limit or a hook, which some of the scripts may pass.
                    _ => {}
                }
            }
            for eval in group {
                let result = self.eval(caller, Stamp::default(), database, eval.clone()).await;
                bytes += result.as_ref().map_or(0, |reply| codec::encode(reply).len());
                results.push(result);
                if bytes >= MAX_REPLY_BYTES {
                    return results;
                }
            }
        }
        results
    }

    /// Runs a transaction that has a script, and returns the reply to `EXEC`.
    pub(crate) async fn exec(
        &self,
        caller: &Caller,
        stamp: Stamp,
        watched: Vec<Condition>,
        items: Vec<(Database, Item)>,
    ) -> Result {
        let mut client = self.admit(caller, Names::Any, Level::Read).await?;
        let mut steps = Vec::with_capacity(items.len());
        for (index, (database, item)) in items.into_iter().enumerate() {
            steps.push(match item {
                Item::Call(call) => Step::Call(call),
                Item::Eval(eval) => client.step(index, database, eval).await?,
            });
        }
        client.run(stamp, watched, steps).await
    }

    /// Answers `SCRIPT`. `words` begin with that name.
    pub(crate) async fn manage(&self, caller: &Caller, words: Vec<Bytes>) -> Result {
        let [_, name, arguments @ ..] = &words[..] else { return Ok(Reply::wrong_arity("script")) };
        let subcommand = name.to_ascii_lowercase();
        let client = match &subcommand[..] {
            b"flush" => self.admit(caller, Names::All, Level::Admin).await?,
            _ => self.admit(caller, Names::Any, Level::Read).await?,
        };
        let is_mode =
            |mode: &Bytes| mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async");
        match (&subcommand[..], arguments) {
            (b"load", [source]) => client.load(source).await,
            (b"exists", [_, ..]) => {
                let mut replies = Vec::with_capacity(arguments.len());
                for sha in arguments {
                    replies.push(Reply::Integer(client.find(sha).await?.is_some().into()));
                }
                Ok(Reply::Array(replies))
            }
            (b"flush", [] | [_]) if arguments.iter().all(is_mode) => {
                client.primary.cache().clear();
                client.ask(Stamp::default(), Action::Flush).await
            }
            (b"flush", _) => Ok(Reply::error("SCRIPT FLUSH only support SYNC|ASYNC option")),
            (b"kill", []) => Ok(Reply::Error("NOTBUSY No scripts in execution right now.".to_owned())),
            (b"help", []) => Ok(Reply::Array(HELP.map(Reply::simple).into())),
            (b"load" | b"exists" | b"kill" | b"help", _) => {
                Ok(Reply::wrong_arity(&format!("script|{}", subcommand.escape_ascii())))
            }
            _ => {
                // Redacted first, because a cut would disguise a token.
                let shown: String =
                    secrets::redact(&String::from_utf8_lossy(name)).chars().take(64).collect();
                Ok(Reply::error(format!("unknown subcommand '{shown}'. Try SCRIPT HELP.")))
            }
        }
    }

    /// Checks that scripts are available, and that the caller has this permission of the service `redis`.
    async fn admit<'a>(
        &'a self,
        caller: &'a Caller,
        names: Names<'static>,
        level: Level,
    ) -> Result<Client<'a>> {
        let pipeline = &self.pipeline;
        let user = pipeline.identify(caller).await?;
        user.check(Redis::NAME, names, level)?;
        let off =
            || unavailable("this server runs no scripts, because it was started with `--redis-scripts off`");
        let primary = self.primary.as_deref().ok_or_else(off)?;
        if !self.has_keyspace()? {
            // This server may not know yet that the upgrade was finalized.
            Box::pin(pipeline.confirm_primary(deadline())).await?;
            if !self.has_keyspace()? {
                return Err(unavailable(
                    "scripts need the services keys and keyspace. Add them to all servers, and then run `quorate cluster upgrade finalize`",
                ));
            }
        }
        let principal = user.author().principal;
        Ok(Client { pipeline, primary, caller, principal, sweeps: &self.sweeps, new: BTreeMap::new() })
    }

    fn has_keyspace(&self) -> Result<bool> {
        self.pipeline.read_state(|reader| {
            let versions = reader.versions();
            let has = |service| versions.of(service).is_some();
            Ok(has(Store::NAME) && has(Keys::NAME))
        })
    }
}

impl Client<'_> {
    /// Finds the source of the script in the step with this index. If that fails, the step is the error.
    async fn step(&mut self, index: usize, database: Database, eval: Eval) -> Result<Step> {
        let script = if eval.is_sha {
            let missing = || Reply::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned());
            self.find(&eval.script).await?.ok_or_else(missing)
        } else {
            Script::new(eval.script.clone()).inspect(|script| {
                if self.primary.cache().get(script.sha()).is_none() {
                    self.new.insert(script.sha().to_owned(), (index, script.clone()));
                }
            })
        };
        Ok(match script {
            Ok(script) => {
                Step::Eval(database, Eval { script: script.source().clone(), is_sha: false, ..eval })
            }
            Err(error) => Step::Done(error),
        })
    }

    /// Looks in this server's cache, and then in that of the primary: the client may have loaded the
    /// script through another server.
    async fn find(&self, sha: &[u8]) -> Result<Option<Script>> {
        if sha.len() != SHA_DIGITS {
            return Ok(None);
        }
        let sha = String::from_utf8_lossy(sha).to_ascii_lowercase();
        let cached = self.primary.cache().get(&sha);
        let cached = cached.or_else(|| self.new.get(&sha).map(|(_, script)| script.clone()));
        if cached.is_some() {
            return Ok(cached);
        }
        match Box::pin(self.ask(Stamp::default(), Action::Fetch(sha)))
            .await
            .map_err(RequestError::not_applied)?
        {
            Reply::Bulk(source) => Ok(self.remember(source).ok()),
            _ => Ok(None),
        }
    }

    async fn load(&self, source: &Bytes) -> Result {
        let script = match Script::new(source.clone()) {
            Ok(script) => script,
            Err(error) => return Ok(error),
        };
        let reply = only(self.ask(Stamp::default(), Action::Load(source.clone())).await?);
        if matches!(reply, Reply::Bulk(_)) {
            self.primary.cache().insert(&script, self.principal);
        }
        Ok(reply)
    }

    fn remember(&self, source: Bytes) -> std::result::Result<Script, Reply> {
        Script::new(source).inspect(|script| self.primary.cache().insert(script, self.principal))
    }

    async fn run(&self, stamp: Stamp, watched: Vec<Condition>, steps: Vec<Step>) -> Result {
        let work = codec::encode(&Work { watched, steps });
        if work.len() > MAX_WORK_BYTES {
            let limit = MAX_WORK_BYTES >> 20;
            return Ok(Reply::error(format!(
                "the scripts and their arguments exceed {limit} MiB; send fewer at once"
            )));
        }
        let reply = self.ask(stamp, Action::Run(work.into())).await?;
        if let Reply::Array(replies) = &reply {
            for (index, script) in self.new.values() {
                if !matches!(replies.get(*index), Some(Reply::Error(text)) if text.starts_with(SYNTAX_ERROR))
                {
                    self.primary.cache().insert(script, self.principal);
                }
            }
        }
        Ok(reply)
    }

    async fn sweep(&self, Sweep { deletions, reply }: Sweep) -> Result {
        let Ok(_permit) = self.sweeps.try_acquire() else {
            return Ok(Reply::error("other scripts are deleting many keys: nothing was done. Retry later"));
        };
        sweep::run(self.pipeline, self.caller, &deletions).await.map(|_| reply)
    }

    /// Has the primary carry out `action` once, even if another server takes over meanwhile.
    async fn ask(&self, stamp: Stamp, action: Action) -> Result {
        let token = self.caller.token();
        let encode = move |in_doubt: bool| {
            let may_skip_log = stamp.session == 0 && !in_doubt;
            Bytes::from(codec::encode(&Request { token, may_skip_log, action: action.clone() }))
        };
        let outcome = self.pipeline.run_script(self.caller, stamp, encode).await?;
        if let DeltaResult::Reply(reply) = &outcome.result
            && let Ok((Applied::Reply(reply), sweep)) = codec::decode_extended::<_, Sweep>(reply, Sweep::TAG)
        {
            return match sweep {
                Some(sweep) => Box::pin(self.sweep(sweep)).await,
                None => Ok(reply),
            };
        }
        let unreadable = || RequestError::internal("the script has run, but its reply cannot be read");
        Err(RequestError::of_result(&outcome.result).unwrap_or_else(unreadable))
    }
}

/// Whether a group of scripts was refused, perhaps because of one of them.
fn may_concern_only_some(error: &RequestError) -> bool {
    match error.kind() {
        ErrorKind::Refusal(_) => true,
        // The primary reports the refusal of a hook with this code.
        ErrorKind::Node(Code::Refused) => error.attempt() == Attempt::NotApplied,
        _ => error.lacks_space(),
    }
}

/// The reply to the only step of a job.
fn only(reply: Reply) -> Reply {
    match reply {
        Reply::Array(mut replies) if replies.len() == 1 => replies.remove(0),
        error => error,
    }
}

fn unavailable(text: &str) -> RequestError {
    Refusal::new("no_scripts", text).into()
}
