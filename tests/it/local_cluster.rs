//! `scripts/cluster.sh` on free ports. `book/console.rs` tests the default ones.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use quorate_harness::cli::{self, Run};
use quorate_harness::family::Family;
use quorate_harness::{Port, program, root, temp_dir};

struct Script {
    family: Family,
    dir: tempfile::TempDir,
    base: Port,
}

impl Script {
    fn new() -> Self {
        Self { base: Port::reserve_base(), family: Family::default(), dir: temp_dir("script-") }
    }

    fn output(&self, line: &str) -> Run {
        let mut command = cli::command(root().join("scripts/cluster.sh"));
        self.family.adopt(command.args(line.split_whitespace()).current_dir(root()));
        if line.starts_with("up") || line.starts_with("demo") {
            command.args(["--base-port", &self.base.number.to_string()]);
        }
        command
            .env("QUORATE_BIN", program())
            .env("QUORATE_DIR", self.dir.path().join("cluster"))
            // The script must ignore settings in the tester's environment.
            .env("QUORATE_TEXT_LISTEN", "127.0.0.1:7301")
            .env("QUORATE_LISTEN", "127.0.0.1:7302")
            .env("QUORATE_TRANSCRIPT", "true");
        cli::blocking(&mut command)
    }

    /// Runs the script. Returns its stdout, and fails the test unless it succeeds.
    fn run(&self, line: &str) -> String {
        self.output(line).expect(0).stdout
    }

    /// Checks that the script succeeds, and that its stdout contains all `texts`.
    fn prints(&self, line: &str, texts: &[&str]) {
        let stdout = self.run(line);
        assert!(texts.iter().all(|text| stdout.contains(text)), "not all of {texts:?} in\n{stdout}");
    }

    /// The HTTP port of a server.
    fn port(&self, server: &str) -> Port {
        self.base.plus(server.trim_start_matches('S').parse().expect("the number of a server"))
    }

    fn node_id(&self, server: &str) -> String {
        let identity = self.dir.path().join("cluster").join(server).join("data/identity.json");
        let identity = std::fs::read_to_string(identity).expect("an identity");
        let identity: serde_json::Value = serde_json::from_str(&identity).expect("JSON");
        identity["node_id"].to_string()
    }

