//! What the commands print about a cluster: its addresses, its processes and their logs.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Seek as _, SeekFrom, Write as _};

use quorate_api::paths;
use quorate_text::shell;

use super::cluster::{Cluster, spawn};
use super::invocation::{clients_are_configured, saved_login};
use super::name::{Name, listed};
use super::options::Protocol;
use super::{POLL, Result, cannot, fail};

impl Cluster {
    /// Describes a cluster that is up: its addresses, and commands to try.
    pub(crate) async fn summary(&self) -> String {
        let servers = self.dir.servers();
        let primary = self.primary().await.unwrap_or(Name::FIRST);
        let vote = if servers.len() == 1 { "is a voter" } else { "are voters" };
        let mut lines = vec![
            format!("Up: {} {vote} and ready; the primary is {primary}.", listed(&servers)),
            String::new(),
        ];
        lines.extend(
            servers.iter().map(|name| format!("  {name}  {}{}", self.url(*name), self.other_ports(*name))),
        );
        if self.dir.is_managed() {
            lines.push(
                "  W   the witness: it serves no clients, and votes in place of a dead server".to_owned(),
            );
        }
        lines.push(format!("  Data and logs are in {}", self.dir.path.display()));
        if self.has_dashboard(primary).await {
            lines.push(format!("\nDashboard: {}", paths::url(self.url(primary), paths::UI)));
            if self.dir.is_secured() {
                let token = shell::path(self.dir.admin_token());
                lines.push(format!("  Accept the browser's warning, and log in with the token in {token}"));
            }
        }
        lines.extend(self.other_login());
        lines.push("\nNext, for example:".to_owned());
        let has_counters =
            self.status_of(primary).await.is_some_and(|own| own.services.contains_key("counter"));
        let commands: &[&str] =
            if has_counters { &["client add 5", "client get"] } else { &["cluster status"] };
        lines.extend(self.as_user(commands).iter().map(|command| format!("  {command}")));
        let log = self.options.transcript.then(|| format!("logs {primary}"));
        let own = log.into_iter().chain([
            "status".to_owned(),
            "watch".to_owned(),
            format!("kill {primary}"),
            "down".to_owned(),
        ]);
        lines.extend(own.map(|words| format!("  {} {words}", self.invocation.dev())));
        lines.join("\n")
    }

    /// Names the saved login, if it is for another cluster.
    fn other_login(&self) -> Option<String> {
        let login = saved_login()?;
        let trial = self.as_trial()?;
        if trial.has_authority(&login.ca) {
            return None;
        }
        Some(format!(
            "\nYour saved login is for another cluster, {} ({}).\nWhile this one runs, commands must name \
             their servers. To use this one in your shell:\n  {}",
            login.servers.join(","),
            shell::path(&login.file),
            trial.select
        ))
    }

    /// Returns the command lines with which the user runs `commands` on this cluster.
    fn as_user(&self, commands: &[&str]) -> Vec<String> {
        let (quorate, is_configured) = (self.invocation.quorate(), clients_are_configured());
        let servers = format!(" --servers {}", self.urls().join(","));
        let [ca, token] = [self.dir.ca(), self.dir.admin_token()].map(shell::path);
        let keys = format!(" --ca {ca} --token-file {token}");
        let (login, flags) = match self.dir.is_secured() {
            // A login would replace that for another cluster.
            true if is_configured => (None, servers + &keys),
            true => (Some(format!("{quorate} login {}{keys}", self.url(Name::FIRST))), String::new()),
            false if is_configured || !self.options.has_default_ports() => (None, servers),
            false => (None, String::new()),
        };
        login.into_iter().chain(commands.iter().map(|words| format!("{quorate} {words}{flags}"))).collect()
    }

    fn other_ports(&self, name: Name) -> String {
        let ports = self.options.ports(name).into_iter();
        let shown = ports.filter(|(protocol, _)| matches!(protocol, Protocol::Redis | Protocol::Text));
        let sentinel = self.sentinel_of(name).map(|address| format!("  Sentinel {address}"));
        shown.map(|(protocol, address)| format!("  {protocol} {address}")).chain(sentinel).collect()
    }

