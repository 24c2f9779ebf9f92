//! Checks the service `redis` against a map of texts, which is what Redis clients expect. Commands
//! of `counter` and `register` change the same keys in between.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_machine::delta;
use quorate_machine::versions::{VERSION_6, Versions};
use quorate_service::codec;
use quorate_testing::Replicas;

use crate::redis::{Command, Condition, Reply, whole_number};
use crate::tests::{decoded, registry};
use crate::{counter, register};

#[derive(Debug, Clone)]
enum Step {
    Redis(Command),
    Counter(String, i64),
    Register(String, String),
}

fn step() -> impl Strategy<Value = Step> {
    let key = || "[ab]";
    let text = || prop_oneof!["-?[0-2]{0,2}", Just("x".to_owned()), Just(i64::MAX.to_string())];
    let condition = prop_oneof![
        3 => Just(Condition::Always),
        1 => Just(Condition::Absent),
        1 => Just(Condition::Present),
        2 => text().prop_map(Condition::Equal),
    ];
    prop_oneof![
        4 => (key(), text(), condition, any::<bool>())
            .prop_map(|(key, text, only_if, get)| Step::Redis(Command::Set { key, text, only_if, get })),
        3 => (key(), -2i64..3).prop_map(|(key, by)| Step::Redis(Command::Increase { key, by })),
        2 => (key(), text()).prop_map(|(key, text)| Step::Redis(Command::Append { key, text })),
        1 => vec(key(), 0..3).prop_map(|keys| Step::Redis(Command::Delete { keys })),
        1 => (key(), -1i64..2).prop_map(|(key, value)| Step::Counter(key, value)),
        1 => (key(), text()).prop_map(|(key, text)| Step::Register(key, text)),
    ]
}

#[derive(Default)]
struct Model {
    texts: BTreeMap<String, String>,
}

impl Model {
    /// Returns the expected reply, or `None` for a refusal.
    fn apply(&mut self, command: &Command) -> Option<Reply> {
        let number = |value: i64| Some(Reply::Number { value });
        match command {
            Command::Enable {} => Some(Reply::Done {}),
            Command::Set { key, text, only_if, get } => {
                let previous = self.texts.get(key).cloned();
                let holds = match only_if {
                    Condition::Always => true,
                    Condition::Absent => previous.is_none(),
                    Condition::Present => previous.is_some(),
                    Condition::Equal(wanted) => previous.as_ref() == Some(wanted),
                };
                if holds {
                    self.texts.insert(key.clone(), text.clone());
                }
                Some(match (get, holds) {
                    (true, _) => Reply::Previous { previous },
                    (false, true) => Reply::Done {},
                    (false, false) => Reply::NotSet {},
                })
            }
            Command::Increase { key, by } => {
                let text = self.texts.get(key).map_or("0", String::as_str);
                let sum = whole_number(text)?.checked_add(*by)?;
                self.texts.insert(key.clone(), sum.to_string());
                number(sum)
            }
            Command::Append { key, text } => {
                let whole = self.texts.entry(key.clone()).or_default();
                whole.push_str(text);
                number(whole.len() as i64)
            }
            Command::Delete { keys } => {
                number(keys.iter().filter(|key| self.texts.remove(*key).is_some()).count() as i64)
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn keys_behave_like_texts(steps in vec(step(), 1..60)) {
        // Only before version 7 can a name get both kinds.
        let versions = Versions { cluster: VERSION_6, ..registry().versions().clone() };
        let (mut replicas, mut model) = (Replicas::with_versions(registry(), &versions), Model::default());
        for step in steps {
            let (service, body) = match &step {
                Step::Redis(command) => ("redis", codec::encode(command)),
                Step::Counter(name, value) => {
                    ("counter", codec::encode(&counter::Command::Set { name: name.clone(), value: *value }))
                }
                Step::Register(name, text) => {
                    let (name, text) = (name.clone(), text.clone());
                    ("register", codec::encode(&register::Command::Set { name, text }))
                }
            };
            let outcome = replicas.apply(0, &[delta::Command::sessionless(service, body)]).remove(0);
            match &step {
                Step::Redis(command) => {
                    prop_assert_eq!(decoded::<Reply>(&outcome.result).ok(), model.apply(command), "{:?}", command);
                }
                Step::Counter(name, value) => {
                    model.texts.insert(name.clone(), value.to_string());
                }
                Step::Register(name, text) => {
                    // A counter wins over a register with the same name.
                    let counters = replicas.query("counter", "list", &format!("prefix={name}")).unwrap();
                    if !counters.contains("\"value\"") {
                        model.texts.insert(name.clone(), text.clone());
                    }
                }
            }
            for name in ["a", "b"] {
                let text = replicas.query("redis", "get", &format!("key={name}")).unwrap();
                let expected = serde_json::json!({ "text": model.texts.get(name) }).to_string();
                prop_assert_eq!(text, expected);
            }
            let keys = replicas.query("redis", "keys", "limit=2").unwrap();
            let expected: Vec<_> = model.texts.keys().collect();
            prop_assert_eq!(keys, serde_json::json!({ "keys": expected, "next": null }).to_string());
        }
    }
}
