//! The client commands of the services: keys, locks, jobs, the chat and the exchange.

pub(super) mod bench;
pub(super) mod call;
pub(super) mod chat;
pub(super) mod client;
pub(super) mod exchange;
pub(super) mod jobs;
pub(super) mod kv;
pub(super) mod limit;
pub(super) mod lock;
mod members;
