//! The index of keys by their lease. The services of keys write it, and that of locks lists it.

use crate::index::Index;

/// The service that owns the indexes of keys, and whose ticks remove expired rows.
pub(super) const SERVICE: &str = "quorate-keys";

/// Each name begins with a tag for the kind of its key.
pub(super) const LEASED: Index = Index::of(SERVICE, "leased", "leased_cursor");
pub(super) const COUNTER_TAG: char = 'c';
pub(super) const REGISTER_TAG: char = 'r';
