#![doc = include_str!("../README.md")]
//!
//! # In this crate
//!
//! Start with the trait [`Service`], and with [`Tables`].

pub mod codec;
mod context;
#[doc(hidden)]
pub mod events;
mod needs;
#[doc(hidden)]
pub mod principals;
mod refusal;
mod runaway;
mod schemas;
mod service;
pub mod tables;

pub use self::context::{Context, Millis, QueryContext};
#[doc(hidden)]
pub use self::context::{Moment, POSTPONED};
pub use self::events::{Event, MAX_EVENT_BYTES, Position};
pub use self::needs::Names;
#[doc(hidden)]
pub use self::needs::{Level, Need};
pub use self::refusal::{Reason, Refusal};
#[doc(hidden)]
pub use self::runaway::Runaway;
pub use self::schemas::Schemas;
pub use self::service::{Lookup, Service};
#[doc(hidden)]
pub use self::tables::{Extended, Waits};
pub use self::tables::{Key, Readable, Table, Tables, Timed, View};
