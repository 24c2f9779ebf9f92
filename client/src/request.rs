//! Requests, independent of the server that gets them, and their replies.

use std::borrow::Cow;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::copies::Copies;
use quorate_api::service::{FENCED_QUERY, WAIT_MS};
use quorate_api::{headers, paths};
use quorate_service::Service as _;
use quorate_services::kv::Kv;
use reqwest::{Method, RequestBuilder, Url};
use serde::Serialize;
use tokio::time::Instant;

use super::ticket::Ticket;

/// The query of the service `kv` for the changes of keys.
pub(crate) const KV_CHANGES: &str = "changes";

/// Whether a request can be retried safely.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeat {
    /// The request changes nothing, so it can be retried.
    Read,
    /// The request can be retried, because it has a session and sequence, or has the same effect if
    /// applied twice.
    Harmless,
    /// A retry could apply the request a second time.
    Harmful,
}

/// The session headers of a request.
#[derive(Debug, Clone)]
pub(crate) struct Numbers {
    pub(crate) session: u64,
    /// The number of a command, or a list of numbers.
    pub(crate) sequence: String,
    pub(crate) acked: u64,
}

impl Numbers {
    fn of(ticket: &Ticket) -> Self {
        Self { session: ticket.session(), sequence: ticket.sequence().to_string(), acked: ticket.acked() }
    }
}

/// The path of a request.
#[derive(Debug)]
pub(crate) enum Path<'a> {
    /// One of [`paths`].
    Fixed(Cow<'static, str>),
    /// A service, and one of its commands or queries. The URL escapes both.
    Service(Cow<'a, str>, Cow<'a, str>),
}

impl<'a> Path<'a> {
    pub(crate) fn service(service: &'a str, name: &'a str) -> Self {
        Self::Service(service.into(), name.into())
    }

    /// A copy that borrows nothing.
    pub(crate) fn detached(&self) -> Path<'static> {
        match self {
            Self::Fixed(path) => Path::Fixed(path.clone()),
            Self::Service(service, name) => {
                Path::Service(service.to_string().into(), name.to_string().into())
            }
        }
    }
}

impl<P: Into<Cow<'static, str>>> From<P> for Path<'_> {
    fn from(path: P) -> Self {
        Self::Fixed(path.into())
    }
}

/// A request to any server.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) method: Method,
    pub(crate) path: Path<'a>,
    pub(crate) query: Vec<(&'a str, String)>,
    pub(crate) body: Option<Bytes>,
    pub(crate) ticket: Option<&'a Ticket>,
    /// The session headers, if there is no ticket.
    pub(crate) numbers: Option<Numbers>,
    /// Whether the request may be combined with others, if it is a single command in a session.
    pub(crate) combine: bool,
    /// The copies that the reply to a command waits for. `None`: a majority.
    pub(crate) copies: Option<Copies>,
    /// The fencing tokens of a single command. A batch has its fences in its body.
    pub(crate) fences: &'a [u64],
    /// Whether the request is an atomic batch.
    pub(crate) is_atomic: bool,
    pub(crate) idempotency_key: Option<&'a str>,
    /// Until when a server may hold the request, if it is a long poll.
    pub(crate) wait_until: Option<Instant>,
    /// Whether the request renews or releases something, and so must not wait behind others.
    pub(crate) is_urgent: bool,
    pub(crate) repeat: Repeat,
    /// How long to look for a server that accepts the request. `None`: until the deadline.
    pub(crate) patience: Option<Duration>,
    /// How much longer than for a command a server may work on the request. Each attempt gets this time
    /// in addition.
    pub(crate) effort: Duration,
    /// Gets a successful response with JSON Lines unread, because it can have any length.
    pub(crate) lines: Option<&'a OnceLock<reqwest::Response>>,
    /// Accepts a response with the bytes of a value instead of JSON, and gets those.
    pub(crate) binary: Option<&'a OnceLock<Bytes>>,
}

