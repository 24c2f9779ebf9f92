//! Compares the service `kv` with a map, also where a counter and a register share a name.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_testing::Replicas;
use serde_json::{Value, json};

use super::keys::Cluster;
use super::registry;
use crate::kv::Kv;

/// Here, the facade applies its commands itself.
fn cluster() -> Cluster {
    Cluster { replicas: Replicas::new(registry().with(Kv)), now: 0 }
}

#[derive(Debug, Clone)]
enum Step {
    Set(&'static str),
    /// `None` expects that the key is absent.
    SetIf(Option<&'static str>, &'static str),
    Delete,
    SetCounter(i64),
    SetRegister(&'static str),
}

fn step() -> impl Strategy<Value = Step> {
    let value = || prop::sample::select(vec!["0", "1", "01", "", "off"]);
    prop_oneof![
        1 => value().prop_map(Step::Set),
        4 => (option::of(value()), value()).prop_map(|(expected, value)| Step::SetIf(expected, value)),
        1 => Just(Step::Delete),
        1 => (0..2_i64).prop_map(Step::SetCounter),
        1 => value().prop_map(Step::SetRegister),
    ]
}

fn list(cluster: &Cluster, limit: u32) -> Vec<Value> {
    let mut rows = Vec::new();
    let mut after = String::new();
    loop {
        let page = cluster.get("kv", "list", &format!("limit={limit}&after={after}"));
        let keys = page["keys"].as_array().unwrap();
        assert!(keys.len() <= limit as usize);
        rows.extend(keys.iter().map(|row| json!([row["key"], row["value"]])));
        let Some(next) = page["next"].as_str() else { return rows };
        after = next.to_owned();
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn keys_behave_like_one_map(steps in vec((prop::sample::select(vec!["a", "b", "c", "d"]), step()), 1..40)) {
        let mut cluster = cluster();
        let mut model: BTreeMap<&str, String> = BTreeMap::new();
        for (key, step) in steps {
            match step {
                Step::Set(value) => {
                    cluster.post("kv/set", json!({"key": key, "value": value})).unwrap();
                    model.insert(key, value.to_owned());
                }
                Step::SetIf(expected, value) => {
                    let set = match expected {
                        Some(expected) => json!({"key": key, "value": value, "if_value": expected}),
                        None => json!({"key": key, "value": value, "if_absent": true}),
                    };
                    let holds = model.get(key).map(String::as_str) == expected;
                    prop_assert_eq!(cluster.post("kv/set", set).err(), (!holds).then(|| "compare_failed".to_owned()));
                    model.extend(holds.then(|| (key, value.to_owned())));
                }
                Step::Delete => {
                    let reply = cluster.post("kv/delete", json!({"key": key})).unwrap();
                    prop_assert_eq!(reply, json!({"changed": model.remove(key).is_some()}));
                }
                Step::SetCounter(value) => {
                    cluster.post("counter/set", json!({"name": key, "value": value})).unwrap();
                    model.insert(key, value.to_string());
                }
                Step::SetRegister(text) => {
                    cluster.post("register/set", json!({"name": key, "text": text})).unwrap();
                    let is_hidden = cluster.get("keys", "get", &format!("counter={key}"))["exists"] == true;
                    prop_assert_eq!(cluster.get("kv", "get", &format!("key={key}"))["shared"] == true, is_hidden);
                    model.extend((!is_hidden).then(|| (key, text.to_owned())));
                }
            }
            prop_assert_eq!(&cluster.get("kv", "get", &format!("key={key}"))["value"], &json!(model.get(key)));
            prop_assert_eq!(cluster.post("kv/get", json!({"key": key})).unwrap(), json!({"value": model.get(key)}));
            let rows = Vec::from_iter(model.iter().map(|row| json!(row)));
            prop_assert_eq!([list(&cluster, 1), list(&cluster, 2)], [rows.clone(), rows]);
        }
    }
}

#[test]
fn only_a_number_that_prints_the_same_becomes_a_counter() {
    let mut cluster = cluster();
    let mut is_counter = |value: Value| {
        cluster.post("kv/set", json!({"key": "k", "value": value})).unwrap();
        cluster.get("kv", "get", "key=k")["counter"] == true
    };
    for number in [0, -5, i64::MAX, i64::MIN] {
        assert!(is_counter(number.into()) && is_counter(number.to_string().into()));
    }
    for text in ["", "007", "+7", "-0", " 7", "7\n", "1.0", "9223372036854775808"] {
        assert!(!is_counter(text.into()), "{text:?}");
    }
}

#[test]
fn a_failed_condition_keeps_the_ttl_and_a_write_replaces_it() {
    let mut cluster = cluster();
    cluster.post("kv/set", json!({"key": "k", "value": 1, "ttl_ms": 500})).unwrap();
    cluster.post("kv/set", json!({"key": "k", "value": 3, "if_value": 2})).unwrap_err();
    assert_eq!(cluster.get("kv", "get", "key=k")["ttl_ms"], 500);
    cluster.post("kv/set", json!({"key": "k", "value": "x", "if_value": 1, "ttl_ms": 100})).unwrap();
    cluster.now = 100;
    cluster.tick();
    assert_eq!(cluster.get("kv", "get", "key=k"), json!({"key": "k", "value": null}));
}

#[test]
fn a_null_condition_is_not_taken_for_none() {
    let encode = |fields: Value| cluster().replicas.encode("kv", "set", &fields.to_string());
    assert!(encode(json!({"key": "k", "value": 1, "if_value": null})).is_err());
    assert!(encode(json!(crate::kv::Set::new("k", "x"))).is_ok());
}
