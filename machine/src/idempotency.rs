//! Idempotency keys: an atomic batch with a key is applied once, whichever session repeats it.
//!
//! Only a batch that was applied stores its key, and nothing removes a key before its time. The rows count
//! as data, so [`share`] refuses new keys long before they could fill the cluster.
//!
//! New keys go to [`store`]. Those from before cluster version 7 stay in [`former`] until they expire.

mod former;
mod share;
mod store;

use quorate_service::tables::draft::{Changes, Draft};
use quorate_service::tables::{Damage, Rows, Tables, View};
use quorate_service::{Millis, Refusal, codec};
use xxhash_rust::xxh3::xxh3_128;

pub(super) use self::share::Urgency;
use crate::delta::{BATCH_SERVICE, Command, Delta, DeltaResult, EncodedReply, Outcome};
use crate::envelope::{EVICTABLE, Envelope, Part, as_replay};
use crate::meter::Usage;
use crate::versions::{VERSION_6, VERSION_7};
use crate::{Machine, Reader, Registry, budget, reader, state_size};

const NAMESPACE: &str = BATCH_SERVICE;
/// A tick removes at most this many keys, and stops when their replies reach this many bytes.
const SWEPT_KEYS: usize = 512;
const SWEPT_BYTES: usize = 4 << 20;

/// The keys of the refusals. Their texts are not part of the state.
const REUSED: &str = "idempotency_key_reused";
const SHARE_FULL: &str = "state_full.idempotency";

/// The idempotency key of a batch, and the hash of its commands.
pub(super) struct Identity<'a> {
    principal: u64,
    key: &'a str,
    /// A repeat from another process may have other fences, so they are not part of it.
    commands: [u8; 16],
    is_evictable: bool,
}

impl<'a> Identity<'a> {
    pub(super) fn new(principal: u64, parts: &[Part<'_>], key: &'a str) -> Self {
        let commands = xxh3_128(&codec::encode(&parts)).to_be_bytes();
        let unmarked = key.strip_prefix(EVICTABLE);
        Self { principal, key: unmarked.unwrap_or(key), commands, is_evictable: unmarked.is_some() }
    }

    /// `None` if the command has no key.
    fn of(principal: u64, service: &str, body: &'a [u8]) -> Option<Self> {
        match Envelope::open(service, body)? {
            Envelope::Idempotent { parts, key, .. } => Some(Self::new(principal, &parts, key)),
            _ => None,
        }
    }

    fn find(&self, view: &View<'_>) -> Option<Found> {
        store::find(view, self).or_else(|| former::find(view, self))
    }
}

/// What is stored under a key.
struct Found {
    has_same_commands: bool,
    revision: u64,
    reply: EncodedReply,
}

impl Found {
    /// The outcome of a repeat at `revision`: the first outcome, or a refusal if the commands differ.
    fn into_outcome(self, revision: u64, version: u32) -> Outcome {
        if !self.has_same_commands {
            let refusal = Refusal::of(REUSED).with_status(422).rendered(refusal_text);
            return Outcome { revision, result: DeltaResult::Refused(refusal.into()) };
        }
        let reply = if version >= VERSION_6 { as_replay(&self.reply) } else { self.reply };
        Outcome { revision: self.revision, result: DeltaResult::Reply(reply) }
    }
}

impl Machine {
    /// The outcome of a batch whose key is stored.
    #[inline(never)]
    pub(super) fn repeat(&mut self, rows: &dyn Rows, delta: &Delta<'_>) -> Result<Option<Outcome>, Damage> {
        let Some(identity) = Identity::of(delta.author.principal, delta.service, delta.body) else {
            return Ok(None);
        };
        // A short repeat can have a long reply.
        let sender = (delta.author.principal, delta.session);
        if self.meter.postpones(sender) {
            let result = DeltaResult::Refused(budget::refusal().into());
            return Ok(Some(Outcome { revision: self.revision, result }));
        }
        let Some(found) = reader::view(rows, &self.scratch, NAMESPACE, |view| identity.find(view))? else {
            return Ok(None);
        };
        self.meter.charge(sender, Usage { rows: 0, events: 0, reply: found.reply.len() });
        Ok(Some(found.into_outcome(self.revision, self.versions.cluster)))
    }

