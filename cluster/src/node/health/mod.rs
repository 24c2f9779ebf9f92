//! Watches this server and the other voters, and does what [`quorate_policy::health::decide`] says
//! (design/health.md).
//!
//! | module | job | owns |
//! |---|---|---|
//! | `gauges` | measures what needs the disk or the state, and so may wait for them | the last measurements |
//! | `exchange` | fetches the other voters' reports, and times their links | – |
//! | `monitor` | makes this server's report, decides, and acts | the decision |

pub(super) mod exchange;
pub(super) mod gauges;
pub(super) mod monitor;