impl<'a> Request<'a> {
    /// Creates a request that changes nothing.
    pub(crate) fn get(path: impl Into<Path<'a>>, query: Vec<(&'a str, String)>) -> Self {
        Self {
            method: Method::GET,
            path: path.into(),
            query,
            body: None,
            ticket: None,
            numbers: None,
            combine: false,
            copies: None,
            fences: &[],
            is_atomic: false,
            idempotency_key: None,
            wait_until: None,
            is_urgent: false,
            repeat: Repeat::Read,
            patience: None,
            effort: Duration::ZERO,
            lines: None,
            binary: None,
        }
    }

    /// Whether the time limit ends with the head of the response. The changes of keys can have megabytes, and a
    /// follower on a slow link would otherwise never get them.
    pub(crate) fn may_arrive_slowly(&self) -> bool {
        matches!(&self.path, Path::Service(service, name) if name == KV_CHANGES && service == Kv::NAME)
    }

    /// Creates a request with a body. `repeat` says whether it can be retried.
    pub(crate) fn post(path: impl Into<Path<'a>>, body: Bytes, repeat: Repeat) -> Self {
        Self { method: Method::POST, body: Some(body), repeat, ..Self::get(path, Vec::new()) }
    }

    /// Creates a request without a body that can be retried.
    pub(crate) fn bare(method: Method, path: impl Into<Path<'a>>) -> Self {
        Self { method, repeat: Repeat::Harmless, ..Self::get(path, Vec::new()) }
    }

    /// Adds the body, and the headers for copies, fences, atomicity and the session.
    pub(super) fn fill(&self, mut builder: RequestBuilder) -> RequestBuilder {
        if let Some(copies) = self.copies {
            builder = builder.header(headers::COPIES, copies.to_string());
        }
        if !self.fences.is_empty() {
            let tokens: Vec<String> = self.fences.iter().map(u64::to_string).collect();
            builder = builder.header(headers::FENCE, tokens.join(","));
        }
        if self.is_atomic {
            builder = builder.header(headers::ATOMIC, "true");
        }
        if let Some(key) = self.idempotency_key {
            builder = builder.header(headers::IDEMPOTENCY_KEY, key);
        }
        if self.binary.is_some() {
            builder = builder.header("accept", "application/json, application/octet-stream");
        }
        if let Some(body) = &self.body {
            builder = builder.header("content-type", "application/json").body(body.clone());
        }
        let Some(numbers) = self.ticket.map(Numbers::of).or_else(|| self.numbers.clone()) else {
            return builder;
        };
        builder
            .header(headers::SESSION, numbers.session)
            .header(headers::SEQUENCE, numbers.sequence)
            .header(headers::ACKED, numbers.acked)
    }

    pub(super) fn url(&self, server: &Url) -> Url {
        let mut url = server.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            let split = |path| str::split_terminator(path, '/').skip(1);
            match &self.path {
                Path::Fixed(path) => segments.pop_if_empty().extend(split(&**path)),
                Path::Service(service, name) => {
                    segments.pop_if_empty().extend(split(paths::API)).extend([service, name])
                }
            };
        }
        if !self.query.is_empty() {
            url.query_pairs_mut().extend_pairs(&self.query);
        }
        if !self.fences.is_empty() {
            url.query_pairs_mut().append_key_only(FENCED_QUERY);
        }
        if let Some(until) = self.wait_until {
            let rest = until.saturating_duration_since(Instant::now()).as_nanos().div_ceil(1_000_000);
            url.query_pairs_mut().append_pair(WAIT_MS, &rest.to_string());
        }
        url
    }
}

/// A successful response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) body: Bytes,
    pub(crate) server: String,
    pub(crate) attempts: u32,
    /// When the last attempt began.
    pub(crate) asked: Instant,
}

/// Writes one of our own types as a JSON body. This cannot fail.
pub(super) fn body(value: &impl Serialize) -> Bytes {
    Bytes::from(serde_json::to_vec(value).unwrap_or_default())
}
