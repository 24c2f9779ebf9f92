//! Tests of leases, locks and elections, with the real service behind a simulated network and clock.

use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_machine::delta::{Command, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::{Registry, SystemCommand};
use quorate_service::{Service as _, codec};
use quorate_services::limits::Take;
use quorate_services::locks::Locks;
use quorate_testing::Replicas;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::{Client, DEFAULT_TTL, ListQuery, LockGuard, LockOptions, Result, SessionMode};

const SECOND: Duration = Duration::from_secs(1);

/// The service on replicas in memory.
struct Cluster {
    replicas: Replicas,
    began: Instant,
    is_down: bool,
    /// The names of the commands that it has applied.
    applied: Vec<String>,
}

impl Cluster {
    fn apply(&mut self, command: Command) -> DeltaResult {
        self.replicas.apply(self.began.elapsed().as_millis() as u64, &[command]).remove(0).result
    }

    fn tick(&mut self) {
        self.apply(Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick)));
    }

    fn post(&mut self, name: &str, fields: &str) -> (u16, Value) {
        self.tick();
        self.applied.push(name.to_owned());
        if name == "batch" {
            return self.renew_all(fields);
        }
        let body = self.replicas.encode(Locks::NAME, name, fields).unwrap();
        match self.apply(Command::sessionless(Locks::NAME, body)) {
            DeltaResult::Reply(reply) => {
                let mut json = Vec::new();
                self.replicas.registry().get(Locks::NAME).unwrap().reply_to_json(&reply, &mut json).unwrap();
                (200, self.with_revision(&json))
            }
            DeltaResult::Refused(refusal) => (
                refusal.status,
                json!({"code": "refused", "refusal": refusal.code, "detail": refusal.detail}),
            ),
            other => panic!("{other:?}"),
        }
    }

    /// Applies a batch of renewals.
    fn renew_all(&mut self, items: &str) -> (u16, Value) {
        let items: Vec<Value> = serde_json::from_str(items).unwrap();
        let outcomes = items.iter().map(|item| {
            let (status, body) = self.post("renew_lease", &item[Locks::NAME]["renew_lease"].to_string());
            self.applied.pop();
            if status == 200 { body } else { json!({"refused": body}) }
        });
        (200, outcomes.collect())
    }

    /// Returns the answer, and for how long it asks to wait.
    fn get(&mut self, name: &str, params: &str) -> (Value, Duration) {
        self.tick();
        let (answer, waits) = self.replicas.reader().ask(Locks::NAME, name, params, None);
        (self.with_revision(&answer.unwrap()), Duration::from_millis(waits.topic.map_or(0, |(_, wait)| wait)))
    }

    fn with_revision(&self, json: &[u8]) -> Value {
        let mut value: Value = serde_json::from_slice(json).unwrap();
        value["revision"] = self.replicas.reader().revision().into();
        value
    }
}

/// The network of one client.
#[derive(Default)]
struct Link {
    is_cut: bool,
    /// The status and the code of the error for each request whose name begins with the text.
    refuses: Option<(&'static str, u16, &'static str)>,
    /// How long a reply to a command takes.
    delay: Duration,
    /// The commands that were sent while it was cut.
    held_back: Vec<(String, String)>,
}

#[derive(Clone)]
struct World(Arc<Mutex<Cluster>>);

impl World {
    fn new() -> Self {
        let replicas = Replicas::new(Registry::new().with(Locks));
        Self(Arc::new(Mutex::new(Cluster {
            replicas,
            began: Instant::now(),
            is_down: false,
            applied: Vec::new(),
        })))
    }

    fn with<R>(&self, work: impl FnOnce(&mut Cluster) -> R) -> R {
        work(&mut self.0.lock().unwrap())
    }

    /// Without a session, the client must cope with unknown outcomes.
    fn linked_client(&self) -> (Client, Arc<Mutex<Link>>) {
        let link = Arc::new(Mutex::new(Link::default()));
        let (world, own) = (self.clone(), Arc::clone(&link));
        let builder = Client::builder().servers(["http://127.0.0.1:1"]).session(SessionMode::Off);
        let client = builder.build_simulated(|_| {
            Arc::new(move |request| {
                let (world, link) = (world.clone(), Arc::clone(&own));
                Box::pin(async move {
                    let (status, body) = world.answer(&link, request).await;
                    let response = hyper::Response::builder().status(status).body(body.to_string());
                    Ok(reqwest::Response::from(response.unwrap()))
                })
            })
        });
        (client.unwrap(), link)
    }

