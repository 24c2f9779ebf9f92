#![doc = include_str!("../README.md")]
//!
//! # In this crate
//!
//! Besides [`Kit`] and [`RandomTest`], [`Replicas`] runs several services and whole log entries, and
//! [`Script`] runs golden scripts. This crate uses no disk and no network, except for golden files.

mod kit;
mod random;
mod replicas;
mod rules;
mod script;

pub use proptest;
pub use quorate_machine::delta::{Author, Command, DeltaResult, Outcome};
pub use quorate_machine::versions::Versions;
pub use quorate_machine::{ApplyError, BadRequest, QueryError, Reader, Registry};

pub use self::kit::{Kit, Session};
pub use self::random::{Failure, RandomTest, State};
pub use self::replicas::Replicas;
pub use self::rules::Rule;
pub use self::script::Script;
