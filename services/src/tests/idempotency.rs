//! Atomic batches with idempotency keys.

use quorate_machine::bounds::{Bounds, Room, footprint};
use quorate_machine::delta::{
    Author, Command, DeltaResult, Header, Outcome, SESSION_SERVICE, encode_entry_with,
};
use quorate_machine::envelope::Form;
use quorate_machine::versions::{VERSION_6, Versions};
use quorate_machine::{SessionCommand, SystemCommand, envelope};
use quorate_service::codec;
use quorate_testing::Replicas;
use serde_json::Value;

use super::{registry, reply_in, system, tick};

const DAY: u64 = 86_400_000;

struct Shop {
    replicas: Replicas,
    time: u64,
    /// The memory for the rows, if that is limited.
    memory: Option<u64>,
    is_disk_overgrown: bool,
}

impl Shop {
    fn new() -> Self {
        Self { replicas: Replicas::new(registry()), time: 0, memory: None, is_disk_overgrown: false }
    }

    fn at_version_6() -> Self {
        let versions = Versions { cluster: VERSION_6, ..registry().versions().clone() };
        Self { replicas: Replicas::with_versions(registry(), &versions), ..Self::new() }
    }

    fn with_memory(bytes: u64) -> Self {
        Self { memory: Some(bytes), ..Self::new() }
    }

    /// The memory of the keys and the counters. The events have a limit of their own.
    fn footprint(&self) -> u64 {
        let is_data = |key: &[u8]| key.starts_with(b"batch\0") || key.starts_with(b"counter\0");
        let rows = self.replicas.rows();
        rows.iter().filter(|(key, _)| is_data(key)).map(|(key, value)| footprint(key, Some(value))).sum()
    }

    /// Stores keys of `principal` until one is refused, and returns their number.
    fn fill_share(&mut self, principal: u64) -> usize {
        let author = Author { principal, ..Author::default() };
        let is_refused = |number: &usize| {
            let sale = Command { author, ..self.sale(&number.to_string(), 1, &[]) };
            reply_in(&self.apply(sale).result).is_err()
        };
        (0..10_000).find(is_refused).expect("a refusal")
    }

    fn keyed(&mut self, key: &str, service: &'static str, name: &str, fields: &str) -> Outcome {
        self.apply(envelope::idempotent(&[self.command(service, name, fields)], &[], key))
    }

    fn apply(&mut self, command: Command) -> Outcome {
        let Some(limit) = self.memory else { return self.replicas.apply(self.time, &[command]).remove(0) };
        let room = Room::new(limit, self.footprint());
        let bounds = Bounds {
            entry_bytes: u64::MAX,
            full_at: (room.free == 0).then_some(limit),
            limits_replies: false,
            is_disk_overgrown: self.is_disk_overgrown,
            is_nearly_full: false,
            room: Some(room),
        };
        let header =
            Header { time: self.time, uptime: Some(self.time), key_clock: None, bounds: Some(bounds) };
        self.replicas.apply_entry(&encode_entry_with(header, &[command])).unwrap().remove(0)
    }

    fn command(&self, service: &'static str, name: &str, fields: &str) -> Command {
        Command::sessionless(service, self.replicas.encode(service, name, fields).unwrap())
    }