    fn client(&self) -> Client {
        self.linked_client().0
    }

    async fn answer(&self, link: &Mutex<Link>, request: reqwest::Request) -> (u16, Value) {
        let path = request.url().path().replace("/v1/batch", "/v1/quorate-locks/batch");
        let Some(name) = path.strip_prefix("/v1/quorate-locks/").map(str::to_owned) else {
            return (404, json!({"code": "not_found", "detail": "only locks are served"}));
        };
        let refuses = link.lock().unwrap().refuses;
        if let Some((_, status, code)) = refuses.filter(|(prefix, ..)| name.starts_with(prefix)) {
            return (status, json!({"code": code, "detail": "refused by the test"}));
        }
        let is_broken = || link.lock().unwrap().is_cut || self.with(|cluster| cluster.is_down);
        let body = request.body().and_then(reqwest::Body::as_bytes);
        if let Some(fields) = body.map(|body| String::from_utf8(body.to_vec()).unwrap()) {
            if is_broken() {
                link.lock().unwrap().held_back.push((name, fields));
                return pending().await;
            }
            let (reply, delay) =
                (self.with(|cluster| cluster.post(&name, &fields)), link.lock().unwrap().delay);
            sleep(delay).await;
            return reply;
        }
        let (params, began) = (
            request.url().query().unwrap().replace("&read=lease", "").replace("read=linearizable", ""),
            Instant::now(),
        );
        while !is_broken() {
            let (answer, wait) = self.with(|cluster| cluster.get(&name, &params));
            if began.elapsed() >= wait {
                return (200, answer);
            }
            sleep(SECOND / 10).await;
        }
        pending().await
    }

    async fn outage(&self, length: Duration) {
        self.with(|cluster| {
            cluster.tick();
            cluster.is_down = true;
        });
        sleep(length).await;
        self.with(|cluster| {
            cluster.replicas.outage(length.as_millis() as u64);
            cluster.is_down = false;
        });
    }

    fn applied(&self, name: &str) -> usize {
        self.with(|cluster| cluster.applied.iter().filter(|applied| *applied == name).count())
    }

    /// The number of holders and of waiters of the lock `x`.
    fn claims(&self) -> [u64; 2] {
        let (lock, _) = self.with(|cluster| cluster.get("show", "name=x"));
        ["held", "waiting"].map(|field| lock[field].as_u64().unwrap())
    }
}

/// Lets a client wait for the lock `x`, and returns when it is in the queue.
async fn queue(client: Client) -> JoinHandle<Result<LockGuard>> {
    let waiter = tokio::spawn(async move { client.lock("x").await });
    sleep(SECOND).await;
    waiter
}

#[tokio::test(start_paused = true)]
async fn a_lock_and_its_release_cost_one_command_each() {
    let world = World::new();
    let (client, options) = (world.client(), LockOptions::default().ttl(600 * SECOND));
    for _ in 0..2 {
        let guard = client.lock_with("x", &options).await.unwrap().unwrap();
        assert_eq!(guard.client().fence(), Some(guard.token()));
        guard.release().await.unwrap();
    }
    sleep(3_600 * SECOND).await;
    let applied = world.with(|cluster| cluster.applied.clone());
    assert_eq!(applied, ["create_lease", "enqueue", "release", "enqueue", "release"]);
}

#[tokio::test(start_paused = true)]
async fn waiters_are_served_in_order_also_if_they_share_a_lease() {
    let world = World::new();
    let client = world.client();
    let first = client.lock("x").await.unwrap();
    let (second, third) = (queue(client.clone()).await, queue(world.client()).await);
    sleep(2 * DEFAULT_TTL).await;
    assert!(!first.is_lost() && world.claims() == [1, 2]);
    drop(first);
    let second = second.await.unwrap().unwrap();
    let token = second.token();
    assert_eq!(world.claims(), [1, 1]);
    drop(second);
    assert!(third.await.unwrap().unwrap().token() > token);
    assert_eq!(["create_lease", "enqueue", "collect"].map(|name| world.applied(name)), [2, 3, 2]);
}