    /// Kills a server, and waits until its LFD has launched it again. The script does not know the
    /// new pid.
    fn kill_and_wait_for_relaunch(&self, server: &str) {
        self.run(&format!("kill {server}"));
        let deadline = Instant::now() + Duration::from_secs(60);
        while self.port(server).is_free() {
            assert!(Instant::now() < deadline, "{server} was not launched again");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// The line of `status` about one process.
    fn state(&self, name: &str) -> String {
        let status = self.run("status");
        let line = status.lines().find(|line| line.split_whitespace().next() == Some(name));
        line.unwrap_or_else(|| panic!("no {name} in\n{status}")).to_owned()
    }
}

/// Servers whose LFDs were killed. The script must find their processes, and not delete their data
/// while they run.
fn check_orphans(script: &Script) {
    script.kill_and_wait_for_relaunch("S1");
    script.run("kill LFD1");
    assert!(script.state("S1").contains("running, process"), "the server runs without its detector");
    assert_eq!(script.output("start S1").code, 1, "the server is already running");
    script.run("start LFD1");
    assert!(script.state("S1").contains("running, process"));
    // The next LFD also adopts a paused server.
    script.run("pause S1");
    script.run("kill LFD1");
    script.run("start LFD1");
    script.run("resume S1");
    script.kill_and_wait_for_relaunch("S2");
    script.run("kill LFD2");
    let before = script.node_id("S2");
    script.run("wipe S2");
    assert!(script.port("S2").is_free(), "the server must end before its data is deleted");
    script.run("start S2");
    assert_ne!(script.node_id("S2"), before);
}

#[test]
fn the_demo_loses_nothing() {
    let script = Script::new();
    let once = "each acknowledged add is in it exactly once";
    script.prints("demo", &[once, "all three replicas are at revision", "without S2 the voters are S3 W"]);
}

#[test]
fn the_passive_demo_rebuilds_a_server_from_a_snapshot() {
    let script = Script::new();
    script.prints("demo passive", &["not_primary", "took over", "installed the snapshot of", "exactly once"]);
    assert_eq!(script.output("demo lazy").code, 2);
}

#[test]
fn the_cluster_script_works() {
    let script = Script::new();
    script.prints("up 3 --bare", &["Up: S1 S2 S3 are voters and ready"]);
    assert_eq!(script.output("up 3 4").code, 2, "a mistake in the command line");
    script.run("kill S1");
    let taken = TcpListener::bind(script.port("S1").address()).expect("S1's port is free");
    script.output("start S1").expect(1).complains(&[&script.port("S1").number.to_string(), "in use"]);
    drop(taken);
    script.run("start S1");
    script.run("pause S2");
    script.run("resume S2");

    let before = script.node_id("S3");
    script.run("wipe S3");
    script.output("wipe S2").complains(&["nothing was deleted", "without S2 only S1 would have data"]);
    script.run("start S3");
    assert_ne!(script.node_id("S3"), before, "a wiped server joins with a new node id");
    script.prints("status", &["voters    S1 S2 S3", "learners  -"]);
    script.prints("down", &["Their data is in"]);

    // Start the same servers again, now with detectors and a manager.
    script.prints("up --mode passive", &["Up: S1 S2 S3"]);
    assert_eq!(script.output("up --bare").code, 1, "the servers already run with detectors");
    script.prints("kill S2", &["the detectors restart it"]);
    script.run("kill S3 --stay");
    script.run("start S3");
    let before = script.node_id("S1");
    script.run("wipe S1");
    script.run("start S1");
    assert_ne!(script.node_id("S1"), before, "a wiped server joins with a new node id");
    script.run("kill GFD");
    script.run("kill S1 --stay");
    script.prints("start S1", &["until GFD runs again"]);
    script.run("start GFD");
    for role in ["GFD", "RM", "LFD2"] {
        script.run(&format!("kill {role}"));
        script.run(&format!("start {role}"));
    }
    check_orphans(&script);
    // A killed LFD leaves its server running, and the next LFD adopts it.
    script.prints("status", &["settings", "mode = passive", "RM", "sees: primary", "LFD2"]);
    // A server and its detector share a log.
    script.prints("logs S2", &["adopted running server"]);
    script.prints("down", &["Down: stopped 4 servers"]);
    // `down --clean` must also stop a server without an LFD.
    script.run("up");
    script.kill_and_wait_for_relaunch("S3");
    script.run("kill LFD3");
    script.run("down --clean");
    assert!(script.port("S3").is_free(), "the server must end before its data is deleted");
    assert!(script.run("status").contains("No cluster in"));
    check_wipes_without_a_primary(&script);
}

fn check_wipes_without_a_primary(script: &Script) {
    script.run("up 3 --bare");
    script.run("wipe S3");
    for stop in ["kill S1", "down"] {
        script.run(stop);
        script.output("wipe S2").complains(&["nothing was deleted"]);
    }
    script.run("down --clean");
}

#[test]
fn without_a_cluster_the_script_needs_no_build() {
    let target = tempfile::tempdir().expect("a directory");
    for (line, code) in [
        ("status", 0),
        ("down --clean", 0),
        ("logs S1", 1),
        ("watch", 1),
        ("watch S1", 2),
        ("kill", 2),
        ("status S1", 2),
    ] {
        let mut script = cli::command(root().join("scripts/cluster.sh"));
        script.args(line.split(' ')).env("CARGO_TARGET_DIR", target.path());
        let output = cli::blocking(&mut script);
        assert_eq!(output.code, code, "{line}: {output:?}");
        assert!(target.path().read_dir().unwrap().next().is_none(), "`{line}` has started a build");
    }
}
