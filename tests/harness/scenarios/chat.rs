//! After each kill, every client of the chat must show each message once, and all in the same order.

use quorate_harness::{Cluster, Process, ensure, ok, step};

use self::Action::{KillClient, KillFollower, KillPrimary, LogIn, Talk};
use crate::common::{bare, compare_replicas};

enum Action {
    LogIn(&'static str),
    /// Each running client sends three messages.
    Talk,
    KillPrimary,
    KillFollower,
    KillClient(&'static str),
}

pub(crate) async fn run() {
    step!("Start five servers, so that two can fail");
    let cluster = Cluster::with(bare(5)).await;
    let play = async |actions: &[Action]| play(&cluster, actions).await;
    ok!("all are voters; the primary is {}", cluster.primary().await);
    step!("Three clients; kill the primary, then another server");
    play(&[LogIn("ada"), LogIn("bob"), LogIn("cleo"), Talk, KillPrimary, Talk, KillFollower, Talk]).await;
    step!("One client; a new client joins after each of two kills");
    play(&[LogIn("dora"), Talk, KillPrimary, LogIn("emil"), Talk, KillPrimary, LogIn("fay"), Talk]).await;
    step!("Kill a follower, then the primary");
    play(&[LogIn("gus"), LogIn("hana"), Talk, KillFollower, Talk, KillPrimary, Talk]).await;
    step!("Kill a client, send more messages, kill the primary; the client logs in and gets them all");
    play(&[LogIn("ivo"), LogIn("jan"), Talk, KillClient("jan"), Talk, KillPrimary, LogIn("jan"), Talk]).await;
}

/// Does the actions. Then logs the clients out, and starts the killed servers again.
async fn play(cluster: &Cluster, actions: &[Action]) {
    let (mut room, mut killed) = (Room::default(), Vec::new());
    let mut kill = |role, name: String| {
        cluster.kill9(&name);
        ok!("killed {role}, {name}");
        killed.push(name);
    };
    for action in actions {
        match action {
            LogIn(name) => room.log_in(cluster, name).await,
            Talk => room.talk(cluster).await,
            KillPrimary => kill("the primary", cluster.primary().await),
            KillFollower => kill("a follower", cluster.backup().await),
            KillClient(name) => {
                room.logins_of(name).for_each(|login| login.client.kill9());
                ok!("killed the client of {name}");
            }
        }
    }
    killed.iter().for_each(|name| cluster.start_server(name));
    for client in running(&room.logins) {
        client.types("/logout");
        client.finish().await.expect(0);
        room.check(cluster, &client.name).await;
    }
    cluster.wait_all_ready().await;
    compare_replicas(cluster).await;
}

#[derive(Default)]
struct Room {
    logins: Vec<Login>,
    sent: Vec<String>,
}

struct Login {
    client: Process,
    sent_before: usize,
}

fn running(logins: &[Login]) -> impl Iterator<Item = &Process> {
    logins.iter().map(|login| &login.client).filter(|client| client.runs())
}

impl Room {
    fn logins_of(&self, name: &str) -> impl Iterator<Item = &Login> {
        self.logins.iter().filter(move |login| login.client.name == name)
    }

    async fn log_in(&mut self, cluster: &Cluster, name: &str) {
        // With this TTL, a second login cannot succeed by waiting until the first has expired.
        let mut command = cluster.command(&["chat", "--name", name, "--session-ttl", "1h"]);
        command.env("XDG_STATE_HOME", cluster.dir());
        let client = Process::spawn(name, command);
        client.until_says("/help lists").await;
        self.logins.push(Login { client, sent_before: self.sent.len() });
        ok!("{name} has logged in, and shows {} messages", self.check(cluster, name).await);
    }

    async fn talk(&mut self, cluster: &Cluster) {
        for client in (0..3).flat_map(|_| running(&self.logins)) {
            let text = format!("message {}", self.sent.len());
            client.types(&text);
            self.sent.push(format!("{}: {text}", client.name));
        }
        let mut counts = Vec::new();
        for client in running(&self.logins) {
            counts.push(format!("{} {}", client.name, self.check(cluster, &client.name).await));
        }
        ok!("each message once and in one order; shown so far: {}", counts.join(", "));
    }

    /// A client may repeat one message after a crash, and marks it.
    fn shown(&self, name: &str) -> Vec<String> {
        let output: String = self.logins_of(name).map(|login| login.client.stdout()).collect();
        let mut lines: Vec<&str> = output.lines().collect();
        lines.dedup_by(|line, previous| line.strip_suffix("  (repeated)") == Some(*previous));
        lines.iter().map(|line| line.replace("  (repeated)", "")).collect()
    }

    /// Checks that the account shows the messages since its first login, and returns their number.
    async fn check(&self, cluster: &Cluster, name: &str) -> usize {
        let due = &self.sent[self.logins_of(name).next().expect("a login").sent_before..];
        let has_all = |shown: &[String]| due.iter().all(|text| shown.iter().any(|line| line.ends_with(text)));
        let what = format!("{name} shows {due:?}");
        cluster.until(&what, async || ensure(has_all(&self.shown(name)), self.shown(name))).await;
        let (shown, oldest) = (self.shown(name), self.shown(&self.logins[0].client.name));
        assert_eq!(shown.len(), due.len(), "{name} shows more than was sent: {shown:?}");
        assert!(oldest.ends_with(&shown), "the orders differ: {shown:?} and {oldest:?}");
        due.len()
    }
}
