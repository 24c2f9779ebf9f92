//! A command with several fences runs only while all of them are held, in whichever place they stand.

use quorate_machine::delta::Command;
use quorate_machine::envelope;
use quorate_service::{Service as _, codec};

use super::locks_support::{Cluster, claim};
use super::reply_in;
use crate::counter::{self, Counter};
use crate::locks;

/// An add with these fences, in each kind of envelope.
fn adds(fences: &[u64], key: &str) -> [Command; 3] {
    let add = counter::Command::Add { name: "n".to_owned(), amount: 1 };
    let batch = [Command::sessionless(Counter::NAME, codec::encode(&add))];
    [
        envelope::fenced(batch[0].clone(), fences),
        envelope::atomic(&batch, fences),
        envelope::idempotent(&batch, fences, key),
    ]
}

#[test]
fn each_lost_fence_refuses_the_command() {
    for count in [2, 3, 16] {
        for lost in 0..count {
            let mut cluster = Cluster::new();
            let lease = cluster.lease(60_000);
            let acquire = |place: usize| cluster.acquire(claim(&place.to_string(), lease)).unwrap().unwrap();
            let fences = Vec::from_iter((0..count).map(acquire));
            for add in adds(&fences, "held") {
                reply_in(&cluster.apply(add)).unwrap();
            }

            cluster.send(&locks::Command::Release { name: lost.to_string(), token: fences[lost] }).unwrap();
            for add in adds(&fences, "lost") {
                let result = cluster.apply(add);
                assert_eq!(reply_in(&result).unwrap_err(), "fenced", "fence {lost} of {count}");
            }
            let answer = cluster.replicas.query(Counter::NAME, "get", "name=n").unwrap();
            assert_eq!(answer.parse::<serde_json::Value>().unwrap()["value"], 3);
        }
    }
}
