//! Writes on simulated time, against the real state machine behind a network that fails.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::transport;
use quorate_machine::bounds::Bounds;
use quorate_machine::delta::{
    Command, DeltaResult, Header, Outcome, SESSION_SERVICE, SYSTEM_SERVICE, encode_entry_with,
};
use quorate_machine::{DEFAULT_TTL, Machine, Registry, SessionCommand, SystemCommand};
use quorate_ports::pipelined::{BLOCKS_OF_PORT, Pipelined};
use quorate_ports::shares::{Claimant, Quota};
use quorate_ports::stalls::StallDetector;
use quorate_ports::stream::Stream;
use quorate_service::tables::{MemRows, Scratch, Tables};
use quorate_service::{Context, QueryContext, Refusal, Service, View, codec};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncWriteExt as _, DuplexStream, duplex};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::finish::{Log, finish};
use super::hang_up::{later_step, note_overload, unless_hung_up};
use super::pool::{MAX_SESSIONS, Pool, ROUND};
use crate::pipeline::{REQUEST_TIMEOUT, RequestError, deadline};

const MIB: usize = 1 << 20;

/// Records the commands that it applies, as client and number.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<(usize, usize)>>>);

#[derive(Serialize, Deserialize)]
enum Record {
    Record { client: usize, number: usize, reply_bytes: usize, cost: usize },
}

impl Service for Recorder {
    const NAME: &'static str = "recorder";
    type Command = Record;
    type Reply = (usize, String);
    type Query = Record;
    type Answer = ();

    fn apply(
        &self,
        _: &mut Tables<'_>,
        context: &mut Context<'_>,
        record: Record,
    ) -> Result<Self::Reply, Refusal> {
        let Record::Record { client, number, reply_bytes, cost } = record;
        context.spend(cost);
        self.0.lock().unwrap().push((client, number));
        Ok((number, "x".repeat(reply_bytes)))
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, _: Record) -> Result<(), Refusal> {
        Ok(())
    }
}

fn record(client: usize, number: usize, reply_bytes: usize, cost: usize) -> Command {
    Command::sessionless(Recorder::NAME, codec::encode(&Record::Record { client, number, reply_bytes, cost }))
}

fn small(client: usize, numbers: std::ops::Range<usize>) -> Vec<Command> {
    numbers.map(|number| record(client, number, 0, 0)).collect()
}

/// What happens to an attempt.
#[derive(Clone, Copy)]
enum Fate {
    Answered,
    NoPrimary,
    Overloaded,
    ReplyLost,
    /// The sender gives up, and the commands arrive later.
    Delayed,
    /// The reply is lost, and an administrator closes the session.
    SessionClosed,
}

