#![doc = include_str!("../README.md")]
//!
//! # In this crate
//!
//! Start with [`Server::builder`]. The server creates further runtimes only if [`Builder::threads`] allows it.

#[doc(hidden)]
pub mod access;
mod backups;
mod built_in;
mod checkup;
mod cluster_name;
mod cursors;
#[doc(hidden)]
pub mod dev;
#[doc(hidden)]
pub mod doctor;
#[doc(hidden)]
pub mod export;
mod hooks;
#[doc(hidden)]
pub mod http;
mod metrics;
#[cfg_attr(not(feature = "scripts"), allow(dead_code, reason = "only scripts use some of its methods"))]
mod panics;
mod pipeline;
mod redis;
#[doc(hidden)]
pub mod restore;
mod restore_check;
mod room;
mod schedules;
#[cfg_attr(not(feature = "scripts"), path = "scripts/absent.rs")]
mod scripts;
mod server;
#[doc(hidden)]
pub mod slots;
mod status;
mod sweep;
#[cfg(test)]
mod tests;
mod text_port;
mod tolerance;
mod upgrade;

#[cfg(any(test, fuzzing))]
pub use self::{redis::fuzz as fuzz_redis, text_port::fuzz as fuzz_text};

/// The version of axum that [`Builder::routes`] takes.
pub use axum;
pub use quorate_api::status::{OwnStatus, Role};
pub use quorate_backup::Credentials;
pub use quorate_cluster::failure::{Failure, FailureKind};
pub use quorate_cluster::node::{LOG_KEEP, StartError, Timing};
pub use quorate_machine::{ErasedService, Registry, Succession};
#[doc(hidden)]
pub use quorate_ports::{outlet, transcript};
pub use quorate_storage::node_disk::DiskError;
pub use quorate_tls::{HttpCertificate, JoinToken, KeyError, Secret, TokenError};

#[doc(hidden)]
pub use self::backups::is_record as is_archive_record;
#[doc(hidden)]
pub use self::built_in::{built_in_services, with_kv};
pub use self::hooks::{Call, Hooks};
pub use self::http::LocalCall;
pub use self::metrics::SLOW_REQUEST;
pub use self::server::{Bound, Builder, DISK_RESERVE, Handle, MAX_THREADS, Server, ServerError};
#[doc(hidden)]
pub use self::{restore_check::RestoreCheck, server::Host, server::RestoreOutcome};
