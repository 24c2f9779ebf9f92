//! One suite of fault cases for the Rust, Python and TypeScript clients.
//!
//! Each client runs in a small program, its [driver]. A case sends the same requests to all drivers,
//! so one cluster and one fault serve all of them. Each client works on a counter and a lock of its
//! own, which the case reads directly from the cluster.
//!
//! The cases need `python3` with httpx, `node`, and the build of `sdk/typescript`, so they are ignored
//! by default. `QUORATE_TEST_CLIENTS=rust,python` selects some of the clients.

mod driver;
mod network;
mod refusals;
mod servers;
mod soak;
mod state;
