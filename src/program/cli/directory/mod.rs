//! The commands that create or repair the data directory of a stopped server.

pub(super) mod founding;
mod handover;
pub(super) mod identity;
pub(super) mod recover;
