//! A load balancer that ends TLS. Its clients trust only its certificate, so they cannot bypass it
//! when they learn the members' addresses.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use quorate_tls::rustls::pki_types::PrivateKeyDer;
use quorate_tls::rustls::{NamedGroup, ServerConfig};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::actor::{Actor, Endpoint, PROXY_CA, pause};
use super::probe::read_probe;

pub(super) type Tls = tokio_rustls::client::TlsStream<TcpStream>;

/// Writes [`PROXY_CA`], and returns the proxy's task. Its port is open while `runs` is true.
pub(super) fn prepare(actor: Actor, mut runs: watch::Receiver<bool>) -> impl Future<Output = ()> {
    let own = rcgen::generate_simple_self_signed([actor.shared.proxy.host.clone()]).expect("a certificate");
    let encoded = BASE64_STANDARD.encode(own.cert.der());
    let pem = format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n");
    std::fs::write(actor.shared.dir.join(PROXY_CA), pem).expect("a file");
    let key = PrivateKeyDer::Pkcs8(own.signing_key.serialize_der().into());
    // As nginx would. rustls prefers P-384, and after a restart that saturates two cores.
    let mut provider = quorate_tls::provider();
    Arc::make_mut(&mut provider).kx_groups.retain(|group| group.name() == NamedGroup::X25519);
    let builder = ServerConfig::builder_with_provider(provider);
    let builder = builder.with_safe_default_protocol_versions().expect("TLS 1.3");
    let config = builder.with_no_client_auth().with_single_cert(vec![own.cert.into()], key);
    let acceptor = TlsAcceptor::from(Arc::new(config.expect("a key that fits")));
    async move {
        let mut server = actor.any_server();
        while runs.wait_for(|runs| *runs).await.is_ok() {
            tokio::select! {
                () = serve(&actor, &mut server, &acceptor) => {}
                _ = runs.wait_for(|runs| !runs) => {}
            }
        }
    }
}

/// Uses one server while it answers reads, as the book advises for passive mode. Then it closes all
/// connections, and tries another one.
async fn serve<'a>(actor: &'a Actor, server: &mut &'a Endpoint, acceptor: &TlsAcceptor) {
    let listener = TcpListener::bind(actor.shared.proxy.address()).await.expect("a free port");
    loop {
        let mut connections = JoinSet::new();
        let client = actor.client.node(&server.name);
        let check_health = async {
            while read_probe(&client).await.is_ok() {
                pause(500).await;
            }
        };
        let accept = async {
            while let Ok((socket, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                let (acceptor, address, ca) = (acceptor.clone(), server.http.clone(), actor.access.ca_pem());
                connections.spawn(async move {
                    socket.set_nodelay(true)?;
                    let (mut front, mut back) =
                        tokio::try_join!(acceptor.accept(socket), connect(&address, &ca))?;
                    tokio::io::copy_bidirectional(&mut front, &mut back).await
                });
            }
        };
        tokio::select! {
            () = check_health => {}
            () = accept => {}
        }
        drop(connections);
        pause(100).await;
        *server = actor.any_server();
    }
}

/// Connects to a port of a server. The cluster's certificates are accepted under any name.
pub(super) async fn connect(address: &str, ca_pem: &str) -> io::Result<Tls> {
    let mut config = quorate_tls::client_config(ca_pem).expect("a CA");
    Arc::make_mut(&mut config).alpn_protocols.clear();
    let handshake = async {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        TlsConnector::from(config).connect(socket.peer_addr()?.ip().into(), socket).await
    };
    tokio::time::timeout(Duration::from_secs(2), handshake).await?
}
