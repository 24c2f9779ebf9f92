//! Simulated machines: network namespaces on a bridge, with links that a test can cut. Needs root
//! and `ip`.

use std::process::Command;

/// The last part of the address is the machine's number. The test itself has number 254.
const NET: &str = "10.77.0";
pub(crate) const OWN: u8 = 254;

/// Set if the test already runs in its own namespaces. It names a file that the test creates when
/// it has passed.
const INSIDE: &str = "QUORATE_TEST_NAMESPACE";

/// Network namespaces on a bridge. They are deleted with this value.
#[derive(Debug)]
pub(crate) struct Net {
    /// The names of the namespaces, from machine 1 on.
    names: Vec<String>,
}

/// Runs `test` in its own network and mount namespaces: starts this program again there, with only
/// the test `name`.
pub(crate) fn enter<F: Future<Output = ()>>(name: &str, test: impl FnOnce() -> F) {
    if let Some(passed) = std::env::var_os(INSIDE) {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        runtime.expect("a runtime").block_on(test());
        return std::fs::write(passed, "").expect("a file");
    }
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let passed = dir.path().join("passed");
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "--"]).arg(std::env::current_exe().expect("this program"));
    command.args(["--exact", name, "--ignored", "--nocapture"]).env(INSIDE, &passed);
    let status = command.status().expect("unshare can be run");
    assert!(status.success(), "{name}, in its namespaces, ended with {status}");
    // The program also succeeds if no test has this name.
    assert!(passed.exists(), "no test ran in the namespaces; is {name} the full name of an ignored test?");
}

impl Net {
    /// Creates `machines` machines that can reach each other.
    pub(crate) fn new(machines: u8) -> Self {
        let must = |words: String| ip(&words).unwrap_or_else(|error| panic!("ip {words}: {error}"));
        must("link set lo up".to_owned());
        must("link add hub type bridge".to_owned());
        must(format!("addr add {NET}.{OWN}/24 dev hub"));
        must("link set hub up".to_owned());
        let names = (1..=machines).map(|n| format!("quorate-test-{}-{n}", std::process::id()));
        let net = Self { names: names.collect() };
        for (n, name) in (1..).zip(&net.names) {
            must(format!("netns add {name}"));
            must(format!("link add port{n} type veth peer name eth0 netns {name}"));
            must(format!("link set port{n} master hub up"));
            must(format!("-n {name} link set lo up"));
            must(format!("-n {name} link set eth0 up"));
            must(format!("-n {name} addr add {}/24 dev eth0", net.host(n)));
        }
        net
    }

    /// The namespace of machine `n`.
    pub(crate) fn name(&self, n: u8) -> &str {
        &self.names[usize::from(n) - 1]
    }

    /// The address of machine `n`.
    pub(crate) fn host(&self, n: u8) -> String {
        format!("{NET}.{n}")
    }

    /// Replaces the address of machine `n` by that of the number `to`, and announces it.
    pub(crate) fn readdress(&self, n: u8, to: u8) {
        ip(&format!("-n {} -4 addr flush dev eth0", self.name(n))).expect("the old address");
        ip(&format!("-n {} addr add {}/24 dev eth0", self.name(n), self.host(to))).expect("an address");
        ip("neigh flush all").expect("the ARP cache");
        for name in &self.names {
            ip(&format!("-n {name} neigh flush all")).expect("the ARP cache");
        }
    }

    /// Connects machine `n` to the network, or disconnects it.
    pub(crate) fn link(&self, n: u8, up: bool) {
        let state = if up { "up" } else { "down" };
        ip(&format!("link set port{n} {state}")).expect("the machine's port");
    }

    /// Drops everything that machine `n` sends to machine `to`, or stops dropping it.
    pub(crate) fn mute(&self, n: u8, to: u8, mute: bool) {
        let what = if mute { "add" } else { "del" };
        ip(&format!("-n {} route {what} blackhole {}/32", self.name(n), self.host(to))).expect("a route");
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for name in &self.names {
            // The mounts end with the process's namespace, but the names would stay.
            let _ = ip(&format!("netns del {name}"));
        }
    }
}

fn ip(words: &str) -> Result<(), String> {
    let output = Command::new("ip").args(words.split(' ')).output().map_err(|e| format!("ip: {e}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
    }
}
