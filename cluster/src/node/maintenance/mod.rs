//! Background work that keeps the replica durable, small and equal to the others.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `periodic` | flushes the tables, purges the log, logs checkpoints, catches up after a start | – |
//! | `flush_turns` | lets the voters flush one after another | the claim of the turn |
//! | `log_limit` | purges the log by its size, also if a follower lags | – |
//! | `scrub` | finds damage in the log, for `log_limit` to purge | its position in the log |
//! | `snapshot_files` | deletes unused snapshot files while the disk is low | – |
//! | `ticks` | keeps the uptime running, and logs ticks | – |
//! | `wall_clocks` | corrects the logged time by the voters' wall clocks | – |
//! | `checkpoints` | compares the state with the other servers, and repairs it | the state that the primary sent |
//! | `refusal_texts` | reconciles states of cluster version 1 that differ only in wording | – |

pub(super) mod checkpoints;
pub(super) mod flush_turns;
pub(super) mod log_limit;
pub(super) mod periodic;
pub(super) mod refusal_texts;
mod scrub;
pub(super) mod snapshot_files;
pub(super) mod ticks;
pub(super) mod wall_clocks;
