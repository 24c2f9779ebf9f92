//! `quorate node`. `root::nodes` runs the book's commands on separate machines.

mod admin;
mod diagnosis;
pub(crate) mod machine;
mod migration;
mod repair;
mod start;
