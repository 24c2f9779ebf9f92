//! Tests that need root, because they mount small disks or create namespaces. `scripts/test.sh long`
//! runs them if it can.

mod disk_full;
mod founding;
mod init;
mod memory;
mod names;
mod partitions;
mod private_tmp;
mod tables;
mod volumes;
