//! The Rust client, as a driver for the fault cases. `quorate_harness::driver` has the protocol.

use std::error::Error;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures_util::future::{join_all, try_join_all};
use quorate_client::{
    self as client, Attempt, BatchCommand, Client, Failed, KvEntry, KvFollow, KvMirror, KvWaited, Lease,
    ListQuery, LockGuard, LockOptions, Pipeline, Position, ReadLevel, Stop, Task, Watch, Worker,
};
use quorate_services::keys::{Amount, Expiry, Key, Operation};
use quorate_services::kv::{Delete, Set};
use quorate_services::limits::Take;
use quorate_services::queues::{Enqueue, Limit, Rate};
use quorate_services::schedules::{Schedule, Timing};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::timeout;

const MINUTE: Duration = Duration::from_secs(60);
/// The TTL of what must not end by itself.
const LONG: Duration = Duration::from_secs(600);

#[derive(Deserialize)]
struct Settings {
    servers: Vec<String>,
    name: String,
    timeout_ms: Option<u64>,
    session_ttl_ms: u64,
    ca: Option<String>,
    token: Option<String>,
    token_file: Option<String>,
    discover: bool,
}

impl Settings {
    fn connect(&self) -> Client {
        let mut builder = Client::builder()
            .servers(&self.servers)
            .discover(self.discover)
            .session_ttl(Duration::from_millis(self.session_ttl_ms));
        if let Some(ms) = self.timeout_ms {
            builder = builder.timeout(Duration::from_millis(ms));
        }
        if let Some(file) = &self.ca {
            builder = builder.ca_file(file).expect("the CA's file");
        }
        if let Some(token) = &self.token {
            builder = builder.token(token);
        }
        if let Some(file) = &self.token_file {
            builder = builder.token_file(file).expect("the token's file");
        }
        builder.build().expect("valid settings")
    }
}

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
enum Request {
    Add { timeout_ms: u64 },
    Get { timeout_ms: u64 },
    Adds { count: u64, in_flight: usize },
    Atomic { amount: i64 },
    Watch { after: u64 },
    Next,
    Lock { ttl_ms: u64 },
    FencedAdd,
    IsLost,
    UntilLost,
    Release,
    NestedAdd,
    Block { held: String, lose: bool },
    AddWithFence { token: u64 },
    Lease { ttl_ms: u64 },
    Revoke,
    List,
    GetMany { count: usize },
    Keys,
    FencedSet,
    Follow,
    NextChanges,
    FollowWithin { max_silence_ms: u64 },
    FollowAge,
    Mirror { max_silence_ms: u64 },
    Mirrored,
    WaitForKey { after: u64, timeout_ms: u64 },
    Sum,
    DeletePrefix,
    SubmitSpecial,
    Dead,
    PollHeld { token: u64, wait_ms: u64 },
    IsWritable,
    Take,
    Work { lease_ms: u64 },
    Pool { concurrency: u32, job_timeout_ms: u64 },
    WorkBriefly { stop_after_ms: u64 },
    Checkout { amount: i64 },
    Schedule,
    Finish,
    WaitForJob { job: u64 },
    BeginWaits { job: u64 },
    EndedWaits,
    UseAndClose,
    CancelReads { count: u64 },
    CancelWaits { after_ms: u64 },
}

#[derive(Default)]
struct Handler {
    calls: AtomicU64,
    may_finish: watch::Sender<bool>,
}

