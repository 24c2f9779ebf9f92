//! Tests of the proposer on a node in memory.

use std::time::Duration;

use quorate_machine::SystemCommand;

use super::{Setup, start, start_with, tick, within};
use crate::error::{Attempt, Code};

#[tokio::test]
async fn commands_wait_during_a_transfer_of_leadership() {
    let node = start().await;
    let gate = node.parts.requests.admission.close().await;
    let sender = node.clone();
    let waiting = tokio::spawn(async move { sender.propose(tick(), within(30_000)).await });
    let error = node.propose(tick(), within(50)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::Timeout, Attempt::Unknown), "{error:?}");
    assert!(!waiting.is_finished());
    drop(gate);
    waiting.await.unwrap().unwrap();
    node.abandon().await;
}

#[tokio::test(start_paused = true)]
async fn the_uptime_stops_during_a_transfer_of_leadership() {
    let node = start().await;
    let finalize = SystemCommand::Finalize(node.state().registry().versions().clone());
    node.run_system(&finalize, within(30_000)).await.unwrap();
    let uptime = || node.state().read(|machine| machine.uptime()).unwrap();
    let before = uptime();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let gate = node.parts.requests.admission.close().await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    drop(gate);
    node.propose(tick(), within(30_000)).await.unwrap();
    let gained = uptime() - before;
    assert!((1_000..=1_300).contains(&gained), "{gained} ms");
    node.abandon().await;
}

#[tokio::test]
async fn a_primary_below_its_reserve_logs_ticks_and_finalizes() {
    let node = start_with(Setup { disk_reserve: u64::MAX, ..Setup::default() }).await;
    node.propose(tick(), within(30_000)).await.unwrap();
    let finalize = SystemCommand::Finalize(node.state().registry().versions().clone());
    node.run_system(&finalize, within(30_000)).await.unwrap();
    node.abandon().await;
}

#[tokio::test]
async fn a_server_that_shuts_down_sends_clients_to_another_server() {
    let node = start().await;
    node.drain();
    let error = node.propose(tick(), within(30_000)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::ShuttingDown, Attempt::NotApplied), "{error:?}");
    assert_eq!(error.primary.as_deref(), Some("http://S1"));
    node.abandon().await;
}