/// consul#9788, consul#1843
#[tokio::test(start_paused = true)]
async fn a_holder_that_is_cut_off_loses_the_lock_before_it_passes_on() {
    let world = World::new();
    let (client, link) = world.linked_client();
    let guard = client.lock("x").await.unwrap();
    link.lock().unwrap().is_cut = true;
    let waiter = queue(world.client()).await;
    guard.expiring(2 * SECOND).await;
    assert!(!guard.is_lost());
    guard.lost().await;
    let (answer, _) = world.with(|cluster| cluster.get("held", &format!("token={}", guard.token())));
    assert_eq!(answer["held"], true, "the client's timer must end first");
    waiter.await.unwrap().unwrap().release().await.unwrap();

    link.lock().unwrap().is_cut = false;
    assert!(client.lock("x").await.unwrap().token() > guard.token());
    assert!(guard.is_lost());
    assert_eq!(world.applied("create_lease"), 3);
}

#[tokio::test(start_paused = true)]
async fn the_timer_counts_from_the_request_and_not_from_the_reply() {
    let (client, link) = World::new().linked_client();
    link.lock().unwrap().delay = 3 * SECOND;
    let guard = client.lock("x").await.unwrap();
    assert!(guard.remaining() < DEFAULT_TTL - 3 * SECOND, "{:?}", guard.remaining());
}

/// consul#1162, CURATOR-696
#[tokio::test(start_paused = true)]
async fn waiters_and_leases_survive_an_outage_in_which_the_holder_gives_up() {
    let world = World::new();
    let client = world.client();
    let (guard, lease) = (client.lock("x").await.unwrap(), client.lease(DEFAULT_TTL).await.unwrap());
    // The first waiter has the same lease as the holder, and keeps it alive.
    let (second, _third) = (queue(client.clone()).await, queue(world.client()).await);
    world.outage(65 * SECOND).await;
    assert!(guard.is_lost() && lease.remaining().is_zero());

    let second = timeout(3 * DEFAULT_TTL, second).await.unwrap().unwrap().unwrap();
    sleep(DEFAULT_TTL).await;
    assert!(guard.is_lost() && !second.is_lost() && !lease.remaining().is_zero());
    assert_eq!((world.claims(), world.applied("create_lease")), ([1, 1], 3));
    drop(client.lock("y").await.unwrap());
    assert_eq!(world.applied("create_lease"), 4, "a lease whose timer has ended gets no new locks");
}

/// CURATOR-202
#[tokio::test(start_paused = true)]
async fn a_dropped_future_leaves_no_claim_even_if_its_acquire_is_in_flight() {
    let world = World::new();
    let (client, link) = world.linked_client();
    let _guard = client.lock("x").await.unwrap();
    assert!(timeout(SECOND, client.lock("x")).await.is_err());
    sleep(SECOND).await;
    assert_eq!(world.claims(), [1, 0]);

    link.lock().unwrap().is_cut = true;
    assert!(timeout(SECOND / 2, client.lock("x")).await.is_err());
    link.lock().unwrap().is_cut = false;
    sleep(SECOND).await;
    let (name, fields) = link.lock().unwrap().held_back.remove(0);
    let (_, late) = world.with(|cluster| cluster.post(&name, &fields));
    assert_eq!((&*name, &late["refusal"], world.claims()), ("enqueue", &json!("cancelled"), [1, 0]));
}

