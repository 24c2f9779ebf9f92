//! Flags that several commands share, and the checks of their values.

pub(super) mod addresses;
pub(super) mod allow;
pub(super) mod completions;
pub(super) mod executable;
pub(super) mod flags;
pub(super) mod log_flags;
pub(super) mod tips;
