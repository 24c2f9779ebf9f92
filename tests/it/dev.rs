//! `quorate dev`, without a checkout and with an empty `PATH`. `local_cluster.rs` tests the commands
//! for single processes and the demo, through `scripts/cluster.sh`.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_harness::family::Family;
use quorate_harness::http::trusting;
use quorate_harness::port::dev::{HTTP, REDIS, RM, TEXT};
use quorate_harness::{Cluster, PATIENCE, Port, Setup, cli, ensure, example, root, temp_dir, until};
use serde_json::{Value, json};

/// Sends a line to a port, and returns the first line of the reply.
fn ask(port: &Port, line: &str) -> String {
    let mut stream = TcpStream::connect(port.address()).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    write!(stream, "{line}\r\n").expect("the server reads");
    let mut reply = String::new();
    BufReader::new(stream).read_line(&mut reply).expect("a reply");
    reply.trim_end().to_owned()
}

/// A user who has only the binary.
struct User {
    family: Family,
    home: tempfile::TempDir,
    program: PathBuf,
}

impl User {
    fn new() -> Self {
        Self { family: Family::default(), home: temp_dir("a user's "), program: quorate_harness::program() }
    }

    fn dir(&self) -> PathBuf {
        self.home.path().join(".local/state/quorate/dev")
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.env_clear().env("PATH", "").env("HOME", self.home.path()).current_dir("/");
        // The machine may be busy.
        command.env("QUORATE_TIMEOUT", "60s");
        self.family.adopt(&mut command);
        command
    }

    /// Runs `quorate dev`, checks its exit code, and returns its stdout and stderr.
    fn dev(&self, line: &str, code: i32) -> String {
        text_of(self.command(&self.program).arg("dev").args(line.split(' ')), code)
    }

    /// Runs the commands that `up` has printed, until the first one of `dev`. Returns their output.
    fn follow(&self, up: &str) -> Vec<String> {
        let lines = up.lines().skip_while(|line| !line.starts_with("Next")).skip(1);
        let lines = lines.take_while(|line| !line.contains(" dev "));
        lines.map(|line| text_of(self.command("/bin/sh").args(["-c", line]), 0)).collect()
    }

    fn write(&self, file: &str, text: &str) -> PathBuf {
        let path = self.dir().join(file);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(&path, text).expect("a file");
        path
    }
}

fn text_of(command: &mut Command, code: i32) -> String {
    cli::blocking(command).expect(code).text()
}

#[track_caller]
fn says(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "`{part}` is not in\n{text}");
    }
}

#[tokio::test]
async fn a_command_does_not_choose_between_a_trial_cluster_and_the_login_of_another() {
    let production = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let url = production.url("S1");
    let data = &production.server("S1").data;
    let user = User::new();
    let run = |line: &str, code| text_of(user.command(&user.program).args(line.split(' ')), code);
    let mut login = user.command(&user.program);
    login.args(["login", &url, "--ca"]).arg(data.join("ca.pem"));
    text_of(login.arg("--token-file").arg(data.join("admin.token")), 0);
    run("kv set greeting production", 0);
    let token = production.cli("token create app --allow *=read").await.expect(0).stdout;
    let mut narrow = user.command(&user.program);
    narrow.env("QUORATE_TOKEN", token).args(["kv", "set", "greeting", "hello"]);
    says(&text_of(&mut narrow, 2), &["QUORATE_TOKEN_FILE"]);

    for flags in ["--bare", "--bare --tls"] {
        let base = Port::reserve_base();
        // The commands do not know this directory.
        let dev = |line: &str| {
            let mut dev = user.command(&user.program);
            text_of(
                dev.env("QUORATE_DIR", user.home.path().join("trial")).arg("dev").args(line.split(' ')),
                0,
            )
        };
        says(&dev(&format!("up 1 {flags} --base-port {}", base.number)), &["login", &url]);
        run("cluster set target-size 1", 2);
        let refusal = run("kv set greeting hello", 2);
        says(&refusal, &[&format!("--servers {url}")]);
        let select = refusal.lines().find_map(|line| Some(&line[line.find("export ")?..])).expect("a way on");
        let mut shell = user.command("/bin/sh");
        shell.args(["-c", &format!("{select}; \"$0\" kv set greeting hello")]).arg(&user.program);
        text_of(&mut shell, 0);
        assert_eq!(run(&format!("kv get greeting --servers {url}"), 0), "production");
        // This one connects to no cluster, so it gets as far as the missing backup.
        run("backup verify /nonexistent", 1);
        dev("down --clean");
        assert_eq!(run("kv get greeting", 0), "production");
    }
}

