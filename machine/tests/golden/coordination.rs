//! What locks and keys build on: the uptime, fences, and services with a reserved name.

use quorate_machine::delta::{Author, Command, DeltaResult, SESSION_SERVICE, encode_entry};
use quorate_machine::versions::{FIRST_RELEASE, Versions};
use quorate_machine::{Registry, SessionCommand, SystemCommand, Waits, passes_overload};
use quorate_service::tables::Rows as _;
use quorate_service::{Context, Millis, QueryContext, Refusal, Service, Table, Tables, Timed, View, codec};
use quorate_testing::{Kit, Replicas};
use serde::{Deserialize, Serialize};

use super::script::open;
use super::{reply, system};

/// Holds one grant until its deadline. Registered as the service for locks, or as a user's service.
struct Locks<const RESERVED: bool>;

const OURS: &str = <Locks<true>>::NAME;
const USERS: &str = <Locks<false>>::NAME;

const DEADLINE: Table<(), Millis> = Table::new("deadline");
const EXPIRED: Table<u64, String> = Table::new("expired");
const TOKEN: u64 = 7;

#[derive(Serialize, Deserialize)]
enum Change {
    /// Replies with the deadline.
    Hold { ttl: Millis },
    /// Replies with the principal.
    Identify,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    /// Waits while the grant is held.
    Remaining {},
}

impl<const RESERVED: bool> Service for Locks<RESERVED> {
    const NAME: &'static str = if RESERVED { "quorate-locks" } else { "locks" };
    type Command = Change;
    type Reply = Option<u64>;
    type Query = Query;
    type Answer = Option<Millis>;

    fn apply(
        &self,
        tables: &mut Tables,
        context: &mut Context,
        change: Change,
    ) -> Result<Option<u64>, Refusal> {
        let Change::Hold { ttl } = change else { return Ok(context.principal()) };
        let deadline = context.uptime() + ttl;
        tables.put(&DEADLINE, &(), &deadline);
        Ok(Some(deadline))
    }

    fn query(&self, view: &View, _: &QueryContext, _: Query) -> Result<Option<Millis>, Refusal> {
        let deadline = live_deadline(view).inspect(|_| view.wait_for("grant", 500));
        Ok(deadline.map(|deadline| view.remaining(deadline)))
    }

    fn next_uptime_deadline(&self, view: &View) -> Option<Millis> {
        view.get(&DEADLINE, &())
    }

    fn tick(&self, tables: &mut Tables, context: &mut Context) {
        if tables.get(&DEADLINE, &()).is_some_and(|deadline| tables.has_passed(deadline)) {
            tables.remove(&DEADLINE, &());
            tables.put(&EXPIRED, &context.revision(), &"x".repeat(1_000));
        }
    }

    fn passes_overload(&self, change: &Change) -> bool {
        matches!(change, Change::Hold { .. })
    }

    fn holds_fence(&self, view: &View, token: u64) -> bool {
        token == TOKEN && live_deadline(view).is_some()
    }
}

fn live_deadline(view: &View) -> Option<Millis> {
    view.get(&DEADLINE, &()).filter(|deadline| !view.has_passed(*deadline))
}

fn registry() -> Registry {
    Registry::new().with(Locks::<true>).with(Locks::<false>)
}

/// The registry of a program that was built on release 0.2.0.
fn users_only() -> Registry {
    Registry::new().with(Locks::<false>)
}

fn hold(service: &'static str, ttl: Millis) -> Command {
    Command::sessionless(service, codec::encode(&Change::Hold { ttl }))
}

fn identify() -> Command {
    Command::sessionless(USERS, codec::encode(&Change::Identify))
}

fn tick() -> Command {
    system(SystemCommand::Tick)
}

fn send(replicas: &mut Replicas, time: Millis, command: Command) -> DeltaResult {
    replicas.apply(time, &[command]).remove(0).result
}

fn is_fenced(result: &DeltaResult) -> bool {
    matches!(result, DeltaResult::Refused(refusal) if refusal.code == "fenced" && refusal.status == 409)
}

fn remaining(replicas: &Replicas, service: &str) -> String {
    replicas.query(service, "remaining", "").expect("an answer")
}

