//! Scripts on a cluster in this process. All tests but the last run on simulated time.

mod cluster;
mod listings;

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_cluster::error::Attempt;
use quorate_machine::SessionCommand;
use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult};
use quorate_ports::Caller;
use quorate_redis::{Call, Key, Parsed, Reply, find};
use quorate_service::{Service as _, codec};
use quorate_services::keyspace::{self, Applied, Store};
use quorate_storage::fs::Part;
use quorate_storage::task::Blocking;
use tokio::time::{Instant, sleep, timeout};

use self::cluster::{Member, SYNC};
use super::{Eval, Item, Scripts, Stamp};
use crate::pipeline::{ErrorKind, deadline};

const ANYBODY: &Caller = &Caller::Anonymous;
/// Adds 1 by a read and a write, so an update is lost unless the script is atomic.
const ADD: &str = "local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n";
const GET: &str = "return redis.call('GET', KEYS[1])";

async fn start() -> [Member; 3] {
    cluster::start(Blocking::Inline).await
}

fn words(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn script(source: &str, key: &str) -> Eval {
    Eval::parse(words(&["EVAL", source, "1", key])).unwrap()
}

fn call(line: &str) -> Call {
    let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
    let Ok(Parsed::Call(call)) = find(&words).unwrap().parse(0, &words) else { panic!("{line} is no call") };
    call
}

#[track_caller]
fn number(reply: Reply) -> i64 {
    match reply {
        Reply::Integer(number) => number,
        Reply::Bulk(digits) => quorate_redis::whole_number(&digits).unwrap(),
        other => panic!("{other:?} is no number"),
    }
}

#[track_caller]
fn assert_error(reply: &Reply, part: &str) {
    assert!(matches!(reply, Reply::Error(text) if text.contains(part)), "no {part:?} in {reply:?}");
}

impl Member {
    async fn eval(&self, source: &str, key: &str) -> Reply {
        self.scripts.eval(ANYBODY, Stamp::default(), 0, script(source, key)).await.unwrap()
    }

    async fn manage(&self, arguments: &[&str]) -> Reply {
        self.scripts.manage(ANYBODY, words(&[&["SCRIPT"], arguments].concat())).await.unwrap()
    }

    /// Applies a command that is no script.
    async fn plain(&self, line: &str) -> Reply {
        let command = Command::sessionless(Store::NAME, codec::encode(&keyspace::Command::Call(call(line))));
        let result = self.node().propose(command, deadline()).await.unwrap().result;
        let DeltaResult::Reply(reply) = result else { panic!("{line}: {result:?}") };
        let Applied::Reply(reply) = codec::decode(&reply).unwrap() else { panic!("{line} is a flush") };
        reply
    }

    async fn access(&self, command: AccessCommand) {
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(&command));
        let result = self.node().propose(command, deadline()).await.unwrap().result;
        assert!(matches!(result, DeltaResult::Reply(_)), "{result:?}");
        sleep(100 * SYNC).await;
    }

    /// Secures the cluster, and returns the token `ada` with these permissions.
    async fn secure(&self, allow: &[&str]) -> Caller {
        let authority = Authority { certificates: vec![vec![1]], sealed_key: vec![2] };
        self.access(AccessCommand::SetAuthority(authority)).await;
        for (name, allow) in [("root", &["*=admin"][..]), ("ada", allow)] {
            let allow = allow.iter().map(|grant| grant.parse().unwrap()).collect();
            let hash = [name.as_bytes()[0]; 32];
            self.access(AccessCommand::CreateToken { name: name.to_owned(), hash, allow, ttl_ms: None })
                .await;
        }
        Caller::Token([b'a'; 32])
    }

    async fn open_session(&self) -> u64 {
        let open = SessionCommand::Open { name: None, ttl_ms: None };
        self.scripts.pipeline.run_session(ANYBODY, open).await.unwrap().session
    }

    /// The numbers of entries and of deltas that this server has applied.
    fn position(&self) -> (u64, u64) {
        let applied = self.node().state().applied().borrow().clone();
        (applied.log_id.unwrap().index, applied.revision)
    }
}

