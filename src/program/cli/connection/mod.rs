//! How a command finds its cluster, and what it sends along: credentials, fences and options.

pub(super) mod admin;
pub(super) mod common;
pub(super) mod connect;
pub(super) mod delivery;
pub(super) mod fences;
pub(super) mod profile;
