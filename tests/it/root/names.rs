//! Three secured nodes, while their name server is slow, down or behind, and their addresses change.

use std::fs;
use std::net::TcpStream;
use std::time::Duration;

use quorate_api::cluster::DetailedStatus;
use quorate_api::view::{Health, View};
use quorate_harness::cli::{self, run};
use quorate_harness::dns::{Answers, Dns};
use quorate_harness::{Cluster, Port, Setup, Signal, ensure, net, until};
use quorate_resolver::hosts;
use reqwest::Client;
use serde::de::DeserializeOwned;

use crate::node::peers;
use crate::node::{ALL, caller};

/// Unless `all_named`, the nodes that join find their own addresses.
async fn start(answers: Answers, all_named: bool) -> (Cluster, Dns) {
    // For a busy machine. A slow look-up still takes longer.
    let setup = Setup::nodes(3).env("QUORATE_HEARTBEAT", "250ms").env("QUORATE_ELECTION_TIMEOUT", "500ms");
    let mut cluster = Cluster::new(setup.env("QUORATE_DETECTOR_TIMEOUT", "3s")).await;
    let dns = cluster.use_host_names();
    dns.answer(answers);
    let [first, others @ ..] = ALL.map(|name| cluster.server(name));
    first.init_node().await.expect(0);
    cluster.start_server("S1");
    for node in others {
        let mut join = node.join_command(&first.peer.address(), &first.join_token());
        if all_named {
            // `--bind` saves a look-up.
            join.args(["--host", &node.listen.host, "--bind=0.0.0.0"]);
        }
        node.start(join);
    }
    first.soon("cluster set stabilization 1s").await;
    cluster.use_keys_of("S1");
    until_settled(&cluster).await;
    (cluster, dns)
}

/// Reads from a port of a machine, without DNS.
async fn get(
    client: &Client,
    cluster: &Cluster,
    name: &str,
    port: &Port,
    path: &str,
) -> Result<String, String> {
    let url = format!("https://{}:{}/{path}", cluster.net().host(cluster.machine(name)), port.number);
    let request = client.get(url).timeout(Duration::from_secs(2));
    async { request.send().await?.text().await }.await.map_err(|error| format!("{error:?}"))
}

fn parse<T: DeserializeOwned>(text: String) -> Result<T, String> {
    serde_json::from_str(&text).map_err(|_| text)
}

/// Waits until each node hears all detectors, and calls the cluster settled.
async fn until_settled(cluster: &Cluster) {
    let client = caller(cluster.server("S1"));
    // The first machine never moves, so at first its answers may predate a move.
    for name in ALL.into_iter().rev() {
        let node = cluster.server(name);
        until(&format!("{name} is settled"), async || {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let view: View = parse(get(&client, cluster, name, &node.control[1], "v1/view").await?)?;
            let heard = view.members.iter().filter(|it| it.state == Health::Alive && !it.lfd_silent);
            ensure(heard.count() == ALL.len(), view)?;
            let status: DetailedStatus =
                parse(get(&client, cluster, name, &node.listen, "v1/cluster").await?)?;
            ensure(status.settled == Some(true), status)
        })
        .await;
    }
}

async fn until_stored(cluster: &Cluster, name: &str) {
    let expected = [1, 2, 3].map(|n| format!("{} s{n}.test\n", cluster.net().host(n))).concat();
    until("the addresses are stored", async || {
        let text = fs::read_to_string(cluster.server(name).data.join(hosts::FILE)).unwrap_or_default();
        ensure(text == expected, text)
    })
    .await;
}

