//! Integration tests of the storage crate, in one binary.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(clippy::disallowed_types, reason = "real disks take real time")]

mod conformance;
mod damage;
mod io_errors;
mod power_cut;
mod rules;
mod support;
