//! Programs around an upgrade: one whose own service is named `locks`, and a running worker.

use std::path::Path;

use quorate::client::{Client, ReadLevel};
use quorate::{Context, Handle, QueryContext, Refusal, Registry, Server, Service, Table, Tables, View};
use quorate_harness::cli::quorate;
use quorate_harness::{PATIENCE, until};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::directory::unpack;

/// Counts how often a lock was taken. Its command and its table have names that ours have too.
struct OwnLocks;

const TAKEN: Table<String, u64> = Table::new("locks");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Command {
    Acquire { name: String },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Query {
    Show { name: String },
}

#[derive(Serialize, Deserialize)]
struct Taken {
    times: u64,
}

impl Service for OwnLocks {
    const NAME: &'static str = "locks";
    type Command = Command;
    type Reply = Taken;
    type Query = Query;
    type Answer = Taken;

    fn apply(&self, tables: &mut Tables, _: &mut Context, command: Command) -> Result<Taken, Refusal> {
        let Command::Acquire { name } = command;
        let times = tables.get(&TAKEN, &name).unwrap_or(0) + 1;
        tables.put(&TAKEN, &name, &times);
        Ok(Taken { times })
    }

    fn query(&self, view: &View, _: &QueryContext, Query::Show { name }: Query) -> Result<Taken, Refusal> {
        Ok(Taken { times: view.get(&TAKEN, &name).unwrap_or(0) })
    }
}

async fn start(data: &Path, shipped: Registry) -> (Handle, Client) {
    let registry = shipped.with(OwnLocks);
    // A process that another test is starting can briefly keep the directory's lock.
    let server = until("the server starts", async || {
        let bound = Server::builder("S1", data).services(registry.clone()).bind().await.expect("free ports");
        bound.start().await.map_err(|error| error.to_string())
    })
    .await;
    let client = Client::builder().servers([server.url()]).timeout(PATIENCE).build().expect("a client");
    (server, client)
}

async fn finalize(client: &Client) {
    let attempt = async || client.finalize_upgrade().await.map_err(|error| error.to_string());
    until("the upgrade is finalized", attempt).await;
}

async fn take(client: &Client) -> u64 {
    client.command::<Taken>("locks", "acquire", &json!({"name": "x"})).await.expect("a reply").times
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_users_service_named_locks_keeps_its_rows_and_its_url() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    unpack(dir.path());
    let (data, new) = (dir.path().join("data"), quorate::services::registry());
    let old = new.iter().filter(|service| !service.name().starts_with("quorate-")).cloned();
    let (server, client) = start(&data, old.fold(Registry::new(), Registry::with_shared)).await;
    finalize(&client).await;
    assert_eq!(take(&client).await, 1);
    server.shutdown(PATIENCE).await.expect("a clean stop");

    let (server, client) = start(&data, new).await;
    assert_eq!(take(&client).await, 2);
    let run = ["lock", "run", "x", "--servers", server.url(), "--", "true"];
    quorate(run).await.fails(1, "upgrade finalize");
    finalize(&client).await;
    quorate(run).await.expect(0);

    let _guard = client.lock("x").await.expect("our lock");
    assert_eq!(take(&client).await, 3);
    let show = async |service: &str| {
        let answer = client.query::<Value>(service, "show", &[("name", "x")], ReadLevel::Linearizable).await;
        answer.expect("an answer").data
    };
    assert_eq!(show("locks").await["times"], 3);
    assert_eq!(show("quorate-locks").await["held"], 1);
    server.shutdown(PATIENCE).await.expect("a clean stop");
}
