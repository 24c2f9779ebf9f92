//! Recognises the directories that systemd gives a unit with `PrivateTmp=yes`.
//!
//! Such a unit has its own `/tmp` and `/var/tmp`. No other process sees them under these names, and systemd
//! deletes them when the unit stops. A backup there would pass its check, and then vanish.

use std::path::Path;

use procfs::process::MountInfo;

/// Whether the canonical path `dir` is in a private directory. `mounts` is `/proc/self/mountinfo`.
pub(crate) fn contains(mounts: &str, dir: &Path) -> bool {
    let mounts = mounts.lines().filter_map(|line| MountInfo::from_line(line).ok());
    // The deepest mount decides. Among those at one place, the last one hides the others.
    let above = mounts.filter(|mount| dir.starts_with(&mount.mount_point));
    let nearest = above.max_by_key(|mount| mount.mount_point.as_os_str().len());
    nearest.is_some_and(|mount| mount.root.contains("/systemd-private-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nearest_mount_counts() {
        let mounts = "\
20 1 8:1 / / rw - ext4 /dev/sda1 rw
21 20 0:30 / /tmp rw - tmpfs tmpfs rw
22 21 0:30 /systemd-private-1f-quorate-node.service-Xy/tmp /tmp rw - tmpfs tmpfs rw
23 20 8:1 /var/tmp/systemd-private-1f-quorate-node.service-Ab/tmp /var/tmp rw - ext4 /dev/sda1 rw
24 22 8:2 /backups /tmp/bound rw - ext4 /dev/sda2 rw";
        for dir in ["/tmp", "/tmp/backups", "/var/tmp/backups"] {
            assert!(contains(mounts, Path::new(dir)), "{dir}");
        }
        for dir in ["/var/backups", "/tmpfiles", "/tmp/bound/daily"] {
            assert!(!contains(mounts, Path::new(dir)), "{dir}");
        }
    }
}