#[test]
fn a_session_outlasts_an_outage_and_shows_the_time_of_its_last_use() {
    let mut replicas = Replicas::new(registry());
    let last_used =
        |replicas: &Replicas| replicas.ask(|reader| reader.session(1)).unwrap().map(|s| s.last_used);
    replicas.apply(1_000, &[open(None, Some(10_000))]);
    replicas.outage(65_000);
    replicas.apply(70_000, &[tick()]);
    assert_eq!((replicas.reader().uptime(), last_used(&replicas)), (5_000, Some(1_000)));
    replicas.apply(71_000, &[Command { session: 1, sequence: 1, ..identify() }]);
    replicas.reopen();
    replicas.outage(65_000);
    replicas.apply(145_999, &[tick()]);
    assert_eq!(last_used(&replicas), Some(71_000));
    assert_eq!(replicas.ask(|reader| reader.next_uptime_deadline()), Ok(Some(16_000)));
    replicas.apply(146_000, &[tick()]);
    assert_eq!(last_used(&replicas), None);
}

#[test]
fn the_uptime_is_the_time_until_version_3_and_continues_from_there() {
    for cluster in [1, FIRST_RELEASE] {
        let versions = Versions { cluster, ..users_only().versions().clone() };
        let [mut old, mut new] =
            [users_only(), registry()].map(|build| Replicas::with_versions(build, &versions));
        new.outage(400);
        for replicas in [&mut old, &mut new] {
            replicas.apply(1_000, &[open(None, Some(5_000)), hold(USERS, 9_000), tick()]);
        }
        assert!(matches!(send(&mut new, 1_000, hold(OURS, 1)), DeltaResult::Unsupported(_)));
        assert_eq!((new.reader().uptime(), new.rows().hash()), (1_000, old.rows().hash()));

        new.apply(2_000, &[system(SystemCommand::Finalize(registry().versions().clone()))]);
        new.outage(60_000);
        assert_eq!(send(&mut new, 63_000, hold(OURS, 5)), reply(Some(3_005_u64)));
        assert_eq!(remaining(&new, "locks"), "7000", "the user's service keeps its name and its rows");
        assert_eq!(remaining(&new, OURS), "5");
        new.reopen();
    }
}

#[test]
fn an_entry_without_an_uptime_or_without_deltas_adds_none() {
    let mut replicas = Replicas::new(registry());
    replicas.apply(1_000, &[tick()]);
    replicas.apply_entry(&encode_entry(3_600_000, &[tick()])).unwrap();
    let hash = replicas.rows().hash();
    replicas.apply(4_000_000, &[]);
    replicas.reopen();
    assert_eq!((replicas.reader().uptime(), replicas.rows().hash()), (1_000, hash));
}

#[test]
fn a_restore_counts_the_age_of_the_backup() {
    let mut replicas = Replicas::new(registry());
    replicas.outage(50_000);
    replicas.apply(51_000, &[hold(USERS, 9_000)]);
    replicas.restore(55_000);
    assert_eq!(remaining(&replicas, USERS), "5000");
    replicas.restore(0);
    assert_eq!(remaining(&replicas, USERS), "5000", "a clock that is behind gives no time back");
}

#[test]
fn a_tick_passes_the_limit_on_the_state() {
    let mut replicas = Replicas::new(registry());
    let limit = SystemCommand::Set { name: "max-state-size".to_owned(), value: "200".to_owned() };
    replicas.apply(0, &[hold(OURS, 10), system(limit)]);
    replicas.apply(10, &[tick()]);
    assert_eq!(replicas.reader().next_uptime_deadline(), Ok(None));
    assert!(replicas.reader().state_size() > Some(1_000));
}