#[test]
#[ignore = "needs root, for namespaces"]
fn a_dead_first_name_server_only_delays() {
    net::enter("root::names::a_dead_first_name_server_only_delays", async || {
        let (cluster, _) = start(Answers::Slowly, true).await;
        let client = |words: &[&str]| {
            let mut command = cluster.server("S1").command(words);
            command.current_dir(cluster.dir()).args(["--ca=ca.pem", "--token-file=admin.token"]);
            command.args(["--servers", &cluster.url("S2")]);
            run(command)
        };
        let (added, examined) = tokio::join!(client(&["client", "add", "5"]), client(&["doctor", "--json"]));
        assert_eq!(added.expect(0).stdout, "5\n");
        // The doctor learns the other two names from its first answer.
        assert!(examined.json()["findings"].is_array());
        assert!(!examined.stdout.contains(r#""unreachable""#), "{examined:?}");
        // The nodes that joined had to look up each other.
        for (name, other) in [("S2", "S3"), ("S3", "S2")] {
            let gfd = &cluster.server(name).control[1];
            let client = caller(cluster.server("S1"));
            let metrics =
                until("the GFD answers", async || get(&client, &cluster, name, gfd, "metrics").await).await;
            let never_dead = format!(r#"state_changes_total{{server="{other}",state="dead"}} 0"#);
            assert!(metrics.contains(&never_dead), "{metrics}");
        }
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn crashes_and_restarts_need_no_name_server() {
    net::enter("root::names::crashes_and_restarts_need_no_name_server", async || {
        let (cluster, dns) = start(Answers::Promptly, true).await;
        for name in ALL {
            until_stored(&cluster, name).await;
        }
        let primary = cluster.primary().await;
        dns.answer(Answers::Never);
        cluster.kill9(&primary);
        // On the crashed machine, the command needs the stored addresses, too.
        cluster.server(&primary).soon("cluster set stabilization 2s").await;
        cluster.kill9_all();
        cluster.restart_all().await;
        until_settled(&cluster).await;
        until("the doctor names DNS", async || {
            let found = cluster.admin("S1", "doctor").await.stdout;
            ensure(found.contains("[dns]"), found)
        })
        .await;
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn the_cluster_settles_after_hosts_swap_addresses() {
    net::enter("root::names::the_cluster_settles_after_hosts_swap_addresses", async || {
        let (cluster, dns) = start(Answers::Promptly, true).await;
        until_stored(&cluster, "S1").await;
        // The first server can no longer write its file.
        let obstacle = cluster.server("S1").data.join(hosts::FILE).with_extension("tmp");
        fs::create_dir(&obstacle).expect("a directory");
        cluster.net().readdress(2, 3);
        cluster.net().readdress(3, 2);
        tokio::time::sleep(Duration::from_secs(4)).await;
        (1..).zip(ALL).for_each(|(n, name)| dns.set(name, &cluster.net().host(n)));
        until_settled(&cluster).await;
        fs::remove_dir(obstacle).expect("the directory");
        until_stored(&cluster, "S1").await;
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn a_node_that_found_its_address_follows_dhcp() {
    net::enter("root::names::a_node_that_found_its_address_follows_dhcp", async || {
        let (cluster, _) = start(Answers::Promptly, false).await;
        let (net, second) = (cluster.net(), cluster.server("S2"));
        // The links of a primary outlast both moves.
        for host in [22, 12] {
            net.readdress(2, host);
            until_settled(&cluster).await;
        }

        // The server outlives its node, with the old address.
        cluster.server("S3").kill9();
        net.readdress(3, 13);
        cluster.start_server("S3");
        until_settled(&cluster).await;

        net.readdress(2, 13);
        net.readdress(3, 12);
        until_settled(&cluster).await;

        second.stop(Signal::TERM).await.expect(0);
        assert_eq!(second.server_pid(), None);
        // An address that the user has given stays.
        run(second.node(&["--no-start", "--host", &net.host(2)])).await.expect(0);
        net.readdress(2, 14);
        run(second.node(&[])).await.expect(1);
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn a_node_listens_on_ipv6_if_its_peers_use_that() {
    net::enter("root::names::a_node_listens_on_ipv6_if_its_peers_use_that", async || {
        let dir = quorate_harness::temp_dir("hosts-");
        // Debian gives the machine's own name this address.
        let hosts = "127.0.1.1 db1\nfd00::2 db2\nfd00::3 db3\n10.9.0.3 db3\n";
        fs::write(dir.path().join("hosts"), hosts).expect("a file");
        let script = "ip link set lo up; ip address add fd00::1/64 dev lo nodad
            ip address add 10.9.0.3/32 dev lo; mount --bind hosts /etc/hosts";
        let mut prepare = cli::command("sh");
        prepare.current_dir(dir.path()).args(["-ec", script]);
        run(prepare).await.expect(0);

        let cluster = peers::machines().await;
        peers::start(&cluster, &["S1"], &["--host", "db1", "--peers", "db1,db2"]);
        let port = cluster.server("S1").peer.number;
        for ip in ["127.0.1.1", "fd00::1"] {
            let connect = async || TcpStream::connect((ip, port)).map_err(|error| error.to_string());
            until(&format!("the node listens on {ip}"), connect).await;
        }

        peers::start(&cluster, &["S2"], &["--host", "db1", "--peers", "db1,db3"]);
        let port = cluster.server("S2").peer.number;
        let connect = async || TcpStream::connect(("127.0.1.1", port)).map_err(|error| error.to_string());
        until("the second node listens", connect).await;
        assert!(TcpStream::connect(("fd00::1", port)).is_err(), "it needs IPv6, although its peer has IPv4");
    });
}
