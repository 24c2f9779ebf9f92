//! A majority loses committed entries, and one server still has them.

use quorate_cluster::error::Code;
use quorate_cluster::failure::FailureKind;
use quorate_cluster::node::{ReadLevel, StartError};
use quorate_storage::node_disk::DiskError;

use crate::support::{Cluster, PATIENCE, tally, within};

/// Two of three servers return to an earlier state of their disks and elect one of them. The third
/// server has applied the entries that they lost. It must not overwrite them, and must not answer
/// from a state that no other server has.
#[tokio::test(start_paused = true)]
async fn a_server_stops_when_a_new_primary_lacks_entries_that_it_has_applied() {
    let (cluster, [first, ..]) = Cluster::three_by_role().await;
    let any = cluster.node(&first);
    any.propose(tally::add("hits"), within(10_000)).await.unwrap();
    cluster.converge().await;
    let witness = cluster.others(&first).pop().unwrap();
    let losers: Vec<String> = cluster.names().into_iter().filter(|name| *name != witness).collect();
    for name in &losers {
        cluster.disk(name).keep_copy();
    }
    any.propose(tally::add("hits"), within(10_000)).await.unwrap();
    cluster.converge().await;
    let held = cluster.status(&witness);
    assert_eq!(tally::held(&cluster.node(&witness), "hits"), 2);
    drop(any);
    cluster.net.isolate(&witness);
    cluster.kill_each(&losers).await;
    for name in &losers {
        cluster.watch.exempt(name);
        cluster.disk(name).restore_copy();
        cluster.start(name).await;
    }
    let second = cluster.primary_among(&losers).await;
    let terms = [held.term, cluster.status(&second).term];
    let any = cluster.node(&second);
    any.propose(tally::add("other"), within(10_000)).await.unwrap();
    assert_eq!(
        tally::held(&any, "hits"),
        1,
        "the other servers must have lost the acknowledged add, or this test shows nothing"
    );
    let node = cluster.node(&witness);
    cluster.net.heal();
    let cause = tokio::time::timeout(PATIENCE, node.failed()).await.expect("the server does not fail");
    assert!(cause.cause.contains("may have been acknowledged"), "{cause}");
    for id in terms.map(|term| format!("entry {} of term {term}", held.last_log)) {
        assert!(cause.cause.contains(&id), "{id} is missing in {cause}");
    }
    assert!(cause.cause.ends_with(&format!("up to {}", held.revision)), "{cause}");
    for level in [ReadLevel::Linearizable, ReadLevel::Lease, ReadLevel::Stale { max_age: None }] {
        let error = node.read_point(level, within(2_000)).await.unwrap_err();
        assert_eq!(error.code, Code::Failed, "{error:?}");
    }
    assert!(node.state().read(|_| ()).is_err(), "the state can still be read");
    assert_eq!(cause.kind, FailureKind::OnlyCopy);
    // It does not start again, not even with --rejoin, because its disk still has the entries that
    // the others lost.
    drop(node);
    cluster.kill(&witness).await;
    for rejoin in [false, true] {
        match cluster.try_start_as(&witness, rejoin).await {
            Err(StartError::Disk(DiskError::OnlyCopy { cause, .. })) => {
                assert!(cause.contains("may have been acknowledged"), "{cause}");
            }
            other => panic!("it starts although it has the only copy: {:?}", other.err()),
        }
    }
    assert!(!cluster.disk(&witness).list("log").is_empty(), "its log stays in place");
    tally::await_commit(&any, tally::add("hits")).await;
}
