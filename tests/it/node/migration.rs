//! A cluster of separate processes moves to nodes, one machine at a time.

use quorate_api::view::Health;
use quorate_harness::{Cluster, Port, Process, Server, Setup, Signal};

use super::{ALL, member, until_settled, viewed};

async fn moves(secured: bool) {
    let mut cluster = Cluster::new(Setup { secured, ..Setup::nodes(3) }).await;
    cluster.server("S1").init();
    if secured {
        cluster.use_keys_of("S1");
    }
    let machines = ALL.map(|name| cluster.server(name));
    let (first, token, ports) =
        (machines[0], cluster.dir().join("join.token"), [Port::reserve(), Port::reserve()]);
    let ([gfd, rm], identity) = (ports.each_ref().map(Port::address), first.data.to_string_lossy());
    let central = [
        Process::quorate("GFD", &["gfd", "--listen", &gfd, "--identity", &identity]),
        Process::quorate("RM", &["rm", "--listen", &rm, "--gfd", &gfd, "--identity", &identity]),
    ];
    let start_lfd = |machine: &Server| {
        let (name, listen) = (format!("L{}", machine.name), machine.control[0].address());
        let mut lfd = machine.command(&["lfd", "--name", &name, "--listen", &listen, "--gfd", &gfd]);
        lfd.args(["--", "server", "--join", &first.peer.address()]).args(machine.identity());
        lfd.args(secured.then(|| format!("--token-file={}", token.display())));
        machine.start(lfd);
    };
    start_lfd(first);
    cluster.soon("cluster set stabilization 1s").await;
    cluster.cli("client add 7").await.expect(0);
    if secured {
        std::fs::write(&token, cluster.soon("token create --server --uses 2").await.stdout).expect("a file");
    }
    machines.into_iter().skip(1).for_each(start_lfd);
    let before = cluster.settled().await;
    // The manager uses the certificate of S1, so it must not remove S1 during a slow restart.
    cluster.soon("cluster set stabilization 60s").await;

    for machine in machines {
        machine.stop(Signal::TERM).await;
        machine.start(machine.node_with_ports(&["--host", "127.0.0.1"]));
        machine
            .until_status("all servers are ready voters, and alive in the node's view", |status| {
                ALL.iter().all(|name| {
                    member(status, name)
                        .is_some_and(|it| it.server.ready == Some(true) && it.voter == Some(true))
                        && viewed(status, name).is_some_and(|it| it.state == Health::Alive)
                })
            })
            .await;
    }
    drop(central);
    for machine in machines {
        let after = until_settled(machine).await;
        let replica = |status| member(status, &machine.name).expect("a member").server.node_id;
        assert_eq!(replica(&after), replica(&before));
    }
    assert_eq!(cluster.soon(&format!("client get --servers {}", cluster.url("S3"))).await.stdout, "7\n");
}

#[tokio::test]
async fn a_secured_cluster_moves_to_nodes() {
    moves(true).await;
}

#[tokio::test]
async fn a_cluster_that_is_not_secured_moves_to_nodes() {
    moves(false).await;
}
