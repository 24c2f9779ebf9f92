//! Gives hyper's own error responses a body. If hyper cannot parse a request, it answers with a
//! status only. Here the response gets an `application/problem+json` body, like every other error.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::close::last_answer;
use crate::cluster_header::OwnCluster;
use crate::problem::ErrorResponse;

/// How long to read and discard what the client still sends after such a response. If a socket is
/// closed while it holds unread bytes, the client may never see the response.
const DISCARD: Duration = Duration::from_secs(1);
/// Maximum size of one read, in bytes. Hyper doubles its buffer whenever a read fills it, and an idle
/// connection keeps that buffer. Hyper's own limit must leave room for the head of a request.
const MAX_READ: u64 = 15 << 10;

/// The beginnings of hyper's own responses, each with the status and the detail of its replacement.
/// Hyper closes the connection after such a response.
const ANSWERS: [(&[u8], &str, &str); 3] = [
    (
        b"HTTP/1.1 400 Bad Request\r\n",
        "400 Bad Request",
        "this is not a valid HTTP/1.1 request: its request line, its version or one of its headers is \
         malformed. Nothing was done. Send METHOD PATH HTTP/1.1, headers as NAME: VALUE, and one \
         Content-Length or chunks",
    ),
    (
        b"HTTP/1.1 414 URI Too Long\r\n",
        "414 URI Too Long",
        "the request's path and query are longer than 65,534 bytes. Nothing was done. Send a command's \
         fields in its body, and shorten a query's parameters",
    ),
    (
        b"HTTP/1.1 431 Request Header Fields Too Large\r\n",
        "431 Request Header Fields Too Large",
        "the request has more than 100 headers, or they are longer than about 400 KiB. Nothing was done. \
         Send fewer or shorter headers",
    ),
];

/// The stream of a connection, which replaces hyper's own error responses.
///
/// The check is cheap for all other responses: only hyper's own ones end with the end of their
/// head.
pub(crate) struct ErrorExplainer<'a, S> {
    stream: S,
    cluster: &'a OwnCluster,
    /// The replacement of hyper's response, and the number of its bytes that have been written.
    answer: Option<(Vec<u8>, usize)>,
    discarding: Option<Pin<Box<Sleep>>>,
}

impl<'a, S> ErrorExplainer<'a, S> {
    pub(crate) fn new(stream: S, cluster: &'a OwnCluster) -> Self {
        Self { stream, cluster, answer: None, discarding: None }
    }
}

/// Finds an error response of hyper's own at the end of `bytes`. Returns its position, and the
/// status and the detail of its replacement.
fn own_answer(bytes: &[u8]) -> Option<(usize, &'static str, &'static str)> {
    if !bytes.ends_with(b"\r\n\r\n") {
        return None;
    }
    // The head of such a response has about 130 bytes.
    let from = bytes.len().saturating_sub(256);
    let (tail, before) = (&bytes[from..], from);
    ANSWERS.iter().find_map(|(head, status, detail)| {
        let at = tail.windows(head.len()).position(|window| window == *head)?;
        // Our own responses with these statuses have a body.
        let empty =
            tail[at..].windows(19).any(|window| window.eq_ignore_ascii_case(b"content-length: 0\r\n"));
        empty.then_some((before + at, *status, *detail))
    })
}

impl<S: AsyncRead + Unpin> AsyncRead for ErrorExplainer<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut (&mut self.stream).take(MAX_READ)).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + AsyncRead + Unpin> AsyncWrite for ErrorExplainer<'_, S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.answer.is_none() {
            match own_answer(bytes) {
                None => return Pin::new(&mut this.stream).poll_write(context, bytes),
                // The responses before it stay as they are.
                Some((at, ..)) if at > 0 => {
                    return Pin::new(&mut this.stream).poll_write(context, &bytes[..at]);
                }
                Some((_, status, detail)) => {
                    let problem = ErrorResponse::bad_request(detail);
                    this.answer = Some((last_answer(status, &problem, (this.cluster)()), 0));
                }
            }
        }
        let Some((answer, written)) = &mut this.answer else { return Poll::Ready(Ok(bytes.len())) };
        while *written < answer.len() {
            match ready!(Pin::new(&mut this.stream).poll_write(context, &answer[*written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                more => *written += more,
            }
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match parts {
            // Hyper writes a head only after the earlier bodies, and its own responses have none.
            [only] => self.poll_write(context, only),
            _ => Pin::new(&mut self.stream).poll_write_vectored(context, parts),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.answer.is_none() {
            return Pin::new(&mut this.stream).poll_shutdown(context);
        }
        if this.discarding.is_none() {
            ready!(Pin::new(&mut this.stream).poll_shutdown(context))?;
        }
        let limit = this.discarding.get_or_insert_with(|| Box::pin(sleep(DISCARD)));
        let mut bytes = [0; 4096];
        while limit.as_mut().poll(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut buffer))?;
            if buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::cluster_header::ClusterHeader;

    const HYPER: &[u8] =
        b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\nconnection: close\r\ndate: Tue, 01 Dec 2026 \
          14:00:00 GMT\r\n\r\n";

    const CLUSTER: &str = "0123456789abcdef0123456789abcdef";

    fn cluster() -> Option<ClusterHeader> {
        ClusterHeader::new(CLUSTER)
    }

    async fn through(bytes: &[u8], pipe: usize) -> String {
        let (near, mut far) = tokio::io::duplex(pipe);
        let mut stream = ErrorExplainer::new(near, &cluster);
        let bytes = bytes.to_vec();
        tokio::spawn(async move {
            stream.write_all(&bytes).await.unwrap();
            stream.shutdown().await.unwrap();
        });
        let mut text = String::new();
        far.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test]
    async fn hypers_own_error_responses_get_a_problem_as_body() {
        for pipe in [7, 1 << 16] {
            let text = through(HYPER, pipe).await;
            let (head, body) = text.split_once("\r\n\r\n").unwrap();
            assert!(head.starts_with("HTTP/1.1 400 Bad Request\r\n"), "{head}");
            assert!(
                head.contains("application/problem+json")
                    && head.contains(&format!("length: {}", body.len()))
                    && head.contains(&format!("quorate-cluster: {CLUSTER}"))
            );
            assert_eq!(serde_json::from_str::<serde_json::Value>(body).unwrap()["code"], "bad_request");
        }
        let before = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
        let text = through(&[before, HYPER].concat(), 1 << 16).await;
        assert!(text.starts_with(std::str::from_utf8(before).unwrap()) && text.ends_with('}'), "{text}");
    }

    #[tokio::test]
    async fn other_responses_stay_as_they_are() {
        for bytes in [
            "HTTP/1.1 204 No Content\r\ndate: x\r\n\r\n",
            "HTTP/1.1 400 Bad Request\r\ncontent-length: 3\r\n\r\n{}\n",
            "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n",
            "\r\n\r\n",
            "",
        ] {
            assert_eq!(through(bytes.as_bytes(), 1 << 16).await, bytes);
        }
    }
}