/// Runs `work` while two clients of each server send `INCR n` without a pause. Also returns their number.
async fn beside_increments<R>(members: &[Member], work: impl Future<Output = R>) -> (R, i64) {
    let (is_done, sent) = (&Cell::new(false), &Cell::new(0));
    let clients = members.iter().chain(members).zip(0..).map(|(member, place)| async move {
        sleep(place * SYNC / 2).await;
        while !is_done.get() {
            member.plain("INCR n").await;
            sent.set(sent.get() + 1);
        }
    });
    let work = sleep(5 * SYNC).then(|()| work).inspect(|_| is_done.set(true));
    let (result, _) = tokio::join!(work, join_all(clients));
    (result, sent.get())
}

#[tokio::test(start_paused = true)]
async fn scripts_on_one_key_run_on_each_others_results_and_share_entries() {
    let members = start().await;
    // This opens the internal sessions.
    join_all(members.iter().map(|member| member.eval(ADD, "other"))).await;
    let limiter = "local n = redis.call('INCR', KEYS[1]) redis.call('PEXPIRE', KEYS[1], 60000) return n";
    let before = members[0].position();
    let clients = members.iter().cycle().take(30).map(|member| async move {
        let mut counts = Vec::new();
        for _ in 0..4 {
            counts.push(number(member.eval(limiter, "n").await));
        }
        counts
    });
    let mut counts = join_all(clients).await.concat();
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=120));
    let after = members[0].position();
    let (entries, deltas) = (after.0 - before.0, after.1 - before.1);
    // A conflict would add a delta for each later script. The few others are ticks.
    assert!(entries <= 16 && deltas <= 123, "{deltas} deltas in {entries} entries");
}

#[tokio::test(start_paused = true)]
async fn no_script_starves_beside_plain_writes_to_its_key() {
    let members = start().await;
    let scripts = members.iter().map(|member| async move {
        for _ in 0..5 {
            let begun = Instant::now();
            let written = number(member.eval(ADD, "n").await);
            assert!(number(member.eval(GET, "n").await) >= written);
            assert!(begun.elapsed() < 40 * SYNC, "{:?}", begun.elapsed());
        }
    });
    let (_, increments) = beside_increments(&members, join_all(scripts)).await;
    assert!(increments >= 30, "the scripts have left room for only {increments} commands");
    assert_eq!(number(members[0].plain("GET n").await), 15 + increments);
}

