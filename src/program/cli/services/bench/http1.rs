//! A minimal HTTP/1.1 client for one connection, without an allocation for each request.

use std::io::{self, Error, ErrorKind};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};

use super::answer::{ANSWER_TIMEOUT, Answer, Patience, bad, no_answer};
use super::network::{Network, Stream, Version};

const BUFFER: usize = 16 << 10;
const BODY_MAX: usize = 64 << 20;
const HEADERS_MAX: usize = 24;

/// A keep-alive connection with one request in flight.
#[derive(Debug)]
pub(super) struct Connection {
    stream: Box<dyn Stream>,
    buffer: Vec<u8>,
    filled: usize,
    patience: Patience,
}

impl Connection {
    pub(super) async fn open(network: &Network, address: &str) -> io::Result<Self> {
        let stream = network.connect(address, Version::Http1).await?;
        Ok(Self { stream, buffer: vec![0; BUFFER], filled: 0, patience: Patience::new() })
    }

    /// Sends a request and reads its answer.
    pub(super) async fn exchange(&mut self, request: &[u8], started: Instant) -> io::Result<Answer> {
        self.filled = 0;
        let sending = async {
            self.stream.write_all(request).await?;
            // TLS buffers data until the flush.
            self.stream.flush().await
        };
        if request.len() <= BUFFER {
            sending.await?;
        } else {
            // If the server hangs, a large request fills the socket, and writing blocks.
            timeout(ANSWER_TIMEOUT, sending).await.map_err(|_| no_answer())??;
        }
        loop {
            self.read_more(started).await?;
            let Some((mut answer, length)) = parse_head(&self.buffer[..self.filled])? else {
                continue;
            };
            let head = answer.body.start;
            if length > BODY_MAX {
                return Err(bad("the answer is too large"));
            }
            if self.buffer.len() < head + length {
                self.buffer.resize(head + length, 0);
            }
            while self.filled < head + length {
                self.read_more(started).await?;
            }
            answer.body.end = head + length;
            return Ok(answer);
        }
    }

    pub(super) fn body(&self, answer: &Answer) -> &[u8] {
        &self.buffer[answer.body.clone()]
    }

    async fn read_more(&mut self, started: Instant) -> io::Result<()> {
        if self.filled == self.buffer.len() {
            return Err(bad("the answer's head is too large"));
        }
        let read = self.stream.read(&mut self.buffer[self.filled..]);
        match self.patience.wait(started, read).await?? {
            0 => Err(Error::new(ErrorKind::UnexpectedEof, "the server closed the connection")),
            read => {
                self.filled += read;
                Ok(())
            }
        }
    }
}

/// Parses the head of an answer. Returns it with the length of the body, or `None` if it is
/// incomplete.
fn parse_head(bytes: &[u8]) -> io::Result<Option<(Answer, usize)>> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let head = match response.parse(bytes) {
        Ok(httparse::Status::Complete(head)) => head,
        Ok(httparse::Status::Partial) => return Ok(None),
        Err(error) => return Err(bad(&format!("the answer is not HTTP: {error}"))),
    };
    let status = response.code.unwrap_or_default();
    let mut length = if status == 204 { Some(0) } else { None };
    let mut keep = true;
    for header in response.headers.iter() {
        if header.name.eq_ignore_ascii_case("content-length") {
            length = std::str::from_utf8(header.value).ok().and_then(|text| text.trim().parse().ok());
        } else if header.name.eq_ignore_ascii_case("connection") {
            keep = !header.value.eq_ignore_ascii_case(b"close");
        }
    }
    let length: usize = length.ok_or_else(|| bad("the answer has no Content-Length"))?;
    Ok(Some((Answer { status, body: head..head, keep }, length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_heads() {
        assert!(parse_head(b"HTTP/1.1 200 OK\r\nContent-Le").unwrap().is_none());
        let (answer, length) =
            parse_head(b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n{\"v").unwrap().unwrap();
        assert_eq!((answer.status, answer.body.start, answer.keep, length), (200, 39, true, 12));
        let (answer, length) =
            parse_head(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap().unwrap();
        assert_eq!((answer.status, answer.keep, length), (204, false, 0));
        assert!(parse_head(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").is_err());
        assert!(parse_head(b"SSH-2.0-OpenSSH\r\n\r\n").is_err());
    }
}
