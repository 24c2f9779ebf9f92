//! What a release consists of: the crates and their public paths.
//! `scripts/scenarios/install.sh` also installs from the crates, which takes too long for a test.

mod builds;
mod crates;
mod deploy;
mod pgo;
