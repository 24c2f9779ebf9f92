//! `quorate call`, `quorate query` and other commands of the stock program, against a user's service.

use quorate::{Context, QueryContext, Refusal, Server, Service, Tables, View};
use quorate_harness::cli::quorate;
use quorate_harness::until;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// A service that the program does not know. It has no schemas, and replies with what it gets.
struct Echo;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    Send(Parcel),
    Ping,
}

#[derive(Default, Serialize, Deserialize)]
struct Parcel {
    name: String,
    weight: u64,
    #[serde(default)]
    tags: Vec<String>,
}

impl Service for Echo {
    const NAME: &'static str = "call";
    type Command = Request;
    type Reply = Parcel;
    type Query = Request;
    type Answer = Parcel;

    fn apply(&self, _: &mut Tables<'_>, _: &mut Context<'_>, request: Request) -> Result<Parcel, Refusal> {
        Ok(echo(request))
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, request: Request) -> Result<Parcel, Refusal> {
        Ok(echo(request))
    }
}

fn echo(request: Request) -> Parcel {
    match request {
        Request::Send(parcel) => parcel,
        Request::Ping => Parcel::default(),
    }
}

#[tokio::test]
async fn a_service_without_schemas_can_be_listed_and_called() {
    let dir = tempfile::tempdir().expect("a directory");
    let bound = Server::builder("S1", dir.path().join("S1")).service(Echo).bind().await.expect("free ports");
    bound.init_cluster().await.expect("a cluster");
    let server = bound.start().await.expect("S1 starts");
    until("S1 is ready", async || server.is_ready().then_some(()).ok_or_else(String::new)).await;
    let run = async |line: &str| {
        quorate(format!("{line} --servers {} --timeout 30s", server.url()).split(' ')).await
    };
    for (line, printed) in [
        ("call", "call\n"),
        ("call call", "send name=TEXT weight=INTEGER [tags=JSON]\nping\n"),
        ("query call", "send name=TEXT weight=INTEGER\nping\n"),
        (
            r#"call call send name=007 weight=18446744073709551615 tags=["a"]"#,
            "name: 007\nweight: 18446744073709551615\ntags: [\"a\"]\nrevision: ",
        ),
        (
            r#"call call send {"name":"a","weight":1} --json"#,
            r#"{"name":"a","weight":1,"tags":[],"revision":"#,
        ),
        ("call call ping", "name: \nweight: 0\n"),
        ("query call send name=a&b=+%20 weight=2 --read stale", "name: a&b=+%20\nweight: 2\n"),
    ] {
        let stdout = run(line).await.expect(0).stdout;
        assert!(stdout.starts_with(printed), "{line}: {stdout}");
    }
    let listed = run("call call --json").await.expect(0).json();
    assert_eq!(listed["commands"][0]["fields"][1]["types"], json!(["integer"]));
}

#[tokio::test]
async fn a_cluster_without_locks_reserves_no_stop() {
    let dir = tempfile::tempdir().expect("a directory");
    let builder = |name: &str| Server::builder(name, dir.path().join(name)).service(Echo);
    let bound = builder("S1").bind().await.expect("free ports");
    bound.init_cluster().await.expect("a cluster");
    let first = bound.start().await.expect("S1 starts");
    let run = async |line: &str| quorate(format!("{line} --servers {}", first.url()).split(' ')).await.ok();
    let join = async |name: &str| {
        let bound = builder(name).join([first.peer()]).bind().await.expect("free ports");
        let server = bound.start().await.expect("it joins");
        until("it votes", async || run(&format!("cluster promote {name}")).await).await;
        server
    };
    let _others = [join("S2").await, join("S3").await];
    until("S3 may stop", async || run("cluster safe-to-stop S3").await).await;
    let reserve = format!("cluster safe-to-stop S3 --reserve --wait 1h --servers {}", first.url());
    let answer = quorate(reserve.split(' ')).await.expect(1);
    assert!(answer.stdout.contains("cannot store the permit"), "{}", answer.text());
}
