//! Runs the doctor, and the commands that it prints, as an operator's shell does.

use std::process::Command;

use quorate_api::doctor::{Finding, Findings, Severity};
use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, PATIENCE, Shape, ensure, within};
use quorate_server::doctor::finding::Kind;

/// `quorate doctor`, with the words that say what it examines.
pub(crate) struct Doctor<'a> {
    cluster: &'a Cluster,
    /// The machine on which it runs.
    machine: &'a str,
    words: String,
}

impl<'a> Doctor<'a> {
    /// Examines the running cluster. On a node, it needs no login.
    pub(super) fn on(cluster: &'a Cluster, machine: &'a str) -> Self {
        let words = match cluster.setup.shape {
            Shape::Nodes => format!("--data {}", cluster.server(machine).data.display()),
            Shape::Bare | Shape::Dev => String::new(),
        };
        Self { cluster, machine, words }
    }

    /// Examines the directories of stopped servers.
    pub(crate) fn offline(cluster: &'a Cluster, names: &[&'a str]) -> Self {
        let dirs = Vec::from_iter(names.iter().map(|name| cluster.server(name).data.display().to_string()));
        Self { cluster, machine: names[0], words: format!("--offline {}", dirs.join(" ")) }
    }

    async fn errors(&self) -> Result<Vec<Finding>, String> {
        let run = run(self.cluster, self.machine, &format!("quorate doctor --json {}", self.words)).await;
        let mut errors = serde_json::from_str::<Findings>(&run.stdout).map_err(|_| run.text())?.findings;
        errors.retain(|finding| finding.severity == Severity::Error);
        Ok(errors)
    }

    /// Waits for an error of this kind.
    pub(crate) async fn finds(&self, kind: Kind) -> Advice {
        let pattern = kind.given([String::new()]).expect("a finding");
        let probe = async || {
            let errors = self.errors().await?;
            errors.iter().find(|found| is_like(found, &pattern)).cloned().ok_or(format!("{errors:#?}"))
        };
        Advice(self.cluster.until(&format!("the doctor says: {}", pattern.title), probe).await)
    }

    /// Waits until the doctor finds no error of any kind. Some fixes take effect within a minute.
    pub(super) async fn finds_no_error(&self) {
        let probe = async || self.errors().await.and_then(|errors| ensure(errors.is_empty(), errors));
        within(2 * PATIENCE, probe).await.unwrap_or_else(|left| panic!("the advice has not helped: {left}"));
    }
}

/// Several kinds share a code. The doctor inserts names into their texts, and flags into their commands.
fn is_like(found: &Finding, pattern: &Finding) -> bool {
    let fixed_start = pattern.fix.split(['`', '{']).next().unwrap_or_default();
    (&found.code, &found.cause) == (&pattern.code, &pattern.cause)
        && pattern.title.split("{names}").all(|part| found.title.contains(part))
        && (found.title == pattern.title || pattern.title.contains("{names}"))
        && found.title.ends_with(pattern.title.rsplit("{names}").next().unwrap_or_default())
        && found.fix.starts_with(fixed_start)
}

/// What the doctor has printed for one finding.
pub(crate) struct Advice(Finding);

impl Advice {
    /// The command between backticks in the fix that begins with `start`.
    pub(super) fn quoted(&self, start: &str) -> String {
        let mut commands = self.0.fix.split('`').skip(1).step_by(2);
        commands.find(|it| it.starts_with(start)).unwrap_or_else(|| panic!("no {start} in {}", self.0)).into()
    }

    /// The complete command lines, each with the place that its comment names. There is at least one.
    pub(super) fn commands(&self) -> impl Iterator<Item = (&str, &str)> {
        assert!(!self.0.commands.is_empty(), "no command in {}", self.0);
        self.0.commands.iter().map(|line| line.split_once("  # on ").expect("a comment with the place"))
    }

    /// Runs each complete command line on its machine. One that starts a node keeps running.
    pub(super) async fn follow(&self, cluster: &Cluster) {
        for (line, machine) in self.commands() {
            if line.starts_with("quorate node ") {
                start(cluster, machine, line);
            } else {
                run(cluster, machine, line).await.expect(0);
            }
        }
    }
}

/// Runs a command line on a machine. Among bare servers, the shell has a login.
pub(super) async fn run(cluster: &Cluster, machine: &str, line: &str) -> Run {
    let mut command = shell(cluster, machine, line);
    if cluster.setup.shape == Shape::Bare {
        let login = cluster.tool("sh");
        let variables = login.get_envs().filter(|(name, _)| name.to_string_lossy().starts_with("QUORATE_"));
        command.envs(variables.filter_map(|(name, value)| Some((name, value?))));
    }
    cli::run(command).await
}

/// Starts the server or the node of a machine with this command line.
pub(super) fn start(cluster: &Cluster, machine: &str, line: &str) {
    cluster.server(machine).start(shell(cluster, machine, line));
}

fn shell(cluster: &Cluster, machine: &str, line: &str) -> Command {
    let server = cluster.server(machine);
    let script = format!("quorate() {{ exec \"$0\" \"$@\"; }}; {line}");
    let mut words = server.wrapper.iter().map(String::as_str).chain(["sh", "-c", &script]);
    let mut command = cli::command(words.next().expect("a program"));
    command.args(words).arg(&server.program).envs(server.env.iter().cloned());
    command.current_dir(cluster.dir()).env("XDG_CONFIG_HOME", cluster.dir().join("config"));
    command
}
