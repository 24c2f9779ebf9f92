//! The errors of requests. The variant says whether the command may have been applied:
//!
//! - [`Error::Refused`]: the cluster refused the request, and nothing was changed. The same request
//!   would be refused again.
//! - [`Error::NotApplied`]: the command was certainly not applied. It is safe to send it again.
//! - [`Error::Unknown`]: at least one attempt may have been applied, and no attempt returned the
//!   reply. Read the state before you send the command again.

use std::collections::BTreeSet;
use std::fmt;

use quorate_api::problem::code;
use quorate_api::watch::Position;
use quorate_resolver::UNRESOLVED;
use serde_json::Value;

use super::problem::{AWAITS_TOKEN, Received, is_of_session, means_wrong_address};
use super::servers::{self, Route, is_loopback};

/// Why a request failed. The variant says whether the command may have been applied.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) {
/// use quorate_client::Error;
///
/// match client.counter("stock").add(-1).await {
///     Ok(reply) => println!("{} left", reply.value),
///     Err(Error::Refused(refused)) => println!("change the request: {refused}"),
///     Err(Error::NotApplied(failure)) => println!("send it again: {failure}"),
///     Err(Error::Unknown(failure)) => println!("read the counter first: {failure}"),
/// }
/// # }
/// ```
#[derive(Clone, thiserror::Error)]
pub enum Error {
    /// The cluster refused the request, and nothing was changed. The same request would be refused
    /// again.
    #[error("{0}")]
    Refused(Box<Refused>),
    /// The request was certainly not applied. It is safe to send it again.
    #[error("{what}: {0}", what = if .0.changes { "not applied" } else { "not answered" })]
    NotApplied(Box<Failure>),
    /// The command may have been applied. Read the state before you send it again.
    #[error("outcome unknown: {0}")]
    Unknown(Box<Failure>),
}

/// Prints the message, because Rust prints an error that `main` returns with `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error {
    /// Whether the command may have been applied.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown(_))
    }

    /// The kind of failure, such as a timeout.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(_) => ErrorKind::Refused,
            Self::NotApplied(failure) | Self::Unknown(failure) => failure.kind(),
        }
    }

    /// The last error code from a server, such as `refused` or `no_primary`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused(refused) => Some(&refused.code),
            Self::NotApplied(failure) | Self::Unknown(failure) => failure.code.as_deref(),
        }
    }

    /// Whether the servers belong to another cluster than the client's. Retries do not help: the
    /// client's session, watch positions and fencing tokens are not valid in the other cluster.
    pub fn is_wrong_cluster(&self) -> bool {
        self.code() == Some(code::WRONG_CLUSTER)
    }

    /// Whether the error lasts until a person acts: the servers belong to another cluster, the token
    /// lacks a permission, or it is not valid. Such an error ends a wait, a lock or a worker.
    ///
    /// With a [token file](crate::ClientBuilder::token_file), a refused token counts only when the file
    /// has not changed for 10 s since the first refusal.
    pub fn is_lasting(&self) -> bool {
        match self.code() {
            Some(code::WRONG_CLUSTER | code::FORBIDDEN) => true,
            // If the outcome is unknown, the next request decides.
            Some(code::UNAUTHENTICATED) => self.refused().is_some() && !self.awaits_token(),
            _ => false,
        }
    }

    /// Whether the token was refused, but its file may still get a new one. This method is not stable.
    #[doc(hidden)]
    pub fn awaits_token(&self) -> bool {
        self.refused().is_some_and(|refused| refused.problem.get(AWAITS_TOKEN).is_some())
    }

    /// The refusal, if the cluster refused the request.
    pub fn refused(&self) -> Option<&Refused> {
        match self {
            Self::Refused(refused) => Some(refused),
            _ => None,
        }
    }

    /// Whether a service refused the request with this code of its own, such as `compare_failed`.
    pub fn is_refusal(&self, code: &str) -> bool {
        self.refused().and_then(|refused| refused.refusal.as_deref()) == Some(code)
    }

    /// Whether no server was found at any address. Other requests would fail in the same way.
    pub fn finds_no_server(&self) -> bool {
        match self {
            Self::Refused(refused) => means_wrong_address(&refused.code),
            Self::NotApplied(failure) | Self::Unknown(failure) => !failure.reached,
        }
    }

    /// Corrects the failure of a request for one named server: the other servers may be up.
    pub(crate) fn at_named_server(mut self, name: &str) -> Self {
        if let Self::NotApplied(failure) = &mut self
            && finds_nobody(failure)
        {
            failure.cause = format!("{name} cannot be reached");
            (failure.next, failure.reached) = (NEXT_OTHER_SERVER, true);
        }
        self
    }

    /// Marks the failure as "not applied", for a step before the command itself was sent.
    pub(crate) fn before_sending(self) -> Self {
        match self {
            Self::Unknown(failure) => {
                let next = match failure.next {
                    NEXT_UNKNOWN => NEXT_NOT_APPLIED,
                    NEXT_REPLACED => NEXT_WRONG_CLUSTER,
                    other => other,
                };
                Self::NotApplied(Box::new(Failure { next, ..*failure }))
            }
            other => other,
        }
    }
}

