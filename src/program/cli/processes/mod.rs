//! The commands that run servers, detectors, managers and nodes, or check them.

pub(super) mod detectors;
pub(super) mod dev;
pub(super) mod health;
pub(super) mod hints;
pub(super) mod manager;
pub(super) mod node;
pub(super) mod server_args;
