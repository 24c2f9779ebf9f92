//! A `quorate` process with pid 1, as in a container. It must reap orphans, and still learn how its
//! own children ended.

use std::fs;
use std::process::Command;

use quorate_harness::process::kill;
use quorate_harness::{Cluster, Port, Process, Signal, cli, ensure, program, until};
use serde_json::json;

use crate::jobs::jobs;

/// `quorate` with pid 1 in its own pid namespace.
struct Init(Process);

/// Returns the children of `parent` with their states.
fn children(parent: u32) -> Vec<(u32, char)> {
    let stats = fs::read_dir("/proc").expect("/proc").flatten();
    let stats = stats.filter_map(|entry| fs::read_to_string(entry.path().join("stat")).ok());
    let of = |stat: String| {
        let pid = stat.split_whitespace().next()?.parse().ok()?;
        let mut rest = stat.rsplit_once(')')?.1.split_whitespace();
        let (state, of) = (rest.next()?.chars().next()?, rest.next()?.parse::<u32>().ok()?);
        (of == parent).then_some((pid, state))
    };
    stats.filter_map(of).collect()
}

impl Init {
    fn start(words: &[&str]) -> Self {
        let mut command = cli::command("unshare");
        command.args(["--pid", "--fork", "--kill-child"]).arg(program()).args(words);
        Self(Process::spawn("init", command))
    }

    /// The process id outside of the namespace.
    async fn pid(&self) -> u32 {
        let first = async || children(self.0.pid()).first().map(|(pid, _)| *pid).ok_or("none yet".to_owned());
        until("the process runs", first).await
    }

    async fn reaps_all(&self) {
        let pid = self.pid().await;
        let reaped = async || ensure(children(pid).iter().all(|(_, state)| *state != 'Z'), children(pid));
        until("there are no zombies", reaped).await;
    }

    async fn terminate(&self, signal: Signal) {
        assert!(kill(signal, self.pid().await));
        self.0.finish().await.expect(0);
    }
}

#[tokio::test]
#[ignore = "needs root, for namespaces"]
async fn a_worker_with_pid_1_reaps_the_orphans_of_its_commands() {
    let cluster = Cluster::start(1).await;
    let mut ids = Vec::new();
    for n in 0..20 {
        let words = ["submit", "--queue", "q", "--attempts", "1", &n.to_string()];
        ids.push(jobs(&cluster, &words).await.expect(0).stdout.trim().to_owned());
    }
    let servers = cluster.urls().join(",");
    // Each command leaves two orphans: the watchdog ends one, and the other one outlives it.
    // Every fifth job fails.
    let script = "sleep 600 & setsid sleep 0.2 & read n; [ $((n % 5)) != 0 ] || exit 7; echo $n";
    let words = ["jobs", "work", "--queue", "q", "--name", "W1", "--servers", &servers, "--linger", "50ms"];
    let worker = Init::start(&[&words[..], &["--", "sh", "-c", script]].concat());
    let state = async |id: &str| jobs(&cluster, &["status", id, "--json"]).await.expect(0).json();
    for (n, id) in ids.iter().enumerate() {
        let ended = until(&format!("job {id} has ended"), async || {
            let job = state(id).await;
            ensure(job["state"] == "done" || job["state"] == "dead", &job).map(|()| job)
        })
        .await;
        let wanted = if n % 5 == 0 { "dead" } else { "done" };
        assert_eq!(ended["state"], json!(wanted), "{ended}");
    }
    let dead = jobs(&cluster, &["result", &ids[0]]).await.expect(1);
    assert!(dead.stderr.contains("exit status: 7"), "the exit code is missing: {dead:?}");
    worker.reaps_all().await;
    worker.terminate(Signal::TERM).await;
}

#[tokio::test]
#[ignore = "needs root, for namespaces"]
async fn a_detector_with_pid_1_reaps_orphans_and_notices_the_end_of_its_server() {
    let cluster = Cluster::start(1).await;
    let (server, port) = (cluster.server("S1"), Port::reserve().address());
    cluster.kill9("S1");
    let identity = server.identity();
    let mut words =
        vec!["lfd", "--name", "LFD1", "--listen", &port, "--gfd", "127.0.0.1:1", "--restart", "always"];
    words.extend(["--", "server"]);
    words.extend(identity.iter().map(String::as_str));
    let detector = Init::start(&words);
    let shown = async || cluster.http.json(&format!("http://{port}/v1/lfd")).await;
    let launched = async |after: u64| {
        until("the server is launched", async || {
            let shown = shown().await?;
            let incarnation = shown["server"]["incarnation"].as_u64().unwrap_or(0);
            ensure(shown["server"]["state"] == "alive" && incarnation > after, shown).map(|()| incarnation)
        })
        .await
    };
    let first = launched(0).await;
    let pid = detector.pid().await;
    // Create an orphan in the namespace, and kill the server.
    let target = pid.to_string();
    let orphan = ["--target", &target, "--pid", "sh", "-c", "(sleep 0.1 & sleep 0.1 &)"];
    let entered = Command::new("nsenter").args(orphan).status().expect("nsenter can be run");
    assert!(entered.success(), "{entered}");
    for (child, _) in children(pid) {
        let name = fs::read_to_string(format!("/proc/{child}/comm")).unwrap_or_default();
        if name.trim() == "quorate" {
            assert!(kill(Signal::KILL, child));
        }
    }
    launched(first).await;
    detector.reaps_all().await;
    detector.terminate(Signal::QUIT).await;
}
