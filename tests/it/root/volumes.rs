//! Data directories on volumes that root has prepared for the server's user.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::cli::{self, Run, quorate, run};
use quorate_harness::{Cluster, Port, Process, until};
use tempfile::TempDir;

/// The user and the group of the server.
const SERVICE: u32 = 4242;

/// A machine with a copy of the program that every user can run.
struct Machine {
    dir: TempDir,
    ports: [Port; 2],
}

impl Machine {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        fs::set_permissions(&dir, Permissions::from_mode(0o755)).expect("a mode");
        // Another process writes the copy. A child that another test forks here would inherit the open
        // file, and a file that is open for writing cannot be run.
        let copied = Command::new("cp").arg(quorate_harness::program()).arg(dir.path()).status();
        assert!(copied.expect("cp can be run").success());
        Self { dir, ports: [Port::reserve(), Port::reserve()] }
    }

    /// Creates a directory like the top of a file system, with root's `lost+found`.
    fn volume(&self, name: &str, owner: u32, mode: u32) -> PathBuf {
        let volume = self.dir.path().join(name);
        fs::create_dir_all(volume.join("lost+found")).expect("a directory");
        fs::set_permissions(volume.join("lost+found"), Permissions::from_mode(0o700)).expect("a mode");
        chown(&volume, Some(owner), Some(SERVICE)).expect("root can change the owner");
        fs::set_permissions(&volume, Permissions::from_mode(mode)).expect("a mode");
        volume
    }

    fn command(&self, user: u32, words: &[&str], data: &Path) -> Command {
        let mut command = Command::new(self.dir.path().join("quorate"));
        command.env_clear().uid(user).gid(user).args(words).args(["--name", "S1", "--data"]).arg(data);
        command.args(["--listen", &self.ports[0].address(), "--peer-listen", &self.ports[1].address()]);
        command
    }

    /// Starts the server as its user, and waits until it answers.
    async fn serve(&self, data: &Path) -> Process {
        let started = Process::spawn("S1", self.command(SERVICE, &["server", "--disk-reserve", "0"], data));
        until("the server answers", async || self.ask(&["client", "get"], data).await.ok()).await;
        started
    }

    async fn ask(&self, words: &[&str], data: &Path) -> Run {
        let [ca, token] = ["ca.pem", "admin.token"].map(|file| data.join(file).display().to_string());
        let keys = ["--servers", &self.ports[0].address(), "--ca", &ca, "--token-file", &token];
        quorate([words, &keys].concat()).await
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_service_user_creates_a_cluster_on_a_volume_of_root() {
    let machine = Machine::new();
    for (name, owner, mode) in [("shared", 0, 0o2770), ("own", SERVICE, 0o755)] {
        let data = machine.volume(name, owner, mode);
        run(machine.command(SERVICE, &["cluster", "init", "--tls"], &data)).await.expect(0);
        let _server = machine.serve(&data).await;
        assert_eq!(data.join("secrets").metadata().expect("the keys").mode() & 0o077, 0);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_service_user_opens_what_root_has_created_or_restored() {
    let machine = Machine::new();
    let first = machine.volume("first", SERVICE, 0o700);
    run(machine.command(0, &["cluster", "init", "--tls"], &first)).await.expect(0);
    let server = machine.serve(&first).await;
    machine.ask(&["client", "add", "5", "--timeout", "30s"], &first).await.expect(0);
    let snapshot = machine.ask(&["cluster", "snapshot", "--timeout", "30s"], &first).await.expect(0).stdout;
    drop(server);

    let shared = machine.volume("shared", 0, 0o2770);
    let below = machine.volume("parent", SERVICE, 0o750).join("new/S1");
    for data in [&shared, &below] {
        run(machine.command(0, &["cluster", "restore", snapshot.trim(), "--tls"], data)).await.expect(0);
        let _server = machine.serve(data).await;
        let added = machine.ask(&["client", "add", "1", "--timeout", "30s"], data).await.expect(0);
        assert_eq!(added.stdout, "6\n");
    }
    assert_eq!(shared.metadata().expect("the volume").mode() & 0o7777, 0o2770);
    assert_eq!(first.join("lost+found").metadata().expect("it stays").uid(), 0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_recovery_by_root_keeps_the_owner_of_the_files() {
    let cluster = Cluster::start(2).await;
    cluster.kill9_all();
    let data = cluster.server("S1").data.display().to_string();
    cli::blocking(cli::command("chown").args(["-hR", &SERVICE.to_string(), &data])).expect(0);
    quorate(["recover", "apply", "--data", &data, "--destroyed", "S2", "--accept-loss"]).await.expect(0);
    assert_eq!(cli::blocking(cli::command("find").arg(&data).args(["-uid", "0"])).expect(0).stdout, "");
}
