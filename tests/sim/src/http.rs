//! HTTP on the simulated network.
//!
//! The ports of the product serve simulated connections themselves. But its clients use reqwest,
//! which connects only through the system. So this passes their requests to the connection pool that
//! is inside reqwest, that of hyper-util. The clients then see the same errors as on a real network.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream;
use hyper::Uri;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_client::ClientBuilder;
use quorate_ports::client::Execute;
use quorate_ports::socket::Listener;
use reqwest::{Body, Request, Response};
use tokio::time::timeout;

use crate::world::net;

/// How long a pool keeps an idle connection, as in the Rust client.
const IDLE: Duration = Duration::from_secs(30);
/// After this time, Linux gives up a connection attempt.
const SYSTEM_CONNECT_TIMEOUT: Duration = Duration::from_secs(127);

type Pool = Client<Connector, Body>;
type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Creates a Rust client for the current process.
pub(crate) fn client(builder: ClientBuilder) -> quorate_client::Client {
    builder.build_simulated(network).expect("the simulator configures valid clients")
}

/// Creates the client with which the current process, such as a detector, calls others.
pub(crate) fn port_client() -> quorate_ports::client::Client {
    quorate_ports::client::Client::simulated(execute()).expect("a client without TLS")
}

/// The network of a [`port_client`].
pub(crate) fn execute() -> Execute {
    network(SYSTEM_CONNECT_TIMEOUT)
}

/// Listens on `port` of the current host.
pub(crate) fn listen(port: u16) -> io::Result<Listener> {
    net::Listener::bind(port).map(Listener::simulated)
}

fn network(connect_timeout: Duration) -> Execute {
    let mut builder = Client::builder(TokioExecutor::new());
    let pool =
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE).build(Connector { connect_timeout });
    Arc::new(move |request| Box::pin(send(pool.clone(), request)))
}

async fn send(pool: Pool, request: Request) -> reqwest::Result<Response> {
    let limit = request.timeout().copied();
    let request = request.try_into()?;
    let exchange = async { Ok::<_, BoxError>(pool.request(request).await?.map(Body::wrap)) };
    let response = match limit {
        None => exchange.await,
        // The limit of a request includes the body of its response.
        Some(limit) => within(limit, async { read_body(exchange.await?).await }).await,
    };
    match response {
        Ok(response) => Ok(response.into()),
        Err(cause) => Err(into_reqwest_error(cause).await),
    }
}

async fn read_body(response: hyper::Response<Body>) -> Result<hyper::Response<Body>, BoxError> {
    let (head, body) = response.into_parts();
    let body = Response::from(hyper::Response::new(body)).bytes().await?;
    Ok(hyper::Response::from_parts(head, body.into()))
}

/// reqwest has no constructor for its errors, but it wraps the error of a body. `is_connect` and
/// `is_timeout` of the result look for their causes in `cause`.
async fn into_reqwest_error(cause: BoxError) -> reqwest::Error {
    let body = Body::wrap_stream(stream::iter([Err::<Bytes, _>(cause)]));
    Response::from(hyper::Response::new(body)).bytes().await.expect_err("the body is an error")
}

/// Limits the time of `work`, with the error that the product recognises as a timeout.
async fn within<T, E: From<io::Error>>(
    limit: Duration,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    timeout(limit, work).await.unwrap_or_else(|_| Err(io::Error::from(io::ErrorKind::TimedOut).into()))
}

/// Opens the connections of a pool.
#[derive(Clone)]
struct Connector {
    connect_timeout: Duration,
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<net::Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(within(self.connect_timeout, async move {
            let address = uri.authority().ok_or(io::ErrorKind::InvalidInput)?;
            net::connect(address.as_str()).await.map(TokioIo::new)
        }))
    }
}

impl Connection for net::Stream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::transport::Listen as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::world::{self, Host};

    const SECOND: Duration = Duration::from_secs(1);

    /// Answers one request at `port` with `answer`. Then it closes the connection, unless it `stays`.
    fn serve(host: Host, port: u16, answer: &'static str, stays: bool) {
        host.spawn("server", async move {
            let mut listener = net::Listener::bind(port).unwrap();
            let (mut stream, _) = listener.accept().await.unwrap();
            assert!(stream.read(&mut [0; 1024]).await.unwrap() > 0);
            stream.write_all(answer.as_bytes()).await.unwrap();
            if stays {
                std::future::pending::<()>().await;
            }
        });
    }

    async fn check_errors() {
        let client = quorate_ports::client::Client::simulated(network(SECOND)).unwrap();
        for (address, is_connect, is_timeout) in [
            ("up:9", true, false),
            ("off:1", true, true),
            ("up:1", false, false),
            ("up:2", false, true),
            ("up:3", false, true),
        ] {
            let request = client.get(format!("http://{address}")).timeout(2 * SECOND);
            let error = client.send(request).await.unwrap_err();
            assert_eq!((error.is_connect(), error.is_timeout()), (is_connect, is_timeout), "{address}");
        }
    }

    #[test]
    fn only_a_request_that_was_never_sent_fails_as_a_connection_error() {
        let test = || {
            world::begin(1, 0);
            Host::new("off").power_off();
            let up = Host::new("up");
            serve(up, 1, "", false);
            serve(up, 2, "", true);
            serve(up, 3, "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf", true);
            let client = Host::new("client").spawn("client", check_errors());
            // A process whose main task has panicked does not end.
            while client.is_alive() && world::now() < 10 * SECOND {
                world::step();
            }
            assert!(!client.is_alive());
        };
        std::thread::spawn(test).join().unwrap();
    }
}
