//! A client that repeats writes on purpose: also answered ones, long after, and at any server.
//!
//! The Rust client never does that. So this one sets the session headers itself, as a program in
//! another language would. It records each attempt, which also checks the `outcome` in each error.

use std::cell::RefCell;
use std::time::Duration;

use quorate_api::problem::{self, Problem, code};
use quorate_api::{headers, session};
use quorate_client::Copies;
use quorate_ports::client::Client;
use reqwest::RequestBuilder;
use serde::de::DeserializeOwned;
use tokio::sync::OnceCell;

use super::mix::pick;
use super::recorder::{Recorder, refused};
use crate::checkers::Observer;
use crate::cluster::Cluster;
use crate::history::Outcome;
use crate::http;
use crate::journal::{Command, Entry};

/// The longest time to live that a session can have.
const TTL: Duration = Duration::from_hours(24);
/// Longer than a server's own time limit, so that its errors arrive.
const TIMEOUT: Duration = Duration::from_secs(6);

pub(super) struct Repeater {
    cluster: &'static Cluster,
    http: Client,
    session: OnceCell<u64>,
    /// The writes of the session, from sequence 1.
    sent: RefCell<Vec<Command>>,
    /// The number of the last replies that the session must keep. Earlier ones count as received.
    window: usize,
}

impl Repeater {
    pub(super) fn new(cluster: &'static Cluster) -> Self {
        let window = *pick(&[3, 30, 1000]);
        Self {
            cluster,
            http: http::port_client(),
            session: OnceCell::new(),
            sent: RefCell::default(),
            window,
        }
    }

    /// Sends a new write or an earlier one, once.
    pub(super) async fn attempt(&self, recorder: &Recorder, observer: &Observer, copies: Option<Copies>) {
        let Ok(session) = self.session.get_or_try_init(|| self.open()).await else { return };
        let (call, sequence) = self.choose(recorder);
        let fields = serde_json::to_value(&self.sent.borrow()[sequence - 1]).expect("a command is JSON");
        let mut request = self
            .post("journal/write")
            .header(headers::SESSION, *session)
            .header(headers::SEQUENCE, sequence)
            .header(headers::ACKED, self.acked().min(sequence - 1))
            .json(&fields["write"]);
        if let Some(copies) = copies {
            request = request.header(headers::COPIES, copies.to_string());
        }
        let check = observer.expect_copies();
        let outcome = match self.send::<Entry>(request).await {
            Ok((reply, reported)) => {
                check(reply.revision, reported);
                Outcome::Applied(reply)
            }
            Err(Some(problem)) => self.judge(&problem, sequence),
            Err(None) => Outcome::Unknown,
        };
        recorder.end(call, outcome);
    }

    /// Records the next call. Returns it, and the sequence of its write.
    fn choose(&self, recorder: &Recorder) -> (usize, usize) {
        let oldest = self.acked().saturating_sub(1);
        let mut sent = self.sent.borrow_mut();
        if sent.is_empty() || rand::random() {
            let (call, command) = recorder.begin();
            sent.push(command);
            return (call, sent.len());
        }
        let index = rand::random_range(oldest..sent.len());
        let Command::Write { id, key, .. } = sent[index];
        (recorder.call(id, key), index + 1)
    }

    fn acked(&self) -> usize {
        self.sent.borrow().len().saturating_sub(self.window)
    }

    fn judge(&self, problem: &Problem, sequence: usize) -> Outcome {
        match &*problem.code {
            _ if problem.refusal.is_some() => refused(problem.current.as_ref()),
            code::SEQUENCE_ACKED if sequence <= self.acked() => Outcome::Unknown,
            code::SEQUENCE_ACKED | code::SESSION_EXPIRED | code::SEQUENCE_REUSED => Outcome::Forgotten,
            _ if problem.outcome == Some(problem::Outcome::NotApplied) => Outcome::NotApplied,
            _ => Outcome::Unknown,
        }
    }

    async fn open(&self) -> Result<u64, Option<Box<Problem>>> {
        let open = session::Open { name: None, ttl_ms: Some(TTL.as_millis() as u64) };
        Ok(self.send::<session::Session>(self.post("sessions").json(&open)).await?.0.session)
    }

    fn post(&self, path: &str) -> RequestBuilder {
        self.http.post(format!("{}/v1/{path}", pick(&self.cluster.machines).url())).timeout(TIMEOUT)
    }

    /// Returns the reply and its copies. The error is `None` if no whole response has arrived.
    async fn send<T: DeserializeOwned>(
        &self,
        request: RequestBuilder,
    ) -> Result<(T, Option<Copies>), Option<Box<Problem>>> {
        let response = self.http.send(request).await.map_err(|_| None)?;
        if response.status().is_success() {
            let copies = response.headers().get(headers::COPIES).and_then(|n| n.to_str().ok()?.parse().ok());
            return Ok((response.json().await.map_err(|_| None)?, copies));
        }
        Err(response.json().await.ok())
    }
}