/// The kind of failure that ended a request. It does not say whether the command may have been
/// applied: see [`Error::is_unknown`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The cluster refused the request.
    Refused,
    /// All servers refused the connection: no process listens at any of the addresses.
    ConnectionRefused,
    /// All connections or answers timed out.
    NetworkTimeout,
    /// The request's time limit passed, for another reason or for several reasons.
    TimedOut,
    /// Servers were reached, but none of them could execute the request.
    Unavailable,
}

/// A request that the cluster refused: the service refused it, or the request itself is invalid.
#[derive(Debug, Clone, PartialEq)]
pub struct Refused {
    /// The error code, such as `refused`, `bad_request` or `compacted`.
    pub code: String,
    /// The service's own code for the refusal, such as `compare_failed`. `None` if the service did
    /// not refuse the request.
    pub refusal: Option<String>,
    /// The cause, and what to do next.
    pub detail: String,
    /// The HTTP status.
    pub status: u16,
    /// The address of the server that refused the request. Empty in a batch, and if the client
    /// itself refused it.
    pub server: String,
    /// The current value, after a failed compare.
    pub current: Option<Value>,
    /// The first position after which a watch can begin, if events after the requested position are
    /// no longer kept.
    pub oldest: Option<Position>,
    /// The error as the server sent it, with any further fields.
    pub problem: Value,
}

impl Refused {
    /// Whether the service itself refused the command. Such a refusal is stored like a reply, so a
    /// retry gets it again.
    pub fn is_by_service(&self) -> bool {
        self.refusal.is_some()
    }

    /// Whether the error means that the session cannot tell whether the request was applied.
    pub(crate) fn is_of_session(&self) -> bool {
        is_of_session(&self.code, self.refusal.as_ref())
    }

    /// A refusal by `server`. If this is not the HTTP address of a server, the detail names the
    /// address.
    pub(crate) fn by(server: &str, status: u16, problem: Received) -> Self {
        let refused = Self { server: server.to_owned(), ..Self::new(status, problem) };
        if means_wrong_address(&refused.code) {
            return Self { detail: format!("{server}: {}", refused.detail), ..refused };
        }
        refused
    }

    pub(crate) fn new(status: u16, Received { problem, body }: Received) -> Self {
        Self {
            code: problem.code.into_owned(),
            refusal: problem.refusal,
            detail: problem.detail,
            status,
            server: String::new(),
            current: problem.current,
            oldest: problem.oldest,
            problem: body,
        }
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.refusal {
            Some(refusal) => write!(f, "refused ({refusal}): {}", self.detail)?,
            None if self.code == "refused" => write!(f, "refused: {}", self.detail)?,
            None => write!(f, "refused ({}): {}", self.code, self.detail)?,
        }
        let current = self.current.as_ref().filter(|current| !current.is_null());
        if let Some(current) = current.map(Value::to_string)
            && !self.detail.contains(&current)
        {
            write!(f, "; the current value is {current}")?;
        }
        if let Some(oldest) = self.oldest {
            write!(f, "; a watch can begin after {oldest}")?;
        }
        Ok(())
    }
}

/// A request without a reply: the cause, the attempts, and what to do next.
#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    /// Why the client gave up.
    pub cause: String,
    /// Whether the request was a command, and not a query.
    pub changes: bool,
    /// The last error code from a server.
    pub code: Option<String>,
    /// Whether any server accepted a connection.
    pub reached: bool,
    /// The last attempts, oldest first (at most [`TRIED_KEPT`]).
    pub tried: Vec<Tried>,
    /// The number of all attempts.
    pub attempts: u32,
    /// Whether the request's time limit has passed.
    pub timed_out: bool,
    /// What to do next.
    pub next: &'static str,
}

/// The maximum number of attempts that an error lists.
pub const TRIED_KEPT: usize = 8;

impl Failure {
    fn kind(&self) -> ErrorKind {
        let last = last_per_server(&self.tried);
        let all = |how| !last.is_empty() && last.iter().all(|tried| tried.how == how);
        match self.timed_out {
            _ if all(AttemptEnd::ConnectionRefused) => ErrorKind::ConnectionRefused,
            _ if all(AttemptEnd::NetworkTimeout) => ErrorKind::NetworkTimeout,
            true => ErrorKind::TimedOut,
            false => ErrorKind::Unavailable,
        }
    }
}

