//! A cluster's processes: how each is launched, and how all are stopped.

use std::cell::RefCell;
use std::fs::File;
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::fs::Mode;
use rustix::process::Signal;
use tokio::process::{Child, Command};

use super::claim::Claim;
use super::directory::{Directory, replace};
use super::invocation::Invocation;
use super::name::Name;
use super::options::{Options, Protocol};
use super::process::{self, Process};
use super::trial::Trial;
use super::{Error, PATIENCE, Result, cannot, fail, note, ports, within};
use quorate_agent::process::children::{self, Own};

/// The time for an orderly shutdown. A detector gives its server 20 s.
const STOP_LIMIT: Duration = Duration::from_secs(25);
/// Not a flag, because the cluster's program may be a release that does not know this setting.
const SENTINEL_LISTEN: &str = "QUORATE_SENTINEL_LISTEN";

/// A cluster on this machine, which may not run or exist yet.
pub(crate) struct Cluster {
    pub(super) invocation: Invocation,
    pub(super) dir: Directory,
    pub(super) options: Options,
    /// The processes that this command has launched, and that must not exit.
    launched: RefCell<Vec<(Name, Child, Own)>>,
    /// Absent if another command is changing the cluster, and this one only reads.
    claim: Option<Claim>,
}

impl Cluster {
    /// Opens the cluster for changes. Waits while another command changes it.
    pub(crate) async fn open(invocation: Invocation) -> Result<Self> {
        let claim = Claim::on(&invocation.dir.display().to_string()).await?;
        Self::new(invocation, Some(claim))
    }

    /// Opens the cluster for reading, without delaying other commands.
    pub(crate) fn inspect(invocation: Invocation) -> Result<Self> {
        let claim = Claim::try_on(&invocation.dir.display().to_string())?;
        let mut cluster = Self::new(invocation, claim)?;
        cluster.record();
        cluster.claim = None;
        Ok(cluster)
    }

    fn new(invocation: Invocation, claim: Option<Claim>) -> Result<Self> {
        // Only this user may read the data, the keys and the logs.
        rustix::process::umask(Mode::RWXG | Mode::RWXO);
        let dir = Directory { path: invocation.dir.clone() };
        if claim.is_some() {
            dir.collect_keys()?;
        }
        Ok(Self { options: dir.options()?, invocation, dir, launched: RefCell::default(), claim })
    }

    /// Updates the pid files.
    fn record(&self) {
        if self.claim.is_some()
            && let Err(error) = self.dir.record(&self.running(|_| true))
        {
            note(&format!("quorate: warning: {error}"));
        }
    }

    /// Returns the processes with the wanted names, including paused ones.
    pub(super) fn running(&self, is_wanted: impl Fn(Name) -> bool) -> Vec<Process> {
        let mut all = Process::all_in(&self.dir.path);
        all.retain(|process| is_wanted(process.name));
        all
    }

    pub(super) fn process(&self, name: Name) -> Option<Process> {
        self.running(|other| other == name).first().copied()
    }

    /// Returns a command of `quorate dev` for a message.
    pub(super) fn hint(&self, words: &str) -> String {
        format!("`{} {words}`", self.invocation.dev())
    }

    pub(super) fn address(&self, name: Name, protocol: Protocol) -> String {
        self.options.address(name, protocol).to_string()
    }

    pub(super) fn url(&self, name: Name) -> String {
        self.dir.url(self.options, name)
    }

    /// Returns the URLs of the running servers, for `--servers`. Those of paused servers come last.
    pub(super) fn urls(&self) -> Vec<String> {
        let mut servers = self.running(Name::serves_clients);
        servers.sort_by_cached_key(|server| (server.is_paused(), server.name.to_string()));
        servers.iter().map(|server| self.url(server.name)).collect()
    }

    /// Describes this cluster to the commands that could mistake the cluster of a login for it.
    pub(super) fn as_trial(&self) -> Option<Trial> {
        let urls = Vec::from_iter(self.dir.servers().into_iter().map(|server| self.url(server)));
        let keys = self.dir.is_secured().then(|| (self.dir.ca(), self.dir.admin_token()));
        Trial::new(&urls, keys, format!("{} down", self.invocation.dev_in(&self.dir.path)))
    }

    /// Checks the ports of `names`. Other clusters do not take them while the claim exists.
    pub(super) async fn claim_ports(&self, options: Options, names: &[Name]) -> Result<Claim> {
        let claim = Claim::on(&format!("the base port {}", options.base_port)).await?;
        ports::require_free(options, names, &self.dir.path, &self.invocation).await?;
        Ok(claim)
    }