impl Handler {
    async fn handle(self: Arc<Self>, task: Task, counter: String) -> Attempt {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let payload = task.claim.payload.clone();
        match payload.as_str() {
            "hold" => drop(self.may_finish.subscribe().wait_for(|may| *may).await.expect("the sender lives")),
            "fail" | "final" => {
                task.traceback(file!());
                return Err(Failed { cause: "out of paper".to_owned(), last: payload == "final" });
            }
            "long" => return Ok("x".repeat(65_537)),
            "crash" => panic!("the job says so"),
            "count" => task.on_complete_with(|writes| writes.counter(counter).add(1)),
            "later" if task.last_progress().is_none() => {
                task.progress("postponed");
                task.postpone(Duration::from_millis(10));
            }
            "slot" => {
                if task.postponements() == 0 {
                    task.postpone(Duration::from_millis(10));
                }
                let slot = task.slot().expect("a slot").duration_since(UNIX_EPOCH).expect("after 1970");
                return Ok(json!([slot.as_millis(), task.postponements()]).to_string());
            }
            text if text.starts_with("resume ") => {
                if task.claim.attempt > 1 {
                    return Ok(task.last_progress().unwrap_or_default().to_owned());
                }
                task.progress(text);
                return Err("interrupted".into());
            }
            path if path.starts_with('/') => block_until(path),
            _ => {}
        }
        Ok(payload)
    }
}