    /// Prints the processes, the status of the cluster, and what the manager does next.
    pub(crate) async fn print_status(&self, say: impl Fn(&str) -> Result) -> Result {
        let (running, names) = (self.running(|_| true), self.dir.names());
        if running.is_empty() && self.dir.servers().is_empty() {
            return say(&format!(
                "No cluster in {}; {} creates one.",
                self.dir.path.display(),
                self.hint("up")
            ));
        }
        // A pipe has the API's word.
        let gone = if io::stdout().is_terminal() && !running.is_empty() { "dead" } else { "down" };
        for name in Name::all() {
            let state = match running.iter().find(|process| process.name == name) {
                Some(process) if process.is_paused() => format!("paused, process {}", process.pid),
                Some(process) => format!("running, process {}", process.pid),
                None if !names.contains(&name) => continue,
                None if name.is_server() && !self.dir.has_data(name) => format!("{gone}, no data"),
                None => gone.to_owned(),
            };
            let (url, home) = (self.url(name), self.dir.home(name));
            say(&format!("{name:<5} {url:<24} {state:<28} {}{}", home.display(), self.other_ports(name)))?;
        }
        say("")?;
        if self.urls().is_empty() {
            return say(&format!("No server is running; {} starts them again.", self.hint("up")));
        }
        self.show(&["cluster", "status"]).await?;
        if self.process(Name::Rm).is_some() {
            say("\nRM")?;
            self.show(&["rm", "explain"]).await?;
        }
        Ok(())
    }

    /// Runs a command of `quorate` with the output of this process.
    async fn show(&self, words: &[&str]) -> Result {
        let (mut child, _own) = spawn(&mut self.as_admin(words))?;
        match child.wait().await {
            Ok(status) if status.success() => Ok(()),
            _ => fail(format!("`quorate {}` failed; see above", words.join(" "))),
        }
    }

    /// Prints a log. On a terminal, prints its end and follows it.
    pub(crate) async fn print_log(&self, name: Name) -> Result {
        const LINES: usize = 100;
        self.require_known(name)?;
        let path = self.dir.log(name);
        let mut log = File::open(&path).map_err(cannot("open the log", &path))?;
        let mut stdout = io::stdout();
        let print = async {
            if !stdout.is_terminal() {
                return io::copy(&mut log, &mut stdout).and_then(|_| stdout.flush());
            }
            stdout.write_all(last_lines(&mut log, LINES)?.as_bytes())?;
            loop {
                io::copy(&mut log, &mut stdout)?;
                tokio::time::sleep(POLL).await;
            }
        };
        match print.await {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            printed => printed.map_err(cannot("print", &path)),
        }
    }

    pub(super) fn end_of_log(&self, name: Name) -> String {
        const LINES: usize = 8;
        let path = self.dir.log(name);
        let end = File::open(&path).and_then(|mut log| last_lines(&mut log, LINES));
        format!(
            "The end of {}:\n{}",
            path.display(),
            end.unwrap_or_else(|error| error.to_string()).trim_end()
        )
    }

    /// Returns lines about the servers that are not ready, and about what the manager waits for.
    pub(super) async fn diagnosis(&self) -> String {
        let mut lines = vec![String::new()];
        for server in self.dir.names().into_iter().filter(|name| name.is_server()) {
            if self.process(server).is_none() && !self.dir.has_data(server) && !self.dir.log(server).exists()
            {
                lines.push(format!("{server} has no data."));
            } else if !self.is_ready(server).await {
                lines.push(format!("{server} is not ready. {}", self.end_of_log(server)));
            }
        }
        if self.process(Name::Rm).is_some_and(|manager| !manager.is_paused()) {
            lines.extend(self.admin(&["rm", "explain"]).await.map(|text| format!("The manager:\n{text}")));
        }
        lines.join("\n")
    }
}

/// Returns at most `count` lines from the last 64 KiB of a file, and moves to its end.
fn last_lines(file: &mut File, count: usize) -> io::Result<String> {
    const LIMIT: u64 = 64 << 10;
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(LIMIT)))?;
    file.take(LIMIT).read_to_end(&mut end)?;
    let end = String::from_utf8_lossy(&end);
    let lines: Vec<&str> = end.split_inclusive('\n').collect();
    Ok(lines[lines.len().saturating_sub(count)..].concat())
}
