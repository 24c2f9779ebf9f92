//! Keeps path dependencies on `net/tls` working. New programs use `quorate_server::JoinToken`.

pub use current::*;
