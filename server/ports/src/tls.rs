//! TLS for the connections of a port.
//!
//! A handshake takes as much CPU time as many small requests. So it runs on a thread for handshakes
//! ([`Threads`]), and not on the one that sends heartbeats.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_api::problem::code;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::repeated::Repeated;
use quorate_cluster::transport::socket::Socket;
use quorate_storage::task::Blocking;
use quorate_tls::{HttpCertificate, Keyring, Subject, subject_of};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;

use crate::close::{hang_up, last_answer};
use crate::problem::ErrorResponse;
use crate::socket::UNSENT_BYTES;
use crate::stalls::{Stall, StallDetector};
use crate::stream::Stream;
use crate::threads::Threads;

/// The time limit for a handshake, from the connection's beginning.
pub(crate) const LIMIT: Duration = Duration::from_secs(10);
/// Maximum number of handshakes in progress. Each can hold about 64 KiB of an unknown client. For
/// another one, the oldest ends, so clients that only begin handshakes cannot lock out others.
const MAX_HANDSHAKES: usize = 1024;
/// The first byte of a connection with TLS.
const HANDSHAKE: u8 = 22;
/// The protocol of HTTP/2 in the handshake (ALPN).
const HTTP2: &[u8] = b"h2";
/// How often a connection with a client certificate checks that its authority is still trusted.
const TRUST_PERIOD: Duration = Duration::from_secs(1);
/// How often the files of the operator's certificate are read.
const RELOAD_PERIOD: Duration = Duration::from_secs(5);
/// Failed handshakes are logged at most once in this time.
const LOG_PERIOD: Duration = Duration::from_secs(10);

/// Secures the connections of a port with the keys of this host's server.
pub struct Tls {
    keyring: Keyring,
    /// The operator's own certificate, if the port has one.
    certificate: Option<HttpCertificate>,
    /// The name of the port in log lines.
    port: &'static str,
    threads: Threads,
    /// Dropping a sender ends its handshake. The oldest comes first.
    handshakes: Mutex<VecDeque<oneshot::Sender<()>>>,
    /// The answer to a client that does not use TLS.
    plain_answer: Vec<u8>,
    failures: Repeated,
}

/// A connection after its handshake.
pub struct Secured {
    /// The connection, ready for its first request.
    pub stream: Stream,
    /// Whether the client speaks HTTP/2.
    pub is_http2: bool,
    /// The server whose certificate the client presented.
    pub member: Option<Subject>,
}

impl Tls {
    /// Secures an HTTP port. `port` is its name in log lines, and `threads` run the handshakes.
    pub fn http(keyring: Keyring, port: &'static str, threads: Threads) -> Self {
        let text = "this port requires TLS: nothing was done. Run `quorate login`, or use https:// in \
                    the URL and give the certificate of the cluster's authority (--ca). Commands with \
                    --ca, or with http:// in --servers, do not use the login";
        // It does not name the cluster, because the client is unknown.
        let answer = last_answer("400 Bad Request", &ErrorResponse::new(400, code::TLS_REQUIRED, text), None);
        Self::new(keyring, port, threads, answer)
    }

    /// Secures a port with another protocol. `plain_answer` is for clients that do not use TLS.
    pub fn new(
        keyring: Keyring,
        port: &'static str,
        threads: Threads,
        plain_answer: impl Into<Vec<u8>>,
    ) -> Self {
        // The thread starts here, because later the process may have no file descriptors left for it.
        threads.handshakes();
        let (handshakes, failures) = (Mutex::default(), Repeated::every(LOG_PERIOD));
        Self {
            keyring,
            certificate: None,
            port,
            threads,
            handshakes,
            plain_answer: plain_answer.into(),
            failures,
        }
    }

    /// Presents `certificate` to all clients that do not ask for the cluster's own.
    #[must_use]
    pub fn with_certificate(self, certificate: Option<HttpCertificate>) -> Self {
        Self { certificate, ..self }
    }

