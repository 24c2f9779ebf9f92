//! A server process: its ports, directory and log, and the signals that it receives.

use std::fs::{self, File};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;

use super::sink::Sink;

/// Number of log lines that a failed test prints for each server.
const TAIL: usize = 25;
/// Below the ports that the kernel uses for outgoing connections. Otherwise another process could
/// take the port of a server that is down. For the same reason, they are below those of
/// `quorate dev demo`, and of the tests of the clients and the dashboard.
const PORTS: std::ops::Range<u16> = 10_000..16_000;

/// Opens the file that a test locks while it uses a port. Tests may run in separate processes.
pub(crate) fn port_lock(number: u16) -> File {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("ports");
    fs::create_dir_all(&dir).expect("a directory for the ports' locks");
    File::create(dir.join(number.to_string())).expect("a port's lock file")
}

/// Sends a signal, by name, and returns whether that worked. Not every system has `kill` as a program.
pub(crate) fn kill(signal: &str, pid: u32) -> bool {
    let status = Command::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).status();
    status.is_ok_and(|status| status.success())
}

/// A port that only this test uses. A lock on a file keeps other tests from using it.
#[derive(Debug)]
pub(crate) struct Port {
    pub(crate) number: u16,
    /// The host: 127.0.0.1, or the address of another network namespace.
    pub(crate) host: String,
    _lock: File,
}

impl Port {
    pub(crate) fn reserve() -> Self {
        for _ in 0..1_000 {
            let number = rand::random_range(PORTS);
            let lock = port_lock(number);
            if lock.try_lock().is_ok() && TcpListener::bind(("127.0.0.1", number)).is_ok() {
                return Self { number, host: "127.0.0.1".to_owned(), _lock: lock };
            }
        }
        panic!("no free port in {PORTS:?} after 1,000 attempts");
    }

    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.host, self.number)
    }
}

/// A server that keeps its name, ports and directory when it is killed and started again.
#[derive(Debug)]
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) listen: Port,
    pub(crate) peer: Port,
    pub(crate) redis: Option<Port>,
    pub(crate) data: PathBuf,
    /// The URL that the server advertises, if it differs from that of `listen`.
    pub(crate) advertise: Option<String>,
    /// The program to run.
    pub(crate) program: PathBuf,
    /// Whether the server belongs to a secured cluster.
    pub(crate) secured: bool,
    /// Maximum number of open files, if the test limits it.
    pub(crate) file_limit: Option<u32>,
    /// Where the process writes stdout and stderr.
    pub(crate) sink: Sink,
    log: PathBuf,
    child: Mutex<Option<Child>>,
}

impl Server {
    pub(crate) fn new(name: &str, dir: &Path) -> Self {
        Self {
            name: name.to_owned(),
            listen: Port::reserve(),
            peer: Port::reserve(),
            redis: None,
            data: dir.join(name),
            advertise: None,
            program: env!("CARGO_BIN_EXE_quorate").into(),
            secured: false,
            file_limit: None,
            sink: Sink::Log,
            log: dir.join(format!("{name}.log")),
            child: Mutex::new(None),
        }
    }

    /// Sets the host, for a server that runs in another network namespace.
    pub(crate) fn move_to(&mut self, host: String) {
        self.listen.host.clone_from(&host);
        self.peer.host = host;
    }

    pub(crate) fn url(&self) -> String {
        format!("{}://{}", if self.secured { "https" } else { "http" }, self.listen.address())
    }

    /// The flags with the server's name, directory and addresses.
    pub(crate) fn identity(&self) -> Vec<String> {
        let data = self.data.display().to_string();
        let (listen, peer) = (self.listen.address(), self.peer.address());
        let pairs =
            [("--name", self.name.clone()), ("--data", data), ("--listen", listen), ("--peer-listen", peer)];
        let advertise = self.advertise.clone().map(|url| ("--advertise", url));
        let flags = pairs.into_iter().chain(advertise);
        let flags = flags.flat_map(|(flag, value)| [flag.to_owned(), value]);
        // Other machines can connect to it, although it is not secured.
        let is_exposed = self.listen.host != "127.0.0.1" && !self.secured;
        flags.chain(is_exposed.then(|| "--insecure".to_owned())).collect()
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = match self.file_limit {
            None => Command::new(&self.program),
            Some(files) => {
                let script = format!("ulimit -n {files} && exec \"$0\" \"$@\"");
                let mut shell = Command::new("sh");
                shell.args(["-c", &script]).arg(&self.program);
                shell
            }
        };
        for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
            // The settings in the tester's environment are not for these servers.
            command.env_remove(key);
        }
        command.args(words).args(self.identity()).stdin(Stdio::null());
        let (stdout, stderr) = self.sink.open(&self.log);
        command.stdout(stdout).stderr(stderr);
        command
    }

    /// Runs `quorate cluster init`.
    pub(crate) fn init(&self) {
        let mut command = self.command(&["cluster", "init"]);
        if self.secured {
            command.arg("--tls");
        }
        let status = command.status().expect("quorate can be run");
        assert!(status.success(), "`quorate cluster init` ended with {status}:\n{}", self.tail());
    }

    pub(crate) fn start(&self, join: &str, flags: &[String]) {
        let mut child = self.child.lock().expect("the child's lock");
        assert!(child.is_none(), "{} is already running", self.name);
        let mut command = self.command(&["server"]);
        if !join.is_empty() {
            command.args(["--join", join]);
        }
        if let Some(port) = &self.redis {
            command.args(["--redis-listen", &port.address()]);
        }
        *child = Some(command.args(flags).spawn().expect("quorate can be run"));
    }

    pub(crate) fn runs(&self) -> bool {
        self.child.lock().expect("the child's lock").is_some()
    }

    /// The id of the running process.
    pub(crate) fn pid(&self) -> u32 {
        let child = self.child.lock().expect("the child's lock");
        child.as_ref().unwrap_or_else(|| panic!("{} does not run", self.name)).id()
    }

    /// Sends SIGKILL and waits for the end of the process.
    pub(crate) fn kill9(&self) {
        if let Some(mut child) = self.child.lock().expect("the child's lock").take() {
            child.kill().expect("the process can be killed");
            child.wait().expect("an exit status");
        }
    }

    /// Sends a signal, by name: STOP, CONT or TERM.
    pub(crate) fn signal(&self, signal: &str) {
        let child = self.child.lock().expect("the child's lock");
        let pid = child.as_ref().unwrap_or_else(|| panic!("{} does not run", self.name)).id();
        assert!(kill(signal, pid), "`kill -{signal} {pid}` failed for {}", self.name);
    }

    /// The exit status, if the process has ended.
    pub(crate) fn ended(&self) -> Option<ExitStatus> {
        let mut child = self.child.lock().expect("the child's lock");
        let status = child.as_mut()?.try_wait().expect("the state of the process");
        if status.is_some() {
            *child = None;
        }
        status
    }

    /// The log of all runs.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// The last lines of the log.
    pub(crate) fn tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let shown = &lines[lines.len().saturating_sub(TAIL)..];
        format!("--- last log lines of {} ({}):\n{}\n", self.name, self.url(), shown.join("\n"))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill9();
    }
}
