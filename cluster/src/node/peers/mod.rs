//! What this server knows about its peers: their addresses, their identity and their links.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `member_search` | finds members that have moved, while there is no primary | the addresses of `--join` |
//! | `moves` | tells a member that has moved from a copy of its directory | – |
//! | `senders` | decides which Raft requests this server accepts | what peers report about unknown senders |
//! | `reachability` | logs leader changes and unreachable peers | – |
//! | `reports` | fetches the health reports of the other voters | their last reports, and this server's |

pub(super) mod member_search;
pub(super) mod moves;
mod not_found;
pub(super) mod reachability;
pub(super) mod reports;
pub(super) mod senders;
