//! Tests of the proposer on a node in memory.

use std::time::Duration;

use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, DeltaResult};

use super::{Single, tick, within};
use crate::error::{Attempt, Code};

#[tokio::test]
async fn commands_wait_during_a_transfer_of_leadership() {
    let single = Single::start().await;
    let gate = single.node.parts.admission.close().await;
    let node = single.node.clone();
    let waiting = tokio::spawn(async move { node.propose(tick(), within(30_000)).await });
    let error = single.node.propose(tick(), within(50)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::Timeout, Attempt::Unknown), "{error:?}");
    assert!(!waiting.is_finished());
    drop(gate);
    waiting.await.unwrap().unwrap();
    single.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_uptime_stops_during_a_transfer_of_leadership() {
    let single = Single::start().await;
    let node = &single.node;
    let finalize = SystemCommand::Finalize(node.state().registry().versions().clone());
    node.run_system(&finalize, within(30_000)).await.unwrap();
    let uptime = || node.state().read(|machine| machine.uptime()).unwrap();
    let before = uptime();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let gate = node.parts.admission.close().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    drop(gate);
    node.propose(tick(), within(30_000)).await.unwrap();
    let gained = uptime() - before;
    assert!((1_000..=1_300).contains(&gained), "{gained} ms");
    single.end().await;
}

#[tokio::test]
async fn an_unsupported_command_fails_alone_and_the_others_are_applied() {
    let single = Single::start().await;
    let unknown = || Command::sessionless("tomorrow", vec![1]);
    let commands = vec![unknown(), tick(), unknown(), tick()];
    let outcomes = single.node.parts.proposer.propose_forwarded(commands, within(30_000)).await.unwrap();
    let known: Vec<bool> =
        outcomes.iter().map(|outcome| !matches!(outcome.result, DeltaResult::Unsupported(_))).collect();
    assert_eq!(known, [false, true, false, true]);
    assert_eq!(outcomes[3].revision, outcomes[1].revision + 1, "unsupported commands are not logged");
    single.end().await;
}

#[tokio::test]
async fn a_primary_below_its_reserve_logs_ticks_and_does_not_finalize() {
    let single = Single::start_with_reserve(u64::MAX).await;
    single.node.propose(tick(), within(30_000)).await.unwrap();
    let finalize = SystemCommand::Finalize(single.node.state().registry().versions().clone());
    let error = single.node.run_system(&finalize, within(30_000)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::DiskFull, Attempt::NotApplied), "{error:?}");
    single.end().await;
}

#[tokio::test]
async fn a_server_that_shuts_down_sends_clients_to_another_server() {
    let single = Single::start().await;
    single.node.drain();
    let error = single.node.propose(tick(), within(30_000)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::ShuttingDown, Attempt::NotApplied), "{error:?}");
    assert_eq!(error.primary.as_deref(), Some("http://S1"));
    single.end().await;
}