    /// Returns a future that ends when this process stops trusting an authority that it trusts now.
    pub(crate) fn distrust(&self) -> impl Future<Output = ()> + use<'_> {
        let oldest = self.keyring.oldest_authority();
        async move {
            while self.keyring.oldest_authority() == oldest {
                sleep(TRUST_PERIOD).await;
            }
        }
    }

    /// Secures a connection. Returns `None` if that fails. Then the connection has been closed, and
    /// the cause has been logged.
    pub async fn accept(&self, stream: TcpStream, stall: Arc<Stall>) -> Option<Secured> {
        let secured = timeout(LIMIT, self.secure(stream, stall)).await;
        match secured.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(secured) => Some(secured),
            Err(error) => {
                self.log(&error);
                None
            }
        }
    }

    async fn secure(&self, stream: TcpStream, stall: Arc<Stall>) -> io::Result<Secured> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if first != [HANDSHAKE] {
            hang_up(stream, &self.plain_answer);
            return Err(io::Error::other("the client does not use TLS"));
        }
        let (keyring, certificate) = (self.keyring.clone(), self.certificate.clone());
        let accept = async move {
            // A client that has waited too long tries again, and would queue behind its own old handshakes.
            if stream.ready(Interest::READABLE).await?.is_read_closed() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let stream = StallDetector { stream: Socket::new(stream), stall };
            let begun = LazyConfigAcceptor::new(Default::default(), stream).await?;
            let config = keyring.port_config_for(&begun.client_hello());
            begun.into_stream(certificate.map(|it| it.add_to(&config)).unwrap_or(config)).await
        };
        let (abort, ended) = oneshot::channel();
        self.begin(abort);
        let handshake = async move {
            tokio::select! {
                secured = accept => secured,
                _ = ended => Err(io::Error::other("too many handshakes in progress")),
            }
        };
        let mut stream = self.threads.shake_hands(handshake).await?;
        stream.get_mut().1.set_buffer_limit(Some(UNSENT_BYTES));
        let session = stream.get_ref().1;
        let is_http2 = session.alpn_protocol() == Some(HTTP2);
        let member = session.peer_certificates().and_then(subject_of);
        Ok(Secured { stream: Stream::Secured(Box::new(stream)), is_http2, member })
    }

    /// Counts a handshake until it ends. Ends the oldest one if there are too many.
    fn begin(&self, abort: oneshot::Sender<()>) {
        let mut handshakes = self.handshakes.lock();
        if handshakes.len() == MAX_HANDSHAKES {
            handshakes.retain(|handshake| !handshake.is_closed());
        }
        if handshakes.len() == MAX_HANDSHAKES {
            handshakes.pop_front();
        }
        handshakes.push_back(abort);
    }

    fn log(&self, error: &io::Error) {
        // Monitoring often opens a connection and closes it again.
        if error.kind() == io::ErrorKind::UnexpectedEof {
            return tracing::debug!(port = self.port, %error, "connection closed before its TLS handshake");
        }
        if let Some(failures) = self.failures.note() {
            let error = quorate_tls::cause(error).unwrap_or_else(|| error.to_string());
            tracing::warn!(port = self.port, error, failures, "TLS handshake failed");
        }
    }
}