/// How an attempt without a reply ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptEnd {
    /// The connection was refused: no process listens at the address.
    ConnectionRefused,
    /// The connection or the answer timed out.
    NetworkTimeout,
    /// The connection failed, or was closed before the answer was complete.
    Broken,
    /// The server answered with an error.
    Answered,
}

/// One attempt at one server.
#[derive(Debug, Clone, PartialEq)]
pub struct Tried {
    /// The server's address.
    pub server: String,
    /// How the attempt ended.
    pub how: AttemptEnd,
    /// The cause, as text.
    pub cause: String,
}

pub(crate) const NEXT_NOT_APPLIED: &str =
    "see `quorate cluster status`; it is safe to send the request again";
const NEXT_NOT_ANSWERED: &str = "see `quorate cluster status`, or retry";
const NEXT_NOBODY: &str = "start the servers, or set other addresses with --servers";
/// If all addresses are those of this machine.
const NEXT_NOBODY_HERE: &str =
    "start the servers (`quorate dev up` starts three), or set other addresses with --servers";
const NEXT_UNRESOLVED: &str = "check the host names in --servers, and this machine's name servers (DNS)";
const NEXT_STRANGERS: &str = "set --servers to the HTTP address of a server, as in its --listen";
/// If no server has an accepted certificate.
const NEXT_DISTRUSTED: &str = "check --ca, which must be the certificate of this cluster's authority, and the \
                               addresses in --servers. If you use a saved login, run `quorate login` again, or \
                               delete it (by default ~/.config/quorate/profile.toml)";
/// Why the client gives up then.
pub(crate) const NONE_TRUSTED: &str = "no server can be trusted";
/// If the outcome is unknown and the cluster was replaced.
const NEXT_REPLACED: &str = "only the old cluster's data can show the outcome; start this program again to \
                             work with the new cluster, or check --servers";
const NEXT_WRONG_CLUSTER: &str = "if the cluster was replaced, start this program again to work with the new \
                                  one; otherwise check --servers";
const NEXT_TOO_FEW_COPIES: &str =
    "do not send the command again as a new one; `quorate cluster status` shows which servers lag";
const NEXT_OTHER_SERVER: &str = "see `quorate cluster status`, or send the request to another server";
/// The HTTP library's error for a connection that was closed before the answer.
const CLOSED: &str = "connection closed before message completed";
/// A hint for such an error: a peer port closes connections of clients.
pub const PEER_PORT: &str = "this may be a peer port: --servers needs the HTTP address, as in --listen";
pub(crate) const NEXT_UNKNOWN: &str =
    "read the state, or `quorate cluster log`, before sending the request again";

/// Whether the servers' names were resolved, but no server has accepted a connection.
pub fn finds_nobody(failure: &Failure) -> bool {
    [NEXT_NOBODY, NEXT_NOBODY_HERE].contains(&failure.next)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.cause)?;
        if !self.tried.is_empty() {
            match self.attempts {
                1 => write!(f, "; tried once")?,
                attempts => write!(f, "; tried {attempts} times")?,
            }
            let mut separator = ": ";
            for tried in last_per_server(&self.tried) {
                write!(f, "{separator}{} ({}", tried.server, tried.cause)?;
                let mut attempts = self.tried.iter().filter(|other| other.server == tried.server);
                if attempts.all(|attempt| attempt.cause == CLOSED) {
                    write!(f, "; {PEER_PORT}")?;
                }
                separator = "), ";
            }
            write!(f, ")")?;
        }
        write!(f, "; next: {}", self.next)
    }
}

/// The last attempt at each server, in the order in which the servers were first tried.
fn last_per_server(tried: &[Tried]) -> Vec<&Tried> {
    let mut last: Vec<&Tried> = Vec::new();
    for attempt in tried {
        match last.iter_mut().find(|seen| seen.server == attempt.server) {
            Some(seen) => *seen = attempt,
            None => last.push(attempt),
        }
    }
    last
}

/// The attempts of one request, from which its error is made.
#[derive(Debug, Default)]
pub(crate) struct History {
    tried: Vec<Tried>,
    attempts: u32,
    code: Option<String>,
    /// Whether any server accepted a connection.
    reached: bool,
    /// The number of attempts with an answer.
    answered: u32,
    /// The number of attempts at strangers: addresses that are not the HTTP address of a server.
    strangers: u32,
    /// Their addresses.
    strange: BTreeSet<String>,
    /// Whether one of them was a server without an accepted certificate.
    distrusted: bool,
    /// The number of attempts at servers of another cluster.
    foreign: u32,
    /// Whether the request's time limit has passed.
    timed_out: bool,
}

