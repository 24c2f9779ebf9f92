//! What a node reports to operators. Nothing here changes the node.
//!
//! | module | job |
//! |---|---|
//! | `status` | the status of this server and of the cluster |
//! | `survey` | the programs and clocks of all members |
//! | `peers` | the lag and the round trip of each other member |
//! | `log_view` | pages of the log |

pub(super) mod log_view;
pub(super) mod peers;
pub(super) mod status;
pub(super) mod survey;
