//! Tests of the service, without and with a cluster.

mod cluster;
mod service;
