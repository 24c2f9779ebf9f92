//! The client's session in the cluster. It is opened with the first command, and kept alive while
//! the client exists.
//!
//! Each command takes a [`Ticket`] with the session's next sequence, and keeps it for all its attempts. The
//! cluster applies a sequence once, so those attempts are safe. A task sends a keep-alive three times in each
//! TTL.
//!
//! For example, a program is suspended for longer than the TTL, and the cluster ends its session. A command
//! that was in flight may or may not have been applied, and nobody knows any more. So it fails with an
//! unknown outcome instead of being sent in the next session, where it could count twice.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quorate_api::paths;
use quorate_api::problem::code;
use quorate_api::session as api;
use reqwest::Method;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use tracing::{debug, warn};

use super::error::{Error, History};
use super::request::{Repeat, Request, body};
use super::task;
use super::ticket::{Session, Ticket, WINDOW};
use super::transport::Transport;
use super::waiting::REFUSAL_PAUSE;

/// The kind of session that a client uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SessionMode {
    /// A session for this client only. This suits nearly all programs.
    #[default]
    Anonymous,
    /// A session with a name. A later client with the same name continues it. Only one client may
    /// use it at a time.
    Named(String),
    /// No session. If the reply to a command is lost, the outcome is unknown, and the command is
    /// not retried.
    Off,
}

/// Opens the client's session when it is first needed, and replaces it when it is lost.
#[derive(Debug)]
pub(crate) struct Sessions {
    mode: SessionMode,
    ttl: Duration,
    current: tokio::sync::Mutex<Option<Arc<Session>>>,
}

impl Sessions {
    pub(crate) fn new(mode: SessionMode, ttl: Duration) -> Self {
        Self { mode, ttl, current: tokio::sync::Mutex::new(None) }
    }

    pub(crate) fn name(&self) -> Option<&str> {
        match &self.mode {
            SessionMode::Named(name) => Some(name),
            SessionMode::Anonymous | SessionMode::Off => None,
        }
    }

    /// Returns the next `count` numbers, or `None` if the client works without a session. If this
    /// fails, the command was not sent, so the outcome is known.
    pub(crate) async fn ticket(
        &self,
        transport: &Arc<Transport>,
        count: u32,
        deadline: Instant,
    ) -> Result<Option<Ticket>, Error> {
        if self.mode == SessionMode::Off {
            return Ok(None);
        }
        loop {
            let session = self.session(transport, deadline).await?;
            match timeout_at(deadline, session.ticket(count)).await {
                Ok(Some(ticket)) => return Ok(Some(ticket)),
                // The session was lost while this request waited.
                Ok(None) => {}
                Err(_) => {
                    let cause =
                        format!("{WINDOW} commands of this session are still waiting for their replies");
                    return Err(History::default().fail(false, cause));
                }
            }
        }
    }

    async fn session(&self, transport: &Arc<Transport>, deadline: Instant) -> Result<Arc<Session>, Error> {
        let Ok(mut current) = timeout_at(deadline, self.current.lock()).await else {
            let cause = "no session could be opened before the deadline".to_owned();
            return Err(History::default().fail(false, cause));
        };
        if let Some(session) = current.as_ref().filter(|session| !session.is_lost()) {
            return Ok(Arc::clone(session));
        }
        let session =
            self.open(transport, current.as_deref(), deadline).await.map_err(Error::before_sending)?;
        *current = Some(Arc::clone(&session));
        Ok(session)
    }

    async fn open(
        &self,
        transport: &Arc<Transport>,
        before: Option<&Session>,
        deadline: Instant,
    ) -> Result<Arc<Session>, Error> {
        let open =
            api::Open { name: self.name().map(str::to_owned), ttl_ms: Some(self.ttl.as_millis() as u64) };
        // A retry for a named session returns the same session. For an anonymous one, it may leave
        // an unused session, which expires by itself.
        let request = Request::post(paths::SESSIONS, body(&open), Repeat::Harmless);
        let answer = transport.call(&request, deadline).await?;
        let opened: api::Session = serde_json::from_slice(&answer.body).map_err(|error| {
            let cause =
                format!("{} opened a session, but its reply cannot be parsed: {error}", answer.server);
            History::default().fail(false, cause)
        })?;
        debug!(session = opened.session, server = %answer.server, "session opened");
        transport.know_members(deadline).await;

        // A named session may be the same one as before. Then do not use the client's numbers
        // again.
        let used = before.filter(|before| before.id() == opened.session).map_or(1, Session::next);
        let (stop, stopped) = oneshot::channel();
        let session = Arc::new(Session::new(opened.session, opened.next_sequence.max(used), stop));
        let ttl = opened.ttl_ms.map_or(self.ttl, Duration::from_millis);
        let lost = Arc::downgrade(&session);
        let keeping = keep_alive(Arc::downgrade(&session), Arc::clone(transport), ttl, stopped);
        // Without the keep-alive task, the session would expire. So the next command opens a new
        // one.
        task::spawn_vital(keeping, move |cause| {
            if let Some(session) = lost.upgrade() {
                session.lose();
                warn!(session = session.id(), cause, "session lost: its keep-alive task panicked");
            }
        });
        Ok(session)
    }

    /// Closes the session in the cluster, if there is one.
    pub(crate) async fn close(&self, transport: &Transport, deadline: Instant) -> Result<(), Error> {
        let Some(session) = self.current.lock().await.take() else {
            return Ok(());
        };
        if !session.lose() {
            return Ok(());
        }
        match transport.call(&Request::bare(Method::DELETE, paths::session(session.id())), deadline).await {
            Ok(_) => Ok(()),
            // The session is already closed, by an earlier attempt or because it expired.
            Err(error) if matches!(error.code(), Some(code::SESSION_EXPIRED | code::NOT_FOUND)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Keeps a session alive while its client exists.
async fn keep_alive(
    session: Weak<Session>,
    transport: Arc<Transport>,
    ttl: Duration,
    mut stopped: oneshot::Receiver<()>,
) {
    let interval = (ttl / 3).max(Duration::from_millis(10));
    let mut due = Instant::now() + interval;
    loop {
        tokio::select! {
            _ = &mut stopped => return,
            () = tokio::time::sleep_until(due) => {}
        }
        let Some(id) = session.upgrade().filter(|session| !session.is_lost()).map(|session| session.id())
        else {
            return;
        };
        let request = Request { is_urgent: true, ..Request::bare(Method::POST, paths::keep_alive(id)) };
        due = Instant::now() + interval;
        let result = tokio::select! {
            biased;
            _ = &mut stopped => return,
            result = transport.call(&request, due) => result,
        };
        match result {
            Ok(_) => {}
            Err(error) if error.awaits_token() => due = due.min(Instant::now() + REFUSAL_PAUSE),
            Err(error) if matches!(error.code(), Some(code::SESSION_EXPIRED | code::NOT_FOUND)) => {
                if let Some(session) = session.upgrade() {
                    session.lose();
                }
                warn!(session = %id, "session expired");
                return;
            }
            // Two more intervals are left before the session expires.
            Err(error) => debug!(session = %id, %error, "session keep-alive failed, retrying"),
        }
    }
}