fn block_until(path: &str) {
    let begun = File::options().create(true).append(true).open(format!("{path}.begun"));
    begun.and_then(|mut file| file.write_all(b".")).expect("a file");
    while !Path::new(path).exists() {
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn text(bytes: Option<&[u8]>) -> Value {
    json!(bytes.map(String::from_utf8_lossy))
}

fn entry_json(entry: Option<&KvEntry>) -> Value {
    let Some(KvEntry { value, mod_revision, ttl, .. }) = entry else { return Value::Null };
    json!({"value": String::from_utf8_lossy(value), "mod_revision": mod_revision, "expires": ttl.is_some()})
}

struct Driver {
    client: Client,
    name: String,
    watch: Option<Watch>,
    follower: Option<KvFollow>,
    mirror: Option<KvMirror>,
    lock: Option<LockGuard>,
    lease: Option<Lease>,
    handler: Arc<Handler>,
    ended: Arc<Mutex<Vec<&'static str>>>,
    closed: Vec<Client>,
    settings: Settings,
}

impl Driver {
    fn new(settings: Settings) -> Self {
        let (client, name) = (settings.connect(), settings.name.clone());
        let (watch, follower, mirror, lock, lease, handler, ended, closed) = Default::default();
        Self { client, name, watch, follower, mirror, lock, lease, handler, ended, closed, settings }
    }

    async fn run(&mut self, request: Request) -> client::Result<Value> {
        let counter = |ms| self.client.with_timeout(Duration::from_millis(ms)).counter(&self.name);
        Ok(match request {
            Request::Add { timeout_ms } => json!(counter(timeout_ms).add(1).await?.value),
            Request::Get { timeout_ms } => {
                json!(counter(timeout_ms).get(ReadLevel::Linearizable).await?.value)
            }
            Request::Adds { count, in_flight } => self.adds(count, in_flight).await?,
            Request::Atomic { amount } => {
                let add = |amount: i64| {
                    BatchCommand::new("counter", "add", json!({"name": self.name, "amount": amount}))
                };
                let replies = self.client.atomic(&[add(1), add(amount)]).await?.data;
                replies.iter().map(|reply| reply["value"].clone()).collect()
            }
            Request::Watch { after } => {
                self.watch = Some(self.client.watch("counter", &[&self.name], Some(Position::after(after))));
                Value::Null
            }
            Request::Next => self.watch.as_mut().expect("a watch").next().await?.data["value"].take(),
            Request::Lock { ttl_ms } => {
                let options = LockOptions::default().ttl(Duration::from_millis(ttl_ms));
                self.lock = self.client.lock_with(&self.name, &options).await?;
                json!(self.lock().token())
            }
            Request::FencedAdd => json!(self.lock().client().counter(&self.name).add(1).await?.value),
            Request::IsLost => json!(self.lock().is_lost()),
            Request::UntilLost => {
                self.lock().lost().await;
                Value::Null
            }
            Request::Release => {
                self.lock.take().expect("a lock").release().await?;
                Value::Null
            }
            Request::NestedAdd => {
                let inner = self.lock().client().lock(&format!("{}-inner", self.name)).await?;
                json!(inner.client().counter(&self.name).add(1).await?.value)
            }
            Request::Block { held, lose } => json!(self.block(&held, lose).await?),
            Request::AddWithFence { token } => {
                json!(self.client.fenced(token).counter(&self.name).add(1).await?.value)
            }
            Request::Lease { ttl_ms } => {
                let id = self.lease.insert(self.client.lease(Duration::from_millis(ttl_ms)).await?).id();
                let key = Key::counter(format!("{}-leased", self.name));
                self.client.change_key(Operation::set(key, 1_i64, Expiry::lease(id))).await?;
                json!(id)
            }
            Request::Revoke => json!(self.lease.take().expect("a lease").revoke().await?),
            Request::List => self.list().await?,
            Request::GetMany { count } => {
                let names = Vec::from_iter((0..count).map(|n| format!("many/{n}")));
                json!(self.client.get_counters(&names).await?)
            }
            Request::Keys => json!({"kinds": self.kinds().await?, "revisions": self.revisions().await?}),
            Request::FencedSet => json!(self.lock().client().kv().set_with(Set::new(&self.name, "x")).await?),
            Request::Follow => {
                self.follower = Some(self.client.kv().follow("config/"));
                Value::Null
            }
            Request::NextChanges => {
                let changes = self.follower.as_mut().expect("a follower").next().await?;
                Value::Object(changes.into_iter().map(|(key, value)| (key, text(value.as_deref()))).collect())
            }
            Request::FollowWithin { max_silence_ms } => {
                let limit = Duration::from_millis(max_silence_ms);
                self.follower = Some(self.client.kv().follow("config/").max_silence(limit));
                Value::Null
            }
            Request::FollowAge => {
                json!(self.follower.as_ref().and_then(KvFollow::age).map(|age| age.as_millis()))
            }
            Request::Mirror { max_silence_ms } => {
                let limit = Some(Duration::from_millis(max_silence_ms));
                self.mirror = Some(self.client.kv().mirror("config/", limit).await?);
                Value::Null
            }
            Request::Mirrored => {
                let keys = self.mirror.as_ref().expect("a mirror").snapshot()?;
                Value::Object(keys.iter().map(|(key, value)| (key.clone(), text(Some(value)))).collect())
            }
            Request::WaitForKey { after, timeout_ms } => {
                match self.client.kv().wait("config/flag", after, Duration::from_millis(timeout_ms)).await? {
                    KvWaited::Changed(entry) => entry_json(Some(&entry)),
                    KvWaited::Deleted => json!("deleted"),
                    KvWaited::Unchanged => Value::Null,
                }
            }
            Request::Sum => {
                let mut list = self.client.kv().list("config/");
                let mut sum = 0;
                while let Some(row) = list.next().await? {
                    sum += serde_json::from_slice::<i64>(row.bytes().expect("a value")).expect("a number");
                }
                json!(sum)
            }
            Request::DeletePrefix => json!(self.client.kv().delete_prefix(&format!("{}/", self.name)).await?),
            Request::SubmitSpecial => self.submit_special().await?,
            Request::Dead => self.client.jobs().dead(&self.name).await?.iter().map(|row| row.id).collect(),
            Request::PollHeld { token, wait_ms } => {
                let (token, wait) = (token.to_string(), Duration::from_millis(wait_ms));
                self.client.long_poll::<Value>("locks", "held", &[("token", &token)], wait).await?.data["held"].take()
            }
            Request::IsWritable => json!(self.client.health().await?.writable),
            Request::Take => {
                self.client.take_within(&Take::new(&self.name, 100, MINUTE), MINUTE).await?;
                Value::Null
            }
            Request::Work { lease_ms } => {
                json!(self.work(|worker| worker.lease(Duration::from_millis(lease_ms))))
            }
            Request::Pool { concurrency, job_timeout_ms } => {
                let limit = Duration::from_millis(job_timeout_ms);
                json!(self.work(|worker| worker.lease(LONG).concurrency(concurrency).job_timeout(limit)))
            }
            Request::WorkBriefly { stop_after_ms } => {
                let (begin, mut begun) = watch::channel(false);
                let handle = move |_| {
                    begin.send_replace(true);
                    std::future::ready(Ok(String::new()))
                };
                let stop = async move {
                    begun.changed().await.expect("the handler lives");
                    tokio::time::sleep(Duration::from_millis(stop_after_ms)).await;
                };
                self.client
                    .worker(&self.name, "W")
                    .lease(LONG)
                    .concurrency(4)
                    .run_until(handle, stop)
                    .await?;
                Value::Null
            }
            Request::Checkout { amount } => self.checkout(amount).await?,
            Request::Schedule => {
                let schedules = self.client.schedules().of_queue(&self.name);
                let job = Enqueue::new(&self.name, "count");
                schedules.add(Schedule::new(&self.name, Timing::every(1_000), job)).await?;
                schedules.list().await?.into_iter().map(|row| row.name).collect()
            }
            Request::Finish => {
                self.handler.may_finish.send_replace(true);
                json!(self.handler.calls.load(Ordering::Relaxed))
            }
            Request::WaitForJob { job } => {
                let ended = self.client.jobs().wait(job).await?.data;
                json!([ended.job.state, ended.job.attempts, ended.result])
            }
            Request::BeginWaits { job } => json!(self.begin_waits(job)),
            Request::EndedWaits => json!(*self.ended.lock().expect("the list")),
            Request::UseAndClose => json!(self.use_and_close().await?),
            Request::CancelReads { count } => {
                let counter = self.client.counter(&self.name);
                let read = |n| timeout(Duration::from_millis(n % 20), counter.get(ReadLevel::Linearizable));
                join_all((0..count).map(read)).await;
                Value::Null
            }
            Request::CancelWaits { after_ms } => {
                let waits = ["lock", "leader", "watch"].map(|kind| wait(kind, &self.client, &self.name, 0));
                timeout(Duration::from_millis(after_ms), try_join_all(waits))
                    .await
                    .expect_err("endless waits");
                Value::Null
            }
        })
    }

    async fn block(&self, held: &str, lose: bool) -> client::Result<()> {
        let force = async |command, fields: Value| {
            if lose {
                self.client.command::<Value>("locks", command, &fields).await?;
            }
            client::Result::Ok(())
        };
        if held == "lease" {
            let lease = self.client.lease(LONG).await?;
            force("force_revoke", json!({"lease": lease.id()})).await?;
            return lease.revoke().await;
        }
        let guard = match held {
            "lock" => self.client.lock(&self.name).await?,
            _ => self.client.election(&self.name).campaign("me").await?,
        };
        force("force_release", json!({"name": self.name})).await?;
        guard.release().await
    }

    async fn list(&self) -> client::Result<Value> {
        let (mut query, mut rows) =
            (ListQuery { prefix: "many/".to_owned(), ..ListQuery::default() }, Vec::new());
        loop {
            let page = self.client.counters(&query, ReadLevel::Linearizable).await?.data;
            rows.extend(page.counters.into_iter().map(|row| (row.name, row.value)));
            query.after = page.next;
            if query.after.is_none() {
                return Ok(json!(rows));
            }
        }
    }

    async fn kinds(&self) -> client::Result<Value> {
        let kv = self.client.kv();
        let [prefix, a, b, c] = ["", "a", "b", "c"].map(|key| format!("{}/{key}", self.name));
        let mut results = vec![text(kv.get(&a).await?.as_deref())];
        for set in [
            Set::new(&a, 100).if_absent(),
            Set::new(&a, "x").if_absent(),
            Set::new(&a, "x").if_value("99"),
            Set::new(&a, "off").if_value("100").expiry(Expiry::ttl(LONG)),
        ] {
            results.push(kv.set_with(set).await?.into());
        }
        results.push(text(kv.get(&a).await?.as_deref()));
        let mut both = Pipeline::new();
        let set = both.kv().set(&b, b"7".to_vec());
        let get = both.kv().get(&b);
        let delete = both.kv().delete(&c);
        let replies = self.client.execute(&both).await?;
        results.extend([
            json!(replies.get(&set)?.changed),
            json!(replies.get(&get)?.value),
            json!(replies.get(&delete)?.changed),
        ]);
        let mut list = kv.list(&prefix);
        let mut rows = Vec::new();
        while let Some(row) = list.next().await? {
            rows.push(json!([row.key, row.value]));
        }
        results.extend([rows.into(), kv.delete(&a).await?.into(), kv.delete(&a).await?.into()]);
        Ok(results.into())
    }

    async fn revisions(&self) -> client::Result<Value> {
        let kv = self.client.kv();
        let key = format!("{}-revised", self.name);
        let absent = kv.entry(&key).await?;
        let create = Set::new(&key, "a").if_revision(0).expiry(Expiry::ttl(LONG));
        let first = kv.put(create).await?.expect("a revision");
        let read = kv.entry(&key).await?.expect("the key");
        let mut longer = read.value.clone();
        longer.push(b'b');
        let update = Set::new(&key, longer).if_revision(read.mod_revision.expect("a revision")).keep_ttl();
        let second = kv.put(update).await?.expect("a revision");
        let stale = Set::new(&key, "x").if_revision(first);
        let stale_set = kv.set_with(stale.clone()).await?;
        let conflict = kv.put(stale).await.expect_err("a conflict");
        let kept = kv.entry(&key).await?;
        let mut list = kv.list(&key);
        let mut listed = Vec::new();
        while let Some(row) = list.next().await? {
            listed.push(row.mod_revision);
        }
        let deletes = [
            kv.delete_with(Delete::new(&key).if_revision(first)).await?,
            kv.delete_with(Delete::new(&key).if_value("a")).await?,
            kv.delete_with(Delete::new(&key).if_revision(second)).await?,
        ];
        let deleted = kv.entry(&key).await?;
        Ok(json!({
            "absent": entry_json(absent.as_ref()),
            "first": first,
            "read": entry_json(Some(&read)),
            "second": second,
            "stale_set": stale_set,
            "conflict": conflict.refused().map(|refused| &refused.problem["current"]),
            "kept": entry_json(kept.as_ref()),
            "listed": listed,
            "deletes": deletes,
            "deleted": entry_json(deleted.as_ref()),
        }))
    }

    async fn submit_special(&self) -> client::Result<Value> {
        let jobs = self.client.jobs();
        let schedules = self.client.schedules();
        let mut limit = Limit::new(&self.name, Some(Rate::new(1_000, Duration::from_secs(1))));
        limit.per_key = true;
        jobs.limit(limit).await?;
        schedules
            .add(Schedule::new(&self.name, Timing::cron("0 3 1 1 *", None), Enqueue::new(&self.name, "slot")))
            .await?;
        let once = jobs.enqueue_once(Enqueue::new(&self.name, "fail")).await?;
        Ok(json!([once.id, schedules.run(&self.name).await?.job]))
    }

    fn work(&self, configure: impl FnOnce(Worker) -> Worker) {
        let worker = configure(self.client.worker(&self.name, "W"));
        let (handler, name) = (Arc::clone(&self.handler), self.name.clone());
        let handle = move |task| Arc::clone(&handler).handle(task, name.clone());
        tokio::spawn(async move {
            worker.run_until(handle, std::future::pending::<()>()).await.expect("a worker")
        });
    }

    async fn checkout(&self, amount: i64) -> client::Result<Value> {
        let mut order = Pipeline::new().idempotency_key(&self.name);
        let sold = order.change_key(Operation::add(&self.name, Amount::new(amount).max(10)));
        let mut job = Enqueue::new(&self.name, amount.to_string());
        job.unique = Some("order".to_owned());
        let job = order.enqueue(job);
        let replies = self.client.execute(&order).await?;
        let job = replies.get(&job)?;
        Ok(json!([replies.get(&sold)?.value, job.id, job.created]))
    }

    fn begin_waits(&self, job: u64) {
        for kind in ["watch", "lock", "leader", "poll", "job", "worker"] {
            let (client, name) = (self.settings.connect(), format!("{}-awaited", self.name));
            let ended = Arc::clone(&self.ended);
            tokio::spawn(async move {
                wait(kind, &client, &name, job).await.expect(kind);
                ended.lock().expect("the list").push(kind);
            });
        }
    }

    async fn use_and_close(&mut self) -> client::Result<()> {
        let client = self.settings.connect();
        client.counter(&self.name).add(1).await?;
        // In Rust, watches, locks and leases end with their own values.
        wait("watch", &client, &self.name, 0).await?;
        let lease = client.lease(LONG).await?;
        // A dropped guard would release in the background, and could connect again after `close`.
        let guard = client.lock_with(&self.name, &LockOptions::default().lease(&lease)).await?;
        guard.expect("a lock").release().await?;
        lease.revoke().await?;
        client.close().await?;
        self.closed.push(client);
        Ok(())
    }

    fn lock(&self) -> &LockGuard {
        self.lock.as_ref().expect("a lock")
    }

    async fn adds(&self, count: u64, in_flight: usize) -> client::Result<Value> {
        let (counter, begun, start) = (self.client.counter(&self.name), AtomicU64::new(0), Instant::now());
        let caller = async || {
            let mut values = Vec::new();
            while begun.fetch_add(1, Ordering::Relaxed) < count {
                values.push(counter.add(1).await?.value);
            }
            client::Result::Ok(values)
        };
        let values = try_join_all((0..in_flight).map(|_| caller())).await?.concat();
        Ok(json!({"seconds": start.elapsed().as_secs_f64(), "values": values}))
    }
}

async fn wait(kind: &str, client: &Client, name: &str, job: u64) -> client::Result<()> {
    let election = format!("{name}-leader");
    match kind {
        "watch" => client.watch("counter", &[name], Some(Position::after(0))).next().await.map(drop),
        "lock" => {
            client.lock_with(name, &LockOptions::default().ttl(LONG)).await?.expect("a lock").release().await
        }
        "leader" => client.election(election).next_leader(None).await.map(drop),
        "poll" => {
            let params = [("name", election.as_str())];
            while client.long_poll::<Value>("locks", "leader", &params, MINUTE).await?.data["leader"]
                .is_null()
            {}
            Ok(())
        }
        "job" => client.jobs().wait(job).await.map(drop),
        _ => {
            let (stopper, stop) = watch::channel(Stop::No);
            let handle = |_| {
                stopper.send_replace(Stop::AfterJob);
                std::future::ready(Ok(String::new()))
            };
            client.worker(name, "W").lease(LONG).run(handle, stop, drop).await.map(drop)
        }
    }
}

fn describe(error: &client::Error) -> Value {
    let kind = match error {
        client::Error::Refused(_) => "refused",
        client::Error::NotApplied(_) => "not_applied",
        client::Error::Unknown(_) => "unknown",
    };
    let refusal = error.refused().and_then(|refused| refused.refusal.as_deref());
    json!({"kind": kind, "code": refusal.or(error.code()), "message": error.to_string()})
}

fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    // Its thread renews sessions and leases while this one waits for a line.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let _entered = runtime.enter();
    let settings = std::env::args().nth(1).ok_or("usage: driver SETTINGS")?;
    let mut driver = Driver::new(serde_json::from_str(&settings)?);
    for line in std::io::stdin().lines() {
        let reply = match runtime.block_on(driver.run(serde_json::from_str(&line?)?)) {
            Ok(value) => json!({"ok": value}),
            Err(error) => json!({"error": describe(&error)}),
        };
        writeln!(std::io::stdout(), "{reply}")?;
    }
    Ok(())
}
