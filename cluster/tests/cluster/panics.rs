//! A panic in a service fails one command. After one in a log subscriber, the server never continues
//! half broken.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_cluster::error::Attempt;
use quorate_machine::delta::{Command, DeltaResult};
use quorate_service::Service as _;
use quorate_service::codec;
use tokio::time::timeout;

use crate::support::client::Client;
use crate::support::tally::{self, Tally, TallyCommand};
use crate::support::{Cluster, Options, PATIENCE, within};

#[tokio::test(start_paused = true)]
async fn a_panic_in_a_service_refuses_only_its_command() {
    let cluster = Cluster::start_three().await;
    cluster.finalize().await;
    let command = Command::sessionless(Tally::NAME, codec::encode(&TallyCommand::Panic));
    for node in cluster.nodes.all() {
        let outcome = node.propose(command.clone(), within(5_000)).await.expect("an outcome");
        assert!(matches!(&outcome.result, DeltaResult::Refused(it) if it.code == "panicked"), "{outcome:?}");
    }
    Client::open(&cluster.nodes, "after").await.add().await;
    for node in cluster.nodes.all() {
        assert!(timeout(PATIENCE, node.failed()).await.is_err(), "{} has stopped", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn before_version_7_a_panic_in_a_service_stops_the_server_with_the_cause() {
    let cluster = Cluster::single(Options::default()).await;
    let node = cluster.primary_node().await;
    // To show the name of this command's author, a page of the log reads the state.
    let mut authored = tally::add("hits");
    authored.author.principal = 1;
    node.propose(authored, within(5_000)).await.expect("an outcome");
    let command = Command::sessionless(Tally::NAME, codec::encode(&TallyCommand::Panic));
    let error = node.propose(command, within(5_000)).await.expect_err("the command has no outcome");
    assert_eq!(error.attempt, Attempt::Unknown, "{error:?}");
    let cause = timeout(PATIENCE, node.failed()).await.expect("the server fails");
    assert!(
        cause.cause.contains("the service tally panicked at revision")
            && cause.cause.contains("a bug in the tally"),
        "{cause}"
    );
    let error = node.log_page(1, 100, |_| true).await.expect_err("the state is unusable");
    assert!(!error.detail.contains("a bug in the tally"), "{error}");
}

/// The writer of a subscriber that panics when it logs the failure.
struct Broken;

impl io::Write for Broken {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        assert!(!String::from_utf8_lossy(line).contains("server failed"), "the log cannot be written");
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_server_stops_even_if_logging_panics() {
    let cluster = Cluster::single(Options::default()).await;
    let node = cluster.primary_node().await;
    let subscriber = tracing_subscriber::fmt().with_writer(|| Broken).finish();
    let failing = catch_unwind(AssertUnwindSafe(|| {
        tracing::subscriber::with_default(subscriber, || node.fail("a cause"));
    }));
    assert!(failing.is_err(), "the failure was not logged");
    assert_eq!(timeout(PATIENCE, node.failed()).await.expect("the server fails").cause, "a cause");
}
