//! Checks counters and registers against two maps. Replies, refusals and the final state must
//! agree. Some requests are repeated, some arrive late, some occur twice in one log entry, and some
//! reuse a sequence.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_service::codec;
use quorate_testing::Replicas;
use serde_json::{Value, json};

use crate::tests::{as_json, open, registry};
use crate::{counter, register};

#[derive(Debug, Clone, PartialEq)]
enum Request {
    Counter(counter::Command),
    Register(register::Command),
}

/// One delta of an entry.
#[derive(Debug, Clone)]
enum Step {
    Send {
        session: u64,
        sequence: u64,
        acked: u64,
        request: Request,
    },
    /// Sends an earlier request again, unchanged.
    Resend(prop::sample::Index),
}

fn request() -> impl Strategy<Value = Request> {
    let name = || prop_oneof!["[abc]", Just("default".to_owned()), Just("\n".to_owned())];
    let number = || prop_oneof![5 => -3i64..4, 1 => Just(i64::MAX), 1 => Just(i64::MIN)];
    let text = || {
        let length = prop_oneof![30 => 0usize..3, 5 => Just(1_024), 5 => Just(1_025), 1 => Just(600_000)];
        ("[xy]", length).prop_map(|(letter, length)| letter.repeat(length))
    };
    let expect = || proptest::option::weighted(0.7, text());
    use counter::Command as C;
    use register::Command as R;
    prop_oneof![
        3 => (name(), number()).prop_map(|(name, amount)| Request::Counter(C::Add { name, amount })),
        2 => (name(), number()).prop_map(|(name, amount)| Request::Counter(C::Minus { name, amount })),
        2 => (name(), number()).prop_map(|(name, value)| Request::Counter(C::Set { name, value })),
        2 => (name(), number(), number())
            .prop_map(|(name, expect, value)| Request::Counter(C::CompareAndSet { name, expect, value })),
        1 => name().prop_map(|name| Request::Counter(C::Delete { name })),
        2 => (name(), text()).prop_map(|(name, text)| Request::Register(R::Set { name, text })),
        3 => (name(), text()).prop_map(|(name, text)| Request::Register(R::Append { name, text })),
        2 => (name(), expect(), text())
            .prop_map(|(name, expect, text)| Request::Register(R::CompareAndSet { name, expect, text })),
        1 => name().prop_map(|name| Request::Register(R::Delete { name })),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        // Few sequences, so that many are reused. `acked` is mostly 0, so that most replies are
        // kept.
        3 => (1u64..3, 1u64..40, prop_oneof![4 => Just(0), 1 => 0u64..12], request())
            .prop_map(|(session, sequence, acked, request)| Step::Send { session, sequence, acked, request }),
        2 => any::<prop::sample::Index>().prop_map(Step::Resend),
    ]
}

#[derive(Default)]
struct Model {
    counters: BTreeMap<String, i64>,
    registers: BTreeMap<String, String>,
    changes: usize,
    acked: BTreeMap<u64, u64>,
    kept: BTreeMap<(u64, u64), (Request, Outcome)>,
}

