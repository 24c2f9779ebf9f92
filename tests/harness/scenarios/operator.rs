//! Runs commands as an operator types them, or as the book shows them.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, Port, Server, Setup, ok, program, root, within};

/// Checks that a command has failed, and names the cause.
#[track_caller]
pub(crate) fn refused(cause: &str, run: Run) {
    assert_ne!(run.says(cause).code, 0, "the command should fail with {cause:?}");
    ok!("refused: {cause}");
}

/// Runs a command with the server's name, directory and addresses.
pub(crate) async fn as_server(server: &Server, words: &[&str]) -> Run {
    let mut command = server.command(words);
    command.args(server.identity());
    cli::run(command).await
}

/// A command line for bash, with `quorate` in the `PATH`. Only a login tells it about a cluster.
pub(crate) fn shell(wrapper: &[String], line: &str) -> Command {
    let dir = env::current_dir().expect("the scenario's directory");
    if !dir.join("quorate").is_symlink() {
        std::os::unix::fs::symlink(program(), "quorate").expect("a link to the program");
    }
    let mut command = cli::command("env");
    command.env("PATH", format!("{}:{}", dir.display(), env::var("PATH").unwrap_or_default()));
    command.env("XDG_CONFIG_HOME", dir.join("config")).args(wrapper).args(["bash", "-ec", line]);
    command
}

pub(crate) async fn sh(line: &str) -> Run {
    cli::run(shell(&[], line)).await
}

/// Like [`sh`], for large tools on a busy machine.
pub(crate) async fn slow_sh(line: &str) -> Run {
    cli::run_within(Duration::from_secs(180), shell(&[], line)).await
}

/// Runs a command line on the server's machine.
pub(crate) async fn on(server: &Server, line: &str) -> Run {
    cli::run(shell(&server.wrapper, line)).await
}

/// The lines of the first example that contains `words`, in a chapter of the book's part on operations.
pub(crate) fn book_example(chapter: &str, words: &str) -> Vec<String> {
    let path = root().join(format!("docs/book/src/operations/{chapter}.md"));
    let text = fs::read_to_string(path).expect("the chapter").replace("\\\n    ", "");
    let example =
        text.split("```").skip(1).step_by(2).find(|example| example.contains(words)).expect("an example");
    example.lines().skip(1).map(str::to_owned).collect()
}

/// The `quorate` commands of a [`book_example`].
pub(crate) fn book_commands(chapter: &str, words: &str) -> Vec<String> {
    let example = book_example(chapter, words);
    let commands = example.iter().filter_map(|line| line.strip_prefix("$ "));
    commands.filter(|line| !line.starts_with('#') && line.contains("quorate ")).map(str::to_owned).collect()
}

/// Builds the image `tag` with the scripts in `tree`, in a storage of its own. Then runs `commands` on it.
pub(crate) async fn build_image(tree: &Path, binary: &Path, tag: &str, commands: &str) -> Run {
    let here = env::current_dir().expect("the scenario's directory").display().to_string();
    let storage = format!("[storage]\ndriver='vfs'\ngraphroot='{here}/images'\nrunroot='/run/images'");
    fs::write("storage.conf", storage).expect("a file");
    let script = format!(
        "export CONTAINERS_STORAGE_CONF={here}/storage.conf TMPDIR={here}
        '{}/scripts/image.sh' '{}' {tag} >&2
        {commands}",
        tree.display(),
        binary.display()
    );
    slow_sh(&script).await.expect(0)
}

/// The book's machines 10.0.0.1, 10.0.0.2, …, on which nothing runs yet.
pub(crate) async fn book_machines(setup: Setup) -> Cluster {
    let mut cluster = Cluster::new(Setup { secured: true, ..setup }).await;
    for name in cluster.names() {
        cluster.server_mut(&name).listen = Port::fixed(8001);
    }
    cluster.use_namespaces();
    cluster
}

/// Checks that the book's first machine serves nobody without a token or TLS.
pub(crate) async fn refuses_strangers() {
    refused("needs a token", sh("quorate client --servers 10.0.0.1:8001 --ca ca.pem get").await);
    refused("requires TLS", sh("quorate client --servers http://10.0.0.1:8001 get").await);
}

/// Waits for a repair with default settings. It polls slowly, because most probes start processes.
pub(crate) async fn patiently(what: &str, probe: impl AsyncFn() -> Result<(), String>) {
    let slowly = async || {
        tokio::time::sleep(Duration::from_millis(250)).await;
        probe().await
    };
    within(Duration::from_secs(120), slowly).await.unwrap_or_else(|seen| panic!("timed out: {what}: {seen}"));
}