#[tokio::test]
async fn a_command_does_not_choose_between_a_trial_cluster_and_a_local_node() {
    let production = Cluster::with(Setup::nodes(1)).await;
    let data = &production.server("S1").data;
    let user = User::new();
    let base = Port::reserve_base();
    let status = |code| {
        text_of(user.command(&user.program).env("QUORATE_DATA", data).args(["cluster", "status"]), code)
    };
    user.dev(&format!("up 1 --bare --base-port {}", base.number), 0);
    says(&status(2), &["--data", "export QUORATE_SERVERS="]);
    user.dev("down --clean", 0);
    status(0);
}

#[test]
fn two_commands_at_once_start_one_secured_cluster_and_the_printed_commands_work() {
    let (user, base) = (User::new(), Port::reserve_base());
    let line = format!("up 2 --tls --redis --text --transcript --base-port {}", base.number);
    let up = std::thread::scope(|scope| {
        scope.spawn(|| user.dev(&line, 0));
        user.dev(&line, 0)
    });
    let addresses = [
        &format!("https://{}", base.plus(HTTP + 1).address()),
        &base.plus(REDIS + 2).address(),
        &base.plus(TEXT + 1).address(),
    ];
    says(&up, &addresses.map(String::as_str));
    let printed = user.follow(&up);
    says(&printed[0], &["logged in"]);
    assert_eq!(printed[1..], ["5\n", "5\n"]);
    assert_eq!(ask(&base.plus(TEXT + 1), "<C1, S1, 1, add 2, request>"), "<C1, S1, 1, 7, reply>");
    says(&ask(&base.plus(TEXT + 1), "<C1, client>"), &["<C1, active, S1", ", ready>"]);
    says(&ask(&base.plus(RM), "<C1, client>"), &["<-, RM, 0, this cluster is secured", ", refused>"]);
    // The commands now have flags, and leave the saved login alone.
    assert_eq!(user.follow(&user.dev("up", 0)), ["12\n", "12\n"]);

    let status = user.dev("status", 0);
    says(&status, &addresses.map(String::as_str));
    assert_eq!(status.matches("running, process").count(), 8, "{status}");
    says(&user.dev("logs S1", 0), &["heartbeat"]);
    says(&user.dev("down --clean", 0), &["stopped 3 servers", "Your saved login is for this cluster"]);
    assert!(base.plus(HTTP + 1).is_free() && !user.dir().exists());
}

