//! The text port, the transcript, and requests to all servers at once.

use quorate_harness::cli::{Run, quorate};
use quorate_harness::wire::Connection;
use quorate_harness::{Cluster, Port, Setup};
use regex::Regex;

async fn cluster() -> Cluster {
    Cluster::with(Setup::default().flags(&["--transcript", "--text-listen", "127.0.0.1:0"])).await
}

/// A connection to the text port, as with `nc`.
struct Nc(Connection);

impl Nc {
    /// Connects to the text port of a server. The port is in the server's log.
    async fn to(cluster: &Cluster, name: &str) -> Self {
        let line = cluster.until_logged(name, "text port started").await;
        let address = Regex::new(r"127\.0\.0\.1:\d+").expect("a pattern").find_iter(&line).last();
        Self(Connection::open(address.expect("an address").as_str()).await.expect("a connection"))
    }

    async fn say(&mut self, line: &str) -> String {
        self.send(&format!("{line}\n")).await
    }

    /// Sends `text` as it is, and returns the next answer.
    async fn send(&mut self, text: &str) -> String {
        self.0.send(text.as_bytes()).await.expect("the server reads the line");
        self.0.line().await.expect("an answer")
    }
}

/// Waits until a line of the server's output meets the condition, and returns it.
async fn line_of(cluster: &Cluster, name: &str, wanted: impl Fn(&str) -> bool) -> String {
    let find = || cluster.server(name).log().lines().find(|line| wanted(line)).map(str::to_owned);
    cluster.until("the line is printed", async || find().ok_or_else(|| cluster.server(name).tail())).await
}

#[tokio::test]
async fn the_text_port_applies_a_number_once_even_after_a_failover() {
    let cluster = cluster().await;
    let mut nc = Nc::to(&cluster, "S1").await;
    assert_eq!(nc.say("<C1, S1, 8, add 5, request>").await, "<C1, S1, 8, 5, reply>");
    assert_eq!(nc.say("<C1, S1, 8, add 5, request>").await, "<C1, S1, 8, 5, reply>");
    assert_eq!(nc.say("<C1, S1, 9, minus 2, request>").await, "<C1, S1, 9, 3, reply>");
    assert_eq!(nc.say("<C2, S1, 9, minus 2, request>").await, "<C2, S1, 9, 1, reply>");
    let commas = nc.say("<C1, S1, 10, set a, b, request>, request>").await;
    assert_eq!(commas, "<C1, S1, 10, a, b, request>, reply>");
    assert_eq!(nc.say("<LFD1, S1, 3, heartbeat>").await, "<LFD1, S1, 3, heartbeat>");

    let primary = cluster.primary().await;
    cluster.kill9(&primary);
    let other = cluster.primary().await;
    let mut nc = Nc::to(&cluster, &other).await;
    let again = |what: &str, kind: &str| format!("<C1, {other}, 9, {what}, {kind}>");
    assert_eq!(nc.say(&again("minus 2", "request")).await, again("3", "reply"), "after a failover");
    let survivors: Vec<_> = cluster.names().into_iter().filter(|name| *name != primary).collect();
    let hello = format!("<C1, active, {}, ready>", survivors.join(";"));
    let offered = async || {
        let answer = Nc::to(&cluster, &other).await.send("<C1,client>").await;
        if answer == hello { Ok(()) } else { Err(answer) }
    };
    cluster.until("the survivors are offered", offered).await;
    assert_eq!(nc.send(&format!("<C1,{other},9,minus 2,request>")).await, again("3", "reply"));
    let text = format!("<C1, {other}, 11, set a, b, request>");
    assert_eq!(nc.say(&text).await, format!("<C1, {other}, 11, a, b, reply>"));
    let held = cluster.http.json(&format!("{}/v1/counter/get", cluster.url(&other))).await.expect("a value");
    assert_eq!(held["value"], 1);
    let held = cluster.http.json(&format!("{}/v1/register/get", cluster.url(&other))).await.expect("a text");
    assert_eq!(held["text"], "a, b");
}

#[tokio::test]
async fn the_text_port_refuses_invalid_requests() {
    let cluster = cluster().await;
    let mut nc = Nc::to(&cluster, "S2").await;
    assert_eq!(nc.say("<C1, S2, 5000, add 5, request>").await, "<C1, S2, 5000, 5, reply>");
    let max = i64::MAX;
    for (line, reason) in [
        ("<C1, S2, 3976, add 1, request>".to_owned(), "below the highest"),
        ("<C1, S2, 5000, add 6, request>".to_owned(), "another command"),
        ("<C1, S3, 5001, add 1, request>".to_owned(), "this server is S2"),
        ("<LFD1, S3, 5001, heartbeat>".to_owned(), "this server is S2"),
        ("<C1, S2, 0, add 1, request>".to_owned(), "a number is from 1"),
        ("<C1, S2, one, add 1, request>".to_owned(), "a number is from 1"),
        ("<, S2, 1, add 1, request>".to_owned(), "name"),
        (format!("<C1, S2, 5002, add {max}, request>"), "leaves the range"),
        ("<C1, S2, 5003, add five, request>".to_owned(), "one whole number"),
    ] {
        let answer = nc.say(&line).await;
        assert!(answer.ends_with(", refused>") && answer.contains(reason), "{line:.40}: {answer}");
    }
    // The 1,024 numbers up to 5002, the highest one, can still be used.
    assert_eq!(nc.say("<C1, S2, 3979, add 1, request>").await, "<C1, S2, 3979, 6, reply>");
    assert_eq!(nc.say("<C1, S2, 5004, add 1, request>").await, "<C1, S2, 5004, 7, reply>");
    let control = nc.say("<C\u{1b}1, S2, 1, add 1, request>").await;
    assert!(control.ends_with(", refused>") && control.contains("control character"), "{control}");
}

