//! Simulated machines: network namespaces on a bridge, with links that can be cut or congested.
//! Needs root, iproute2 and util-linux.

use std::env;
use std::net::UdpSocket;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::mpsc;
use std::time::Duration;

use crate::family::{mark, read_proc};
use crate::{Signal, cli, process, story, temp_dir};

/// The last part of an address is the machine's number.
const NET: &str = "10.0.0";
/// The number of this program.
pub const OWN: u8 = 254;
/// Set if this program runs in its own namespaces. For a test, it names a file that the test creates
/// when it has passed.
const INSIDE: &str = "QUORATE_TEST_NAMESPACE";
/// The shell has pid 1, and reaps orphans. The kernel frees all processes, mounts and links with it.
const UNSHARE: [&str; 7] =
    ["--net", "--pid", "--mount-proc", "--kill-child", "bash", "-c", r#""$0" "$@"; exit"#];

/// Runs a system tool. The error has its message.
pub(crate) fn system(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let message = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() { Ok(()) } else { Err(message) }
}

fn must(line: &str) {
    let (program, words) = line.split_once(' ').expect("arguments");
    system(Command::new(program).args(words.split(' '))).unwrap_or_else(|error| panic!("{line}: {error}"));
}

/// The error says why this user or this machine cannot create a [`Net`].
pub fn available() -> Result<(), String> {
    if !rustix::process::geteuid().is_root() {
        return Err("namespaces need root".to_owned());
    }
    system(Command::new("unshare").args(UNSHARE).args(["ip", "link", "add", "hub", "type", "bridge"]))
}

/// This program in new network, mount and pid namespaces.
fn isolated() -> Command {
    let mut command = Command::new("unshare");
    mark(command.args(UNSHARE).arg(env::current_exe().expect("this program")).env(INSIDE, "1"));
    command
}

/// Runs this program again in its own namespaces, and returns only there. The outer process passes
/// on INT, TERM and the exit code.
pub fn isolate() {
    if env::var_os(INSIDE).is_some() {
        return;
    }
    let status = tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let mut unshare = tokio::process::Command::from(isolated()).args(env::args_os().skip(1)).spawn()?;
        tokio::select! {
            status = unshare.wait() => return status,
            () = story::interrupted() => {}
        }
        let child = |pid| read_proc(pid, &format!("task/{pid}/children")).split(' ').next()?.parse().ok();
        let inner = unshare.id().and_then(child).and_then(child);
        if !inner.is_some_and(|inner| process::kill(Signal::TERM, inner)) {
            unshare.start_kill()?;
        }
        unshare.wait().await
    });
    std::process::exit(status.expect("unshare can be run").code().unwrap_or(130));
}

/// Runs `test` in its own namespaces: starts this program again there, with only the test `name`.
pub fn enter<F: Future<Output = ()>>(name: &str, test: impl FnOnce() -> F) {
    if let Some(passed) = env::var_os(INSIDE) {
        tokio::runtime::Runtime::new().expect("a runtime").block_on(test());
        return std::fs::write(passed, "").expect("a file");
    }
    let dir = temp_dir("namespace-");
    let passed = dir.path().join("passed");
    let status = isolated().args(["--exact", name, "--ignored", "--nocapture"]).env(INSIDE, &passed).status();
    assert_eq!(cli::exit_code(status.expect("unshare can be run")), 0, "{name} has failed in its namespaces");
    // The program also succeeds if no test has this name.
    assert!(passed.exists(), "no test ran in the namespaces; is {name} the full name of an ignored test?");
}

/// The machines 1, 2, … They last until this program ends.
#[derive(Debug)]
pub struct Net {
    /// The name of each namespace, and the number in its present address.
    machines: Vec<(String, AtomicU8)>,
}

