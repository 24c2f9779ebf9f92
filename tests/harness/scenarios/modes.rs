//! Three clients count through the kills of servers, in active and in passive mode.

use quorate_harness::{Cluster, Process, Setup, Signal, ensure, ok, step};

use crate::common::compare_replicas;

pub(crate) async fn active() {
    let demo = Demo::start("active").await;
    step!("Kill S2; its detector restarts it");
    demo.cluster.crash("S2");
    demo.clients_continue("the clients continue").await;
    demo.comes_back("S2").await;
    demo.shrink_and_recover(["S2", "S3"], "S1").await;
}

pub(crate) async fn passive() {
    let demo = Demo::start("passive").await;
    let cluster = &demo.cluster;
    let old = cluster.primary().await;
    step!("Kill the primary, {old}");
    cluster.kill9(&old);
    let (new, other) = (cluster.primary().await, cluster.backup().await);
    demo.clients_continue(&format!("the clients have found the new primary, {new}")).await;

    step!("Start {old} again; it becomes a backup");
    cluster.start_server(&old);
    demo.comes_back(&old).await;
    assert_eq!(cluster.primary().await, new, "the return of {old} has changed the primary");
    let reply = cluster.http.get(&format!("{}/v1/counter/get", cluster.url(&old))).await.expect("a reply");
    assert_eq!(reply.status, 421, "{reply:?}");
    ok!("{old} redirects clients to {new} (421)");
    demo.shrink_and_recover([&old, &other], &new).await;
}

struct Demo {
    /// Each sets its own register to a text with a count, and prints the reply.
    clients: [Process; 3],
    cluster: Cluster,
}

impl Demo {
    async fn start(mode: &str) -> Self {
        step!("Start the manager, the detectors, three servers and three clients");
        let setup = Setup::dev(3).flags(&["--mode", mode]);
        // A busy machine must not change the primary.
        let cluster = Cluster::with(setup.env("QUORATE_ELECTION_TIMEOUT", "600ms")).await;
        // However slowly the first server restarts, it keeps its vote.
        cluster.soon("cluster set stabilization 10m").await;
        cluster.until_status("the mode is set", |status| status.mode.as_deref() == Some(mode)).await;
        ok!("{} vote; the primary is {}", cluster.urls().join(", "), cluster.primary().await);
        let clients = ["C1", "C2", "C3"].map(|name| {
            let text = format!("hello_{name}_");
            cluster.spawn(name, &["client", "loop", "--every", "100ms", "--text", &text, "--name", name])
        });
        let demo = Self { clients, cluster };
        demo.clients_continue("the clients work").await;
        demo
    }

    async fn clients_continue(&self, fact: &str) {
        let answers = |client: &Process| client.stdout().lines().count();
        for (client, goal) in self.clients.each_ref().map(|client| (client, answers(client) + 5)) {
            self.cluster.until(fact, async || ensure(answers(client) > goal, client.stderr())).await;
        }
        ok!("{fact}; answers so far: {:?}", self.clients.each_ref().map(answers));
    }

    async fn comes_back(&self, name: &str) {
        self.cluster.settle(name).await;
        self.cluster.repaired().await;
        ok!("{name} is ready and votes; no repair is left to do");
    }

    async fn works_with(&self, voters: &[&str]) {
        self.cluster.until_voters(voters).await;
        self.cluster.repaired().await;
        self.clients_continue(&format!("the voters are {}", voters.join(" "))).await;
    }

    async fn shrink_and_recover(&self, [first, second]: [&str; 2], survivor: &str) {
        step!("Kill {first} again, and keep it down");
        // Repairs begin earlier than by default, so that the scenario is short.
        self.cluster.soon("cluster set stabilization 1s").await;
        self.cluster.kill9(first);
        self.works_with(&[second, survivor, "W"]).await;

        step!("Kill {second} too; {survivor} continues alone, with the vote of the witness");
        self.cluster.kill9(second);
        self.works_with(&[survivor, "W"]).await;

        step!("Start both again");
        self.cluster.start_server(first);
        self.cluster.start_server(second);
        self.works_with(&["S1", "S2", "S3"]).await;

        step!("Check that nothing was lost or done twice");
        for client in &self.clients {
            let (name, answers) = (&client.name, client.stop(Signal::INT).await.expect(0).stdout);
            let (text, last) = (|count| format!("hello_{name}_{count}\n"), answers.lines().count());
            assert_eq!(answers, (1..=last).map(text).collect::<String>());
            let value = self.cluster.soon(&format!("client register get --name {name}")).await.stdout;
            // One more text may have been in flight.
            assert!([text(last), text(last + 1)].contains(&value), "{last} answers have left {value}");
            ok!("{name}: {last} texts, each answered once, in order; its register contains {}", value.trim());
        }
        compare_replicas(&self.cluster).await;
    }
}