    /// Begins a command of `quorate` that acts as the cluster's administrator.
    pub(super) fn as_admin(&self, words: &[&str]) -> Command {
        let mut command = self.invocation.command();
        command
            .args(words)
            .env("QUORATE_SERVERS", self.urls().join(","))
            .env("QUORATE_RM", self.address(Name::Rm, Protocol::Http));
        if self.dir.is_secured() {
            command.env("QUORATE_CA", self.dir.ca()).env("QUORATE_TOKEN_FILE", self.dir.admin_token());
        }
        command
    }

    /// Runs a command of `quorate` as the administrator, and returns its output.
    pub(super) async fn admin(&self, words: &[&str]) -> Result<String> {
        // Without addresses, the command would use the default ones, which may be another cluster's.
        if self.urls().is_empty() {
            return fail(format!("no server is running; {} starts them", self.hint("up")));
        }
        output_of(self.as_admin(words).env("QUORATE_TIMEOUT", "30s")).await
    }

    /// Adds the name, directory and addresses of a server.
    pub(super) fn add_identity(&self, command: &mut Command, server: Name) {
        command.args(["--name", &server.to_string(), "--data"]).arg(self.dir.data(server));
        command.args(["--listen", &self.address(server, Protocol::Http)]);
        command.args(["--peer-listen", &self.address(server, Protocol::Peer)]);
    }

    fn add_server(&self, command: &mut Command, server: Name) {
        self.add_identity(command.arg("server"), server);
        if server == Name::WITNESS {
            command.args(["--role", "witness"]);
        }
        // A server with data needs these addresses after a change of the base port.
        for other in self.dir.names().into_iter().filter(|other| other.is_server() && *other != server) {
            command.args(["--join", &self.address(other, Protocol::Peer)]);
        }
        if self.dir.is_secured() {
            command.arg("--token-file").arg(self.dir.token(server));
        }
        if self.options.redis && server.serves_clients() {
            command.args(["--redis-listen", &self.address(server, Protocol::Redis)]);
            command.envs(self.choose_sentinel(server).map(|address| (SENTINEL_LISTEN, address)));
        }
        if self.options.text && server.serves_clients() {
            command.args(["--text-listen", &self.address(server, Protocol::Text)]);
            if self.dir.is_secured() {
                command.arg("--text-token-file").arg(self.dir.admin_token());
            }
        }
    }

    /// Returns the address of a running server's Sentinel port.
    pub(super) fn sentinel_of(&self, server: Name) -> Option<String> {
        if !self.options.redis || !server.serves_clients() {
            return None;
        }
        process::variable(self.process(server)?.pid, SENTINEL_LISTEN)
    }

    /// Returns the Sentinel port for a server's next start. Most users of `--redis` need none, so a
    /// server starts without a port that it cannot have.
    fn choose_sentinel(&self, server: Name) -> Option<String> {
        let cause = match (self.sentinel_of(server), self.options.sentinel(server)) {
            (Some(own), _) => return Some(own),
            (None, Some(address)) if ports::is_free(address) => return Some(address.to_string()),
            (None, Some(address)) => format!("port {} is in use", address.port()),
            (None, None) => "it would be above 65535".to_owned(),
        };
        note(&format!(
            "{server} gets no Sentinel port: {cause}. If you need one, choose another --base-port."
        ));
        None
    }

    fn command_for(&self, name: Name) -> Command {
        let mut command = self.invocation.command();
        let (listen, gfd) = (self.address(name, Protocol::Http), self.address(Name::Gfd, Protocol::Http));
        match name {
            Name::Server(_) => self.add_server(&mut command, name),
            Name::Lfd(_) => {
                command.args(["lfd", "--name", &name.to_string(), "--listen", &listen, "--gfd", &gfd, "--"]);
                self.add_server(&mut command, name.server());
            }
            Name::Gfd => _ = command.args(["gfd", "--listen", &listen]),
            Name::Rm => _ = command.args(["rm", "--listen", &listen, "--gfd", &gfd]),
        }
        if matches!(name, Name::Gfd | Name::Rm) && self.dir.is_secured() {
            // The servers refuse the certificate of a removed member. The manager removes a dead server,
            // but keeps a dead witness. Both processes wait until the witness has joined and has keys.
            command.arg("--identity").arg(self.dir.data(Name::WITNESS));
        }
        if self.options.transcript {
            command.env("QUORATE_TRANSCRIPT", "true");
        }
        command
    }

