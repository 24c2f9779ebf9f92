//! One suite of fault cases for the Rust, Python and TypeScript clients.
//!
//! Each client runs in a small program, its [driver]. A case sends the same requests to all drivers,
//! so one cluster and one fault serve all of them. Each client works on a counter and a lock of its
//! own, which the case reads directly from the cluster.
//!
//! The cases need `python3` with httptools, `node`, and the build of `sdk/typescript`, so they are ignored
//! by default. `QUORATE_TEST_CLIENTS=rust,python` selects some of the clients.
//! `QUORATE_TEST_CHECKOUT=DIR` takes them from another checkout, to see a case fail without a fix. Build
//! the TypeScript client there, and the example `driver` from this tree's `drivers/driver.rs`.

mod addresses;
mod credentials;
mod driver;
mod features;
mod fences;
mod following;
mod hung;
mod keys;
mod logins;
mod network;
mod ongoing;
mod refusals;
mod relayed;
mod resources;
mod servers;
mod soak;
mod state;
mod timing;
mod workers;