#[tokio::test]
async fn a_survivor_explains_an_outage_and_ends_it_for_the_dashboard() {
    let (user, base) = (User::new(), Port::reserve_base());
    let up = user.dev(&format!("up --tls --base-port {}", base.number), 0);
    let key = |file: &str| fs::read_to_string(user.dir().join("keys").join(file)).expect("a key");
    let (http, token) = (trusting(&key("ca.pem")).timeout(PATIENCE).build().unwrap(), key("admin.token"));
    let address = up.lines().find_map(|line| line.strip_prefix("Dashboard: ")).expect("its address");
    assert_eq!(http.get(address).send().await.unwrap().status(), 200);

    let url = |server: i16, path: &str| format!("https://{}/v1/cluster/{path}", base.plus(server).address());
    let act = async |server: i16, action: &str, name: &str| {
        let request = http.post(url(server, "dev")).json(&json!({ "action": action, "name": name }));
        let answer = request.bearer_auth(token.trim()).send().await.unwrap();
        format!("{} {}", answer.status().as_u16(), answer.text().await.unwrap())
    };
    let overview = async |server: i16, what: &str, is_wanted: fn(&Value) -> bool| {
        until(what, async || {
            let answer = http.get(url(server, "overview")).bearer_auth(token.trim()).send().await;
            let overview: Value = answer.map_err(|error| error.to_string())?.json().await.unwrap();
            if is_wanted(&overview) { Ok(overview) } else { Err(overview.to_string()) }
        })
        .await
    };
    let healthy = |it: &Value| it["findings"] == json!([]) && it["manager"]["settled"] == true;
    assert_eq!(overview(3, "all is well", healthy).await["tolerated_failures"], 1);

    // Otherwise, it could replace the first server by the witness.
    says(&act(3, "pause", "RM").await, &["200 ", "Paused RM"]);
    says(&act(3, "kill_stay", "S1").await, &["200 ", "Killed S1"]);
    says(&act(3, "pause", "S2").await, &["200 ", "Paused S2"]);
    says(&act(3, "kill", "S1").await, &["409 ", "S1 is not running"]);
    let outage = overview(3, "there is no primary", |it| it["findings"][0]["code"] == "no_primary").await;
    assert_eq!(outage["writable"], false);
    let commands: Vec<String> = serde_json::from_value(outage["findings"][0]["commands"].clone()).unwrap();
    let words: Vec<&str> = commands.iter().filter_map(|command| command.split(" dev ").nth(1)).collect();
    assert_eq!(words, ["resume S2", "resume RM", "start S1"]);
    text_of(user.command("/bin/sh").args(["-c", &commands[0]]), 0);

    // S1 and its detector outlive the server that has started them.
    says(&act(3, "kill", "LFD1").await, &["200 "]);
    says(&act(3, "start", "S1").await, &["200 ", "Started S1."]);
    says(&act(2, "kill_stay", "S3").await, &["200 "]);
    let repaired = overview(1, "S1 and S2 are a majority", |it| it["writable"] == true).await;
    let processes = repaired["dev"].as_array().expect("the processes").iter();
    let down: Vec<&Value> = processes.filter(|it| it["state"] == "down").map(|it| &it["name"]).collect();
    assert_eq!(down, ["S3"]);
}

#[test]
fn a_port_in_use_is_named_and_another_base_port_helps() {
    let (user, base, other) = (User::new(), Port::reserve_base(), Port::reserve_base());
    let taken = TcpListener::bind(base.plus(REDIS + 2).address()).expect("a free port");
    let port = format!("port {}, the Redis port of S2", taken.local_addr().expect("its address").port());
    let named = [&port[..], &format!("process {}", std::process::id()), "--base-port"];
    says(&user.dev(&format!("up 2 --redis --base-port {}", base.number), 1), &named);
    assert!(!user.dir().exists(), "nothing was started");

    let up = user.dev(&format!("up 2 --bare --base-port {}", base.number), 0);
    assert_eq!(user.follow(&up), ["5\n", "5\n"]);
    says(&user.dev("up --bare --redis", 1), &named);
    assert!(!base.plus(HTTP + 1).is_free(), "the cluster still runs");
    let second = User::new();
    let refusal = second.dev(&format!("up --base-port {}", base.number), 1);
    says(&refusal, &["of the cluster in", "QUORATE_DIR=", "down`"]);

    // A server can do without its Sentinel port.
    let [first, second] = [1, 2].map(|server| other.plus(REDIS + 20_000 + server));
    let _taken = TcpListener::bind(first.address()).expect("a free port");
    let up = user.dev(&format!("up --bare --redis --base-port {}", other.number), 0);
    says(&up, &["S1 gets no Sentinel port", &format!("Sentinel {}", second.address())]);
    assert!(!up.contains(&first.address()), "{up}");
    assert_eq!(ask(&second, "SENTINEL REPLICAS mymaster"), "*0");
    assert_eq!(ask(&other.plus(REDIS + 2), "INCR default"), ":6", "the cluster has moved with its data");
    assert!(base.plus(HTTP + 1).is_free());
}

