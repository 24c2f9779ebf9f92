//! Uses HTTP/2 if many requests are in flight and the server speaks it.
//!
//! With HTTP/2, all requests share one connection, which takes much less of a server's CPU time.
//! But a proxy may not speak it. So a client begins with HTTP/1.1, and when it
//! has many requests in flight to a server, a task tries HTTP/2. No request waits for the result.
//!
//! If an attempt gets no answer over HTTP/2, the next ones use HTTP/1.1. A failed connection is the
//! only proof that a request was not sent, and a broken HTTP/2 connection may look open for
//! minutes.
//!
//! Watches and long polls have connections of their own. A simulated network has no HTTP/2.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::paths;
use quorate_resolver::Resolver;
use quorate_resolver::http::Pools;
use reqwest::{Method, Url};
use tokio::time::Instant;

use super::{Transport, http_client};
use crate::access::{Access, HTTP2};

/// With fewer requests in flight, HTTP/2 has no advantage.
const MANY: usize = 16;
/// How long a server is not asked again whether it speaks HTTP/2.
const ASK_PAUSE: Duration = Duration::from_secs(60);
/// How long HTTP/1.1 is used after an attempt without an answer.
const BROKEN_PAUSE: Duration = Duration::from_secs(1);
/// How many bytes of an answer a server may send before its caller has read them.
const ANSWER_WINDOW: u32 = 1 << 20;
/// The same for all answers together. It is so large that callers who do not read cannot hold up
/// others.
const ALL_ANSWERS_WINDOW: u32 = 1 << 30;
/// The number of servers above which those without HTTP/2 are forgotten.
const SERVERS_MAX: usize = 64;

/// The servers that were asked for HTTP/2.
#[derive(Debug, Default)]
pub(super) struct Http2(Mutex<HashMap<Url, Version>>);

#[derive(Debug)]
enum Version {
    /// HTTP/1.1 is used until this time.
    Http1(Instant),
    Http2(Arc<Pools>),
}

impl Http2 {
    /// Returns the client for this server if it speaks HTTP/2, as far as is known.
    pub(super) fn client(&self, transport: &Transport, server: &Url) -> Option<Arc<Pools>> {
        let mut servers = self.0.lock();
        match servers.get(server) {
            Some(Version::Http2(client)) => return Some(Arc::clone(client)),
            Some(Version::Http1(until)) if Instant::now() < *until => return None,
            _ if transport.in_flight() < MANY || transport.simulated.is_some() => return None,
            _ => {}
        }
        if servers.len() >= SERVERS_MAX {
            servers.retain(|_, version| matches!(version, Version::Http2(_)));
        }
        // The task may end early, with its runtime. Then the server is asked again after the pause.
        servers.insert(server.clone(), Version::Http1(Instant::now() + ASK_PAUSE));
        let (me, server, limit) = (transport.me.clone(), server.clone(), transport.attempt_timeout);
        let access = transport.access.clone();
        transport.spawn(async move {
            let client = connect(&server, limit, access).await;
            if let Some((client, transport)) = client.zip(me.upgrade()) {
                transport.http2.0.lock().insert(server, Version::Http2(Arc::new(client)));
            }
        });
        None
    }

    /// Records that an attempt with this client got no answer.
    pub(super) fn broken(&self, server: &Url, client: &Arc<Pools>) {
        if let Some(version) = self.0.lock().get_mut(server)
            && matches!(version, Version::Http2(current) if Arc::ptr_eq(current, client))
        {
            *version = Version::Http1(Instant::now() + BROKEN_PAUSE);
        }
    }

    /// Drops all connections. Requests in flight continue.
    pub(super) fn disconnect_all(&self) {
        self.0.lock().clear();
    }
}

/// Returns a client that is connected to `server` over HTTP/2, or `None` if the server does not
/// speak it.
async fn connect(server: &Url, limit: Duration, access: Access) -> Option<Pools> {
    let configure = move || {
        access
            .secure(http_client(limit), HTTP2)
            .http2_prior_knowledge()
            .http2_initial_stream_window_size(ANSWER_WINDOW)
            .http2_initial_connection_window_size(ALL_ANSWERS_WINDOW)
    };
    let client = Pools::new(Resolver::system(), configure).ok()?;
    let request = client.request(Method::GET, server.join(paths::HEALTH).ok()?).timeout(limit);
    let answer = client.execute(request.build().ok()?).await.ok()?;
    answer.bytes().await.ok()?;
    Some(client)
}
