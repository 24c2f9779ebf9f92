//! Connections of a secured cluster: whom each side accepts, and which cause it names otherwise.

use std::sync::atomic::AtomicU64;

use futures_util::future::BoxFuture;
use quorate_tls::rustls::pki_types::UnixTime;
use quorate_tls::rustls::time_provider::TimeProvider;
use quorate_tls::{Authority, Joining, Keyring, Role, SealingKey, Subject, joining_config};
use tempfile::TempDir;
use tokio::net::TcpStream;

use super::super::server::{hex, serve_at_most};
use super::super::tls::{Handshakes, TlsDial};
use super::*;

const DAY: u64 = 24 * 3600;
const NOW: u64 = 1_800_000_000;

/// A wall clock, in seconds since the Unix epoch.
#[derive(Debug)]
struct Clock(AtomicU64);

impl Clock {
    fn at(secs: u64) -> Arc<dyn TimeProvider> {
        Arc::new(Self(AtomicU64::new(secs)))
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(Duration::from_secs(self.0.load(Ordering::Relaxed))))
    }
}

/// A cluster that issues keys.
struct Issuer {
    authority: Authority,
    sealing_key: SealingKey,
    dirs: TempDir,
}

impl Issuer {
    fn new() -> Self {
        let now = Clock::at(NOW).current_time().unwrap();
        let authority = Authority::create(&hex(&LOCAL.cluster), now).unwrap();
        Self { authority, sealing_key: SealingKey::new().unwrap(), dirs: tempfile::tempdir().unwrap() }
    }

    /// The keys of a server whose clock is at `now`, and whose certificate was signed at [`NOW`].
    fn keys_at(&self, node_id: NodeId, now: u64) -> Keyring {
        let cluster = hex(&LOCAL.cluster);
        let name = format!("S{node_id}");
        let subject = Subject { cluster, role: Role::Server, node_id, name, hosts: Vec::new() };
        let joining = Joining::new().unwrap();
        let signed = Clock::at(NOW).current_time().unwrap();
        let issued = self.authority.admit(&self.sealing_key, &subject, joining.public_key(), signed);
        let dir = self.dirs.path().join(format!("{node_id}-{now}"));
        joining.secrets(issued.unwrap()).unwrap().store(&dir).unwrap();
        Keyring::open_with_clock(&dir, Clock::at(now)).unwrap().unwrap()
    }

    fn keys(&self, node_id: NodeId) -> Keyring {
        self.keys_at(node_id, NOW)
    }
}

fn acceptor(keyring: Keyring) -> PeerAcceptor {
    PeerAcceptor {
        keyring,
        handshakes: Handshakes::default(),
        distrusted: watch::Sender::new(()).subscribe(),
    }
}

async fn serve_as(keyring: Keyring) -> Server {
    Server::start_with(Some(acceptor(keyring))).await
}

fn lane_as(keyring: Keyring, server: &Server, route: Route) -> Lane {
    let dial = TlsDial::new(Arc::new(TcpDial), keyring, Handshakes::default());
    Lane::new(Arc::new(dial), server.address.clone(), route)
}

#[track_caller]
fn refused(reply: Result<Reply, CallError>, cause: &str) {
    let error = reply.expect_err(cause).to_string();
    assert!(error.contains(cause), "no {cause:?} in {error:?}");
}

#[tokio::test]
async fn a_server_speaks_only_for_itself() {
    let issuer = Issuer::new();
    let server = serve_as(issuer.keys(LOCAL.node)).await;
    let lane = lane_as(issuer.keys(ROUTE.from), &server, ROUTE);
    lane.call(&QUICK, LIMIT).await.unwrap();
    let large = Request::Propose(vec![Command::sessionless("test", vec![7; 1 << 20])]);
    lane.call(&large, LIMIT).await.unwrap();
    let other = lane_as(issuer.keys(3), &server, ROUTE);
    refused(other.call(&QUICK, LIMIT).await, "the certificate belongs to node 3");
    assert!(other.call(&large, LIMIT).await.is_err(), "nothing large is read from it");
}

/// TLS keeps the end of a write in its own buffer while the socket is full.
#[tokio::test]
async fn cancelled_writes_never_mix_frames_in_tls() {
    let issuer = Issuer::new();
    let server = serve_as(issuer.keys(LOCAL.node)).await;
    let dial = TlsDial::new(Arc::new(TcpDial), issuer.keys(ROUTE.from), Handshakes::default());
    appends::survives_cancellation(Arc::new(dial), server.address.clone(), 4 << 20).await;
}

/// Another server has the address of node 2, and would answer in its name.
#[tokio::test]
async fn another_server_at_the_address_is_not_asked() {
    let issuer = Issuer::new();
    let server = serve_as(issuer.keys(3)).await;
    let lane = lane_as(issuer.keys(ROUTE.from), &server, ROUTE);
    refused(lane.call(&QUICK, LIMIT).await, "S3 (node 3) has that address now");
}

