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

fn cluster() -> Cluster {
    Cluster { replicas: Replicas::new(registry()), now: 0 }
}

#[derive(Debug, Clone)]
enum Step {
    Set(&'static str),
    /// `None` expects that the key is absent.
    SetIf(Option<&'static str>, &'static str),
    Delete,
    SetCounter,
    SetRegister(&'static str),
}

fn step() -> impl Strategy<Value = Step> {
    let value = || prop::sample::select(vec!["0", "1", "01", "", "off"]);
    prop_oneof![
        1 => value().prop_map(Step::Set),
        4 => (option::of(value()), value()).prop_map(|(expected, value)| Step::SetIf(expected, value)),
        1 => Just(Step::Delete),
        1 => Just(Step::SetCounter),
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
    fn keys_behave_like_one_map(steps in vec((prop::sample::select(vec!["a", "b", "c", "default"]), step()), 1..40)) {
        let mut cluster = cluster();
        let mut model: BTreeMap<&str, String> = BTreeMap::new();
        for (key, step) in steps {
            let before = cluster.get("kv", "get", &format!("key={key}"));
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
                    prop_assert_eq!(reply, json!({"changed": model.remove(key).is_some(), "mod_revision": 0}));
                }
                Step::SetCounter | Step::SetRegister(_) => {
                    let (path, fields, text) = match step {
                        Step::SetRegister(text) => ("register/set", json!({"name": key, "text": text}), text.to_owned()),
                        _ => ("counter/set", json!({"name": key, "value": 1}), "1".to_owned()),
                    };
                    let was_counter = before["counter"] == true;
                    let changes_kind = model.contains_key(key) && was_counter != (path == "counter/set");
                    let refusal = (changes_kind && key != "default").then(|| "wrong_kind".to_owned());
                    prop_assert_eq!(&cluster.post(path, fields).err(), &refusal);
                    let is_hidden = changes_kind && was_counter;
                    model.extend((refusal.is_none() && !is_hidden).then_some((key, text)));
                }
            }
            let after = cluster.get("kv", "get", &format!("key={key}"));
            prop_assert_eq!(&after["value"], &json!(model.get(key)));
            prop_assert!(after["value"] == before["value"] || after["mod_revision"] != before["mod_revision"]);
            let read = json!({"value": model.get(key), "mod_revision": after["mod_revision"]});
            prop_assert_eq!(cluster.post("kv/get", json!({"key": key})).unwrap(), read);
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
    assert_eq!(cluster.get("kv", "get", "key=k"), json!({"key": "k", "value": null, "mod_revision": 0}));
}

#[test]
fn a_null_condition_is_not_taken_for_none() {
    let encode = |fields: Value| cluster().replicas.encode("kv", "set", &fields.to_string());
    assert!(encode(json!({"key": "k", "value": 1, "if_value": null})).is_err());
    assert!(encode(json!(crate::kv::Set::new("k", "x"))).is_ok());
}