    /// Gives a server without data the token that it needs to join a secured cluster.
    pub(super) async fn admit(&self, server: Name) -> Result {
        if !self.dir.is_secured() || self.dir.has_data(server) {
            return Ok(());
        }
        replace(&self.dir.token(server), self.admin(&["token", "create", "--server"]).await?.as_bytes())
    }

    /// Launches a process that outlives this one, unless it runs already.
    pub(super) async fn launch(&self, name: Name) -> Result {
        if self.process(name).is_some() {
            return Ok(());
        }
        self.dir.create(name)?;
        let path = self.dir.log(name);
        let open = || File::options().create(true).append(true).open(&path).map_err(cannot("open", &path));
        let mut command = self.command_for(name);
        command.envs(self.as_trial().and_then(|trial| trial.to_variable()));
        // In a process group of its own, it does not get Ctrl-C from the terminal.
        command.stdin(Stdio::null()).stdout(open()?).stderr(open()?).process_group(0);
        let (child, own) = spawn(&mut command)?;
        self.launched.borrow_mut().push((name, child, own));
        self.require_alive(name).await
    }

    /// Waits until the process runs. Fails if this command has launched it, and it has exited.
    pub(super) async fn require_alive(&self, name: Name) -> Result {
        self.until(&format!("{name} runs"), async || self.process(name).is_some()).await
    }

    /// Waits until `condition` holds. Fails at once if a process that this command has launched exits.
    pub(super) async fn until(&self, what: &str, mut condition: impl AsyncFnMut() -> bool) -> Result {
        let exited = || {
            let mut launched = self.launched.borrow_mut();
            launched.iter_mut().find_map(|(name, child, _)| child.try_wait().ok()?.map(|_| *name))
        };
        let holds = within(PATIENCE, async || exited().is_some() || condition().await).await;
        match exited() {
            Some(name) => fail(format!("{name} has exited. {}", self.end_of_log(name))),
            None if holds => Ok(()),
            None => {
                fail(format!("timed out after {PATIENCE:?} waiting until {what}.{}", self.diagnosis().await))
            }
        }
    }

    /// Like [`Self::until`], and returns what `probe` has found.
    pub(super) async fn until_some<T>(
        &self,
        what: &str,
        mut probe: impl AsyncFnMut() -> Option<T>,
    ) -> Result<T> {
        let mut found = None;
        let is_found = async || {
            found = probe().await;
            found.is_some()
        };
        self.until(what, is_found).await?;
        Ok(found.expect("`until` succeeds only after its condition has held"))
    }

    /// Stops all processes in order, so that none repairs or relaunches another one.
    pub(super) async fn stop_all(&self) -> Result {
        process::stop(&self.running(|name| name == Name::Rm), STOP_LIMIT).await?;
        // The detectors stop their servers, but a paused server cannot shut down.
        self.running(Name::is_server).iter().try_for_each(|server| server.signal(Signal::CONT))?;
        process::stop(&self.running(|name| !name.is_server()), STOP_LIMIT).await?;
        process::stop(&self.running(|_| true), STOP_LIMIT).await
    }

    /// Kills the processes with the wanted names, and those that a detector launches meanwhile.
    pub(super) async fn kill_all(&self, is_wanted: impl Fn(Name) -> bool) -> Result {
        // Something else, such as systemd, may relaunch a process for ever.
        const ROUNDS: usize = 10;
        for _ in 0..ROUNDS {
            match &self.running(&is_wanted)[..] {
                [] => return Ok(()),
                running => process::kill(running).await?,
            }
        }
        fail(format!(
            "another program keeps starting processes in {}; stop it first",
            self.dir.path.display()
        ))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.record();
    }
}

pub(super) fn spawn(command: &mut Command) -> Result<(Child, Own)> {
    children::spawn(command).map_err(cannot("run", command.as_std().get_program().as_ref()))
}

/// Runs a command to its end. Returns its output, or fails with its error message.
pub(super) async fn output_of(command: &mut Command) -> Result<String> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let (child, _own) = spawn(command)?;
    let words: Vec<_> = command.as_std().get_args().take(2).map(|word| word.to_string_lossy()).collect();
    let failed = |cause: &str| Error::Failed(format!("`quorate {}` failed: {cause}", words.join(" ")));
    let Output { status, stdout, stderr } =
        child.wait_with_output().await.map_err(|error| failed(&error.to_string()))?;
    match String::from_utf8_lossy(&stderr).trim() {
        _ if status.success() => Ok(String::from_utf8_lossy(&stdout).into_owned()),
        "" => Err(failed(&status.to_string())),
        message => Err(failed(message.trim_start_matches("quorate: "))),
    }
}
