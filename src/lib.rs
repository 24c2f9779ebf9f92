//! Quorate runs deterministic services on several machines, so that they survive the failure of a
//! minority.
//!
//! A program implements [`Service`] and adds it to a [`Registry`]. A [`Server`] replicates the
//! commands of these services to the other servers, and [`client`] sends them.

mod children;
pub mod cli;
pub mod config;
pub mod detectors;
mod exit;
mod logging;
pub mod manager;
mod nearest;
mod runtime;
pub mod server;
pub mod services;
mod signals;
mod stopping;

pub use quorate_client as client;
pub use quorate_machine::Registry;
pub use quorate_server::{Bound, Handle, Server};
pub use quorate_service::Millis;
pub use quorate_service::tables::{Key, Readable, Table, Tables, View};
pub use quorate_service::{Context, QueryContext, Refusal, Service};

/// The Rust blocks of the README and the book, compiled as documentation tests.
#[cfg(doctest)]
mod book {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../docs/book/src/guides/chat.md")]
    struct Chat;
    #[doc = include_str!("../docs/book/src/guides/embedding.md")]
    struct Embedding;
    #[doc = include_str!("../docs/book/src/guides/exchange.md")]
    struct Exchange;
    #[doc = include_str!("../docs/book/src/guides/jobs.md")]
    struct Jobs;
    #[doc = include_str!("../docs/book/src/guides/rust-client.md")]
    struct RustClient;
    #[doc = include_str!("../docs/book/src/guides/writing-a-service.md")]
    struct WritingAService;
}
