//! What all other parts of the node use. Nothing here uses another folder.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `core` | identity, primary and members | the Raft handle, the times of last contact |
//! | `lanes` | requests to peers | the connections |
//! | `lifecycle` | runs the tasks; decides whether this server may serve | the stop, drain and failure flags |
//! | `log_ids` | log ids as text | – |
//! | `missing_members` | the result of the last search for members | – |

pub(super) mod core;
pub(super) mod lanes;
pub(super) mod lifecycle;
pub(super) mod log_ids;
pub(super) mod missing_members;