#[test]
fn the_start_of_a_spare_waits_for_no_vote() {
    let (user, base) = (User::new(), Port::reserve_base());
    user.dev(&format!("up 2 --base-port {}", base.number), 0);
    let mut resize = user.command(&user.program);
    resize.args(["cluster", "resize", "1", "--drain", "S2", "--servers", &base.plus(HTTP + 1).address()]);
    text_of(&mut resize, 0);
    user.dev("kill S2 --stay", 0);
    user.dev("start S2", 0);
}

#[test]
fn a_held_server_of_a_secured_cluster_starts_without_a_quorum() {
    let (user, base) = (User::new(), Port::reserve_base());
    user.dev(&format!("up 1 --tls --base-port {}", base.number), 0);
    user.dev("kill S1 --stay", 0);
    // The detector accepts a token for 10 s after its last check, and nothing shows when that ends.
    std::thread::sleep(std::time::Duration::from_secs(11));
    user.dev("start S1", 0);
}

#[tokio::test]
async fn the_manager_of_a_secured_cluster_takes_s1_back_after_it_has_removed_it() {
    let (user, base) = (User::new(), Port::reserve_base());
    user.dev(&format!("up --tls --base-port {}", base.number), 0);
    let cluster = |line: &str| {
        let mut command = user.command(&user.program);
        command.arg("cluster").args(line.split(' ')).args(["--servers", &base.plus(HTTP + 2).address()]);
        command.env("QUORATE_CA", user.dir().join("keys/ca.pem"));
        text_of(command.env("QUORATE_TOKEN_FILE", user.dir().join("keys/admin.token")), 0)
    };
    cluster("set stabilization 500ms");
    cluster("transfer S2");
    user.dev("kill S1 --stay", 0);
    until("the manager has removed S1", async || {
        let members = cluster("members");
        ensure(!members.contains("S1"), members)
    })
    .await;
    // It returns only when S1 votes again.
    user.dev("start S1", 0);
}

#[test]
fn a_removed_server_starts_again_only_after_a_wipe() {
    let (user, base) = (User::new(), Port::reserve_base());
    user.dev(&format!("up 3 --bare --base-port {}", base.number), 0);
    user.dev("kill S3", 0);
    let mut remove = user.command(&user.program);
    remove.args(["cluster", "remove", "S3", "--servers", &base.plus(HTTP + 1).address()]);
    text_of(&mut remove, 0);
    // The server learns of its removal at this start.
    says(&user.dev("start S3", 1), &["for good"]);
    for line in ["start S3", "up --bare"] {
        says(&user.dev(line, 1), &["wipe S3"]);
    }
    user.dev("wipe S3", 0);
    user.dev("start S3", 0);
}

#[test]
fn a_wipe_keeps_the_quorum_of_a_stopped_cluster() {
    let (user, base) = (User::new(), Port::reserve_base());
    user.dev(&format!("up 3 --bare --base-port {}", base.number), 0);
    let mut demote = user.command(&user.program);
    demote.args(["cluster", "demote", "S3", "--servers", &base.plus(HTTP + 1).address()]);
    text_of(&mut demote, 0);
    user.dev("down", 0);
    says(&user.dev("wipe S2", 1), &["nothing was deleted"]);
    user.dev("wipe S3", 0);
}

#[test]
fn a_wipe_does_not_count_a_wiped_server_until_it_votes_again() {
    let (user, base) = (User::new(), Port::reserve_base());
    user.dev(&format!("up 3 --base-port {}", base.number), 0);
    for line in ["kill RM", "wipe S2", "start S2"] {
        user.dev(line, 0);
    }
    says(&user.dev("wipe S3", 1), &["without S3 only S1 would have data"]);
}