#[test]
fn a_fence_is_checked_after_the_session_and_belongs_to_its_command() {
    let mut replicas = Replicas::new(registry());
    let fenced = |sequence, fence| Command { session: 1, sequence, fence, ..hold(USERS, sequence) };
    replicas.apply(0, &[open(None, None), hold(OURS, 100)]);
    let entry = [fenced(1, Some(TOKEN)), fenced(2, None), fenced(3, Some(TOKEN + 1))];
    let first = replicas.apply(99, &entry);
    assert_eq!([&first[0].result, &first[1].result], [&reply(Some(100_u64)), &reply(Some(101_u64))]);
    assert!(is_fenced(&first[2].result), "{first:?}");

    // The grant ends without a tick.
    assert!(is_fenced(&send(&mut replicas, 100, fenced(4, Some(TOKEN)))));
    assert_eq!(remaining(&replicas, USERS), "1", "a fenced command changes nothing");
    assert_eq!(replicas.apply(100, &entry), first, "a retry gets the first outcome");
    for other in [fenced(1, None), fenced(2, Some(TOKEN)), fenced(3, Some(TOKEN))] {
        assert_eq!(send(&mut replicas, 100, other), DeltaResult::SequenceReused);
    }
}

#[test]
fn a_users_service_holds_no_fence() {
    let mut replicas = Replicas::new(users_only());
    replicas.apply(0, &[hold(USERS, 100)]);
    assert!(is_fenced(&send(&mut replicas, 0, Command { fence: Some(TOKEN), ..identify() })));
}

#[test]
fn a_query_says_what_it_waits_for() {
    let mut replicas = Replicas::new(registry());
    let ask = |replicas: &Replicas, now| replicas.ask(|reader| reader.ask(OURS, "remaining", "", Some(now)));
    let waits = |uptime| Waits { uptime, topic: Some(("grant".to_owned(), 500)) };
    replicas.apply(0, &[hold(OURS, 100)]);
    assert_eq!(ask(&replicas, 60), (Ok(b"40".to_vec()), waits(None)));
    assert_eq!(ask(&replicas, 120).1, waits(Some(100)));
    replicas.apply(100, &[identify()]);
    assert_eq!(ask(&replicas, 120), (Ok(b"null".to_vec()), Waits::default()));
}

#[test]
fn a_service_knows_the_principal_of_a_command() {
    let by = |principal| Command { author: Author { principal, checked: 0 }, ..identify() };
    let outcomes = Replicas::new(registry()).apply(0, &[by(4), by(0)]);
    assert_eq!([&outcomes[0].result, &outcomes[1].result], [&reply(Some(4_u64)), &reply(None::<u64>)]);
}

#[test]
fn the_short_name_is_an_alias_unless_a_users_service_has_it() {
    for (registry, resolved, short) in
        [(Registry::new().with(Locks::<true>), OURS, "locks"), (registry(), USERS, OURS)]
    {
        assert_eq!(registry.resolve("locks").map(|service| service.name()), Some(resolved));
        assert_eq!(registry.resolve(OURS).map(|service| service.name()), Some(OURS));
        assert_eq!(registry.short_name(OURS), short);
    }
}

#[test]
fn only_ticks_settings_renewals_and_releases_pass_overload() {
    let session = |command: SessionCommand| Command::sessionless(SESSION_SERVICE, codec::encode(&command));
    let passes = |command: Command| passes_overload(&registry(), &command.service, &command.body);
    let (renew, close) = (SessionCommand::KeepAlive { session: 1 }, SessionCommand::Close { session: 1 });
    let set = system(SystemCommand::Set { name: "mode".to_owned(), value: "active".to_owned() });
    assert_eq!([tick(), set, session(renew), session(close), hold(OURS, 1)].map(passes), [true; 5]);
    assert_eq!([system(SystemCommand::Checkpoint), open(None, None), identify()].map(passes), [false; 3]);
}

#[test]
fn a_kit_has_an_uptime_that_stops_in_an_outage() {
    let mut kit = Kit::new(Locks::<false>);
    let ada = kit.session();
    assert_eq!(kit.call(ada, &Change::Hold { ttl: 100 }), Ok(Some(100)));
    kit.advance(30);
    kit.outage(60_000);
    kit.advance(30);
    assert_eq!((kit.uptime(), kit.ask(Query::Remaining {})), (60, Ok(Some(40))));
    kit.advance(40);
    assert_eq!(kit.ask(Query::Remaining {}), Ok(None));
    kit.check();
}
