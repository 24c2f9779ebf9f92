//! One member of a cluster: its ports, its directory, and how its commands run.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::disk::Disk;
use crate::family::{all_pids, read_proc};
use crate::{Port, Process, cli};

/// A server or node that keeps its name, ports and directory when it is started again. A change to
/// a field applies at the next start.
#[derive(Debug)]
pub struct Server {
    // Dropped first, while its ports are still reserved.
    pub process: Process,
    pub listen: Port,
    pub peer: Port,
    pub redis: Option<Port>,
    /// The ports of the LFD, the GFD and the manager. A bare server has none.
    pub control: Vec<Port>,
    pub data: PathBuf,
    /// The server's own disk, if it has one.
    pub disk: Option<Disk>,
    /// The URL that the server advertises, if it differs from that of `listen`.
    pub advertise: Option<String>,
    pub secured: bool,
    pub program: PathBuf,
    /// The words before the program, such as `ip netns exec NAME`. They must `exec` it.
    pub wrapper: Vec<String>,
    pub env: Vec<(String, String)>,
    /// Flags in addition to those of the whole cluster.
    pub flags: Vec<String>,
}

impl Server {
    pub fn new(name: &str, dir: &Path) -> Self {
        Self {
            process: Process::new(name, dir),
            listen: Port::reserve(),
            peer: Port::reserve(),
            redis: None,
            control: Vec::new(),
            data: dir.join(name),
            disk: None,
            advertise: None,
            secured: false,
            program: crate::program(),
            wrapper: Vec::new(),
            env: Vec::new(),
            flags: Vec::new(),
        }
    }

    /// Sets the host, for a server that runs in another network namespace.
    pub fn move_to(&mut self, host: String) {
        let others = self.redis.iter_mut().chain(&mut self.control).chain([&mut self.peer]);
        others.for_each(|port| port.host.clone_from(&host));
        self.listen.host = host;
    }

    /// Sets a wrapper that limits the number of open files.
    pub fn limit_files(&mut self, files: u32) {
        self.wrapper = vec!["sh".into(), "-c".into(), format!(r#"ulimit -n {files} && exec "$0" "$@""#)];
    }

    pub fn url(&self) -> String {
        self.url_of(&self.listen)
    }

    pub fn url_of(&self, port: &Port) -> String {
        format!("{}://{}", if self.secured { "https" } else { "http" }, port.address())
    }

    /// The flags with the server's name, directory and addresses.
    pub fn identity(&self) -> Vec<String> {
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

    /// The server's program with the arguments `words`, in its wrapper and its environment.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut line = self.wrapper.iter().map(Path::new).chain([self.program.as_path()]);
        let mut command = cli::command(line.next().expect("a program"));
        command.args(line).args(words).envs(self.env.iter().cloned());
        command
    }

    /// Runs `quorate cluster init`.
    pub fn init(&self) {
        let mut command = self.command(&["cluster", "init"]);
        command.args(self.identity()).args(self.secured.then_some("--tls"));
        let (stdout, stderr) = self.sink.open(&self.log);
        let status = command.stdout(stdout).stderr(stderr).status().expect("quorate can be run");
        assert!(status.success(), "`quorate cluster init` ended with {status}");
    }

    /// Starts `quorate server`. `join` lists peer addresses, or is empty.
    pub fn serve(&self, join: &str, flags: &[String]) {
        let mut command = self.command(&["server"]);
        command.args(self.identity()).args(flags).args(&self.flags);
        if !join.is_empty() {
            command.args(["--join", join]);
        }
        if let Some(port) = &self.redis {
            command.args(["--redis-listen", &port.address()]);
        }
        self.start(command);
    }

    /// The process of `quorate server`, also if a detector has launched it.
    pub fn server_pid(&self) -> Option<u32> {
        self.server_pids().pop()
    }

    /// All processes of `quorate server` that have this data directory.
    pub fn server_pids(&self) -> Vec<u32> {
        let data = format!("{}\0", self.data.display());
        let is_server = |pid: u32| {
            let line = read_proc(pid, "cmdline");
            line.split('\0').nth(1) == Some("server") && line.contains(&data)
        };
        // sled runs `sync`. Between fork and exec, that process has the server's command line.
        let is_own = |pid| is_server(pid) && parent_of(pid).is_some_and(|parent| !is_server(parent));
        all_pids().filter(|pid| is_own(*pid)).collect()
    }
}

fn parent_of(pid: u32) -> Option<u32> {
    read_proc(pid, "status").lines().find_map(|line| line.strip_prefix("PPid:"))?.trim().parse().ok()
}

impl Deref for Server {
    type Target = Process;

    fn deref(&self) -> &Process {
        &self.process
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut Process {
        &mut self.process
    }
}