impl History {
    /// Records an attempt at a server that answered with an error.
    pub(crate) fn add(&mut self, server: &str, cause: String, code: Option<String>) {
        self.push(server, cause, AttemptEnd::Answered);
        self.code = code;
        self.reached = true;
        self.answered += 1;
    }

    /// Records an attempt without an answer. `sent` says whether the server accepted the
    /// connection.
    pub(crate) fn add_broken(&mut self, server: &str, cause: String, how: AttemptEnd, sent: bool) {
        self.push(server, cause, how);
        self.code = None;
        self.reached |= sent;
    }

    fn push(&mut self, server: &str, cause: String, how: AttemptEnd) {
        if self.tried.len() == TRIED_KEPT {
            self.tried.remove(0);
        }
        self.tried.push(Tried { server: server.to_owned(), how, cause });
        self.attempts += 1;
    }

    /// Records that the request's time limit has passed.
    pub(crate) fn time_is_up(&mut self) {
        self.timed_out = true;
    }

    /// Records an attempt at an address that is not the HTTP address of a server.
    pub(crate) fn add_stranger(&mut self, server: &str, cause: String) {
        self.add(server, cause, None);
        self.strangers += 1;
        self.strange.insert(server.to_owned());
    }

    /// Records an attempt at a server of another cluster.
    pub(crate) fn add_foreign(&mut self, server: &str, cluster: &str) {
        self.add(server, format!("it belongs to cluster {cluster}"), None);
        self.foreign += 1;
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.attempts
    }

    /// Records an attempt at an address whose process does not speak HTTP.
    pub(crate) fn add_not_http(&mut self, server: &str, cause: &str) {
        self.add_stranger(server, format!("its answer is not HTTP: {cause}; {PEER_PORT}"));
    }

    /// Records an attempt at an address whose certificate is not accepted, or that does not use TLS.
    pub(crate) fn add_distrusted(&mut self, server: &str, cause: String) {
        self.add_stranger(server, cause);
        self.distrusted = true;
    }

    /// Whether it makes sense to go on after the latest attempt, at a stranger. It does unless all
    /// addresses are strangers: a server that is down may come back, but a stranger is usually a mistake.
    pub(crate) fn others_left(&self, route: &Route) -> bool {
        let is_untried = |url| url != route.current() && !self.strange.contains(&servers::name(url));
        !self.met_only_strangers() || route.is_partial() || route.urls().iter().any(is_untried)
    }

    fn met_only_strangers(&self) -> bool {
        self.strangers == self.attempts
    }

    /// The error for a command.
    pub(crate) fn fail(self, maybe_applied: bool, cause: String) -> Error {
        if maybe_applied {
            Error::Unknown(self.failure(cause, true, NEXT_UNKNOWN))
        } else {
            Error::NotApplied(self.failure(cause, true, NEXT_NOT_APPLIED))
        }
    }

    /// The error for a command that was applied, but has too few copies.
    pub(crate) fn fail_copies(mut self, cause: String) -> Error {
        self.code = Some(code::TOO_FEW_COPIES.to_owned());
        Error::Unknown(self.failure(cause, true, NEXT_TOO_FEW_COPIES))
    }

    /// The error for a query.
    pub(crate) fn fail_query(self, cause: String) -> Error {
        Error::NotApplied(self.failure(cause, false, NEXT_NOT_ANSWERED))
    }

    fn failure(mut self, cause: String, changes: bool, next: &'static str) -> Box<Failure> {
        // If only servers of another cluster answered, the client's own cluster is unreachable or
        // was replaced.
        let only_foreign = self.foreign > 0 && self.foreign == self.answered;
        if only_foreign {
            self.code = Some(code::WRONG_CLUSTER.to_owned());
        }
        let (cause, next) = if self.attempts == 0 {
            (cause, next)
        } else if !self.reached && self.tried.iter().all(|tried| tried.cause.starts_with(UNRESOLVED)) {
            ("no server can be reached".to_owned(), NEXT_UNRESOLVED)
        } else if !self.reached {
            let here = self.tried.iter().all(|tried| is_loopback(&tried.server));
            ("no server can be reached".to_owned(), if here { NEXT_NOBODY_HERE } else { NEXT_NOBODY })
        } else if self.met_only_strangers() {
            (cause, if self.distrusted { NEXT_DISTRUSTED } else { NEXT_STRANGERS })
        } else if only_foreign {
            (cause, if next == NEXT_UNKNOWN { NEXT_REPLACED } else { NEXT_WRONG_CLUSTER })
        } else {
            (cause, next)
        };
        let reached = self.attempts == 0 || (self.reached && !self.met_only_strangers());
        Box::new(Failure {
            cause,
            changes,
            code: self.code,
            reached,
            tried: self.tried,
            attempts: self.attempts,
            timed_out: self.timed_out,
            next,
        })
    }
}