#[tokio::test]
async fn certificates_that_are_foreign_or_out_of_date_are_refused_on_both_sides() {
    let issuer = Issuer::new();
    let foreign = Issuer::new();
    let server = serve_as(issuer.keys(LOCAL.node)).await;
    let call = async |keyring| lane_as(keyring, &server, ROUTE).call(&QUICK, LIMIT).await;
    refused(call(foreign.keys(ROUTE.from)).await, "signed by an unknown authority");
    refused(call(issuer.keys_at(ROUTE.from, NOW + 31 * DAY)).await, "has expired");
    refused(call(issuer.keys_at(ROUTE.from, NOW - 2 * DAY)).await, "not valid yet");
    // The client has no complaint about these, but the server has.
    for now in [NOW + 31 * DAY, NOW - 2 * DAY] {
        let server = serve_as(issuer.keys_at(LOCAL.node, now)).await;
        let lane = lane_as(issuer.keys(ROUTE.from), &server, ROUTE);
        let error = lane.call(&QUICK, LIMIT).await.unwrap_err();
        assert!(error.not_sent(), "the request waits for the server's consent: {error:?}");
        refused(Err(error), "rejects this certificate as expired or not yet valid");
    }
}

#[tokio::test]
async fn the_port_refuses_a_certificate_of_another_authority_or_of_an_administrator() {
    let issuer = Issuer::new();
    let foreign = Issuer::new();
    let server = serve_as(issuer.keys(LOCAL.node)).await;
    let own = issuer.keys(ROUTE.from);
    let certificates = [
        (own.caller_config(), true),
        (foreign.keys(ROUTE.from).caller_config(), false),
        (own.administrator_config().unwrap(), false),
    ];
    for (presented, is_accepted) in certificates {
        let mut config = Arc::unwrap_or_clone(own.peer_client_config());
        config.client_auth_cert_resolver = Arc::clone(&presented.client_auth_cert_resolver);
        let dial = TlsDial::to_join(Arc::new(TcpDial), Arc::new(config), Handshakes::default());
        let reply = Lane::new(Arc::new(dial), server.address.clone(), ROUTE).call(&QUICK, LIMIT).await;
        assert_eq!(reply.is_ok(), is_accepted, "{reply:?}");
    }
}

#[tokio::test]
async fn a_plain_connection_to_a_secured_port_fails_with_that_cause_and_so_does_the_reverse() {
    let issuer = Issuer::new();
    let secured = serve_as(issuer.keys(LOCAL.node)).await;
    refused(secured.lane(ROUTE).call(&QUICK, LIMIT).await, "the peer uses TLS");
    let plain = Server::start().await;
    let lane = lane_as(issuer.keys(ROUTE.from), &plain, ROUTE);
    refused(lane.call(&QUICK, LIMIT).await, "does not use TLS");
}

#[tokio::test]
async fn a_server_without_a_certificate_may_only_join_the_cluster_that_its_token_names() {
    let issuer = Issuer::new();
    let foreign = Issuer::new();
    let server = serve_as(issuer.keys(LOCAL.node)).await;
    let lane = |authority| {
        let config = joining_config(authority, &Clock::at(NOW)).unwrap();
        let dial = TlsDial::to_join(Arc::new(TcpDial), config, Handshakes::default());
        Lane::new(Arc::new(dial), server.address.clone(), Route { from: 0, ..ROUTE })
    };
    refused(lane(issuer.authority.fingerprint()).call(&QUICK, LIMIT).await, "may only join");
    let intercepted = lane(foreign.authority.fingerprint()).call(&QUICK, LIMIT).await.unwrap_err();
    assert!(intercepted.not_sent(), "the secret is not sent: {intercepted:?}");
    refused(Err(intercepted), "somebody intercepts the connection");
}

/// Connections that never finish their handshake do not keep members out.
#[tokio::test]
async fn half_open_connections_make_room_for_members() {
    let issuer = Issuer::new();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let acceptor = acceptor(issuer.keys(LOCAL.node));
    let stop = watch::Sender::new(false);
    let handler = Arc::new(Gate::default());
    tokio::spawn(serve_at_most(4, listener, Some(acceptor), LOCAL, handler, stop.subscribe()));
    let mut open = Vec::new();
    for _ in 0..10 {
        open.push(TcpStream::connect(&address).await.unwrap());
    }
    let dial = TlsDial::new(Arc::new(TcpDial), issuer.keys(ROUTE.from), Handshakes::default());
    Lane::new(Arc::new(dial), address, ROUTE).call(&QUICK, LIMIT).await.unwrap();
}

/// A server on a machine without CPU time, which begins each handshake after five seconds.
struct Starved(PeerAcceptor);

impl Dial for Starved {
    fn dial<'a>(&'a self, _: &'a str) -> BoxFuture<'a, std::io::Result<Box<dyn Stream>>> {
        let acceptor = self.0.clone();
        let (near, far) = tokio::io::duplex(64 << 10);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(5)).await;
            acceptor.accept(Box::new(far)).await.map(drop)
        });
        Box::pin(async { Ok(Box::new(near) as Box<dyn Stream>) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_handshake_may_take_seconds() {
    let issuer = Issuer::new();
    let server = Arc::new(Starved(acceptor(issuer.keys(LOCAL.node))));
    let dial = TlsDial::new(server, issuer.keys(ROUTE.from), Handshakes::default());
    assert_eq!(dial.dial("any").await.err().map(|error| error.to_string()), None);
}
