//! Puts and gets as plain HTTP/2 requests. A gRPC library would take several times as much of the cores that
//! the generator shares with etcd.

use std::error::Error;
use std::future::poll_fn;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes};
use h2::client::SendRequest;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Uri};
use peer_load::{Actor, name};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

/// How many bytes of replies etcd may send before the client has read them.
const WINDOW: u32 = 8 << 20;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// A method of etcd's service `KV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    Put,
    Range,
}

/// A `PutRequest`. Without a value, it is also the `RangeRequest` for one key.
#[derive(prost::Message)]
struct KeyRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
}

/// A connection for one method. Its clones share it.
#[derive(Clone)]
pub(crate) struct Channel {
    sender: SendRequest<Bytes>,
    call: Call,
    uri: Uri,
}

impl Channel {
    /// With `tls`, that directory has the files of `--tls`.
    pub(crate) async fn open(endpoint: &str, call: Call, tls: Option<&Path>) -> Result<Self> {
        let uri: Uri = format!("{endpoint}/etcdserverpb.KV/{call:?}").parse()?;
        let socket = TcpStream::connect(uri.authority().ok_or("the URL has no host")?.as_str()).await?;
        socket.set_nodelay(true)?;
        let sender = match tls {
            Some(dir) => {
                handshake(connector(dir)?.connect(socket.peer_addr()?.ip().into(), socket).await?).await?
            }
            None => handshake(socket).await?,
        };
        Ok(Self { sender, call, uri })
    }

    async fn send(&mut self, message: &KeyRequest) -> Result<()> {
        let mut request = Request::new(());
        *request.method_mut() = Method::POST;
        *request.uri_mut() = self.uri.clone();
        request.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        // gRPC's frame: a flag for compression, the length, and the message.
        let mut body = Vec::with_capacity(5 + message.encoded_len());
        body.put_u8(0);
        body.put_u32(message.encoded_len().try_into()?);
        message.encode(&mut body)?;

        poll_fn(|context| self.sender.poll_ready(context)).await?;
        let (response, mut stream) = self.sender.send_request(request, false)?;
        stream.send_data(body.into(), true)?;
        let (head, mut reply) = response.await?.into_parts();
        while let Some(bytes) = reply.data().await {
            reply.flow_control().release_capacity(bytes?.len())?;
        }
        // An error without a reply has its status in the head.
        let trailers = reply.trailers().await?.unwrap_or(head.headers);
        match trailers.get("grpc-status") {
            Some(status) if status == "0" => Ok(()),
            _ => Err(format!("etcd answered with {trailers:?}").into()),
        }
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Bytes>> {
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW).initial_connection_window_size(WINDOW);
    let (sender, driver) = builder.handshake(stream).await?;
    // An error also reaches the requests on this connection.
    tokio::spawn(driver);
    Ok(sender)
}

#[expect(deprecated, reason = "the provider with post-quantum algorithms, aws-lc-rs, takes minutes to build")]
fn connector(dir: &Path) -> Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(dir.join("ca.pem"))?)?;
    let certificate = CertificateDer::from_pem_file(dir.join("cert.pem"))?;
    let key = PrivateKeyDer::from_pem_file(dir.join("key.pem"))?;
    let mut config = ClientConfig::builder()
        .with_root_certificates(roots)
        .with_client_auth_cert(vec![certificate], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(config).into())
}

/// A client that writes or reads random keys.
pub(crate) struct UnaryActor {
    channel: Channel,
    keys: u32,
    request: KeyRequest,
}

impl UnaryActor {
    pub(crate) fn new(channel: Channel, keys: u32, value: String) -> Self {
        let value = if channel.call == Call::Put { value } else { String::new() };
        Self { channel, keys, request: KeyRequest { key: String::new(), value } }
    }
}

impl Actor for UnaryActor {
    type Error = Box<dyn Error>;

    async fn operate(&mut self) -> Result<()> {
        self.request.key = name(fastrand::u32(0..self.keys));
        self.channel.send(&self.request).await
    }
}
