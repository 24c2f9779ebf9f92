//! A client that creates a key, a lease with a key, or a session, and follows it until it has expired.

use std::rc::Rc;
use std::time::Duration;

use quorate_api::headers;
use quorate_api::session::{Open, Session};
use quorate_client::{Client, Error, ReadLevel};
use quorate_services::keys::{Expiry, Key, Keys, Operation, Query};
use quorate_services::locks::{Command, Locks};
use rand::{random_bool, random_range};
use reqwest::StatusCode;
use serde::Deserialize;
use tokio::time::sleep;

use super::Coordination;
use crate::http;
use crate::journal::SESSION_ENDS;
use crate::ledger::{Finding, Life, Probe};
use crate::world::{self, trace};

/// The longest time between two requests.
const PAUSE: Duration = Duration::from_millis(300);
/// The same around a key's deadline, so that two reads fall between two entries.
const SHORT_PAUSE: Duration = Duration::from_millis(2);
/// How often a key must be gone. A failover in between could bring it back.
const CONFIRMATIONS: usize = 3;
/// Time limit for a request about a session.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The reply that creates or renews a lease.
#[derive(Deserialize)]
pub(super) struct Leased {
    pub(super) lease: u64,
}

/// The answer to a read of a key.
#[derive(Deserialize)]
struct Seen {
    exists: bool,
    revision: u64,
}

pub(super) async fn run(shared: Rc<Coordination>) {
    let client = shared.client();
    while shared.pause(PAUSE).await {
        let (index, ttl_ms) = (shared.ledger.borrow().lives.len(), random_range(1_000..1_500));
        let kind = [Kind::Key, Kind::Key, Kind::Lease, Kind::Session][random_range(0..4)];
        let life = Life {
            subject: format!("{kind:?} {index}"),
            ttl: Duration::from_millis(ttl_ms),
            counts_outages: matches!(kind, Kind::Key),
            probes: Vec::new(),
        };
        shared.ledger.borrow_mut().lives.push(life);
        let subject = Subject { shared: &shared, client: &client, index, ttl_ms };
        let followed = match kind {
            Kind::Key => subject.key().await,
            Kind::Lease => subject.lease().await,
            Kind::Session => subject.session().await,
        };
        if followed.is_none() {
            trace!("{kind:?} {index} could not be created");
        }
    }
    shared.all_has_expired.set(true);
}

#[derive(Debug, Clone, Copy)]
enum Kind {
    Key,
    Lease,
    Session,
}

/// Something that expires. The methods that create it return `None` if that fails.
struct Subject<'a> {
    shared: &'a Coordination,
    client: &'a Client,
    /// Of its [`Life`] in the ledger.
    index: usize,
    ttl_ms: u64,
}

impl Subject<'_> {
    async fn key(&self) -> Option<()> {
        let called = world::now();
        let key = self.set(Expiry::ttl(Duration::from_millis(self.ttl_ms))).await?;
        self.note_renewal(called);
        self.follow(&key, Vec::new()).await;
        Some(())
    }

    async fn lease(&self) -> Option<()> {
        let (called, create) = (world::now(), Command::CreateLease { ttl_ms: self.ttl_ms });
        let lease = self.client.service::<Locks>().call::<Leased>(&create).await.ok()?.lease;
        self.note_renewal(called);
        let key = self.set(Expiry::lease(lease)).await?;
        self.follow(&key, vec![Command::RenewLease { lease }; random_range(0..3)]).await;
        Some(())
    }

    async fn set(&self, expiry: Expiry) -> Option<Key> {
        let key = Key::counter(format!("expires/{}", self.index));
        self.client.change_key(Operation::set(key.clone(), 1_i64, expiry)).await.ok().map(|_| key)
    }

    /// Reads a key until it stays gone. In between, sends the `renewals` of its lease.
    async fn follow(&self, key: &Key, mut renewals: Vec<Command>) {
        let mut gone = 0;
        let due = world::now() + Duration::from_millis(self.ttl_ms);
        while gone < CONFIRMATIONS {
            let is_due = gone == 0 && world::now().abs_diff(due) < PAUSE;
            self.shared.pause(if is_due { SHORT_PAUSE } else { PAUSE }).await;
            let called = world::now();
            let found = match renewals.pop_if(|_| random_bool(0.2)) {
                Some(renewal) => self.renew(&renewal).await.map(|finding| (finding, None)),
                None => self.read(key).await.map(|(finding, revision)| (finding, Some(revision))),
            };
            match found {
                Ok((finding, revision)) => {
                    self.record(Probe { time: called..world::now(), revision, finding });
                    gone += usize::from(finding == Finding::Gone);
                }
                Err(error) => trace!("a request about {} fails: {error}", key.name),
            }
        }
    }

    async fn read(&self, key: &Key) -> Result<(Finding, u64), Error> {
        let (keys, query) = (self.client.service::<Keys>(), Query::Get(key.clone()));
        let Seen { exists, revision } = keys.ask(&query, ReadLevel::Linearizable).await?.data;
        Ok((if exists { Finding::Present } else { Finding::Gone }, revision))
    }

    async fn renew(&self, renewal: &Command) -> Result<Finding, Error> {
        match self.client.service::<Locks>().call::<Leased>(renewal).await {
            Err(error) if error.is_refusal("lease_ended") => Ok(Finding::Gone),
            renewed => renewed.map(|_| Finding::Renewed),
        }
    }

    /// Keeps a session alive at growing intervals, until one is too long. The Rust client would never
    /// let it expire.
    async fn session(&self) -> Option<()> {
        let http = http::port_client();
        let post = |path: &str| {
            let primary = self.shared.cluster.primary()?;
            Some(http.post(format!("{}/v1/{path}", primary.url())).timeout(TIMEOUT))
        };
        let (called, open) = (world::now(), Open { name: None, ttl_ms: Some(self.ttl_ms) });
        let opened: Session = http.send(post("sessions")?.json(&open)).await.ok()?.json().await.ok()?;
        self.note_renewal(called);
        let mut interval = Duration::from_millis(self.ttl_ms).mul_f64(random_range(0.7..1.0));
        loop {
            sleep(interval).await;
            // A command renews its session too.
            let command = post("keys/get").filter(|_| rand::random()).map(|get| {
                let get = get.header(headers::SESSION, opened.session).json(&Key::counter("absent"));
                get.header(headers::SEQUENCE, world::stamp())
            });
            let path = format!("sessions/{}/keepalive", opened.session);
            let Some(keep_alive) = command.or_else(|| post(&path)) else { continue };
            let called = world::now();
            match http.send(keep_alive).await.map(|response| response.status()) {
                Ok(StatusCode::OK) => self.note_renewal(called),
                Ok(StatusCode::GONE) => {
                    // The request itself mostly comes after the TTL, too late to show an early end.
                    let end = SESSION_ENDS.with_borrow(|ends| ends.get(&opened.session).copied());
                    let time = end.map_or(called..world::now(), |end| end..end);
                    self.record(Probe { time, revision: None, finding: Finding::Gone });
                    return Some(());
                }
                _ => continue,
            }
            interval = interval.mul_f64(1.5);
        }
    }

    fn note_renewal(&self, called: Duration) {
        self.record(Probe { time: called..world::now(), revision: None, finding: Finding::Renewed });
    }

    fn record(&self, probe: Probe) {
        let life = &mut self.shared.ledger.borrow_mut().lives[self.index];
        trace!("{}: {:?}", life.subject, probe.finding);
        life.probes.push(probe);
    }
}