struct Cluster {
    state: RefCell<(Machine, MemRows)>,
    recorder: Recorder,
    begun: Instant,
    pool: Pool,
    /// The fates of the next attempts. Later ones are answered.
    fates: RefCell<VecDeque<Fate>>,
    delayed: RefCell<Vec<Arc<Vec<Command>>>>,
    random: RefCell<StdRng>,
    refuses_sessions: Cell<bool>,
    bounds: Option<Bounds>,
    backlog: Semaphore,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let (recorder, mut rows) = (Recorder::default(), MemRows::default());
        let registry = Registry::new().with(recorder.clone());
        registry.versions().write(&mut Tables::new(&mut rows, &Scratch::default(), SYSTEM_SERVICE));
        let machine = Machine::new(registry, &rows, 0, 0).unwrap();
        Self {
            state: RefCell::new((machine, rows)),
            recorder,
            begun: Instant::now(),
            pool: Pool::default(),
            fates: RefCell::default(),
            delayed: RefCell::default(),
            random: RefCell::new(StdRng::seed_from_u64(seed)),
            refuses_sessions: Cell::new(false),
            bounds: None,
            backlog: Semaphore::new(MIB),
        }
    }

    /// A cluster in which client 0 has written its number 0, so that the pool has the session 1.
    async fn with_session() -> Self {
        let cluster = Self::new(0);
        assert_eq!(cluster.write(small(0, 0..1)).await, [Ok(0)]);
        cluster
    }

    fn below(&self, limit: usize) -> usize {
        self.random.borrow_mut().random_range(0..limit)
    }

    fn plan(&self, fates: impl IntoIterator<Item = Fate>) {
        *self.fates.borrow_mut() = fates.into_iter().collect();
    }

    fn apply(&self, commands: &[Command]) -> Vec<Outcome> {
        let (now, (machine, rows)) = (self.begun.elapsed().as_millis() as u64, &mut *self.state.borrow_mut());
        machine
            .apply(
                rows,
                &encode_entry_with(
                    Header { time: now, uptime: Some(now), key_clock: None, bounds: self.bounds },
                    commands,
                ),
            )
            .unwrap()
    }

    fn apply_to_session(&self, command: &SessionCommand) {
        self.apply(&[Command::sessionless(SESSION_SERVICE, codec::encode(command))]);
    }

    fn deliver_delayed(&self) {
        for commands in self.delayed.take() {
            self.apply(&commands);
        }
    }

    fn sessions(&self) -> usize {
        let (machine, rows) = &*self.state.borrow();
        machine.reader(rows).session_count().unwrap() as usize
    }

    /// The numbers of a client's commands, in the order in which they were applied.
    fn applied(&self, client: usize) -> Vec<usize> {
        let applied = self.recorder.0.lock().unwrap();
        applied.iter().filter(|(of, _)| *of == client).map(|(_, number)| *number).collect()
    }

    /// Returns the number in each reply, or what the client is told about the command.
    async fn write(&self, commands: Vec<Command>) -> Vec<Result<usize, Attempt>> {
        let mut results = Vec::new();
        while results.len() < commands.len() {
            let more = finish(self, Some(&self.pool), commands[results.len()..].to_vec(), deadline()).await;
            results
                .extend(more.into_iter().take_while(|it| !it.as_ref().is_err_and(RequestError::is_unsent)));
        }
        let number = |outcome: Outcome| match &outcome.result {
            DeltaResult::Reply(reply) => Ok(codec::decode::<(usize, String)>(reply).unwrap().0),
            other => Err(RequestError::of_result(other).unwrap()),
        };
        results.into_iter().map(|result| result.and_then(number).map_err(|error| error.attempt())).collect()
    }
}

