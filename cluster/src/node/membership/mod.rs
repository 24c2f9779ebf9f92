//! Who is a member of the cluster, and how that changes.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `changes` | makes one membership change at a time | the lock for it |
//! | `joins` | on the primary: handles servers that join, move or come back | the lists of removed and of rejected servers |
//! | `first_voters` | answers the first voters that have no replica yet | – |
//! | `announce` | on every server: reports its own addresses to the primary | – |
//! | `absences` | on the primary: records which servers are absent | since when each is silent |
//! | `operations` | promote, demote, remove, replace | – |

pub(super) mod absences;
pub(super) mod announce;
pub(super) mod changes;
pub(super) mod first_voters;
pub(super) mod joins;
pub(super) mod operations;