/// Reads the operator's certificate regularly, because another program renews it.
pub async fn follow(certificate: Option<HttpCertificate>) -> Infallible {
    let Some(certificate) = certificate else { return std::future::pending().await };
    let failures = Repeated::every(Duration::from_mins(10));
    let warnings = Repeated::every(Duration::from_hours(1));
    loop {
        let left = certificate.expires().saturating_sub(Duration::from_millis(SystemClock.wall()));
        if left < HttpCertificate::WARNING && warnings.note().is_some() {
            let hint = "replace the files of --http-cert and --http-key";
            match left.is_zero() {
                true => tracing::warn!(hint, "HTTP certificate has expired"),
                false => {
                    tracing::warn!(hours = left.as_secs() / 3_600, hint, "HTTP certificate expires soon")
                }
            }
        }
        sleep(RELOAD_PERIOD).await;
        let certificate = certificate.clone();
        match Blocking::Pool.run(move || certificate.reload().map_err(io::Error::other)).await.flatten() {
            Ok(true) => tracing::info!("HTTP certificate reloaded"),
            Err(error) if failures.note().is_some() => {
                tracing::warn!(%error, "cannot reload the HTTP certificate, using the old one");
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use axum::response::Response;
    use quorate_tls::rustls::pki_types::{ServerName, UnixTime};
    use quorate_tls::rustls::{ClientConfig, ClientConnection};
    use quorate_tls::{Authority, Joining, Role, SealingKey, client_config};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::sync::oneshot::error::TryRecvError;
    use tokio_rustls::TlsConnector;

    use super::*;
    use crate::origin::Allowed;
    use crate::port::Port;
    use crate::slots::{Acceptor, Limits, Slots};

    /// The keys of a server, and their directory.
    fn keyring() -> (Keyring, tempfile::TempDir) {
        let (cluster, dir) = ("0123456789abcdef0123456789abcdef".to_owned(), tempfile::tempdir().unwrap());
        let (authority, server) =
            (Authority::create(&cluster, UnixTime::now()).unwrap(), Joining::new().unwrap());
        let subject = Subject { cluster, role: Role::Server, node_id: 7, name: "S7".into(), hosts: vec![] };
        let sealing_key = SealingKey::new().unwrap();
        let issued = authority.admit(&sealing_key, &subject, server.public_key(), UnixTime::now()).unwrap();
        server.secrets(issued).unwrap().store(dir.path()).unwrap();
        (Keyring::open(dir.path()).unwrap().unwrap(), dir)
    }

    /// Opens a connection. Returns the client's end and the server's.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    /// Connects a client with this configuration, and checks that both sides can talk.
    async fn talk(tls: &Tls, config: Arc<ClientConfig>) -> Secured {
        let (client, server) = connection().await;
        let any = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let connector = TlsConnector::from(config);
        let (secured, client) =
            tokio::join!(tls.accept(server, Arc::default()), connector.connect(any, client));
        let (mut secured, mut client) = (secured.unwrap(), client.unwrap());
        client.write_all(b"ping").await.unwrap();
        let mut received = [0; 4];
        secured.stream.read_exact(&mut received).await.unwrap();
        secured.stream.write_all(&received).await.unwrap();
        secured.stream.flush().await.unwrap();
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"ping");
        secured
    }

    #[tokio::test]
    async fn handshakes_on_another_runtime_name_the_client_and_its_protocol() {
        let (keyring, _dir) = keyring();
        for threads in [Threads::default(), Threads::own(1)] {
            let tls = Tls::http(keyring.clone(), "test", threads);
            let server = talk(&tls, keyring.caller_config()).await;
            assert!(server.is_http2 && server.member.is_some_and(|member| member.node_id == 7));
            let mut config = ClientConfig::clone(&client_config(&keyring.authority_pem()).unwrap());
            config.alpn_protocols.clear();
            let other = talk(&tls, Arc::new(config)).await;
            assert!(!other.is_http2 && other.member.is_none());
        }
    }

    #[tokio::test]
    async fn a_client_gets_x25519_if_it_has_that_and_else_its_own_key_exchange() {
        use quorate_tls::rustls::NamedGroup::{X25519, secp384r1};
        use quorate_tls::rustls::RootCertStore;
        use quorate_tls::rustls::pki_types::CertificateDer;
        let (keyring, _dir) = keyring();
        let tls = Tls::http(keyring.clone(), "test", Threads::default());
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from(keyring.cluster_keys().authorities[0].clone())).unwrap();
        let name = ServerName::try_from(quorate_tls::cluster_name(&keyring.subject().cluster)).unwrap();
        for offered in [&[X25519, secp384r1][..], &[secp384r1]] {
            let mut provider = quorate_tls::provider();
            Arc::make_mut(&mut provider).kx_groups.retain(|group| offered.contains(&group.name()));
            let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
            let config = config.unwrap().with_root_certificates(roots.clone()).with_no_client_auth();
            let (client, server) = connection().await;
            let connecting = TlsConnector::from(Arc::new(config)).connect(name.clone(), client);
            let (_secured, client) = tokio::join!(tls.accept(server, Arc::default()), connecting);
            assert_eq!(
                client.unwrap().get_ref().1.negotiated_key_exchange_group().unwrap().name(),
                offered[0]
            );
        }
    }

    #[tokio::test]
    async fn a_connection_with_a_certificate_ends_when_its_authority_is_replaced() {
        let (keyring, _dir) = keyring();
        let port = Port::new(Allowed::default(), |_, _| true, || None);
        let port = Arc::new(port.secured(Some(Tls::http(keyring.clone(), "test", Threads::default()))));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let slots = Slots::new(Limits { port: "test", slots: 4, spare: 0, silence: 600, stall: 600 });
        let (server, free) = Acceptor::new(&slots, &listener, &drop).next().await;
        slots.open(free, |slot| {
            tokio::spawn(port.serve(server, slot, async |_| Response::default())).abort_handle()
        });
        let mut config = ClientConfig::clone(&keyring.caller_config());
        config.alpn_protocols.clear();
        let any = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let mut client = TlsConnector::from(Arc::new(config)).connect(any, client).await.unwrap();
        client.write_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await.unwrap();
        client.read_u8().await.unwrap();
        keyring.adopt(keyring.cluster_keys().replaced(UnixTime::now()).unwrap().without_earlier()).unwrap();
        assert!(timeout(3 * LIMIT, client.read_to_end(&mut Vec::new())).await.is_ok(), "it stays open");
    }

    #[tokio::test]
    async fn a_client_that_does_not_use_tls_gets_an_answer() {
        let (keyring, _dir) = keyring();
        let tls = Tls::http(keyring, "test", Threads::default());
        let (mut client, server) = connection().await;
        client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert!(tls.accept(server, Arc::default()).await.is_none());
        client.shutdown().await.unwrap();
        let mut answer = String::new();
        client.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("tls_required"), "{answer}");
    }

    #[tokio::test]
    async fn a_client_that_has_left_gets_no_handshake() {
        let (keyring, _dir) = keyring();
        let tls = Tls::http(keyring.clone(), "test", Threads::default());
        let any = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let mut hello = Vec::new();
        ClientConnection::new(keyring.caller_config(), any).unwrap().write_tls(&mut hello).unwrap();
        let (mut client, server) = connection().await;
        client.write_all(&hello).await.unwrap();
        client.shutdown().await.unwrap();
        while !server.ready(Interest::READABLE).await.unwrap().is_read_closed() {
            tokio::task::yield_now().await;
        }
        assert!(tls.accept(server, Arc::default()).await.is_none());
        assert_eq!(client.read_u8().await.ok(), None);
    }

    #[tokio::test]
    async fn the_oldest_handshake_ends_if_there_are_too_many() {
        let (keyring, _dir) = keyring();
        let tls = Tls::http(keyring, "test", Threads::default());
        let begin = || {
            let (abort, ended) = oneshot::channel();
            tls.begin(abort);
            ended
        };
        let mut handshakes: Vec<_> = (0..MAX_HANDSHAKES).map(|_| begin()).collect();
        // A finished handshake makes room.
        handshakes.pop();
        handshakes.push(begin());
        assert!(handshakes.iter_mut().all(|ended| ended.try_recv() == Err(TryRecvError::Empty)));
        handshakes.push(begin());
        assert_eq!(handshakes[0].try_recv(), Err(TryRecvError::Closed));
        assert_eq!(handshakes[1].try_recv(), Err(TryRecvError::Empty));
    }
}