impl Net {
    /// Creates `machines` machines that can reach each other.
    pub fn new(machines: u8) -> Self {
        assert!(env::var_os(INSIDE).is_some(), "a Net needs `isolate` or `enter`");
        must("mount -t tmpfs -o X-mount.mkdir none /run/netns");
        must("ip link set lo up");
        must("ip link add hub up address 02:00:00:00:00:fe type bridge");
        must(&format!("ip addr add {NET}.{OWN}/24 dev hub"));
        let net = Self { machines: (1..=machines).map(|n| (format!("machine{n}"), n.into())).collect() };
        for (n, (name, _)) in (1..).zip(&net.machines) {
            must(&format!("ip netns add {name}"));
            must(&format!("ip link add port{n} up master hub type veth peer name eth0 netns {name}"));
            must(&format!("ip -n {name} link set lo up"));
            must(&format!("ip -n {name} link set eth0 up"));
            must(&format!("ip -n {name} addr add {}/24 dev eth0", net.host(n)));
        }
        net
    }

    /// The namespace of machine `n`.
    pub fn name(&self, n: u8) -> &str {
        &self.machines[usize::from(n) - 1].0
    }

    /// The words that run a command on machine `n`. `ip netns exec` would copy the mounts, and so keep
    /// the other machines' disks busy.
    pub fn wrapper(&self, n: u8) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/run/netns/{}", self.name(n))]
    }

    /// The number in the present address of machine `n`.
    pub fn number(&self, n: u8) -> u8 {
        self.machines.get(usize::from(n) - 1).map_or(n, |(_, number)| number.load(Ordering::Relaxed))
    }

    /// The present address of machine `n`.
    pub fn host(&self, n: u8) -> String {
        format!("{NET}.{}", self.number(n))
    }

    /// Gives machine `n` the address with the number `to`, and announces it.
    pub fn readdress(&self, n: u8, to: u8) {
        self.machines[usize::from(n) - 1].1.store(to, Ordering::Relaxed);
        must(&format!("ip -n {} -4 addr flush dev eth0", self.name(n)));
        must(&format!("ip -n {} addr add {}/24 dev eth0", self.name(n), self.host(n)));
        must("ip neigh flush all");
        self.machines.iter().for_each(|(name, _)| must(&format!("ip -n {name} neigh flush all")));
    }

    /// Connects machine `n` to the network, or disconnects it.
    pub fn link(&self, n: u8, up: bool) {
        must(&format!("ip link set port{n} {}", if up { "up" } else { "down" }));
    }

    /// Drops everything that machine `n` sends to machine `to`, or stops dropping it. The packets go
    /// to an unused MAC address, so the sender gets no error.
    pub fn mute(&self, n: u8, to: u8, mute: bool) {
        let what = if mute { "replace" } else { "del" };
        let (name, host) = (self.name(n), self.host(to));
        must(&format!("ip -n {name} neigh {what} {host} dev eth0 lladdr 02:00:00:00:00:00"));
    }

    /// Drops the packets above 1,400 bytes that machine `n` sends, or stops dropping them.
    pub fn drop_large_packets(&self, n: u8, drop: bool) {
        let (what, filter) =
            if drop { ("add", " tbf rate 200mbit burst 1400 limit 4mb") } else { ("del", "") };
        must(&format!("tc -n {} qdisc {what} dev eth0 root{filter}", self.name(n)));
    }

    /// Limits the link to machine `n` to `mbit` per second. Other traffic keeps a socket's buffer of
    /// about 100 KB in its queue. That delays each packet, also on kernels without netem.
    pub fn congest(&self, n: u8, mbit: u32) -> Congestion {
        must(&format!("tc qdisc add dev port{n} root tbf rate {mbit}mbit burst 4kb limit 1mb"));
        let (socket, discard) = (UdpSocket::bind((self.host(OWN), 0)).expect("a socket"), (self.host(n), 9));
        let (_traffic, ended) = mpsc::channel();
        std::thread::spawn(move || {
            while ended.recv_timeout(Duration::from_millis(5)) == Err(mpsc::RecvTimeoutError::Timeout) {
                // It blocks while the buffer is full, and fails while the machine is off.
                (0..32).for_each(|_| drop(socket.send_to(&[0; 1_400], &discard)));
            }
        });
        Congestion { machine: n, _traffic }
    }
}

/// Ends when it is dropped.
#[derive(Debug)]
pub struct Congestion {
    machine: u8,
    _traffic: mpsc::Sender<()>,
}

impl Drop for Congestion {
    fn drop(&mut self) {
        must(&format!("tc qdisc del dev port{} root", self.machine));
    }
}