    fn sale(&self, key: &str, amount: i64, fences: &[u64]) -> Command {
        envelope::idempotent(
            &[self.command("counter", "add", &format!(r#"{{"amount":{amount}}}"#))],
            fences,
            key,
        )
    }

    fn sell(&mut self, key: &str, amount: i64) -> Outcome {
        self.apply(self.sale(key, amount, &[]))
    }

    fn sold(&self) -> Value {
        self.replicas.query("counter", "get", "").unwrap().parse::<Value>().unwrap()["value"].take()
    }

    fn tick_at(&mut self, time: u64) {
        self.time = time;
        self.apply(tick());
    }

    fn stored_rows(&self) -> usize {
        self.replicas.rows().iter().filter(|(key, _)| key.starts_with(b"batch\0")).count()
    }
}

/// Returns the revision and the replies, and whether they are marked as a replay.
fn opened(outcome: &Outcome) -> ((u64, Vec<Vec<u8>>), bool) {
    let reply = reply_in(&outcome.result).unwrap();
    let replies = envelope::replies(reply).unwrap().into_iter().map(|reply| reply.to_vec()).collect();
    ((outcome.revision, replies), envelope::is_replay(reply))
}

#[track_caller]
fn assert_replays(repeat: Outcome, first: &Outcome) {
    let (replies, is_replay) = opened(first);
    assert_eq!((opened(&repeat), is_replay), ((replies, true), false));
}

fn refusal(outcome: &Outcome) -> String {
    reply_in(&outcome.result).unwrap_err()
}

#[test]
fn a_repeat_gets_the_first_outcome_whatever_its_fences() {
    let mut shop = Shop::new();
    let first = shop.sell("order", 1);
    assert_replays(shop.sell("order", 1), &first);
    assert_replays(shop.apply(shop.sale("order", 1, &[999])), &first);
    assert_eq!(refusal(&shop.sell("order", 2)), "idempotency_key_reused");
    assert_eq!(shop.sold(), 1);
}

#[test]
fn only_an_applied_batch_stores_its_key() {
    let mut shop = Shop::new();
    shop.sell("first", 1);
    assert!(refusal(&shop.sell("order", i64::MAX)).contains("overflow"));
    assert_eq!(refusal(&shop.apply(shop.sale("order", 5, &[999]))), "fenced");
    shop.sell("order", 2);
    assert_eq!(shop.sold(), 3);
}

#[test]
fn each_principal_has_its_own_keys() {
    let mut shop = Shop::new();
    for principal in [7, 8, 7] {
        let author = Author { principal, ..Author::default() };
        shop.apply(Command { author, ..shop.sale("order", 1, &[]) });
    }
    assert_eq!(shop.sold(), 2);
}

#[test]
fn in_version_6_evictable_keys_make_room_only_among_those_of_their_principal() {
    let mut shop = Shop::at_version_6();
    shop.apply(shop.command("register", "set", &format!(r#"{{"text":"{}"}}"#, "x".repeat(25_000))));
    // Its replies have 200 KB.
    let large =
        vec![shop.command("quorate-keys", "transaction", r#"{"then":[{"get":{"register":"default"}}]}"#); 8];
    let send = |shop: &mut Shop, principal, key: &str| {
        let author = Author { principal, ..Author::default() };
        let command = envelope::idempotent(&large, &[], key);
        opened(&shop.apply(Command { author, ..command })).1
    };
    let numbered = |number: u32| format!("\0{number}");
    send(&mut shop, 7, "kept");
    send(&mut shop, 8, &numbered(0));
    let mut rows_after = |numbers: std::ops::Range<u32>| {
        numbers.for_each(|number| assert!(!send(&mut shop, 7, &numbered(number))));
        shop.stored_rows()
    };
    assert_eq!(rows_after(0..100), rows_after(100..120), "the keys have reached their limit");

    for (principal, key, is_replay) in [
        (7, "kept", true),
        (8, &numbered(0), true),
        (7, &numbered(119), true),
        (7, "100", true),
        (7, &numbered(0), false),
    ] {
        assert_eq!(send(&mut shop, principal, key), is_replay, "{principal}, {key:?}");
    }
    (0..10).for_each(|ticks| shop.tick_at(DAY + ticks));
    assert_eq!(shop.stored_rows(), 0);
}

#[test]
fn a_key_lasts_a_day_of_uptime_and_then_leaves_no_row() {
    let mut shop = Shop::new();
    let first = shop.sell("order", 1);
    for number in 0..600 {
        shop.sell(&number.to_string(), 0);
    }
    shop.replicas.outage(DAY);
    shop.tick_at(2 * DAY - 1);
    assert_replays(shop.sell("order", 1), &first);
    assert_eq!(shop.replicas.reader().next_uptime_deadline().unwrap(), Some(DAY));

    shop.tick_at(2 * DAY);
    assert!(shop.stored_rows() > 0, "one tick removes a bounded number");
    shop.tick_at(2 * DAY);
    assert_eq!(shop.stored_rows(), 0);
    assert_eq!(shop.replicas.reader().next_uptime_deadline().unwrap(), None);
    shop.sell("order", 1);
    assert_eq!(shop.sold(), 2);
}

#[test]
fn a_full_state_answers_repeats_but_takes_no_new_key() {
    let mut shop = Shop::new();
    shop.apply(system(SystemCommand::Set { name: "max-state-size".to_owned(), value: "2KiB".to_owned() }));
    shop.tick_at(0);
    let first = shop.sell("order", 1);
    let full = (1..100).find(|number| reply_in(&shop.sell(&number.to_string(), 1).result).is_err()).unwrap();
    assert_eq!(refusal(&shop.sell("one more", 1)), "state_full");
    assert_replays(shop.sell("order", 1), &first);
    assert_eq!(shop.sold(), full);
    let delete = shop.command("counter", "delete", r#"{"name":"absent"}"#);
    let delete = envelope::idempotent(&[delete], &[], "delete");
    let deleted = shop.apply(delete.clone());
    assert_replays(shop.apply(delete), &deleted);

    shop.apply(system(SystemCommand::Set { name: "idempotency-ttl".to_owned(), value: "1m".to_owned() }));
    shop.tick_at(60_000);
    shop.sell("one more", 1);
    assert_eq!(shop.sold(), full + 1);
}

#[test]
fn a_share_is_a_quarter_of_the_memory_and_returns_when_its_keys_expire() {
    for memory in [40_000, 160_000] {
        let mut shop = Shop::with_memory(memory);
        let first = shop.sell("order", 1);
        let stored = shop.fill_share(0);
        assert!((memory / 5..memory / 3).contains(&shop.footprint()), "{} bytes", shop.footprint());
        assert_eq!(refusal(&shop.sell("one more", 1)), "state_full");
        assert_replays(shop.sell("order", 1), &first);
        assert_eq!(shop.sold(), stored + 1);

        shop.tick_at(DAY);
        assert_eq!(shop.stored_rows(), 0);
        // Larger values would make longer replies.
        shop.apply(shop.command("counter", "delete", "{}"));
        assert!(shop.fill_share(0) >= stored);
    }
}

#[test]
fn the_keys_of_all_principals_leave_half_of_the_room() {
    let mut shop = Shop::with_memory(100_000);
    let stored = Vec::from_iter((1..=12).map(|principal| shop.fill_share(principal)));
    assert!(stored[..4].iter().all(|keys| *keys > 10), "{stored:?}");
    assert!(shop.footprint() <= 52_000, "{} bytes", shop.footprint());
}

#[test]
fn keys_do_not_fill_what_other_data_has_left() {
    let mut shop = Shop::with_memory(40_000);
    let add = |shop: &mut Shop, name: u64| {
        shop.apply(shop.command("counter", "add", &format!(r#"{{"name":"{name}","amount":1}}"#)))
    };
    while shop.footprint() < 36_000 {
        let name = shop.footprint();
        add(&mut shop, name);
    }
    assert!(shop.fill_share(0) > 0);
    assert!(reply_in(&add(&mut shop, 0).result).is_ok());
}

#[test]
fn with_overgrown_disks_only_a_delete_stores_its_key() {
    let mut shop = Shop::with_memory(100_000);
    shop.sell("first", 1);
    shop.is_disk_overgrown = true;
    assert_eq!(refusal(&shop.sell("second", 1)), "state_full");
    let first = shop.keyed("delete", "counter", "delete", "{}");
    assert_replays(shop.keyed("delete", "counter", "delete", "{}"), &first);
}

#[test]
fn beyond_the_share_only_renewals_and_releases_pass_without_their_keys() {
    let mut shop = Shop::with_memory(100_000);
    let lease = shop.apply(shop.command("quorate-locks", "create_lease", "{}")).revision;
    let lease = format!(r#"{{"lease":{lease}}}"#);
    shop.fill_share(0);
    let renew = |shop: &mut Shop, key: &str| shop.keyed(key, "quorate-locks", "renew_lease", &lease);
    let first = renew(&mut shop, "renewal");
    assert_replays(renew(&mut shop, "renewal"), &first);
    for number in 0..100 {
        assert!(reply_in(&renew(&mut shop, &format!("renewal {number}")).result).is_ok());
    }

    let mut deletes = 0;
    loop {
        let key = format!("delete {deletes}");
        let first = shop.keyed(&key, "counter", "delete", "{}");
        if reply_in(&first.result).is_err() {
            break;
        }
        assert_replays(shop.keyed(&key, "counter", "delete", "{}"), &first);
        deletes += 1;
    }
    assert!(deletes > 30, "renewals have left room for only {deletes} deletes");
    assert_eq!(refusal(&shop.keyed("force", "quorate-locks", "force_revoke", &lease)), "state_full");
    assert!(reply_in(&shop.keyed("release", "quorate-locks", "revoke_lease", &lease).result).is_ok());

    (0..2).for_each(|_| shop.tick_at(DAY));
    assert_eq!(shop.stored_rows(), 0);
}

#[test]
fn a_key_takes_about_200_bytes_however_long_it_is() {
    for length in [36, 256] {
        let mut shop = Shop::new();
        shop.sell("first", 1);
        let before = shop.footprint();
        for number in 0..200 {
            shop.sell(&format!("{number:0length$}"), 1);
        }
        let bytes = (shop.footprint() - before) / 200;
        assert!(bytes <= 200, "{bytes} bytes");
    }
}

#[test]
fn the_keys_of_version_6_last_their_time_after_finalize() {
    let mut shop = Shop::at_version_6();
    let own = shop.sell("own", 1);
    let standard = shop.sell("\0standard", 1);
    shop.apply(system(SystemCommand::Finalize(registry().versions().clone())));
    shop.tick_at(1_000);
    let new = shop.sell("new", 1);

    shop.tick_at(DAY - 1);
    assert_replays(shop.sell("own", 1), &own);
    assert_replays(shop.apply(Form::Command.mark(shop.sale("standard", 1, &[]))), &standard);
    assert_eq!(refusal(&shop.sell("own", 2)), "idempotency_key_reused");
    shop.tick_at(DAY);
    assert_replays(shop.sell("new", 1), &new);
    shop.tick_at(DAY + 1_000);
    assert_eq!(shop.stored_rows(), 0);
    assert_eq!(shop.sold(), 3);
}

#[test]
fn a_session_ignores_only_the_keys_that_are_marked() {
    let mut shop = Shop::new();
    let open = SessionCommand::Open { name: None, ttl_ms: None };
    let session = shop.apply(Command::sessionless(SESSION_SERVICE, codec::encode(&open))).revision;
    let numbered = |command| Command { session, sequence: 1, ..command };
    let first = shop.apply(numbered(Form::Command.mark(shop.sale("a", 1, &[]))));
    assert_eq!(shop.apply(numbered(Form::Command.mark(shop.sale("b", 1, &[])))), first);
    assert_replays(shop.sell("b", 1), &first);
    for other in [
        shop.sale("c", 1, &[]),
        Form::Batch.mark(shop.sale("c", 1, &[])),
        Form::Command.mark(shop.sale("c", 2, &[])),
        Form::Command.mark(shop.sale("c", 1, &[9])),
    ] {
        assert_eq!(shop.apply(numbered(other)).result, DeltaResult::SequenceReused);
    }
    assert_eq!(shop.sold(), 1);
}

#[test]
fn a_key_survives_a_restore() {
    let mut shop = Shop::new();
    let first = shop.sell("order", 1);
    shop.time = 1_000_000;
    shop.replicas.restore(shop.time);
    shop.tick_at(shop.time);
    assert_replays(shop.sell("order", 1), &first);
}
