//! HTTP/2 connections that all clients share (`--connections`).

use std::collections::HashMap;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::http::header::{HOST, HeaderName, HeaderValue};
use axum::http::uri::Scheme;
use axum::http::{Request, Uri};
use bytes::Bytes;
use h2::client::SendRequest;
use quorate_api::headers;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::answer::{Answer, Patience, bad};
use super::network::{Network, Version};

/// How many bytes of answers a server may send before the client has read them.
const WINDOW: u32 = 8 << 20;
/// Maximum number of headers in a request.
const HEADERS_MAX: usize = 8;

/// The connections to each server.
#[derive(Debug)]
pub(super) struct Connections {
    /// The number of connections to one server.
    number: usize,
    open: Mutex<HashMap<(String, usize), Connection>>,
}

#[derive(Debug, Clone)]
struct Connection {
    sender: SendRequest<Bytes>,
    /// Whether the server knows the names of the session headers, so that a request can refer to
    /// them.
    introduced: Arc<AtomicBool>,
}

impl Connections {
    pub(super) fn new(number: u32) -> Self {
        Self { number: number as usize, open: Mutex::default() }
    }

    /// Returns the connection to `address` for the client with this index.
    pub(super) async fn share(&self, network: &Network, address: &str, index: usize) -> io::Result<Share> {
        let key = (address.to_owned(), index % self.number);
        let mut open = self.open.lock().await;
        if let Some(connection) = open.get(&key) {
            let mut connection = connection.clone();
            if poll_fn(|context| connection.sender.poll_ready(context)).await.is_ok() {
                return Ok(Share::new(connection));
            }
        }
        let stream = network.connect(address, Version::Http2).await?;
        let (sender, driver) = h2::client::Builder::new()
            .initial_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .enable_push(false)
            .handshake(stream)
            .await
            .map_err(io::Error::other)?;
        // An error also reaches the requests on this connection.
        tokio::spawn(async move { driver.await.is_ok() });
        let connection = Connection { sender, introduced: Arc::default() };
        open.insert(key, connection.clone());
        Ok(Share::new(connection))
    }
}

/// The part of a connection that one client uses, with one request in flight.
#[derive(Debug)]
pub(super) struct Share {
    connection: Connection,
    body: Vec<u8>,
    patience: Patience,
}

impl Share {
    fn new(connection: Connection) -> Self {
        Self { connection, body: Vec::new(), patience: Patience::new() }
    }

    /// Sends a request, which is given as HTTP/1.1, and reads its answer.
    pub(super) async fn exchange(&mut self, request: &[u8], started: Instant) -> io::Result<Answer> {
        let (request, body) = convert(request, &self.connection.introduced)?;
        let exchange = exchange(&mut self.connection.sender, request, body, &mut self.body);
        let status = self.patience.wait(started, exchange).await?.map_err(io::Error::other)?;
        Ok(Answer { status, body: 0..self.body.len(), keep: true })
    }

    pub(super) fn body(&self, answer: &Answer) -> &[u8] {
        &self.body[answer.body.clone()]
    }
}

/// Returns the status of the answer.
async fn exchange(
    sender: &mut SendRequest<Bytes>,
    request: Request<()>,
    body: Bytes,
    answer: &mut Vec<u8>,
) -> Result<u16, h2::Error> {
    poll_fn(|context| sender.poll_ready(context)).await?;
    let (response, mut stream) = sender.send_request(request, body.is_empty())?;
    if !body.is_empty() {
        stream.send_data(body, true)?;
    }
    let response = response.await?;
    let status = response.status().as_u16();
    let mut data = response.into_body();
    answer.clear();
    while let Some(bytes) = data.data().await {
        let bytes = bytes?;
        answer.extend_from_slice(&bytes);
        data.flow_control().release_capacity(bytes.len())?;
    }
    Ok(status)
}

/// Converts an HTTP/1.1 request to HTTP/2.
fn convert(request: &[u8], introduced: &AtomicBool) -> io::Result<(Request<()>, Bytes)> {
    let mut storage = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Request::new(&mut storage);
    let httparse::Status::Complete(length) = head.parse(request).map_err(io::Error::other)? else {
        return Err(bad("the request is incomplete"));
    };
    let invalid = |error: axum::http::Error| bad(&error.to_string());
    let mut converted = Request::new(());
    let host = head.headers.iter().find(|header| header.name == HOST.as_str());
    *converted.method_mut() =
        head.method.unwrap_or_default().parse().map_err(|_| bad("the method is invalid"))?;
    *converted.uri_mut() = Uri::builder()
        .scheme(Scheme::HTTP)
        .authority(host.map_or(&b""[..], |host| host.value))
        .path_and_query(head.path.unwrap_or_default())
        .build()
        .map_err(invalid)?;
    // A value that differs in each request must not enter the table of known headers. There it would
    // displace the others, and both sides would search through the old values. "Sensitive" is the
    // only way to say so; but then the name must already be in the table.
    let is_introduced = introduced.load(Ordering::Relaxed);
    for header in head.headers.iter().filter(|header| header.name != HOST.as_str()) {
        let name = HeaderName::from_bytes(header.name.as_bytes()).map_err(|error| invalid(error.into()))?;
        let mut value = HeaderValue::from_bytes(header.value).map_err(|error| invalid(error.into()))?;
        let varies = [headers::SESSION, headers::SEQUENCE, headers::ACKED].contains(&name.as_str());
        value.set_sensitive(varies && is_introduced);
        if name == headers::ACKED && !is_introduced {
            introduced.store(true, Ordering::Relaxed);
        }
        converted.headers_mut().append(name, value);
    }
    Ok((converted, Bytes::copy_from_slice(&request[length..])))
}
