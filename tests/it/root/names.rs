//! Three secured nodes, while their name server is slow, down or behind, and their addresses change.

use std::fs;
use std::process::Command;
use std::time::Duration;

use quorate_resolver::hosts;
use rustix::process::Signal;
use serde_json::Value;

use crate::node::machine::{Machine, named};
use crate::support::cli::{Run, quorate, run};
use crate::support::dns::Dns;
use crate::support::netns::{self, Net};
use crate::support::until;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

struct Site {
    machines: [Machine; 3],
    /// The number in the address of each machine.
    hosts: [u8; 3],
    dns: Dns,
    net: Net,
}

#[derive(Clone, Copy, PartialEq)]
enum Hosts {
    Names,
    SlowNames,
    /// The nodes that join find their own addresses.
    Found,
}

impl Site {
    async fn start(hosts: Hosts) -> Self {
        let net = Net::new(3);
        let dns = Dns::start(&net, hosts == Hosts::SlowNames).await;
        let mut site = Self { machines: NAMES.map(Machine::new), hosts: [1, 2, 3], dns, net };
        site.update_dns();
        // `--bind` saves a look-up.
        run(site.node(0, &["init", "--host=n1.test", "--bind=0.0.0.0"])).await.expect(0);
        site.launch(0, &[]);
        let token = format!("--token-file={}", site.machines[0].token().display());
        for n in [1, 2] {
            let host = format!("--host={}.test", NAMES[n]);
            let own = if hosts == Hosts::Found { vec![] } else { vec![&*host, "--bind=0.0.0.0"] };
            site.launch(n, &[own, vec!["--join=n1.test", &token]].concat());
        }
        site.until_done(0, &["cluster", "set", "stabilization", "1s"]).await;
        site.until_settled().await;
        site
    }

    /// `quorate WORDS… --data DIR` on a machine.
    fn command(&self, n: usize, words: &[&str]) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", self.net.name(n as u8 + 1), env!("CARGO_BIN_EXE_quorate")]);
        command.args(words).arg("--data").arg(&self.machines[n].data);
        command
    }

    fn node(&self, n: usize, words: &[&str]) -> Command {
        self.command(n, &[&["node"], words, &["--name", NAMES[n]]].concat())
    }

    fn launch(&mut self, n: usize, words: &[&str]) {
        let mut command = self.node(n, words);
        // For a busy machine. A slow look-up still takes longer.
        command.env("QUORATE_HEARTBEAT", "250ms").env("QUORATE_ELECTION_TIMEOUT", "500ms");
        command.env("QUORATE_DETECTOR_TIMEOUT", "3s");
        self.machines[n].spawn(command);
    }

    async fn crash(&mut self, n: usize) {
        self.machines[n].stop(Signal::KILL).await;
        self.machines[n].kill_server();
    }

    fn readdress(&mut self, n: usize, to: u8) {
        self.net.readdress(n as u8 + 1, to);
        self.hosts[n] = to;
    }

    fn update_dns(&self) {
        NAMES.iter().zip(self.hosts).for_each(|(name, host)| self.dns.set(name, &self.net.host(host)));
    }

    async fn until_done(&self, n: usize, words: &[&str]) -> Run {
        until(&format!("{words:?} succeeds"), async || {
            let run = run(self.command(n, words)).await;
            if run.code == 0 { Ok(run) } else { Err(format!("{run:?}")) }
        })
        .await
    }

    /// Polls a port of a machine, without DNS.
    async fn until_json(&self, n: usize, at: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        let (url, client) =
            (format!("https://{}:{at}", self.net.host(self.hosts[n])), self.machines[0].client());
        until(&format!("{url} has the expected answer"), async || {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let answer =
                async { client.get(&url).timeout(Duration::from_secs(2)).send().await?.json().await };
            let answer: Value = answer.await.map_err(|error: reqwest::Error| error.to_string())?;
            if wanted(&answer) { Ok(answer) } else { Err(answer.to_string()) }
        })
        .await
    }

    /// Waits until each node hears all detectors, and calls the cluster settled. Returns the primary.
    async fn until_settled(&self) -> usize {
        let is_heard = |member: &Value| member["state"] == "alive" && member["lfd_silent"] == false;
        let mut status = Value::Null;
        // The first machine never moves, so at first its answers may predate a move.
        for n in [2, 1, 0] {
            let hears_all = |view: &Value| NAMES.iter().all(|name| is_heard(named(&view["members"], name)));
            self.until_json(n, "8101/v1/view", hears_all).await;
            status = self.until_json(n, "8001/v1/cluster", |status| status["settled"] == true).await;
        }
        NAMES.iter().position(|name| status["primary"] == *name).expect("a primary")
    }

    async fn until_stored(&self, n: usize) {
        let lines =
            NAMES.iter().zip(self.hosts).map(|(name, host)| format!("{} {name}.test\n", self.net.host(host)));
        let expected: String = lines.collect();
        until("the addresses are stored", async || {
            let text = fs::read_to_string(self.machines[n].data.join(hosts::FILE)).unwrap_or_default();
            if text == expected { Ok(()) } else { Err(text) }
        })
        .await;
    }
}