#[tokio::test(start_paused = true)]
async fn a_session_counts_a_script_once_and_stores_no_conflict() {
    let members = start().await;
    let session = members[1].open_session().await;
    let run = async |member: &Member, sequence, source| {
        member.scripts.eval(ANYBODY, Stamp { session, sequence, acked: 0 }, 0, script(source, "n")).await
    };
    let (first, increments) = beside_increments(&members, run(&members[1], 1, ADD)).await;
    assert_eq!(run(&members[2], 1, ADD).await.unwrap(), first.unwrap());
    assert_eq!(number(run(&members[0], 2, GET).await.unwrap()), increments + 1);
    assert_eq!(run(&members[0], 1, GET).await.unwrap_err().kind(), &ErrorKind::SequenceReused);
    // The second run finds no key, so it writes nothing.
    let release = "return redis.call('DEL', KEYS[1])";
    for member in &members {
        assert_eq!(run(member, 3, release).await.unwrap(), Reply::Integer(1));
        assert_eq!(number(run(member, 2, GET).await.unwrap()), increments + 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_script_without_writes_needs_no_entry_and_sees_expiry() {
    let [primary, follower, _third] = start().await;
    // The uptime of a new cluster begins to run within 100 ms.
    sleep(Duration::from_millis(100)).await;
    follower.eval("redis.call('SET', KEYS[1], 7, 'PX', 250)", "n").await;
    let before = primary.position();
    sleep(Duration::from_millis(200)).await;
    let left = number(follower.eval("return redis.call('PTTL', KEYS[1])", "n").await);
    assert!((40..=50).contains(&left), "{left} ms");
    assert_eq!(primary.position(), before);
    sleep(Duration::from_millis(50)).await;
    assert_eq!(follower.eval(GET, "n").await, Reply::Null);
    assert!(primary.position() > before, "no entry says that the key has expired");
}

#[tokio::test(start_paused = true)]
async fn a_script_does_not_answer_from_results_that_are_not_committed() {
    let members = start().await;
    let primary = &members[0];
    primary.eval(ADD, "n").await;
    let hang = |is_hung| members.iter().for_each(|member| member.disk.set_hung(Part::Log, is_hung));
    hang(true);
    let (mut write, mut read) = (Box::pin(primary.eval(ADD, "n")), Box::pin(primary.eval(GET, "n")));
    assert!(timeout(20 * SYNC, &mut write).await.is_err());
    assert!(timeout(20 * SYNC, &mut read).await.is_err());
    hang(false);
    assert_eq!((number(write.await), number(read.await)), (2, 2));
}

#[tokio::test(start_paused = true)]
async fn a_script_notices_a_new_deadline_between_itself_and_a_pending_script() {
    let members = start().await;
    let primary = &members[0];
    primary.eval(ADD, "other").await;
    let hang = |is_hung| members.iter().for_each(|member| member.disk.set_hung(Part::Log, is_hung));
    hang(true);
    let after = |syncs| sleep(syncs * SYNC);
    let (_, _, left, ()) = tokio::join!(
        primary.eval("redis.call('SET', KEYS[1], 1, 'EX', 10)", "n"),
        after(1).then(|()| primary.plain("EXPIRE n 500")),
        after(2).then(|()| primary.eval("return redis.call('TTL', KEYS[1])", "n")),
        after(3).map(|()| hang(false)),
    );
    assert_eq!(number(left), 500);
}

#[tokio::test(start_paused = true)]
async fn a_script_lists_the_keys_as_they_are_at_its_place_in_the_log() {
    let members = start().await;
    members[0].plain("MSET n1 a n2 b other c").await;
    let list = "redis.call('DEL', 'n1') redis.call('SET', 'n3', 1)
        local keys = redis.call('KEYS', 'n*') table.sort(keys)
        redis.call('DEL', unpack(keys)) return table.concat(keys, ' ')";
    let (listed, _) = beside_increments(&members, members[1].eval(list, "n")).await;
    assert_eq!(listed, Reply::bulk("n n2 n3"));
    let flush = "redis.call('FLUSHALL') redis.call('SET', KEYS[1], 1) return redis.call('DBSIZE')";
    assert_eq!(members[2].eval(flush, "n2").await, Reply::Integer(1));
    assert_eq!(members[0].plain("EXISTS n n1 n2 n3 other").await, Reply::Integer(1));
}

#[tokio::test(start_paused = true)]
async fn a_transaction_with_a_script_obeys_its_watched_keys() {
    let [primary, follower, _third] = start().await;
    let watch =
        |view: &quorate_service::View<'_>| keyspace::watch(view, 0, [Key { database: 0, name: b"n" }]);
    let watched =
        primary.scripts.pipeline.read_state(|reader| reader.view(Store::NAME, watch)).unwrap().unwrap();
    let items = [Item::Call(call("INCR n")), Item::Eval(script(ADD, "n")), Item::Call(call("GET n"))];
    let exec = || {
        follower.scripts.exec(
            ANYBODY,
            Stamp::default(),
            watched.clone(),
            items.clone().map(|item| (0, item)).into(),
        )
    };
    assert_eq!(
        exec().await.unwrap(),
        Reply::Array(vec![Reply::Integer(1), Reply::Integer(2), Reply::bulk("2")])
    );
    assert_eq!(exec().await.unwrap(), Reply::NullArray);
}

#[tokio::test(start_paused = true)]
async fn a_script_beyond_a_limit_changes_nothing_and_spares_its_pipeline() {
    let [_primary, follower, _third] = start().await;
    let large = "redis.call('INCR', KEYS[1]) for i = 1, 9 do redis.call('SETRANGE', i, 1048575, 'x') end";
    let failing = "redis.call('INCR', KEYS[1]) error('by itself')";
    let evals = [ADD, large, failing, ADD].map(|source| script(source, "n"));
    let replies = follower.scripts.eval_each(ANYBODY, 0, &evals).await;
    let [first, large, failing, last] = &Vec::from_iter(replies.into_iter().map(Result::unwrap))[..] else {
        panic!()
    };
    assert_error(large, "limit of 8 MiB");
    assert_error(failing, "by itself");
    assert_eq!((first, last), (&Reply::Integer(1), &Reply::Integer(3)));
}

#[tokio::test(start_paused = true)]
async fn a_script_that_was_loaded_through_one_server_runs_through_all() {
    let members = start().await;
    let Reply::Bulk(sha) = members[1].manage(&["LOAD", "return 7"]).await else { panic!("no SHA-1") };
    let sha = String::from_utf8(sha.to_ascii_uppercase()).unwrap();
    let run = async |member: &Member| {
        let eval = Eval::parse(words(&["EVALSHA", &sha, "0"])).unwrap();
        member.scripts.eval(ANYBODY, Stamp::default(), 0, eval).await.unwrap()
    };
    for member in &members {
        assert_eq!(run(member).await, Reply::Integer(7));
    }
    assert_eq!(members[2].manage(&["FLUSH"]).await, Reply::OK);
    assert_eq!(members[2].manage(&["EXISTS", &sha]).await, Reply::Array(vec![Reply::Integer(0)]));
    assert_error(&run(&members[0]).await, "NOSCRIPT");
    assert_error(&members[1].manage(&["LOAD", "return ("]).await, "Error compiling script");
}

#[tokio::test(start_paused = true)]
async fn each_call_of_a_script_needs_the_permission_of_its_token() {
    let [primary, follower, _third] = start().await;
    let ada = primary.secure(&["redis:own/*=write", "redis:shared/*=read"]).await;
    let run = |source, key| follower.scripts.eval(&ada, Stamp::default(), 0, script(source, key));
    assert_eq!(run(ADD, "own/n").await.unwrap(), Reply::Integer(1));
    assert_eq!(run(GET, "shared/n").await.unwrap(), Reply::Null);
    for (source, key) in
        [(ADD, "shared/n"), (GET, "n"), ("redis.call('KEYS', '*')", ""), ("redis.call('FLUSHDB')", "")]
    {
        assert_error(&run(source, key).await.unwrap(), "NOPERM");
    }
    let flushed = follower.scripts.manage(&ada, words(&["SCRIPT", "FLUSH"])).await;
    assert_eq!(flushed.unwrap_err().kind(), &ErrorKind::Forbidden);
    primary.access(AccessCommand::RevokeToken { name: "ada".to_owned() }).await;
    assert_eq!(run(GET, "own/n").await.unwrap_err().kind(), &ErrorKind::Unauthenticated);
}

#[tokio::test(start_paused = true)]
async fn a_reader_logs_nothing_and_does_not_starve() {
    let members = start().await;
    let ada = members[0].secure(&["redis=read"]).await;
    let before = members[0].position().1;
    let reads = async {
        let session = Stamp { session: 7, sequence: 1, acked: 0 };
        let list = "return #redis.call('KEYS', '*') * redis.call('GET', 'n')";
        for (stamp, source) in [(Stamp::default(), GET), (Stamp::default(), list), (session, GET)] {
            let reply = members[1].scripts.eval(&ada, stamp, 0, script(source, "n")).await;
            assert!(number(reply.unwrap()) > 0);
        }
    };
    let ((), increments) = beside_increments(&members, reads).await;
    assert_eq!(members[0].position().1 - before, increments.cast_unsigned());
}

#[tokio::test(start_paused = true)]
async fn a_reader_sees_no_pending_effects_and_lists_after_the_writes_in_flight() {
    let members = start().await;
    let (primary, root) = (&members[0], Caller::Token([b'r'; 32]));
    let ada = primary.secure(&["redis=read"]).await;
    let run = |caller, source, key| primary.scripts.eval(caller, Stamp::default(), 0, script(source, key));
    run(&root, ADD, "other").await.unwrap();
    let hang = |is_hung| members.iter().for_each(|member| member.disk.set_hung(Part::Log, is_hung));
    hang(true);
    let mut write = Box::pin(run(&root, ADD, "n"));
    assert!(timeout(20 * SYNC, &mut write).await.is_err());
    assert_eq!(run(&ada, GET, "n").await.unwrap(), Reply::Null);
    let mut list = Box::pin(run(&ada, "return redis.call('DBSIZE')", ""));
    assert!(timeout(40 * SYNC, &mut list).await.is_err());
    hang(false);
    assert_eq!((number(write.await.unwrap()), number(list.await.unwrap())), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn only_a_script_that_compiles_enters_the_cache() {
    let members = start().await;
    let sha = |source: &'static str| quorate_lua::Script::new(source.into()).unwrap().sha().to_owned();
    for member in &members {
        for (source, exists) in [("return (", 0), ("error('at run time')", 1)] {
            assert_error(&member.eval(source, "n").await, "ERR");
            let reply = member.manage(&["EXISTS", &sha(source)]).await;
            assert_eq!(reply, Reply::Array(vec![Reply::Integer(exists)]), "{source}");
        }
    }
    let again = Eval::parse(words(&["EVALSHA", &sha(ADD), "1", "n"])).unwrap();
    let mut pipelined = members[1].scripts.eval_each(ANYBODY, 0, &[script(ADD, "n"), again]).await;
    assert_eq!(pipelined.remove(1).unwrap(), Reply::Integer(2));
}

#[tokio::test(start_paused = true)]
async fn scripts_must_be_on_at_the_clients_server_and_at_the_primary() {
    let mut members = start().await;
    members[0].scripts.primary = None;
    let absent = members[1].scripts.eval(ANYBODY, Stamp::default(), 0, script(ADD, "n")).await.unwrap_err();
    assert!(!absent.detail().contains("turned off") && absent.attempt() == Attempt::NotApplied, "{absent:?}");
    members[0].scripts = Scripts::start(members[0].scripts.pipeline.clone(), false);
    for (member, cause) in members.iter().zip(["--redis-scripts off", "S1 has them turned off"]) {
        let error = member.scripts.eval(ANYBODY, Stamp::default(), 0, script(ADD, "n")).await.unwrap_err();
        assert!(error.detail().contains(cause) && error.attempt() == Attempt::NotApplied, "{error:?}");
    }
}

#[tokio::test]
async fn an_endless_script_delays_neither_commands_nor_quick_scripts() {
    let [_primary, follower, _third] = cluster::start(Blocking::Pool).await;
    let mut endless = Box::pin(follower.eval("redis.call('INCR', KEYS[1]) while true do end", "n"));
    let others = async {
        for round in 1..=10 {
            follower.plain("INCR n").await;
            assert_eq!(number(follower.eval(ADD, "n").await), 2 * round);
        }
    };
    tokio::select! {
        biased;
        reply = &mut endless => panic!("the others have waited for {reply:?}"),
        () = others => {}
    }
    assert_error(&in_slow_motion(endless).await, "time limit");
    assert_eq!(number(follower.plain("GET n").await), 20);
}

/// Awaits `work` on a clock that runs ten times slower. A script's limit counts CPU time, so on a busy
/// machine the request would time out first.
async fn in_slow_motion<T>(work: impl Future<Output = T>) -> T {
    let step = Duration::from_millis(1);
    let clock = async {
        loop {
            // While a blocking task runs, a paused clock does not jump to the next timer.
            tokio::task::spawn_blocking(move || std::thread::sleep(10 * step)).await.unwrap();
            tokio::time::advance(step).await;
        }
    };
    tokio::time::pause();
    let output = tokio::select! {
        output = work => output,
        never = clock => never,
    };
    tokio::time::resume();
    output
}
