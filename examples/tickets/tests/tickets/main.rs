//! Tests of the service, without and with a cluster.

mod cluster;
mod random;
mod service;
mod sown;