    /// Stores the reply that a batch got at `revision` under its key. Returns a refusal if the key does
    /// not fit, and the batch must not stand without it. Only then does its `urgency` matter.
    pub(super) fn store_key(
        &mut self,
        rows: &mut dyn Rows,
        identity: &Identity<'_>,
        revision: u64,
        reply: &EncodedReply,
        urgency: impl Fn(&Registry) -> Urgency,
    ) -> Result<Option<Refusal>, Damage> {
        let now = self.uptime();
        if self.versions.cluster < VERSION_7 {
            let changes =
                self.draft_keys(rows, |tables| former::put(tables, identity, now, revision, reply))?;
            let Some(refusal) = self.commit_data(rows, &changes)? else { return Ok(None) };
            let needs_key = self.versions.cluster < VERSION_6 || urgency(&self.registry) == Urgency::Ordinary;
            return Ok(needs_key.then_some(refusal));
        }
        let Some(account) = self.find_account(rows, identity.principal, store::cost(reply), &urgency)? else {
            if urgency(&self.registry) == Urgency::Renewal {
                return Ok(None);
            }
            return Ok(Some(if self.is_disk_overgrown {
                state_size::disk_refusal()
            } else {
                share::refusal()
            }));
        };
        let changes =
            self.draft_keys(rows, |tables| store::put(tables, identity, account, now, revision, reply))?;
        self.commit_unlimited(rows, &changes).map(|()| None)
    }

    /// Stores the key of a retry that its session has answered, because the first attempt may have had
    /// another key, or none.
    pub(super) fn store_key_of_retry(
        &mut self,
        rows: &mut dyn Rows,
        delta: &Delta<'_>,
        Outcome { revision, result }: &Outcome,
    ) -> Result<(), Damage> {
        let identity = Identity::of(delta.author.principal, delta.service, delta.body);
        let (Some(identity), DeltaResult::Reply(reply)) = (identity, result) else { return Ok(()) };
        if reader::view(rows, &self.scratch, NAMESPACE, |view| identity.find(view))?.is_none() {
            // The command was applied, so a full share is no reason to refuse its retry.
            self.store_key(rows, &identity, *revision, reply, |_| Urgency::Renewal)?;
        }
        Ok(())
    }

    /// Removes a bounded number of expired keys.
    pub(super) fn sweep_keys(&mut self, rows: &mut dyn Rows) -> Result<(), Damage> {
        let Some((oldest, ttl)) = self.reader(rows).oldest_idempotency_key()? else { return Ok(()) };
        let Some(until) = self.uptime().checked_sub(ttl).filter(|until| oldest <= *until) else {
            return Ok(());
        };
        let changes = self.draft_keys(rows, |tables| {
            former::sweep(tables, until);
            store::sweep(tables, until);
        })?;
        if self.versions.cluster >= VERSION_7 {
            return self.commit_unlimited(rows, &changes);
        }
        // A sweep that only moves on past evicted keys can grow a row, and release 0.6.0 then drops it if the
        // cluster is full.
        self.commit_data(rows, &changes).map(drop)
    }

    fn draft_keys(&self, rows: &dyn Rows, change: impl FnOnce(&mut Tables<'_>)) -> Result<Changes, Damage> {
        let mut draft = Draft { rows, changes: Changes::new() };
        self.change(&mut draft, NAMESPACE, change)?;
        Ok(draft.changes)
    }
}

impl Reader<'_> {
    /// The uptime at which the oldest key was stored, and how long keys last.
    pub(super) fn oldest_idempotency_key(&self) -> Result<Option<(Millis, Millis)>, Damage> {
        let oldest = self.view(NAMESPACE, |view| former::oldest(view).or_else(|| store::oldest(view)))?;
        let Some(stored) = oldest else { return Ok(None) };
        Ok(Some((stored, self.settings()?.idempotency_ttl().as_millis() as Millis)))
    }

    /// The outcome of a batch whose idempotency key is stored.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn outcome_of_repeat(&self, batch: &Command) -> Result<Option<Outcome>, Damage> {
        let Some(identity) = Identity::of(batch.author.principal, &batch.service, &batch.body) else {
            return Ok(None);
        };
        let found = self.view(NAMESPACE, |view| identity.find(view))?;
        Ok(found.map(|found| found.into_outcome(self.revision(), self.versions().cluster)))
    }
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    match key {
        REUSED => Some(
            "a request with other commands has already used this idempotency key: nothing was changed. Repeat \
             that request exactly, or use another key",
        ),
        SHARE_FULL => Some(
            "there is no room for another idempotency key of this token: nothing was changed. Keys get a share \
             of the memory, and of max-state-size, that the data leaves free. Let them expire sooner with \
             `quorate cluster set idempotency-ttl TIME`, or make more room",
        ),
        _ => None,
    }
}
