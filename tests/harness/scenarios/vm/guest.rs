//! The virtual machine. Its only link is to the bridge of the scenario's own network namespace.

use std::path::Path;

use quorate_harness::cli::{self, Run};
use quorate_harness::{Process, ensure};

use super::{LIMIT, eventually, host};
use crate::operator::shell;

pub(super) const ADDRESS: &str = "10.0.0.100";

/// It ends when it is dropped, and its changes to the disk are lost.
pub(super) struct Guest {
    _qemu: Process,
}

impl Guest {
    /// `files` is the output of `scripts/soak/vm/guest.sh`. The guest's clock runs `slowdown` times slower
    /// than ours, which also raises the time limits that have no setting.
    pub(super) async fn boot(files: &Path, slowdown: u32) -> Self {
        std::os::unix::fs::symlink(files, "guest").expect("a link");
        let settings = "IdentityFile guest/key\nUser root\nBatchMode yes\nLogLevel error\n\
            StrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nConnectTimeout 30\nServerAliveInterval 30\n\
            ControlMaster auto\nControlPath ssh.socket\nControlPersist yes\n";
        std::fs::write("ssh.conf", settings).expect("a file");
        host("ip tuntap add tap0 mode tap; ip link set tap0 up master hub").await.expect(0);
        let qemu = Process::new("qemu", Path::new("."));
        // The guest divides the host's cycle counter by `tsc_early_khz`, so a higher value slows its clock.
        let line = format!(
            "khz=$(awk '/^cpu MHz/ {{ printf \"%d\", $4 * 1000 * {slowdown}; exit }}' /proc/cpuinfo)
             TMPDIR=$PWD exec qemu-system-x86_64 -accel tcg,tb-size=1024 -cpu Nehalem -smp 2 -m 6G \
             -nodefaults -display none -serial file:console.log -device virtio-rng-pci \
             -kernel guest/kernel -initrd guest/initrd \
             -append \"root=/dev/vda console=ttyS0 mitigations=off norandmaps tsc=reliable tsc_early_khz=$khz\" \
             -drive file=guest/disk,format=raw,if=virtio,snapshot=on \
             -nic tap,ifname=tap0,script=no,downscript=no,model=virtio-net-pci"
        );
        qemu.start(shell(&[], &line));
        let guest = Self { _qemu: qemu };
        eventually("the guest boots", async || guest.run("true").await.ok()).await;
        guest
    }

    /// Runs a script as root. It ends at the first command that fails.
    pub(super) async fn run(&self, script: &str) -> Run {
        let quoted = format!("'{}'", script.replace('\'', r"'\''"));
        let mut ssh = cli::command("ssh");
        ssh.args(["-F", "ssh.conf", "-n", ADDRESS, "bash", "-ec", &quoted]);
        cli::run_within(LIMIT, ssh).await
    }

    /// Copies files of the scenario's directory to root's home.
    pub(super) async fn send(&self, files: &str) {
        host(&format!("tar -c {files} | ssh -F ssh.conf {ADDRESS} tar -x")).await.expect(0);
    }

    pub(super) async fn reboot(&self) {
        let boot_id =
            async || self.run("cat /proc/sys/kernel/random/boot_id").await.ok().map(|run| run.stdout);
        let before = boot_id().await.expect("an id");
        self.run("systemd-run --on-active=1 systemctl reboot").await.expect(0);
        eventually("the guest boots again", async || ensure(boot_id().await? != before, "the same boot"))
            .await;
    }
}
