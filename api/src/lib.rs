#![doc = include_str!("../README.md")]
//!
//! **Versions.** Servers of different versions run side by side, and clients may be older or newer.
//! So responses are parsed leniently: unknown fields are ignored, and a field that another version
//! may omit is an `Option` or has a default. Requests are parsed strictly, because an unknown field
//! may be a mistake that changes their meaning.
//!
//! **Schemas.** With the feature `schemas`, the types that a server reads and writes implement
//! `schemars::JsonSchema`. Their doc comments become the descriptions in `GET /v1/openapi.json`.

pub mod activity;
pub mod authority;
pub mod backup;
pub mod batch;
pub mod checkup;
pub mod cluster;
pub mod copies;
pub mod deaths;
pub mod dev;
pub mod doctor;
pub mod events;
pub mod headers;
mod lenient;
pub mod lfd;
pub mod local;
pub mod log;
pub mod manager;
pub mod membership;
pub mod nodes;
pub mod overview;
pub mod panics;
pub mod paths;
pub mod problem;
pub mod service;
pub mod session;
pub mod settings;
pub mod status;
#[cfg(test)]
mod tests;
pub mod tokens;
pub mod version;
pub mod view;
pub mod watch;
pub mod whoami;
mod words;