#[test]
fn a_failed_start_leaves_no_process() {
    let (user, base) = (User::new(), Port::reserve_base());
    let mut up = user.command(&user.program);
    up.args(["dev", "up", "--base-port", &base.number.to_string()]).env("QUORATE_HEARTBEAT", "1h");
    says(&text_of(&mut up, 1), &["LFD1 has exited", "--heartbeat"]);
    let status = user.dev("status", 0);
    assert!(status.contains("GFD") && !status.contains("running, process"), "{status}");
    assert!(!status.contains(&base.plus(HTTP + 1).address()), "the flags are not kept: {status}");
}

#[test]
fn s1_leads_a_new_cluster_even_after_an_election_during_the_start() {
    let (user, base) = (User::new(), Port::reserve_base());
    let mut up = user.command(&user.program);
    up.args(["dev", "up", "2", "--bare", "--base-port", &base.number.to_string()]);
    up.env("QUORATE_BIN", root().join("tests/programs/elects_s2.sh"));
    up.env("PROGRAM", &user.program);
    says(&text_of(&mut up, 0), &["the primary is S1"]);
    assert!(user.home.path().join("elected").exists(), "S2 was never the primary");
}

/// A copy of a directory has the pid files of the original.
#[test]
fn processes_of_another_directory_are_left_alone() {
    let (mut user, copy, base) = (User::new(), User::new(), Port::reserve_base());
    user.program = example("next_version");
    user.dev(&format!("up 1 --bare --base-port {}", base.number), 0);
    let pid = fs::read_to_string(user.dir().join("S1/pid")).expect("a pid file");
    let copied = copy.write("S1/pid", &pid);
    says(&copy.dev("kill S1", 1), &["S1 is not running"]);
    assert!(!copied.exists(), "the copy has forgotten the process");

    let mut stranger = Command::new("cat").stdin(Stdio::piped()).spawn().expect("cat");
    let stat = fs::read_to_string(format!("/proc/{}/stat", stranger.id())).expect("its status");
    copy.write("S1/pid", &format!("{} {}\n", stranger.id(), stat.split(' ').nth(21).expect("its start")));
    says(&copy.dev("down --clean", 0), &["No server is running"]);
    assert!(stranger.wait().expect("it ends with its input").success());

    // The original needs no pid file.
    fs::remove_file(user.dir().join("S1/pid")).expect("a pid file");
    says(&user.dev("down", 0), &["stopped 1 server"]);
}

#[test]
fn the_users_files_are_not_deleted() {
    let user = User::new();
    let kept = ["keys/ca.pem", "notes.txt", "S1/data/thesis.txt", "S1/pid", "W/plan.txt"];
    let kept = kept.map(|file| user.write(file, "mine"));
    says(&user.dev("wipe S1", 1), &["is not the data directory of a server"]);
    user.dev("up", 1);
    user.dev("down --clean", 0);
    assert!(kept.iter().all(|file| file.exists()));

    let mut in_a_file = user.command(&user.program);
    in_a_file.args(["dev", "up"]).env("QUORATE_DIR", &kept[1]);
    says(&text_of(&mut in_a_file, 1), &["notes.txt is not a directory"]);

    fs::remove_file(&kept[0]).expect("a file");
    let own = ["S2/data/identity.json", "S2/log", "LFD2/log", "managed"].map(|file| user.write(file, ""));
    let beside = user.write("S2/notes.txt", "mine");
    says(&user.dev("down --clean", 0), &["The other files there are kept"]);
    assert!(own.iter().all(|file| !file.exists()));
    assert!(kept[1..].iter().all(|file| file.exists()) && beside.exists());
}

#[test]
fn wrong_arguments_change_nothing() {
    let user = User::new();
    let of_up = ["up 0", "up 10", "up --bare --mode passive", "up --base-port 2644", "up --base-port 64527"];
    for line in of_up.into_iter().chain(["kill", "kill S0", "wipe GFD", "logs ../S1", "demo 3"]) {
        user.dev(line, 2);
    }
    says(&user.dev("start S1", 1), &["there is no S1", "dev up N"]);
    says(&user.dev("status", 0), &["No cluster in", ".local/state/quorate/dev"]);
    assert!(!user.dir().exists());
}
