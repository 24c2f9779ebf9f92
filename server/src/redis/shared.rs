//! What all connections of the Redis port and the Sentinel port use.

use std::convert::Infallible;
use std::sync::Arc;

use quorate_ports::client::Client;
use quorate_ports::pipelined::BLOCKS_OF_PORT;
use quorate_ports::shares::Quota;
use quorate_ports::slots::{Limits, Slots};
use quorate_service::Service as _;
use quorate_services::redis::Redis;
use tokio::sync::Semaphore;

use super::clients::Clients;
use super::reads::Reads;
use super::reply_room::ReplyRoom;
use super::sentinel::Sentinel;
use super::stats::Stats;
use super::writes::Writes;
use crate::metrics::SeriesId;
use crate::pipeline::{Pipeline, RequestError};
use crate::scripts::Scripts;

/// Maximum number of large requests that are being read at the same time. A small machine allows fewer.
const MAX_LARGE: usize = 64;
/// How many of them may exceed the limits of an ordinary request.
const MAX_BULK: usize = 4;
/// The fraction of the memory for long replies.
const REPLIES_FRACTION: u64 = 8;
/// The further fraction for those that cannot wait.
const SPARE_FRACTION: u64 = 16;

pub(super) struct Shared {
    pub(super) pipeline: Pipeline,
    pub(super) limits: Limits,
    pub(super) slots: Arc<Slots>,
    /// The memory for requests that wait: behind unread replies, or in a transaction.
    pub(super) memory: Arc<Quota>,
    /// Has a permit for each large request that may be read.
    pub(super) large: Semaphore,
    /// Has a further permit for each bulk request that may be read or carried out.
    pub(super) bulk: Semaphore,
    /// Reads wait for this room, and then run again.
    pub(super) replies: ReplyRoom,
    /// For the replies of other commands, if `replies` is full. They cannot run again.
    pub(super) spare_replies: ReplyRoom,
    pub(super) reads: Reads,
    pub(super) writes: Writes,
    pub(super) scripts: Scripts,
    pub(super) sentinel: Sentinel,
    pub(super) clients: Clients,
    pub(super) stats: Stats,
    /// Where the times of the port's requests are recorded.
    pub(super) series: SeriesId,
}

impl Shared {
    pub(super) fn new(pipeline: Pipeline, limits: Limits, client: Option<Client>, scripts: Scripts) -> Self {
        let memory = pipeline.node().state().memory();
        Self {
            limits,
            slots: Slots::with_reserve(limits, pipeline.is_secured()),
            memory: Quota::new(memory.scale(BLOCKS_OF_PORT)),
            large: Semaphore::new(memory.scale(MAX_LARGE).max(1)),
            bulk: Semaphore::new(memory.scale(MAX_BULK).max(1)),
            replies: ReplyRoom::new(memory, REPLIES_FRACTION),
            spare_replies: ReplyRoom::new(memory, SPARE_FRACTION),
            reads: Reads::new(pipeline.clone()),
            writes: Writes::new(pipeline.clone()),
            scripts,
            sentinel: Sentinel::new(pipeline.clone(), client),
            clients: Clients::default(),
            stats: Stats::new(),
            series: pipeline.metrics().requests.series("redis", Redis::NAME),
            pipeline,
        }
    }

    /// The size of the state from which writes get `OOM`, in bytes. As in Redis, 0 means no limit.
    pub(super) fn max_memory(&self) -> Result<u64, RequestError> {
        self.pipeline.read_state(|reader| Ok(reader.settings()?.max_state_size().unwrap_or(0)))
    }

    /// Ends the connections and the cursors of tokens that have ended.
    pub(super) async fn follow_revocations(&self) -> Infallible {
        let held = || &self.slots.tokens() | &self.pipeline.cursors().tokens();
        let end = |tokens: &_| {
            self.slots.end_held_by(tokens);
            self.pipeline.cursors().end_held_by(tokens);
        };
        self.pipeline.follow_revocations(held, end).await
    }
}