impl Model {
    fn apply(&mut self, request: &Request) -> Result<Value, &'static str> {
        match request {
            Request::Counter(command) => self.counter(command),
            Request::Register(command) => self.register(command),
        }
    }

    fn counter(&mut self, command: &counter::Command) -> Result<Value, &'static str> {
        use counter::Command::*;
        let (Add { name, .. }
        | Minus { name, .. }
        | Set { name, .. }
        | CompareAndSet { name, .. }
        | Delete { name }) = command;
        if name == "\n" {
            return Err("bad_name");
        }
        if name != "default" && self.registers.contains_key(name) && !matches!(command, Delete { .. }) {
            return Err("wrong_kind");
        }
        let previous = self.counters.get(name).copied().unwrap_or(0);
        let wide = |value: i128| i64::try_from(value).map_err(|_| "overflow");
        let value = match *command {
            Add { amount, .. } => wide(i128::from(previous) + i128::from(amount))?,
            Minus { amount, .. } => wide(i128::from(previous) - i128::from(amount))?,
            Set { value, .. } => value,
            CompareAndSet { expect, value, .. } if expect == previous => value,
            CompareAndSet { .. } => return Err("compare_failed"),
            Delete { .. } => 0,
        };
        let before = match command {
            Delete { .. } => self.counters.remove(name),
            _ => self.counters.insert(name.clone(), value),
        };
        self.changes += usize::from(self.counters.get(name) != before.as_ref());
        Ok(json!({"previous": previous, "value": value}))
    }

    fn register(&mut self, command: &register::Command) -> Result<Value, &'static str> {
        use register::Command::*;
        let (Set { name, .. } | Append { name, .. } | CompareAndSet { name, .. } | Delete { name }) = command;
        if name == "\n" {
            return Err("bad_name");
        }
        if name != "default" && self.counters.contains_key(name) && !matches!(command, Delete { .. }) {
            return Err("wrong_kind");
        }
        let previous = self.registers.get(name).cloned();
        let text = match command.clone() {
            Set { text, .. } => Some(text),
            Append { text, .. } => Some(previous.clone().unwrap_or_default() + &text),
            CompareAndSet { text, .. } if text.len() > register::MAX_TEXT_BYTES => return Err("too_large"),
            CompareAndSet { expect, text, .. } if expect == previous => Some(text),
            CompareAndSet { .. } => return Err("compare_failed"),
            Delete { .. } => None,
        };
        if text.as_ref().is_some_and(|text| text.len() > register::MAX_TEXT_BYTES) {
            return Err("too_large");
        }
        match text.clone() {
            Some(text) => self.registers.insert(name.clone(), text),
            None => self.registers.remove(name),
        };
        self.changes += usize::from(text != previous);
        let told = |text: &Option<String>| text.clone().filter(|text| text.len() <= 1_024);
        Ok(json!({
            "previous": if matches!(command, Append { .. }) { None } else { told(&previous) },
            "previous_length": previous.map(|text| text.len()),
            "text": told(&text),
            "length": text.map(|text| text.len()),
        }))
    }

    /// Checks one outcome against the model.
    fn check(&mut self, replicas: &Replicas, sent: &Sent, revision: u64, outcome: Outcome) {
        let (key @ (session, sequence), acked, request) = sent;
        let ended = self.acked.entry(*session).or_default();
        if *sequence <= *ended {
            assert_eq!(outcome, Outcome { revision, result: DeltaResult::SequenceAcked });
            return;
        }
        if let Some((first, kept)) = self.kept.get(key) {
            let reused = Outcome { revision, result: DeltaResult::SequenceReused };
            assert_eq!(&outcome, if first == request { kept } else { &reused });
            return;
        }
        *ended = (*ended).max((*acked).min(sequence - 1));
        let ended = *ended;
        self.kept.retain(|(s, q), _| s != session || *q > ended);
        let found = as_json(replicas.registry(), service_of(request), &outcome.result);
        assert_eq!(found, self.apply(request).map_err(str::to_owned), "{request:?}");
        assert_eq!(outcome.revision, revision);
        self.kept.insert(*key, (request.clone(), outcome));
    }

    /// Compares the final state and the number of events with the model.
    fn check_state(&self, replicas: &Replicas) {
        let list = |service: &str, rows: &str, field: &str| {
            let mut found = BTreeMap::new();
            let mut after = String::new();
            loop {
                let page = replicas.query(service, "list", &format!("limit=2{after}")).unwrap();
                let page: Value = serde_json::from_str(&page).unwrap();
                for row in page[rows].as_array().unwrap() {
                    found.insert(row["name"].as_str().unwrap().to_owned(), row[field].clone());
                }
                match page["next"].as_str() {
                    Some(next) => after = format!("&after={next}"),
                    None => return json!(found),
                }
            }
        };
        assert_eq!(list("counter", "counters", "value"), json!(self.counters));
        assert_eq!(list("register", "registers", "text"), json!(self.registers));
        for name in ["a", "b", "c", "default"] {
            let get = |service| replicas.query(service, "get", &format!("name={name}")).ok();
            let counter = json!({"value": self.counters.get(name).unwrap_or(&0)}).to_string();
            let register = json!({"text": self.registers.get(name)}).to_string();
            assert_eq!(
                get("counter"),
                (name == "default" || !self.registers.contains_key(name)).then_some(counter)
            );
            assert_eq!(
                get("register"),
                (name == "default" || !self.counters.contains_key(name)).then_some(register)
            );
        }
        let (events, _) = replicas.reader().events((0, 0), usize::MAX, |_| true).unwrap().unwrap();
        assert_eq!(events.len(), self.changes, "one event per change");
    }
}

/// Session and sequence, acked, request.
type Sent = ((u64, u64), u64, Request);

fn service_of(request: &Request) -> &'static str {
    match request {
        Request::Counter(_) => "counter",
        Request::Register(_) => "register",
    }
}

fn command((key, acked, request): &Sent) -> Command {
    let body = match request {
        Request::Counter(command) => codec::encode(command),
        Request::Register(command) => codec::encode(command),
    };
    let command = Command::sessionless(service_of(request).to_owned(), body);
    Command { session: key.0, sequence: key.1, acked: *acked, ..command }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn services_agree_with_a_model(entries in vec((vec(step(), 1..9), prop::bool::weighted(0.15)), 1..40)) {
        let mut replicas = Replicas::new(registry());
        replicas.apply(0, &[open(), open()]);
        let mut model = Model::default();
        let mut history: Vec<Sent> = Vec::new();
        for (steps, flush) in entries {
            let first = history.len();
            for step in steps {
                match step {
                    Step::Send { session, sequence, acked, request } => {
                        history.push(((session, sequence), acked, request));
                    }
                    Step::Resend(which) if !history.is_empty() => history.push(which.get(&history).clone()),
                    Step::Resend(_) => {}
                }
            }
            let sent = &history[first..];
            let revision = replicas.reader().revision();
            let commands: Vec<_> = sent.iter().map(command).collect();
            let outcomes = replicas.apply(0, &commands);
            assert_eq!(outcomes.len(), sent.len());
            for ((sent, outcome), revision) in sent.iter().zip(outcomes).zip(revision + 1..) {
                model.check(&replicas, sent, revision, outcome);
            }
            if flush {
                replicas.reopen();
            }
        }
        model.check_state(&replicas);
    }
}
