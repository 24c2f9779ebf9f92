//! The CPU time and the memory of idle nodes, beside idle members of etcd.

use std::path::Path;
use std::time::Duration;

use quorate_harness::family::read_proc;
use quorate_harness::{Cluster, Port, Process, Setup, cli, ok, step, story};
use tokio::time::sleep;

pub(crate) async fn run(seconds: u32) {
    let cluster = Cluster::with(Setup::nodes(3).production_timing()).await;
    cluster.settled().await;
    let servers = Vec::from_iter(cluster.names().iter().map(|name| cluster.server(name)));
    let ours = Vec::from_iter(servers.iter().flat_map(|it| [it.pid(), it.server_pid().expect("a server")]));
    let ports = [(); 3].map(|()| [Port::reserve(), Port::reserve()]);
    let has_etcd = cli::command("etcd").arg("--version").output().is_ok();
    let members = if has_etcd { start_etcd(cluster.dir(), &ports) } else { Vec::new() };
    let theirs = Vec::from_iter(members.iter().map(Process::pid));
    sleep(Duration::from_secs(if story::quick() { 0 } else { 5 })).await;

    step!("Measure for {seconds} s");
    let ticks = || [&ours, &theirs].map(|pids| pids.iter().copied().map(cpu_ticks).sum::<f64>());
    let before = ticks();
    sleep(Duration::from_secs(seconds.into())).await;
    let after = ticks();
    let [node, member] = [0, 1].map(|system| (after[system] - before[system]) / 3.0 / f64::from(seconds));
    let [node_mib, member_mib] =
        [&ours, &theirs].map(|pids| pids.iter().copied().map(anonymous_mib).sum::<f64>() / 3.0);
    ok!("a node with its server: {node:.2} % of a core, and {node_mib:.1} MiB of anonymous memory");
    if has_etcd {
        assert!(members.iter().all(Process::runs), "etcd has stopped");
        ok!("the CPU time is {:.2}x of a member of etcd ({member:.2} %)", node / member);
        ok!("the memory is {:.2}x of a member of etcd ({member_mib:.1} MiB)", node_mib / member_mib);
    }
}

/// Starts a member for each pair of ports: one for clients, and one for peers.
fn start_etcd(dir: &Path, ports: &[[Port; 2]]) -> Vec<Process> {
    let url = |port: &Port| format!("http://{}", port.address());
    let name = |peer: &Port| format!("etcd-{}", peer.number);
    let peers = Vec::from_iter(ports.iter().map(|[_, peer]| format!("{}={}", name(peer), url(peer))));
    let start = |[client, peer]: &[Port; 2]| {
        let (member, mut command) = (Process::new(&name(peer), dir), cli::command("etcd"));
        command.current_dir(dir).args(["--name", &name(peer), "--initial-cluster", &peers.join(",")]);
        command.args(["--listen-client-urls", &url(client), "--advertise-client-urls", &url(client)]);
        command.args(["--listen-peer-urls", &url(peer), "--initial-advertise-peer-urls", &url(peer)]);
        member.start(command);
        member
    };
    ports.iter().map(start).collect()
}

fn anonymous_mib(pid: u32) -> f64 {
    let status = read_proc(pid, "status");
    let kib = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:")?.trim_end_matches("kB").trim().parse().ok());
    kib.map(|kib: f64| kib / 1024.0).expect("the process runs")
}

/// The user and system time, in hundredths of a second.
pub(crate) fn cpu_ticks(pid: u32) -> f64 {
    let stat = read_proc(pid, "stat");
    let (_name, fields) = stat.rsplit_once(") ").expect("the process runs");
    fields.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<f64>().expect("a number")).sum()
}