impl Log for Cluster {
    async fn propose(&self, commands: Arc<Vec<Command>>, _: Instant) -> Result<Vec<Outcome>, RequestError> {
        sleep(Duration::from_millis(1 + self.below(5) as u64)).await;
        if commands[0].service == SESSION_SERVICE && self.refuses_sessions.get() {
            let result = DeltaResult::Refused(Refusal::new("too_many_sessions", "").into());
            return Ok(vec![Outcome { revision: 1, result }]);
        }
        if self.below(4) == 0 {
            self.deliver_delayed();
        }
        let fate = self.fates.borrow_mut().pop_front();
        match fate.unwrap_or(Fate::Answered) {
            Fate::Answered => return Ok(self.apply(&commands)),
            Fate::NoPrimary => return Err(NodeError::not_applied(Code::NoPrimary, "").into()),
            Fate::Overloaded => return Err(NodeError::not_applied(Code::Overloaded, "").into()),
            Fate::ReplyLost => drop(self.apply(&commands)),
            Fate::Delayed => self.delayed.borrow_mut().push(commands),
            Fate::SessionClosed => {
                self.apply(&commands);
                self.apply_to_session(&SessionCommand::Close { session: commands[0].session });
            }
        }
        Err(NodeError::unknown(Code::Timeout, "").into())
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn backlog(&self) -> &Semaphore {
        &self.backlog
    }
}

#[tokio::test(start_paused = true)]
async fn each_write_is_applied_once_and_in_order_whatever_is_lost_or_late() {
    for seed in 0..12 {
        let cluster = &Cluster::new(seed);
        let fates = [
            Fate::Answered,
            Fate::Answered,
            Fate::NoPrimary,
            Fate::Overloaded,
            Fate::ReplyLost,
            Fate::Delayed,
        ];
        cluster.plan((0..1_000).map(|_| fates[cluster.below(fates.len())]));
        let clients = (0..4).map(|client| async move {
            let mut sent = 0;
            for _ in 0..6 {
                // Runs that fill a round, a session's bytes, or the budget of an entry.
                let kinds =
                    [(1, 0, 0), (3, 0, 0), (ROUND / 2 + 1, 0, 0), (5, 3 * MIB / 2, 0), (7, 0, 3 * MIB)];
                let (count, reply_bytes, cost) = kinds[cluster.below(kinds.len())];
                let numbers = sent..sent + count;
                let commands = numbers.clone().map(|number| record(client, number, reply_bytes, cost));
                assert_eq!(
                    cluster.write(commands.collect()).await,
                    Vec::from_iter(numbers.map(Ok)),
                    "seed {seed}"
                );
                sent += count;
            }
            sent
        });
        let sent = join_all(clients).await;
        cluster.deliver_delayed();
        for (client, sent) in sent.into_iter().enumerate() {
            assert_eq!(cluster.applied(client), Vec::from_iter(0..sent), "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn connections_share_a_session_and_long_pipelines_take_a_limited_number() {
    let cluster = &Cluster::new(0);
    join_all((0..500).map(|client| cluster.write(small(client, 0..1)))).await;
    assert_eq!(cluster.sessions(), 1);
    cluster.plan([Fate::Answered, Fate::NoPrimary, Fate::NoPrimary].into_iter().cycle().take(300));
    let clients = 500..500 + MAX_SESSIONS + 4;
    for replies in join_all(clients.map(|client| cluster.write(small(client, 0..ROUND + 1)))).await {
        assert_eq!(replies, Vec::from_iter((0..=ROUND).map(Ok)));
    }
    assert!((2..=MAX_SESSIONS).contains(&cluster.sessions()), "{} sessions", cluster.sessions());
}

#[tokio::test(start_paused = true)]
async fn a_full_pool_opens_no_session_and_waits_for_the_end_of_a_round() {
    let pool = Pool::default();
    let mut reservations = Vec::new();
    for session in 1..=MAX_SESSIONS as u64 {
        reservations.push(pool.reserve(ROUND, async { Ok::<_, ()>(Some(session)) }).await.unwrap().unwrap());
    }
    let release = async {
        sleep(Duration::from_secs(1)).await;
        drop(reservations.remove(2));
        assert!(pool.try_reserve(1).is_none(), "a later write has overtaken the waiting one");
    };
    let (reserved, ()) = tokio::join!(pool.reserve(1, async { Err("it opens a session") }), release);
    let stamp = reserved.unwrap().unwrap().stamp(0);
    assert_eq!((stamp.session, stamp.sequence, stamp.acked), (3, ROUND as u64 + 1, ROUND as u64));
}

#[tokio::test(start_paused = true)]
async fn an_outcome_is_unknown_only_at_the_time_limit_and_only_for_what_was_sent() {
    let cluster = Cluster::with_session().await;
    cluster.plan([Fate::NoPrimary; 1_000]);
    assert_eq!(cluster.write(small(0, 1..2)).await, [Err(Attempt::NotApplied)]);

    cluster.plan([Fate::ReplyLost].into_iter().chain([Fate::NoPrimary; 1_000]));
    let begun = Instant::now();
    let results = cluster.write(small(0, 1..ROUND + 2)).await;
    assert!(begun.elapsed().abs_diff(REQUEST_TIMEOUT) < Duration::from_millis(50), "{:?}", begun.elapsed());
    assert_eq!(results, [vec![Err(Attempt::Unknown); ROUND], vec![Err(Attempt::NotApplied)]].concat());
    assert_eq!(cluster.applied(0), Vec::from_iter(0..=ROUND));
}

#[tokio::test(start_paused = true)]
async fn a_closed_session_is_replaced_unless_it_may_have_applied_the_write() {
    let cluster = Cluster::with_session().await;
    cluster.apply_to_session(&SessionCommand::Close { session: 1 });
    assert_eq!(cluster.write(small(0, 1..2)).await, [Ok(1)]);
    cluster.plan([Fate::SessionClosed]);
    assert_eq!(cluster.write(small(0, 2..3)).await, [Err(Attempt::Unknown)]);
    assert_eq!(cluster.write(small(0, 3..4)).await, [Ok(3)]);
    assert_eq!(cluster.applied(0), [0, 1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_session_that_may_have_expired_is_not_used_again() {
    let cluster = Cluster::with_session().await;
    sleep(Duration::from_millis(DEFAULT_TTL)).await;
    cluster.apply(&[Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick))]);
    assert_eq!(cluster.sessions(), 0);
    cluster.plan([Fate::ReplyLost, Fate::Answered, Fate::ReplyLost]);
    assert_eq!(cluster.write(small(0, 1..2)).await, [Ok(1)]);
    assert_eq!(cluster.applied(0), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn without_a_session_writes_work_and_are_never_repeated() {
    let cluster = Cluster::new(0);
    cluster.refuses_sessions.set(true);
    assert_eq!(cluster.write(small(0, 0..1)).await, [Ok(0)]);
    cluster.plan([Fate::ReplyLost]);
    assert_eq!(cluster.write(small(0, 1..2)).await, [Err(Attempt::Unknown)]);
    cluster.refuses_sessions.set(false);
    sleep(Duration::from_secs(1)).await;
    cluster.plan([Fate::Answered, Fate::ReplyLost]);
    assert_eq!(cluster.write(small(0, 2..3)).await, [Ok(2)]);
    assert_eq!(cluster.applied(0), [0, 1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_command_in_the_client_s_own_session_does_not_overtake_deferred_ones() {
    let cluster = Cluster::with_session().await;
    cluster.apply_to_session(&SessionCommand::Open { name: None, ttl_ms: None });
    let own = Command { session: 2, sequence: 1, ..record(0, 3, 0, 0) };
    let commands = vec![record(0, 1, 4 * MIB, 0), record(0, 2, 0, 0), own.clone(), record(0, 4, 0, 0)];
    cluster.plan([Fate::Answered, Fate::Answered, Fate::ReplyLost]);
    assert_eq!(cluster.write(commands).await, [Ok(1), Ok(2), Ok(3), Ok(4)]);
    assert_eq!(cluster.write(vec![own]).await, [Ok(3)]);
    assert_eq!(cluster.applied(0), [0, 1, 2, 3, 4]);
}

#[tokio::test(start_paused = true)]
async fn writes_wait_through_an_overload_while_they_have_time_and_room() {
    let cluster = Cluster::new(0);
    // The first of these writes must also open a session.
    for number in 0..2 {
        cluster.plan([Fate::Overloaded; 70]);
        assert_eq!(cluster.write(small(0, number..number + 1)).await, [Ok(number)]);
    }
    cluster.plan([Fate::Overloaded; 1_000]);
    assert_eq!(cluster.write(small(0, 2..3)).await, [Err(Attempt::NotApplied)]);
    cluster.backlog.forget_permits(MIB);
    cluster.plan([Fate::Overloaded]);
    assert_eq!(cluster.write(small(0, 2..3)).await, [Err(Attempt::NotApplied)]);
    assert_eq!(cluster.applied(0), [0, 1]);
}

/// The client's end of a connection, and the server's.
fn connect() -> (DuplexStream, Pipelined) {
    let (client, server) = duplex(4 << 10);
    let stream: Box<dyn transport::Stream> = Box::new(server);
    let stream = Stream::Simulated(StallDetector { stream, stall: Arc::default() });
    (client, Pipelined::new(stream, Arc::default(), Quota::new(BLOCKS_OF_PORT), Some(Claimant::default())))
}

#[tokio::test(start_paused = true)]
async fn a_delayed_write_is_applied_only_if_its_client_still_waits() {
    for (further_bytes, timeout_ms, is_applied) in
        [(0, 0, false), (0, 20, false), (MIB, 500, false), (MIB, 20_000, true)]
    {
        let cluster = Cluster::with_session().await;
        cluster.plan([Fate::Overloaded; 70]);
        let (mut client, mut input) = connect();
        tokio::spawn(async move {
            client.write_all(&vec![0; further_bytes]).await.unwrap();
            sleep(Duration::from_millis(timeout_ms)).await;
        });
        let result = unless_hung_up(&mut input, pin!(cluster.write(small(1, 0..1)))).await;
        assert_eq!(result.is_ok(), is_applied);
        assert_eq!(cluster.applied(1).len(), usize::from(is_applied));
    }
}

#[tokio::test(start_paused = true)]
async fn the_end_of_the_input_does_not_stop_a_write_during_a_failover() {
    let cluster = Cluster::with_session().await;
    cluster.plan([Fate::NoPrimary; 70]);
    let (client, mut input) = connect();
    drop(client);
    unless_hung_up(&mut input, pin!(cluster.write(small(1, 0..1)))).await.unwrap();
    assert_eq!(cluster.applied(1), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_hang_up_during_the_first_step_of_a_removal_stops_only_the_writes_after_the_removal() {
    let cluster = Cluster::with_session().await;
    let (client, mut input) = connect();
    drop(client);
    let request = pin!(async {
        note_overload();
        // The first step is in flight.
        sleep(Duration::from_secs(1)).await;
        later_step(cluster.write(small(1, 0..1))).await;
        assert_eq!(cluster.write(small(1, 1..2)).await, [Err(Attempt::NotApplied)]);
    });
    assert!(unless_hung_up(&mut input, request).await.is_err());
    assert_eq!(cluster.applied(1), [0]);
}

#[tokio::test(start_paused = true)]
async fn a_removal_that_is_half_done_outlasts_its_client_and_a_long_overload() {
    let cluster = Cluster::with_session().await;
    cluster.backlog.forget_permits(MIB);
    for (refusals, expected) in [(500, Ok(1)), (700, Err(Attempt::NotApplied))] {
        cluster.plan(vec![Fate::Overloaded; refusals]);
        let (client, mut input) = connect();
        drop(client);
        let step = pin!(later_step(cluster.write(small(0, 1..2))));
        assert_eq!(unless_hung_up(&mut input, step).await.unwrap(), [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_withheld_reply_is_fetched_again_and_never_counts_as_not_applied() {
    let mut cluster = Cluster::with_session().await;
    cluster.bounds = Some(Bounds {
        entry_bytes: MIB as u64,
        full_at: None,
        limits_replies: false,
        is_disk_overgrown: false,
        is_nearly_full: false,
        room: None,
    });
    cluster.apply_to_session(&SessionCommand::Open { name: None, ttl_ms: None });
    let own = |number, bytes| Command { session: 2, sequence: number as u64, ..record(0, number, bytes, 0) };
    let commands = vec![own(1, MIB), own(2, MIB), own(3, 0)];
    for _ in 0..2 {
        assert_eq!(cluster.write(commands.clone()).await, [Ok(1), Ok(2), Ok(3)]);
    }
    cluster.plan([Fate::Answered].into_iter().chain([Fate::NoPrimary; 1_000]));
    assert_eq!(cluster.write(commands).await, [Ok(1), Err(Attempt::Unknown), Err(Attempt::Unknown)]);
    assert_eq!(cluster.applied(0), [0, 1, 2, 3]);
}