#[tokio::test]
async fn the_transcript_shows_requests_states_roles_and_checkpoints() {
    let cluster = cluster().await;
    let primary = cluster.primary().await;
    cluster.set("checkpoint-interval", "1").await;
    let mut nc = Nc::to(&cluster, &primary).await;
    nc.say(&format!("<C1, {primary}, 7, add 7, request>")).await;
    nc.say(&format!("<C1, {primary}, 8, add 5, request>")).await;
    let request = format!("processing <C1, {primary}, 8, request>");
    for line in [
        format!("my_state_{primary} = 7 before {request}"),
        format!("my_state_{primary} = 12 after {request}"),
    ] {
        let timed = Regex::new(&format!(r"^\[\d\d:\d\d:\d\d\] {line}$")).expect("a pattern");
        line_of(&cluster, &primary, |printed| timed.is_match(printed)).await;
    }
    line_of(&cluster, &primary, |line| line.ends_with(&format!("[active] [primary] {primary}"))).await;
    let backup = cluster.backup().await;
    line_of(&cluster, &backup, |line| line == format!("{backup} is ready")).await;
    let checkpoint = async |name: &str, end: String| {
        line_of(&cluster, name, |line| line.contains("[checkpoint 1] [") && line.ends_with(&end)).await
    };
    let sent = checkpoint(&primary, format!("{primary} sending checkpoint to {backup}")).await;
    let received = checkpoint(&backup, format!("{backup} receives checkpoint from {primary}")).await;
    let hash = |line: &str| line.split(['[', ']']).nth(5).map(str::to_owned);
    assert_eq!(hash(&sent), hash(&received));
    assert_eq!(hash(&sent).expect("a hash").len(), 32);
}

#[tokio::test]
async fn a_command_to_all_servers_is_applied_once_and_the_first_reply_wins() {
    let cluster = cluster().await;
    let servers = cluster.urls().join(",");
    let run = async |session: &str, line: &str| {
        quorate(format!("client --servers {servers} --fanout all --session {session} {line}").split(' '))
            .await
    };
    let mut told = run("C1", "--verbose --transcript add 5").await.expect(0);
    let lines: Vec<&str> = told.stdout.lines().collect();
    for name in cluster.names() {
        assert!(told.stdout.contains(&format!("Sent <C1, {name}, 1, request>\n")), "{told:?}");
    }
    assert_eq!(lines.iter().filter(|line| line.contains("Received <C1, ")).count(), 1, "{told:?}");
    assert_eq!(lines.last(), Some(&"5"));
    // The client waits only a second for the duplicates, and a stalled disk can delay them for
    // longer. So if one is missing, try again with a command that changes nothing.
    let duplicates = |told: &Run| told.stderr.matches("to request 1 discarded").count();
    for session in ["C2", "C3", "C4", "C5"] {
        if duplicates(&told) >= 2 {
            break;
        }
        told = run(session, "--verbose --transcript add 0").await.expect(0);
    }
    assert_eq!(duplicates(&told), 2, "{told:?}");
    // A server that hangs does not delay the command.
    let backup = cluster.backup().await;
    cluster.pause(&backup);
    assert_eq!(run("C1", "add 2").await.expect(0).stdout, "7\n");
    cluster.resume(&backup);
    assert_eq!(run("C1", "get").await.expect(0).stdout, "7\n");
    run("off", "add 1").await.expect(2);
}

/// Restarts S1 with a text port, and sends the same two requests at each call.
async fn restart_and_repeat(cluster: &mut Cluster, flags: &[&str]) {
    let port = Port::reserve();
    let address = port.address();
    cluster.kill9("S1");
    cluster.server_mut("S1").flags =
        ["--text-listen", &address].iter().chain(flags).map(ToString::to_string).collect();
    cluster.restart("S1").await;
    let mut nc = Nc(Connection::open(&address).await.expect("a connection"));
    assert_eq!(nc.say("<C1, S1, 1, add 5, request>").await, "<C1, S1, 1, 5, reply>");
    assert_eq!(nc.say("<C1, S1, 2, add 1, request>").await, "<C1, S1, 2, 6, reply>");
}

#[tokio::test]
async fn a_retry_counts_once_under_another_token_even_if_the_first_is_revoked() {
    let mut cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let file = cluster.dir().join("text.token");
    for name in ["first", "second", "third"] {
        let token = cluster.cli(&format!("token create {name} --allow counter=write")).await.expect(0);
        std::fs::write(&file, token.stdout).expect("a file");
        restart_and_repeat(&mut cluster, &["--text-token-file", &file.to_string_lossy()]).await;
        if name == "second" {
            cluster.cli("token revoke first").await.expect(0);
        }
    }
}

#[tokio::test]
async fn a_retry_counts_once_after_a_restore() {
    let mut cluster = Cluster::with(Setup { secured: false, ..Setup::bare(1) }).await;
    restart_and_repeat(&mut cluster, &[]).await;
    cluster.cli("backup create backups").await.expect(0);
    cluster.wipe("S1");
    let identity = cluster.server("S1").identity().join(" ");
    cluster.cli(&format!("cluster restore backups {identity}")).await.expect(0);
    restart_and_repeat(&mut cluster, &[]).await;
}
