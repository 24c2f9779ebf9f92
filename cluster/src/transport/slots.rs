//! The open connections on the peer port, and which of them to close when a new connection needs a
//! slot.
//!
//! The oldest connection that no member has used goes first. If there is none, it is the member's
//! connection that has been quiet for the longest time and waits for no reply. So idle or foreign
//! connections cannot keep members out.
//!
//! The memory for large frames that have arrived only in part is limited as well. Without TLS
//! anybody can name a member as the sender of a frame, so the limits also apply to members. Above a
//! limit, the oldest such frame of the member with the most memory is dropped with its connection:
//! an honest frame arrives completely within moments.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_storage::raft_types::NodeId;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::frame::MAX_FRAME;

/// A member's connection may be closed to make room after this much silence. The member connects
/// again when it needs to. A connection in use carries a frame several times a second.
const QUIET: Duration = Duration::from_secs(5);

/// Maximum memory for the large frames of one member that have arrived only in part. A member sends
/// log entries, forwarded commands and a snapshot at the same time, but rarely frames of the maximum
/// length.
const PARTS_OF_MEMBER: usize = 2 * MAX_FRAME;
/// Maximum memory for all such frames together.
const PARTS: usize = 4 * MAX_FRAME;

type Open = BTreeMap<u64, Connection>;

struct Connection {
    activity: Arc<Activity>,
    /// Closes the connection.
    end: oneshot::Sender<()>,
    part: Option<PartialFrame>,
}

/// A large frame that has arrived only in part.
#[derive(Clone, Copy)]
struct PartialFrame {
    from: NodeId,
    bytes: usize,
    since: Instant,
}

/// All open connections.
#[derive(Clone)]
pub(super) struct ConnectionSlots {
    begun: Instant,
    open: Arc<Mutex<Open>>,
}

/// What decides whether a connection may be closed.
#[derive(Default)]
struct Activity {
    /// Whether the connection has sent a frame that names a member of this cluster.
    member: AtomicBool,
    /// When it sent the last such frame, in milliseconds since `begun`.
    heard: AtomicU64,
    /// The number of its requests that have no reply yet.
    in_flight: AtomicUsize,
}

/// One connection. Dropping this removes it from [`ConnectionSlots`].
pub(super) struct ConnectionSlot {
    number: u64,
    activity: Arc<Activity>,
    slots: ConnectionSlots,
}

/// A request that is being handled. Drop this when the reply has been handed over.
pub(super) struct InFlight(Arc<Activity>);

impl Default for ConnectionSlots {
    fn default() -> Self {
        Self { begun: Instant::now(), open: Arc::default() }
    }
}

impl ConnectionSlots {
    /// Adds connection `number`. The returned receiver resolves when the connection must be closed.
    pub(super) fn admit(&self, number: u64) -> (ConnectionSlot, oneshot::Receiver<()>) {
        let (end, ended) = oneshot::channel();
        let activity = Arc::new(Activity::default());
        self.open.lock().insert(number, Connection { activity: Arc::clone(&activity), end, part: None });
        (ConnectionSlot { number, activity, slots: self.clone() }, ended)
    }

    /// Closes the connection that is needed least. Returns false if all of them are in use.
    pub(super) fn make_room(&self) -> bool {
        let mut open = self.open.lock();
        let Some(number) = oldest_unknown(&open).or_else(|| self.quietest(&open)) else { return false };
        close(&mut open, number);
        true
    }

    fn quietest(&self, open: &Open) -> Option<u64> {
        let latest = self.now().checked_sub(QUIET.as_millis() as u64)?;
        let idle = open.iter().filter(|(_, open)| open.activity.in_flight.load(Ordering::Relaxed) == 0);
        let heard = idle.map(|(number, open)| (open.activity.heard.load(Ordering::Relaxed), *number));
        heard.filter(|(heard, _)| *heard <= latest).min().map(|(_, number)| number)
    }

    fn now(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }
}

fn close(open: &mut Open, number: u64) {
    if let Some(Connection { end, .. }) = open.remove(&number) {
        // The send fails if the connection has ended by itself.
        let _ = end.send(());
    }
}

/// Returns the oldest connection that no member has used.
fn oldest_unknown(open: &Open) -> Option<u64> {
    open.iter().find(|(_, open)| !open.activity.member.load(Ordering::Relaxed)).map(|(number, _)| *number)
}

/// Returns the connection to close if partly received frames use too much memory.
fn excess(open: &Open) -> Option<u64> {
    let parts = || open.iter().filter_map(|(number, open)| Some((*number, open.part?)));
    let mut by_member = BTreeMap::<NodeId, usize>::new();
    for (_, part) in parts() {
        *by_member.entry(part.from).or_default() += part.bytes;
    }
    let all: usize = by_member.values().sum();
    let (bytes, from) = by_member.into_iter().map(|(from, bytes)| (bytes, from)).max()?;
    if bytes <= PARTS_OF_MEMBER && all <= PARTS {
        return None;
    }
    let of_member = parts().filter(|(_, part)| part.from == from);
    of_member.min_by_key(|(_, part)| part.since).map(|(number, _)| number)
}

impl ConnectionSlot {
    /// Records that the connection has sent a frame that names a member of this cluster.
    pub(super) fn heard(&self) {
        self.activity.member.store(true, Ordering::Relaxed);
        self.activity.heard.store(self.slots.now(), Ordering::Relaxed);
    }

    pub(super) fn is_member(&self) -> bool {
        self.activity.member.load(Ordering::Relaxed)
    }

    /// Records that `bytes` bytes of a large frame from `from` have arrived. Closes connections if
    /// such frames use too much memory.
    pub(super) fn receives(&self, from: NodeId, bytes: usize) {
        let mut open = self.slots.open.lock();
        // The connection is missing if it is being closed.
        let Some(connection) = open.get_mut(&self.number) else { return };
        let since = connection.part.map_or_else(Instant::now, |part| part.since);
        connection.part = Some(PartialFrame { from, bytes, since });
        while let Some(number) = excess(&open) {
            close(&mut open, number);
        }
    }

    /// Records that the large frame has arrived completely.
    pub(super) fn received(&self) {
        if let Some(connection) = self.slots.open.lock().get_mut(&self.number) {
            connection.part = None;
        }
    }

    /// Records that a request is being handled.
    pub(super) fn begin(&self) -> InFlight {
        self.activity.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight(Arc::clone(&self.activity))
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.slots.open.lock().remove(&self.number);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}
