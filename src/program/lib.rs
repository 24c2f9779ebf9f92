//! The program `quorate`: the command line, the server process, the node and the local cluster.
//!
//! It is a package of its own so that it can be optimised less than the binary, whose level also
//! applies to LTO.
//!
//! This crate is internal to Quorate. The crate `quorate` exports its stable parts.

pub mod cli;
pub mod config;
mod dev;
mod exit;
mod logging;
mod nearest;
mod node;
pub mod server;
mod stopping;
mod supervisor;
