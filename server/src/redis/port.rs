//! Accepts the connections of the Redis port and the Sentinel port, and starts a task for each.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use quorate_ports::client::Client;
use quorate_ports::slots::{Acceptor, ConnectionSlot, Limits, Slots};
use quorate_ports::socket;
use quorate_ports::stalls::StallDetector;
use quorate_ports::stream::Stream;
use quorate_ports::threads::Threads;
use quorate_ports::tls::Tls;
use quorate_ports::{hang_up, hang_up_stream};
use quorate_tls::Keyring;
use tokio::sync::watch;

use super::connection::Connection;
use super::errors::FULL;
use super::listeners::{Endpoint, Listeners, Mode};
use super::shared::Shared;
use crate::pipeline::Pipeline;
use crate::scripts::Scripts;

/// The maximum. It is lower if the system allows few open files. Clients keep idle connections in a
/// pool, so these last for a day, or until another client needs the slot.
const LIMITS: Limits = Limits { port: "redis", slots: 4096, spare: 0, silence: 86_400, stall: 20 };
/// How many quarters of the clients' connections this port gets.
pub(crate) const QUARTERS: usize = 1;
const NEEDS_TLS: &[u8] = b"-ERR this port requires TLS: connect with TLS and the CA of the cluster\r\n";
const STARTING: &str = "-LOADING this server is starting: use another server, or wait\r\n";

/// The limits of the port's connections in this process.
pub(crate) fn limits() -> Limits {
    LIMITS.within(QUARTERS)
}

/// Answers connections while the server is starting.
pub(crate) async fn refuse(listeners: &Listeners, over_tls: bool) -> Infallible {
    if listeners.is_empty() {
        return std::future::pending().await;
    }
    let slots = Slots::new(limits());
    let reject = |connection| close(connection, over_tls, STARTING);
    let mut acceptor = Acceptor::new(&slots, listeners, &reject);
    loop {
        reject(acceptor.next().await.0);
    }
}

/// Closes a new connection with an error. A client that uses TLS could not read it, and gets none. Nor
/// does that of a sentinel: some try the next sentinel only if the connection fails.
fn close((connection, endpoint): (socket::Connection, Endpoint), over_tls: bool, error: &str) {
    if !over_tls
        && endpoint.mode == Mode::Standalone
        && let socket::Connection::Tcp(stream) = connection
    {
        hang_up(stream, error.as_bytes());
    }
}

/// The Redis port and the Sentinel port of a server.
pub(crate) struct RedisPort {
    shared: Arc<Shared>,
    listeners: Listeners,
}

impl RedisPort {
    /// `client` asks the other servers where their ports listen.
    pub(crate) fn new(
        pipeline: Pipeline,
        limits: Limits,
        listeners: Listeners,
        client: Option<Client>,
        scripts: Scripts,
    ) -> Self {
        Self { shared: Arc::new(Shared::new(pipeline, limits, client, scripts)), listeners }
    }

    /// Serves connections until `stop` becomes true, and then finishes the requests in progress.
    /// With a `keyring`, it serves only connections with TLS.
    pub(crate) async fn serve(
        self,
        keyring: Option<Keyring>,
        threads: Threads,
        mut stop: watch::Receiver<bool>,
    ) {
        let Self { shared: port, listeners } = self;
        let tls = keyring.map(|keyring| Tls::new(keyring, LIMITS.port, threads.clone(), NEEDS_TLS));
        let tls = Arc::new(tls);
        let reject = |connection| close(connection, tls.is_some(), &format!("-ERR {FULL}\r\n"));
        let mut acceptor = Acceptor::new(&port.slots, &listeners, &reject);
        let (mut revocations, mut members) = (pin!(port.follow_revocations()), pin!(port.sentinel.follow()));
        loop {
            let ((connection, endpoint), free) = tokio::select! {
                biased;
                // An error means that the sender was dropped. Then the server has to stop, too.
                _ = stop.wait_for(|stop| *stop) => break,
                never = &mut revocations => match never {},
                never = &mut members => match never {},
                accepted = acceptor.next() => accepted,
            };
            let (shared, tls) = (Arc::clone(&port), Arc::clone(&tls));
            port.slots.open(free, |slot| {
                threads.spawn(async move {
                    serve(&shared, Option::as_ref(&tls), connection, endpoint, slot).await;
                })
            });
        }
        drop(listeners);
        port.slots.close().await;
    }
}

/// Serves one connection until it ends.
async fn serve(
    port: &Shared,
    tls: Option<&Tls>,
    connection: socket::Connection,
    endpoint: Endpoint,
    slot: ConnectionSlot,
) {
    let (stall, address) = (Arc::clone(&slot.activity.stall), connection.peer_addr());
    let stream = match connection {
        socket::Connection::Simulated(stream) => Stream::Simulated(StallDetector { stream, stall }),
        socket::Connection::Tcp(stream) => {
            // If this fails, replies may be a little later.
            let _ = stream.set_nodelay(true);
            match tls {
                None => Stream::plain(stream, stall),
                // Boxed, so that it takes no memory in plain connections.
                Some(tls) => match Box::pin(tls.accept(stream, stall)).await {
                    Some(secured) => secured.stream,
                    None => return,
                },
            }
        }
    };
    match Connection::new(port, endpoint, address, stream, Arc::new(slot)).serve().await {
        Ok(None) => {}
        Ok(Some((stream, last_reply))) => hang_up_stream(stream, last_reply),
        Err(error) => tracing::debug!(%error, "redis connection failed"),
    }
}
