//! Recovers a cluster from its last server, with the commands that `quorate recover` prints.

use std::fs;

use quorate_harness::http::Keys;
use quorate_harness::{Cluster, Setup, ensure, ok, step};

use crate::common::{bare, compare_replicas};
use crate::operator::{as_server, refused, sh, shell};

const LOST: [&str; 2] = ["S1", "S2"];

pub(crate) async fn run() {
    for secured in [false, true] {
        step!("Lose S1 and S2 under load, {} TLS", if secured { "with" } else { "without" });
        let mut cluster = Cluster::new(Setup { secured, ..bare(3) }).await;
        for n in 1..=3 {
            cluster.server_mut(&format!("S{n}")).data = format!("d{n}").into();
        }
        cluster.launch().await;
        let seen = lose_majority(&cluster).await;
        let apply = practise(&cluster).await;
        recover(&mut cluster, &apply).await;
        assert!(count(&cluster).await.expect("the register") >= seen, "S3 had counted to {seen}");
        ok!("the cluster continues from the state that the plan promised");
        return_of_the_lost(&mut cluster).await;
        cluster.names().iter().for_each(|name| cluster.wipe(name));
    }
}

/// The command in `output` that begins with `quorate WORDS`.
fn printed(output: &str, words: &str) -> String {
    let begin = format!("  quorate {words} ");
    let line = output.lines().find(|line| line.starts_with(&begin));
    line.unwrap_or_else(|| panic!("`{begin}` is not in\n{output}")).to_owned()
}

/// How far the client has counted, as S3 knows it.
async fn count(cluster: &Cluster) -> Result<u64, String> {
    let reply =
        cluster.http.json(&format!("{}/v1/register/get?name=load&read=stale", cluster.url("S3"))).await?;
    let count = reply["text"].as_str().and_then(|text| text.strip_prefix("count_")?.parse().ok());
    count.ok_or_else(|| reply.to_string())
}

async fn lose_majority(cluster: &Cluster) -> u64 {
    cluster.cli("recover plan").await.says("No recovery is needed");
    let _client =
        cluster.spawn("client", &["client", "loop", "--every=20ms", "--text=count_", "--name=load"]);
    cluster.until("S3 has five writes", async || count(cluster).await.and_then(|n| ensure(n >= 5, n))).await;
    LOST.iter().for_each(|name| cluster.kill9(name));
    let seen = count(cluster).await.expect("a stale read");
    cluster.cli("recover plan").await.says("Recover S3");
    refused("is in use", sh("quorate recover plan d3").await);
    cluster.kill9("S3");
    seen
}

/// Returns the command that the plan advises.
async fn practise(cluster: &Cluster) -> String {
    step!("Plan and practise");
    let checksums = async || sh("find d3 -type f -exec sha256sum {} + | sort").await.expect(0);
    let before = checksums().await;
    let plan = sh("mkdir -p lost; mv d1 d2 lost; quorate recover plan d1 d2 d3").await.expect(0).stdout;
    print!("{plan}");
    let apply = async |flags| sh(&format!("quorate recover apply --data d3 {flags}")).await;
    apply("--drill").await.expect(0).says("The drill passed");
    refused("--accept-loss", apply("--destroyed S1,S2").await);
    refused("a majority of the voters remains", apply("--destroyed S1 --accept-loss").await);
    sh("mv lost/* .").await.expect(0);
    cluster.start_server("S1");
    cluster.until("S1 answers", async || cluster.http.ok(&(cluster.url("S1") + "/healthz")).await).await;
    let advice = printed(&plan, "recover apply");
    refused("still answers", sh(&advice).await);
    cluster.kill9("S1");
    assert_eq!(checksums().await, before, "d3 has changed before the recovery");
    advice
}

async fn recover(cluster: &mut Cluster, apply: &str) {
    step!("Follow the printed commands");
    let plan = sh("quorate recover plan d3 --json").await.expect(0).json();
    let steps = sh(apply).await.expect(0).stdout;
    print!("{steps}");
    cluster.server("S3").start(shell(&[], &format!("exec {}", printed(&steps, "server"))));
    // The old token stays valid.
    if let Some(old) = cluster.keys.clone() {
        cluster.use_keys(Keys { ca: fs::read_to_string("d3/ca.pem").expect("the new CA"), ..old });
    }
    cluster.wait_ready("S3").await;
    if cluster.setup.secured {
        sh(&printed(&steps, "login")).await.expect(0);
    }
    sh(&printed(&steps, "recover verify")).await.expect(0);
    let taken = cluster.own_status("S3").await.expect("a status").predecessor.expect("a predecessor");
    assert_eq!(plan["survivor"]["revision"], taken.revision);
    assert_eq!(plan["survivor"]["state_hash"], taken.state_hash);
}

async fn return_of_the_lost(cluster: &mut Cluster) {
    step!("Switch the old servers on again");
    let old = LOST.map(|name| cluster.server(name));
    old.iter().for_each(|server| server.serve("", &[]));
    for server in old {
        refused("has replaced its cluster", server.finish().await);
        refused("start this server with --join", as_server(server, &["server", "--rejoin"]).await);
    }
    refused("is out of date", sh("quorate recover apply --data d1 --destroyed S2 --accept-loss").await);
    sh("quorate doctor --offline d1").await.says("[fenced]");
    sh("rm -rf copy; cp -a d1 copy; quorate doctor --offline d1 copy").await.says("[mixed_identities]");

    step!("Let them join with empty directories");
    if cluster.setup.secured {
        cluster.make_join_token().await;
    }
    for name in LOST {
        cluster.wipe(name);
        cluster.restart(name).await;
        cluster.soon(&format!("cluster promote {name}")).await;
    }
    compare_replicas(cluster).await;
    cluster.kill9("S3");
    cluster.cli("client add 1").await.expect(0);
    ok!("the new cluster survives the loss of the survivor");
}
