//! A cluster of separate processes moves to nodes, one machine at a time.

use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::machine::{Machine, named};
use crate::support::cli::{quorate, quorate_command};
use crate::support::http::{Http, Keys};
use crate::support::process::Port;
use crate::support::until;

const ALL: [&str; 3] = ["S1", "S2", "S3"];

/// A separate detector or manager. Dropping it kills the process.
struct Separate(Child);

impl Separate {
    /// Runs `quorate` with the words of `line` and then those of `more`.
    fn start(line: &str, more: &[String]) -> Self {
        let mut command = quorate_command();
        command.args(line.split(' ')).args(more).stdout(Stdio::null()).stderr(Stdio::null());
        Self(command.spawn().expect("quorate can be run"))
    }

    async fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("a signal");
        until("it has ended", async || self.0.try_wait().expect("its state").ok_or(String::new())).await;
    }
}

impl Drop for Separate {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn server_flags(machine: &Machine) -> Vec<String> {
    vec![
        format!("--name={}", machine.name),
        format!("--listen={}", machine.ports[0].address()),
        format!("--peer-listen={}", machine.peer()),
        "--data".to_owned(),
        machine.data.display().to_string(),
    ]
}

async fn moves(secured: bool) {
    let mut machines = ALL.map(Machine::new);
    let first = &machines[0];
    let (gfd, rm) = (Port::reserve(), Port::reserve());
    let init = ["cluster", "init"].into_iter().chain(secured.then_some("--tls")).map(str::to_owned);
    quorate(init.chain(server_flags(first))).await.expect(0);
    let http = if secured { Http::with_keys(&Keys::read(&first.data)) } else { Http::new() };
    let scheme = if secured { "https" } else { "http" };
    let urls = machines.each_ref().map(|machine| format!("{scheme}://{}", machine.ports[0].address()));
    let until_settled = async |url: &str| {
        until("the cluster is settled", async || {
            let status = http.json(&format!("{url}/v1/cluster")).await?;
            (status["settled"] == true).then_some(()).ok_or(status.to_string())
        })
        .await;
    };
    let post = async |url: String, body| {
        let reply = until("the server answers", async || http.post(&url, &body).await?.if_final()).await;
        assert_eq!(reply.status, 200, "{}", reply.body);
        reply.json()
    };

    let identity = ["--identity".to_owned(), first.data.display().to_string()];
    let gfd_process = Separate::start(&format!("gfd --listen {}", gfd.address()), &identity);
    let rm_process =
        Separate::start(&format!("rm --listen {} --gfd {}", rm.address(), gfd.address()), &identity);
    let token = first.data.with_file_name("join.token");
    let lfd = |machine: &Machine| {
        let (name, listen) = (machine.name, machine.ports[2].address());
        let line = format!("lfd --name L{name} --listen {listen} --gfd {} -- server", gfd.address());
        let mut flags = server_flags(machine);
        flags.push(format!("--join={}", first.peer()));
        flags.extend(secured.then(|| format!("--token-file={}", token.display())));
        Separate::start(&line, &flags)
    };
    let mut lfds = vec![lfd(first)];
    let added = post(format!("{}/v1/counter/add", urls[0]), json!({"name": "n", "amount": 7})).await;
    let mut access = vec![format!("--servers={}", urls[0])];
    if secured {
        access.push(format!("--ca={}", first.data.join("ca.pem").display()));
        access.push(format!("--token-file={}", first.data.join("admin.token").display()));
    }
    let admin = async |line: &str| quorate(line.split(' ').chain(access.iter().map(String::as_str))).await;
    admin("cluster set stabilization 1s").await.expect(0);
    if secured {
        std::fs::write(&token, admin("token create --server --uses 2").await.expect(0).stdout)
            .expect("a file");
    }
    lfds.extend(machines[1..].iter().map(lfd));
    until_settled(&urls[0]).await;
    // The manager uses the certificate of S1, so it must not remove S1 during a slow restart.
    admin("cluster set stabilization 60s").await.expect(0);
    let before = http.json(&format!("{}/v1/cluster", urls[0])).await.expect("the status");

    for (machine, lfd) in machines.iter_mut().zip(lfds) {
        lfd.stop().await;
        let mut command = machine.command(&["--host", "127.0.0.1"]);
        command.args(machine.port_flags());
        machine.spawn(command);
        machine
            .until_status("all servers are ready voters, and alive in the node's view", |status| {
                ALL.iter().all(|name| {
                    let server = named(&status["servers"], name);
                    let is_alive = named(&status["view"]["members"], name)["state"] == "alive";
                    server["ready"] == true && server["voter"] == true && is_alive
                })
            })
            .await;
    }
    drop((gfd_process, rm_process));
    for machine in &machines {
        let after = machine.until_settled(&ALL).await;
        let replica = |status| named(status, machine.name)["node_id"].clone();
        assert_eq!(replica(&after["servers"]), replica(&before["servers"]));
    }
    let value =
        until("a read", async || http.json(&format!("{}/v1/counter/get?name=n", urls[2])).await).await;
    assert_eq!(value["value"].as_i64(), Some(added["value"].as_i64().expect("the value after the add")));
}

#[tokio::test]
async fn a_secured_cluster_moves_to_nodes() {
    moves(true).await;
}

#[tokio::test]
async fn a_cluster_that_is_not_secured_moves_to_nodes() {
    moves(false).await;
}