#[tokio::test(start_paused = true)]
async fn a_wait_with_a_limit_ends_without_a_claim() {
    let world = World::new();
    let (client, readers) = (world.client(), LockOptions::default().shared().wait(Duration::ZERO));
    let _first = client.lock_with("x", &readers).await.unwrap().unwrap();
    let _second = client.lock_with("x", &readers).await.unwrap().unwrap();
    for wait in [Duration::ZERO, 2 * SECOND] {
        let began = Instant::now();
        assert!(client.lock_with("x", &LockOptions::default().wait(wait)).await.unwrap().is_none());
        assert_eq!((began.elapsed().as_secs(), world.claims()), (wait.as_secs(), [2, 0]));
    }
    assert_eq!(client.locks().list(&ListQuery::default()).await.unwrap().locks[0].held, 2);
    let error = client.lock_with("x", &LockOptions::default().permits(0)).await.unwrap_err();
    assert!(error.is_refusal("bad_permits"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn holders_and_observers_notice_a_forced_release() {
    let world = World::new();
    let (election, admin) = (world.client().election("x"), world.client().locks());
    let guard = election.campaign("a").await.unwrap();
    let leader = election.leader().await.unwrap().unwrap();
    assert_eq!((leader.token, &*leader.value), (guard.token(), "a"));
    assert!(timeout(5 * SECOND, election.next_leader(Some(&leader))).await.is_err());
    assert_eq!(admin.force_release("x").await.unwrap().released, 1);
    timeout(SECOND, guard.lost()).await.unwrap();
    assert!(!admin.is_held(guard.token()).await.unwrap());
    assert_eq!(election.next_leader(Some(&leader)).await.unwrap(), None);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_is_paused_beyond_its_wait_and_its_lease_gets_no_lock() {
    let world = World::new();
    let (client, options) = (world.client(), LockOptions::default().wait(5 * SECOND));
    let lasting = LockOptions::default().ttl(600 * SECOND);
    let _holder = world.client().lock_with("x", &lasting).await.unwrap().unwrap();
    let waiter = tokio::spawn(async move { client.lock_with("x", &options).await });
    sleep(SECOND).await;
    tokio::time::advance(100 * SECOND).await;
    assert!(waiter.await.unwrap().unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn locks_end_with_the_lease_that_their_caller_chose() {
    let world = World::new();
    let client = world.client();
    let lease = client.lease(DEFAULT_TTL).await.unwrap();
    let options = LockOptions::default().lease(&lease);
    let guard = client.lock_with("x", &options).await.unwrap().unwrap();
    assert_eq!(client.locks().show("x").await.unwrap().holders[0].lease, lease.id());
    for _ in 0..2 {
        lease.revoke().await.unwrap();
    }
    lease.ended().await;
    assert!(guard.is_lost() && world.claims() == [0, 0]);
    assert!(client.lock_with("x", &options).await.unwrap_err().is_refusal("lease_ended"));

    drop(client.lease(DEFAULT_TTL).await.unwrap());
    sleep(SECOND).await;
    assert_eq!(world.applied("revoke_lease"), 3);
}

#[tokio::test(start_paused = true)]
async fn another_client_can_renew_and_revoke_a_lease_by_its_id() {
    let world = World::new();
    let (lease, other) = (world.client().lease(DEFAULT_TTL).await.unwrap(), world.client().locks());
    other.renew_lease(lease.id()).await.unwrap();
    assert!(other.revoke_lease(lease.id()).await.unwrap());
    assert!(!other.revoke_lease(lease.id()).await.unwrap());
    assert!(other.renew_lease(lease.id()).await.unwrap_err().is_refusal("lease_ended"));
    timeout(DEFAULT_TTL / 2, lease.ended()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_gave_up_unheard_delays_the_next_one_only_briefly() {
    let world = World::new();
    let guard = world.client().lock("x").await.unwrap();
    let ((client, link), options) = (world.linked_client(), LockOptions::default().ttl(600 * SECOND));
    let give_up = async {
        sleep(SECOND).await;
        link.lock().unwrap().is_cut = true;
    };
    assert!(client.lock_or_give_up("x", &options, give_up).await.unwrap().is_none());
    let next = queue(world.client()).await;
    assert_eq!(world.claims(), [1, 2]);
    drop(guard);
    let next = timeout(4 * SECOND, next).await.unwrap().unwrap().unwrap();
    sleep(DEFAULT_TTL).await;
    assert!(!next.is_lost() && world.claims() == [1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_collects_too_late_does_not_hold_the_lock_and_queues_again() {
    let world = World::new();
    let (guard, (client, link)) = (world.client().lock("x").await.unwrap(), world.linked_client());
    link.lock().unwrap().refuses = Some(("collect", 503, "no_primary"));
    let (late, next) = (queue(client).await, queue(world.client()).await);
    drop(guard);
    let next = next.await.unwrap().unwrap();
    link.lock().unwrap().refuses = None;
    sleep(SECOND).await;
    assert!(!late.is_finished() && world.claims() == [1, 1]);
    drop(next);
    assert!(!late.await.unwrap().unwrap().is_lost());
}

#[tokio::test(start_paused = true)]
async fn many_leases_are_renewed_in_batches_or_alone_if_those_fail() {
    let world = World::new();
    let (client, link) = world.linked_client();
    let mut leases = Vec::new();
    for _ in 0..300 {
        leases.push(client.lease(DEFAULT_TTL).await.unwrap());
    }
    let revoked = leases.pop().unwrap();
    world.client().locks().revoke_lease(revoked.id()).await.unwrap();
    sleep(DEFAULT_TTL + SECOND).await;
    assert!(revoked.remaining().is_zero() && leases.iter().all(|lease| lease.remaining() > DEFAULT_TTL / 2));
    // Three rounds of two batches. Only the revoked lease has asked why it was refused.
    assert_eq!(["batch", "renew_lease"].map(|name| world.applied(name)), [6, 1]);

    link.lock().unwrap().refuses = Some(("batch", 503, "overloaded"));
    sleep(DEFAULT_TTL).await;
    assert!(leases.iter().all(|lease| lease.remaining() > DEFAULT_TTL / 2));
    assert!(world.applied("batch") == 6 && world.applied("renew_lease") > 2 * leases.len());
}

#[tokio::test(start_paused = true)]
async fn many_leases_stay_in_batches_during_a_failover() {
    let world = World::new();
    let (client, link) = world.linked_client();
    let mut leases = Vec::new();
    for _ in 0..300 {
        leases.push(client.lease(DEFAULT_TTL).await.unwrap());
    }
    link.lock().unwrap().refuses = Some(("", 503, "no_primary"));
    sleep(DEFAULT_TTL / 2).await;
    link.lock().unwrap().refuses = None;
    sleep(SECOND).await;
    assert!(leases.iter().all(|lease| lease.remaining() > DEFAULT_TTL / 2));
    assert_eq!(world.applied("renew_lease"), 0);

    // A proxy may not pass batches.
    link.lock().unwrap().refuses = Some(("batch", 503, "no_primary"));
    sleep(2 * DEFAULT_TTL).await;
    assert!(leases.iter().all(|lease| lease.remaining() > DEFAULT_TTL / 5));
}

#[tokio::test(start_paused = true)]
async fn a_lasting_error_ends_holders_waiters_and_observers_long_before_the_ttl() {
    for (status, code) in [(401, "unauthenticated"), (403, "forbidden"), (409, "wrong_cluster")] {
        let (client, link) = World::new().linked_client();
        let options = LockOptions::default().ttl(3_600 * SECOND);
        let guard = client.lock_with("x", &options).await.unwrap().unwrap();
        let waiter = queue(client.clone()).await;
        assert!(guard.error().is_none());
        link.lock().unwrap().refuses = Some(("", status, code));
        timeout(70 * SECOND, guard.lost()).await.unwrap();
        let observer = client.election("x").next_leader(None).await;
        for error in [guard.error().unwrap(), waiter.await.unwrap().unwrap_err(), observer.unwrap_err()] {
            assert_eq!(error.code(), Some(code), "{error}");
        }
    }
}

#[tokio::test]
async fn waits_continue_although_no_server_has_ever_answered() {
    // Bound, but not listening: it refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let client = Client::builder().servers([url]).timeout(SECOND / 50).build().unwrap();
    let (election, take, hour) = (client.election("x"), Take::new("x", 1, SECOND), 3_600 * SECOND);
    let options = LockOptions::default().wait(hour);
    tokio::select! {
        ended = client.lock_with("x", &options) => panic!("{ended:?}"),
        ended = election.campaign("a") => panic!("{ended:?}"),
        ended = election.next_leader(None) => panic!("{ended:?}"),
        ended = client.take_within(&take, hour) => panic!("{ended:?}"),
        () = sleep(SECOND / 3) => {}
    }
    assert!(client.lock_with("x", &options.wait(SECOND / 10)).await.is_err());
    assert!(client.take_within(&take, SECOND / 10).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn without_a_wait_only_a_client_that_never_got_an_answer_gives_up() {
    let world = World::new();
    let (new, known) = (world.client(), world.client());
    known.lock("x").await.unwrap().release().await.unwrap();
    world.with(|cluster| cluster.is_down = true);
    let began = Instant::now();
    new.lock("x").await.unwrap_err();
    assert!((60..80).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    assert!(timeout(600 * SECOND, known.lock("x")).await.is_err());
    assert!(timeout(600 * SECOND, new.election("x").campaign("a")).await.is_err());
}
