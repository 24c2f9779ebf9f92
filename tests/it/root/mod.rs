//! Tests that need root, because they mount small disks or create namespaces. `scripts/test.sh extra`
//! runs them if it can.

mod disk_full;
mod init;
mod locks;
mod log_disk;
mod names;
mod nodes;
mod partitions;
mod secured;
mod tables;
mod volumes;
