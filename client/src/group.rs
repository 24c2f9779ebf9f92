//! Commands that are sent to all servers at once. They have the same session and sequence on every
//! server, so each is applied once. The caller gets the reply when enough servers have replied.
//! Later replies are duplicates, which are counted and discarded.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_api::problem::code;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use super::Inner;
use super::error::{Error, History};
use super::request::{Answer, Repeat, Request};
use super::servers::Route;
use super::ticket::Ticket;

/// How long the client waits for duplicate replies.
const STRAGGLERS: Duration = Duration::from_secs(1);
/// The interval at which a command that waits for replies looks for new members.
const POLL: Duration = Duration::from_millis(250);

/// How many servers must reply before the caller gets the reply.
///
/// In passive mode, only the primary serves clients, so [`Group::First`] then sends commands only
/// to the primary.
///
/// If too few servers reply in time, the outcome is unknown, even if some of them have replied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Group {
    /// One server.
    First,
    /// More than half of the servers.
    Majority,
    /// All servers.
    All,
}

impl Group {
    fn wanted(self, servers: usize) -> usize {
        match self {
            Self::First => 1,
            Self::Majority => servers / 2 + 1,
            Self::All => servers,
        }
    }
}

/// Counts the replies that arrived after the caller had got the reply.
#[derive(Debug, Default)]
pub(crate) struct Duplicates {
    count: AtomicU64,
    /// The number of requests for which further replies may arrive.
    under_way: watch::Sender<usize>,
}

impl Duplicates {
    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Waits until no further replies can arrive, at most for [`STRAGGLERS`].
    pub(crate) async fn settle(&self) {
        let mut under_way = self.under_way.subscribe();
        let _ = timeout(STRAGGLERS, under_way.wait_for(|requests| *requests == 0)).await;
    }
}

/// Sends one command to all servers. Returns the first reply as soon as `group` is satisfied.
pub(super) async fn call(
    inner: &Arc<Inner>,
    group: Group,
    command: Request<'_>,
    ticket: &Arc<Ticket>,
    deadline: Instant,
) -> Result<Answer, Error> {
    if group == Group::First && inner.transport.servers.is_passive() {
        // The backups would only refuse the command.
        return inner.transport.call(&command, deadline).await;
    }
    // While all known members reply, nothing else shows that new ones have joined.
    inner.transport.moved.notify_one();
    let mut attempts = JoinSet::new();
    let (mut asked, mut replies, mut failure) = (Vec::new(), Vec::new(), None);
    loop {
        // Members can be replaced while the command waits.
        let servers = inner.transport.servers.group();
        let (wanted, count) = (group.wanted(servers.len()), servers.len());
        if replies.len() >= wanted {
            break;
        }
        for server in servers {
            if asked.is_empty() || (!asked.contains(&server) && Instant::now() < deadline) {
                asked.push(server.clone());
                let (inner, ticket) = (Arc::clone(inner), Arc::clone(ticket));
                let body = command.body.clone().unwrap_or_default();
                let (copies, fences, is_atomic) =
                    (command.copies, command.fences.to_vec(), command.is_atomic);
                let idempotency_key = command.idempotency_key.map(str::to_owned);
                let path = command.path.detached();
                attempts.spawn(async move {
                    let request = Request {
                        ticket: Some(&ticket),
                        copies,
                        fences: &fences,
                        is_atomic,
                        idempotency_key: idempotency_key.as_deref(),
                        ..Request::post(path, body, Repeat::Harmless)
                    };
                    inner.transport.call_on(&request, deadline, Route::only(server)).await
                });
            }
        }
        let Ok(ended) = timeout(POLL, attempts.join_next()).await else {
            inner.transport.moved.notify_one();
            continue;
        };
        match ended {
            Some(Ok(Ok(answer))) => replies.push(Ok(answer)),
            // A refusal by the service counts as a reply.
            Some(Ok(Err(Error::Refused(refused)))) if refused.is_by_service() => {
                replies.push(Err(Error::Refused(refused)));
            }
            Some(Ok(Err(error))) => failure = Some(worse(failure, error)),
            Some(Err(panic)) => failure = Some(History::default().fail(true, panic.to_string())),
            None => return Err(too_few(replies, failure, (wanted, count))),
        }
    }
    // The caller has the reply. From now on, servers may answer that the sequence was already
    // acknowledged.
    ticket.settle();
    inner.transport.report_reply(ticket, &replies[0]);
    count_the_rest(inner, attempts, Arc::clone(ticket));
    replies.swap_remove(0)
}

/// The error if too few servers replied. If one server replied, the command was applied, so this
/// must not be reported as "not applied". If one reported a refusal by the service, the refusal is
/// certain.
fn too_few(
    replies: Vec<Result<Answer, Error>>,
    failure: Option<Error>,
    (wanted, servers): (usize, usize),
) -> Error {
    let count = replies.len();
    let cause = match replies.into_iter().next() {
        Some(Err(refusal)) => return refusal,
        Some(Ok(_)) => format!(
            "the command was applied, but only {count} of {servers} servers have replied in time, and \
             {wanted} are required"
        ),
        None => match failure {
            Some(failure) => return failure,
            None => "no server replied".to_owned(),
        },
    };
    History::default().fail(true, cause)
}

fn count_the_rest(inner: &Arc<Inner>, mut attempts: JoinSet<Result<Answer, Error>>, ticket: Arc<Ticket>) {
    let inner = Arc::clone(inner);
    inner.duplicates.under_way.send_modify(|requests| *requests += 1);
    tokio::spawn(async move {
        let end = Instant::now() + STRAGGLERS;
        while let Ok(Some(Ok(result))) = timeout_at(end, attempts.join_next()).await {
            let from = match result {
                Ok(Answer { server, .. }) => server,
                // This server has applied the command too, and knows that the client has the reply.
                Err(Error::Unknown(failure)) if failure.code.as_deref() == Some(code::SEQUENCE_ACKED) => {
                    failure.tried.last().map_or_else(String::new, |tried| tried.server.clone())
                }
                Err(_) => continue,
            };
            inner.duplicates.count.fetch_add(1, Ordering::Relaxed);
            inner.transport.call_hooks(&ticket, &from, |hooks, call| hooks.duplicate(call));
        }
        // A server that hangs may have been replaced. Dropping the tasks cancels their attempts.
        if !attempts.is_empty() {
            inner.transport.moved.notify_one();
        }
        inner.duplicates.under_way.send_modify(|requests| *requests -= 1);
    });
}

/// Returns the failure to report. An unknown outcome takes precedence, because the command may have
/// been applied.
fn worse(before: Option<Error>, now: Error) -> Error {
    let rank = |error: &Error| match error {
        Error::Unknown(_) => 2,
        Error::Refused(_) => 1,
        Error::NotApplied(_) => 0,
    };
    match before {
        Some(before) if rank(&before) >= rank(&now) => before,
        _ => now,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_needs_one_reply_a_majority_or_all() {
        assert_eq!([Group::First, Group::Majority, Group::All].map(|group| group.wanted(3)), [1, 2, 3]);
        assert_eq!(Group::Majority.wanted(4), 3);
        assert_eq!(Group::Majority.wanted(1), 1);
    }
}