#[test]
#[ignore = "needs root, for namespaces"]
fn a_dead_first_name_server_only_delays() {
    netns::enter("root::names::a_dead_first_name_server_only_delays", async || {
        let site = Site::start(Hosts::SlowNames).await;
        let file = |name| site.machines[0].data.join(name).display().to_string();
        let (ca, token) = (file("ca.pem"), file("admin.token"));
        let flags = ["--servers=https://n2.test:8001", "--ca", &ca, "--token-file", &token];
        let command = |words: &[&'static str]| quorate([words, &flags[..]].concat());
        let (added, examined) =
            tokio::join!(command(&["client", "add", "5"]), command(&["doctor", "--json"]));
        assert_eq!(added.expect(0).stdout, "5\n");
        // The doctor learns the other two names from its first answer.
        assert!(examined.json()["findings"].is_array());
        assert!(!examined.stdout.contains(r#""unreachable""#), "{examined:?}");
        // The nodes that joined had to look up each other.
        let client = site.machines[0].client();
        for (host, other) in [(site.net.host(2), "n3"), (site.net.host(3), "n2")] {
            let metrics = client.get(format!("https://{host}:8101/metrics")).send().await.expect("metrics");
            let metrics = metrics.text().await.expect("a text");
            let never_dead = format!(r#"state_changes_total{{server="{other}",state="dead"}} 0"#);
            assert!(metrics.contains(&never_dead), "{metrics}");
        }
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn crashes_and_restarts_need_no_name_server() {
    netns::enter("root::names::crashes_and_restarts_need_no_name_server", async || {
        let mut site = Site::start(Hosts::Names).await;
        let primary = site.until_settled().await;
        let followers = [(primary + 1) % 3, (primary + 2) % 3];
        for n in 0..3 {
            site.until_stored(n).await;
        }
        site.dns.go_down();
        site.crash(primary).await;
        // On the crashed machine, the command needs the stored addresses, too.
        site.until_done(primary, &["cluster", "set", "stabilization", "2s"]).await;
        for n in followers {
            site.crash(n).await;
        }
        (0..3).for_each(|n| site.launch(n, &[]));
        site.until_settled().await;
        until("the doctor names DNS", async || {
            let found = run(site.command(0, &["doctor"])).await.stdout;
            if found.contains("[dns]") { Ok(()) } else { Err(found) }
        })
        .await;
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn the_cluster_settles_after_hosts_swap_addresses() {
    netns::enter("root::names::the_cluster_settles_after_hosts_swap_addresses", async || {
        let mut site = Site::start(Hosts::Names).await;
        site.until_stored(0).await;
        // The first server can no longer write its file.
        let obstacle = site.machines[0].data.join(hosts::FILE).with_extension("tmp");
        fs::create_dir(&obstacle).expect("a directory");
        site.readdress(1, 3);
        site.readdress(2, 2);
        tokio::time::sleep(Duration::from_secs(4)).await;
        site.update_dns();
        site.until_settled().await;
        fs::remove_dir(obstacle).expect("the directory");
        site.until_stored(0).await;
    });
}

#[test]
#[ignore = "needs root, for namespaces"]
fn a_node_that_found_its_address_follows_dhcp() {
    netns::enter("root::names::a_node_that_found_its_address_follows_dhcp", async || {
        let mut site = Site::start(Hosts::Found).await;
        // The links of a primary outlast both moves.
        for host in [22, 12] {
            site.readdress(1, host);
            site.until_settled().await;
        }

        // The server outlives its node, with the old address.
        site.machines[2].stop(Signal::KILL).await;
        site.readdress(2, 13);
        site.launch(2, &[]);
        site.until_settled().await;

        site.readdress(1, 13);
        site.readdress(2, 12);
        site.until_settled().await;

        assert_eq!(site.machines[1].stop(Signal::TERM).await, Some(0));
        assert_eq!(site.machines[1].server(), None);
        // An address that the user has given stays.
        run(site.node(1, &["--no-start", "--host", &site.net.host(13)])).await.expect(0);
        site.readdress(1, 14);
        run(site.node(1, &[])).await.expect(1);
    });
}
