//! The program behind `scripts/scenarios/`. Most subcommands have a script of the same name.

mod arm;
mod backup;
mod backup_s3;
mod certificate;
mod chat;
mod common;
mod compatibility;
mod compose;
mod doctor;
mod jobs;
mod kubernetes;
mod locks;
mod modes;
mod nodes;
mod operator;
mod recovery;
mod secured;
mod trading;
mod upgrade;
mod vm;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser};
use quorate_harness::{net, program, story};

const EPILOGUE: &str = "QUORATE_BIN names the binary to test. A failure keeps its logs.\n\
                        Exit codes: 0 passed, 1 failed, 2 wrong arguments.";

/// Starts a cluster, causes faults, and prints what it checks.
#[derive(Debug, Parser)]
enum Scenario {
    /// Kills servers in active mode, where any server serves clients, until one works alone.
    Active,
    /// Kills the primary in passive mode, where only it serves clients, and then both backups.
    Passive,
    /// Kills servers and a client of the chat. All clients show each message once, in one order.
    Chat,
    /// Kills a worker and the primary in each phase of a resize of the ring. Every job gets done.
    Jobs,
    /// Kills each server while it leads. The exchange loses and repeats no order.
    Trading,
    /// Kills, pauses and cuts off primaries and the holders of a lock. No update is lost. Needs root.
    ///
    /// Eight holders run for five minutes. Then 65 s without a majority must end no session or lease.
    /// With QUORATE_TEST_QUICK=1, three holders get three faults, and the outage is short.
    Locks,
    /// Causes faults, and checks that `quorate doctor` finds each. Needs a C compiler.
    Doctor,
    /// Lets the --http-cert of a server expire. Needs openssl and a C compiler.
    Certificate,
    /// Takes backups while it kills the primary, and restores each. Needs a C compiler.
    ///
    /// QUORATE_ROUNDS is the number of backups, 50 by default.
    Backup,
    /// Schedules backups to S3, and kills the primary in the middle of one. Needs moto.
    BackupS3,
    /// Loses two of three servers, recovers the cluster, and switches the old servers on again.
    Recovery,
    /// Upgrades a cluster under load, with kills, snapshots both ways and a downgrade.
    ///
    /// It upgrades RELEASE to this build. If both have the same cluster version, it upgrades to a test
    /// build with higher versions. Otherwise it first upgrades a cluster that was not finalized. Then both
    /// programs restore each other's backups, and share a backup location during an upgrade and a rollback.
    Upgrade {
        /// A program, or for the script a commit. By default QUORATE_BIN, or else the last release.
        #[arg(value_parser = existing)]
        release: Option<PathBuf>,
    },
    /// Reads the recorded directory, log, snapshot and backup of each release. Needs curl.
    Compatibility,
    /// Follows the chapter "Deploy", and wipes and replaces machines. Needs root.
    ///
    /// Without QUORATE_TEST_QUICK=1, it also lets a server hang.
    Nodes,
    /// Follows the chapter "Without nodes", and replaces tokens and the CA. Needs root and curl.
    Secured,
    /// Runs deploy/compose.yaml without a container engine. Needs root, docker-compose and curl.
    Compose {
        /// The program that the image would contain.
        #[arg(value_parser = existing)]
        binary: PathBuf,
        /// The program that creates volumes as release 0.3.0 did. By default BINARY.
        #[arg(value_parser = existing)]
        release: Option<PathBuf>,
    },
    /// Installs the Helm chart in a real API server, and runs its pods with runc. Needs root, Podman,
    /// runc, Helm, kubectl, kube-apiserver, etcd and openssl.
    ///
    /// Without QUORATE_TEST_QUICK=1, it also checks how many seconds the loss of all volumes costs.
    Kubernetes,
    /// Runs a server for Arm beside two native ones. scripts/soak/arm.sh runs it. Needs qemu-aarch64,
    /// Debian's libc6-arm64-cross, and redis-cli.
    Arm {
        /// The program for Arm.
        #[arg(value_parser = existing)]
        binary: PathBuf,
    },
    /// Follows the chapter "Deploy" in a virtual machine. scripts/soak/vm.sh prepares and runs it.
    VmSystemd(VmFiles),
    /// Runs the Helm chart under a kubelet in a virtual machine. scripts/soak/vm.sh prepares and runs it.
    VmKubernetes(VmFiles),
}

#[derive(Debug, Args)]
struct VmFiles {
    /// The output of scripts/soak/vm/guest.sh.
    #[arg(value_parser = existing)]
    guest: PathBuf,
    /// The source tree of the last release, with its program as `quorate`.
    #[arg(value_parser = existing)]
    release: PathBuf,
}

fn main() -> ExitCode {
    let arguments = Scenario::command().mut_subcommands(|scenario| scenario.after_help(EPILOGUE));
    match Scenario::from_arg_matches(&arguments.get_matches()).unwrap_or_else(|error| error.exit()) {
        Scenario::Active => story::run(modes::active()),
        Scenario::Passive => story::run(modes::passive()),
        Scenario::Chat => story::run(chat::run()),
        Scenario::Jobs => story::run(jobs::run()),
        Scenario::Trading => story::run(trading::run()),
        Scenario::Locks => isolated(locks::run()),
        Scenario::Doctor => story::run(doctor::run()),
        Scenario::Certificate => story::run(certificate::run()),
        Scenario::Backup => story::run(backup::run(story::number("QUORATE_ROUNDS", u16::MAX).unwrap_or(50))),
        Scenario::BackupS3 => story::run(backup_s3::run()),
        Scenario::Recovery => story::run(recovery::run()),
        Scenario::Upgrade { release } => story::run(upgrade::run(release.unwrap_or_else(program))),
        Scenario::Compatibility => story::run(compatibility::run()),
        Scenario::Nodes => isolated(nodes::run()),
        Scenario::Secured => isolated(secured::run()),
        Scenario::Compose { binary, release } => {
            isolated(compose::run(&binary, release.as_ref().unwrap_or(&binary)))
        }
        Scenario::Kubernetes => isolated(kubernetes::run()),
        Scenario::Arm { binary } => story::run(arm::run(binary)),
        Scenario::VmSystemd(files) => isolated(vm::systemd::run(&files.guest, &files.release)),
        Scenario::VmKubernetes(files) => isolated(vm::kubernetes::run(&files.guest, &files.release)),
    }
}

/// Runs a scenario in its own network, mount and pid namespaces.
#[allow(clippy::print_stderr, reason = "the user reads why the scenario cannot run")]
fn isolated(scenario: impl Future<Output = ()>) -> ExitCode {
    if let Err(cause) = net::available() {
        eprintln!("error: cannot simulate machines: {cause}. Run this with sudo and iproute2");
        return ExitCode::FAILURE;
    }
    net::isolate();
    story::run(scenario)
}

fn existing(path: &str) -> std::io::Result<PathBuf> {
    std::fs::canonicalize(path)
}
