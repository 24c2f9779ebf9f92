//! Compares transactions on counters that expire with a model, in which expiry is immediate.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_service::Millis;
use serde_json::{Value, json};

use super::keys::Cluster;

type Name = &'static str;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Set { value: i64, ttl: Option<Millis> },
    Add { amount: i64, max: i64, ttl: Option<Millis> },
    Delete,
    Expire(Millis),
    Persist,
}

#[derive(Debug, Clone)]
enum Step {
    Wait(Millis),
    Tick,
    /// `add` of the service `counter`.
    PlainAdd(Name),
    Transaction {
        if_exists: Name,
        lists: [Vec<(Name, Operation)>; 2],
        continues: bool,
    },
}

/// The value and the deadline of each counter.
#[derive(Clone, Default)]
struct Model(BTreeMap<Name, (i64, Option<Millis>)>);

impl Model {
    /// Returns the code of a refusal.
    fn apply(&mut self, now: Millis, name: Name, operation: Operation) -> Result<(), &'static str> {
        let (old, after) = (self.0.get(name).copied(), |ttl: Option<Millis>| ttl.map(|ttl| now + ttl));
        let new = match (operation, old) {
            (Operation::Delete, _) => {
                self.0.remove(name);
                return Ok(());
            }
            (Operation::Set { value, ttl }, _) => (value, after(ttl)),
            (Operation::Add { amount, max, ttl }, _) => match old.unwrap_or_default() {
                (value, _) if value + amount > max => return Err("out_of_bounds"),
                (value, deadline) => (value + amount, deadline.or(after(ttl))),
            },
            (Operation::Expire(_) | Operation::Persist, None) => return Err("not_found"),
            (Operation::Expire(ttl), Some((value, _))) => (value, Some(now + ttl)),
            (Operation::Persist, Some((value, _))) => (value, None),
        };
        self.0.insert(name, new);
        Ok(())
    }
}

fn to_json(list: &[(Name, Operation)]) -> Vec<Value> {
    let one = |(name, operation): &(Name, Operation)| match *operation {
        Operation::Set { value, ttl } => json!({"set": {"counter": name, "value": value, "ttl_ms": ttl}}),
        Operation::Add { amount, max, ttl } => {
            json!({"add": {"counter": name, "amount": amount, "max": max, "ttl_ms": ttl}})
        }
        Operation::Delete => json!({"delete": {"counter": name}}),
        Operation::Expire(ttl) => json!({"expire": {"counter": name, "ttl_ms": ttl}}),
        Operation::Persist => json!({"persist": {"counter": name}}),
    };
    list.iter().map(one).collect()
}

fn step() -> impl Strategy<Value = Step> {
    let (name, ttl) = (|| prop::sample::select(vec!["a", "b", "c"]), || 1..20_u64);
    let list = || {
        let operation = prop_oneof![
            2 => (0..4_i64, option::of(ttl())).prop_map(|(value, ttl)| Operation::Set { value, ttl }),
            3 => (0..3_i64, 2..9_i64, option::of(ttl()))
                .prop_map(|(amount, max, ttl)| Operation::Add { amount, max, ttl }),
            1 => Just(Operation::Delete),
            1 => ttl().prop_map(Operation::Expire),
            1 => Just(Operation::Persist),
        ];
        vec((name(), operation), 0..5)
    };
    prop_oneof![
        2 => (1..10_u64).prop_map(Step::Wait),
        1 => Just(Step::Tick),
        1 => name().prop_map(Step::PlainAdd),
        4 => (name(), [list(), list()], any::<bool>())
            .prop_map(|(if_exists, lists, continues)| Step::Transaction { if_exists, lists, continues }),
    ]
}

/// Runs a step on both, and compares them.
fn run(cluster: &mut Cluster, model: &mut Model, step: &Step) {
    let now = cluster.now;
    model.0.retain(|_, (_, deadline)| deadline.is_none_or(|deadline| deadline > now));
    match step {
        Step::Wait(time) => {
            cluster.now += time;
            // The cluster learns of the time only with its next entry.
            return;
        }
        Step::Tick => {
            cluster.tick();
            assert_eq!(cluster.rows("counter", "counters").len(), model.0.len());
            assert!(cluster.next_deadline().is_none_or(|next| next > now), "the tick has left work");
        }
        Step::PlainAdd(name) => {
            cluster.post("counter/add", json!({"name": name, "amount": 1})).unwrap();
            model.0.entry(*name).or_default().0 += 1;
        }
        Step::Transaction { if_exists, lists: [then, otherwise], continues } => {
            let fields = json!({
                "if": [{"exists": {"counter": if_exists}}],
                "then": to_json(then),
                "else": to_json(otherwise),
                "on_error": if *continues { "continue" } else { "abort" },
            });
            let (mut draft, succeeded) = (model.clone(), model.0.contains_key(if_exists));
            let list = if succeeded { then } else { otherwise };
            let errors: Vec<_> =
                list.iter().map(|(name, operation)| draft.apply(now, name, *operation).err()).collect();
            let reply = cluster.post("keys/transaction", fields);
            if let Some(code) = errors.iter().flatten().next().filter(|_| !continues) {
                assert_eq!(reply, Err(code.to_string()));
            } else {
                let reply = reply.unwrap();
                let results = reply["results"].as_array().unwrap();
                assert_eq!(reply["succeeded"], succeeded);
                assert_eq!(Vec::from_iter(results.iter().map(|result| result["error"].as_str())), errors);
                *model = draft;
            }
        }
    }
    let rows: Vec<_> =
        model.0.iter().map(|(name, (value, _))| json!({"name": name, "value": value})).collect();
    assert_eq!(cluster.get("counter", "list", "")["counters"], json!(rows));
    for (name, (_, deadline)) in &model.0 {
        let next = cluster.next_deadline().unwrap_or(Millis::MAX);
        assert!(deadline.is_none_or(|deadline| next <= deadline), "no tick is due for {name}");
        assert_eq!(cluster.get("keys", "ttl", &format!("counter={name}"))["deadline"], json!(deadline));
    }
}

/// The counters in a list, and its revision.
fn list(cluster: &Cluster) -> (BTreeMap<String, Value>, u64) {
    let page = cluster.get("counter", "list", "");
    let rows = page["counters"].as_array().unwrap().iter();
    let rows = rows.map(|row| (row["name"].as_str().unwrap().to_owned(), row["value"].clone()));
    (rows.collect(), cluster.replicas.reader().revision())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(1),
        ..Default::default()
    })]

    #[test]
    fn transactions_and_expiry_agree_with_a_model(steps in vec(step(), 1..60)) {
        let (mut cluster, mut model) = (Cluster::new(), Model::default());
        let mut lists = Vec::new();
        for step in steps.iter().chain([&Step::Tick]) {
            lists.push(list(&cluster));
            run(&mut cluster, &mut model, step);
        }
        // Each list and the events after it give the last list.
        for (mut copy, revision) in lists {
            for event in cluster.events_after(revision) {
                let name = event["name"].as_str().unwrap().to_owned();
                match event.get("deleted") {
                    Some(_) => copy.remove(&name),
                    None => copy.insert(name, event["value"].clone()),
                };
            }
            assert_eq!(copy, list(&cluster).0, "from revision {revision}");
        }
    }
}
