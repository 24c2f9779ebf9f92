//! A node on the loopback address, with its own ports and directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_ports::client::Client;
use quorate_tls::Keyring;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::support::cli::{Run, quorate, quorate_command, run};
use crate::support::process::Port;
use crate::support::until;

const PORT_FLAGS: [&str; 5] = ["--port", "--peer-port", "--lfd-port", "--gfd-port", "--rm-port"];

/// Dropping it kills the node and its server.
pub(crate) struct Machine {
    pub(crate) name: &'static str,
    pub(crate) data: PathBuf,
    /// In the order of [`PORT_FLAGS`].
    pub(crate) ports: [Port; 5],
    child: Option<Child>,
    dir: TempDir,
}

impl Machine {
    pub(crate) fn new(name: &'static str) -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let (data, ports) = (dir.path().join("data"), std::array::from_fn(|_| Port::reserve()));
        Self { name, data, ports, child: None, dir }
    }

    /// Creates a cluster, and starts its first node.
    pub(crate) async fn first(name: &'static str) -> Self {
        let mut machine = Self::new(name);
        machine.init().await.expect(0);
        machine.start(&[]);
        machine.until_voters(&[name]).await;
        machine.admin(&["cluster", "set", "stabilization", "1s"]).await.expect(0);
        machine
    }

    /// The flags with the machine's ports.
    pub(crate) fn port_flags(&self) -> Vec<String> {
        PORT_FLAGS.iter().zip(&self.ports).map(|(flag, port)| format!("{flag}={}", port.number)).collect()
    }

    pub(crate) fn peer(&self) -> String {
        self.ports[1].address()
    }

    pub(crate) fn lfd(&self, path: &str) -> String {
        format!("https://{}/v1/{path}", self.ports[2].address())
    }

    pub(crate) fn token(&self) -> PathBuf {
        self.data.join("node/join.token")
    }

    /// `quorate node --data DIR WORDS…`
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let mut command = quorate_command();
        command.args(["node", "--data"]).arg(&self.data).args(words).stdin(Stdio::null());
        command
    }

    pub(crate) async fn init(&self) -> Run {
        let mut command = quorate_command();
        command.args(["node", "init", "--host", "127.0.0.1", "--name", self.name, "--data"]);
        command.arg(&self.data).args(self.port_flags());
        run(command).await
    }

    pub(crate) fn join_command(&self, through: &Self, token: &Path) -> Command {
        let mut command = self.command(&["--name", self.name, "--join", &through.peer()]);
        command.args(self.port_flags()).arg("--token-file").arg(token);
        command
    }

    pub(crate) fn start(&mut self, words: &[&str]) {
        self.spawn(self.command(words));
    }

    pub(crate) fn spawn(&mut self, mut command: Command) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let log =
            || File::options().create(true).append(true).open(self.dir.path().join("log")).expect("a log");
        self.child = Some(command.stdout(log()).stderr(log()).spawn().expect("quorate can be run"));
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap_or_default()
    }

    /// A client with the node's certificate. Unlike a token, it works while no server runs.
    pub(crate) fn client(&self) -> Client {
        let keyring = Keyring::open(&self.data).expect("readable keys").expect("keys");
        Client::over_tls(keyring.caller_config()).expect("a client")
    }

    /// Runs an administrator's command without a login.
    pub(crate) async fn admin(&self, words: &[&str]) -> Run {
        let data = self.data.display().to_string();
        quorate(words.iter().copied().chain(["--data", &data])).await
    }

    /// Waits until the cluster's status satisfies `wanted`.
    pub(crate) async fn until_status(&self, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        until(what, async || {
            let run = self.admin(&["cluster", "status", "--json"]).await;
            serde_json::from_str(&run.stdout).ok().filter(&wanted).ok_or(format!("{run:?}"))
        })
        .await
    }

    pub(crate) async fn until_voters(&self, names: &[&str]) -> Value {
        let what = format!("{names:?} vote, and there is a primary");
        self.until_status(&what, |status| status["primary"].is_string() && voters(status) == names).await
    }

    pub(crate) async fn until_settled(&self, names: &[&str]) -> Value {
        let what = format!("{names:?} vote, and the cluster is settled");
        self.until_status(&what, |status| status["settled"] == true && voters(status) == names).await
    }

    /// Waits until the cluster misses `name`, and this node's manager has nothing left to do.
    pub(crate) async fn until_awaits(&self, name: &str) -> Value {
        self.until_status("the server is absent", |status| named(&status["absent"], name).is_object()).await;
        until("the manager has finished", async || {
            let run = self.admin(&["rm", "explain", "--json"]).await;
            let shown: Value = serde_json::from_str(&run.stdout).unwrap_or_default();
            (shown["repaired"] == true && shown["settled"] == false).then_some(()).ok_or(format!("{run:?}"))
        })
        .await;
        self.until_status("the cluster is repaired", |status| status["repaired"] == true).await
    }

    /// The process of the server in this machine's directory.
    pub(crate) fn server(&self) -> Option<Pid> {
        let data = self.data.as_os_str().as_encoded_bytes();
        fs::read_dir("/proc").expect("/proc").flatten().find_map(|entry| {
            let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
            let line = fs::read(entry.path().join("cmdline")).ok()?;
            let words: Vec<&[u8]> = line.split(|byte| *byte == 0).collect();
            (words.get(1) == Some(&&b"server"[..]) && words.contains(&data)).then_some(pid)
        })
    }

    pub(crate) fn kill_server(&self) -> Pid {
        let pid = self.server().expect("the server runs");
        kill_process(pid, Signal::KILL).expect("the server can be killed");
        pid
    }

    /// Sends a signal to the node, and returns its exit code.
    pub(crate) async fn stop(&mut self, signal: Signal) -> Option<i32> {
        kill_process(Pid::from_child(self.child.as_ref().expect("it runs")), signal).expect("a signal");
        self.ended().await
    }

    pub(crate) async fn ended(&mut self) -> Option<i32> {
        let child = self.child.as_mut().expect("it runs");
        let status =
            until("the node has ended", async || child.try_wait().expect("its state").ok_or(String::new()))
                .await;
        self.child = None;
        status.code()
    }
}

/// The names of the voters, sorted.
pub(crate) fn voters(status: &Value) -> Vec<&str> {
    let voters = status["membership"]["voters"].as_array().into_iter().flatten();
    let mut names: Vec<&str> = voters.filter_map(Value::as_str).collect();
    names.sort_unstable();
    names
}

/// The entry called `name` in a list of servers.
pub(crate) fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    list.as_array().into_iter().flatten().find(|entry| entry["name"] == name).unwrap_or(&Value::Null)
}

impl Drop for Machine {
    #[allow(clippy::print_stderr, reason = "the test runner shows it with the failure")]
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // It may have ended already.
            let _ = child.kill();
            let _ = child.wait();
        }
        if let Some(server) = self.server() {
            let _ = kill_process(server, Signal::KILL);
        }
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!("--- {}:\n{}", self.name, lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}
