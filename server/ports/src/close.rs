//! Closes a connection so that the client still receives a last message (a *lingering close*).

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use quorate_api::headers::{self, PROBLEM_JSON};
use quorate_cluster::open_files::Budget;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::cluster_header::ClusterHeader;
use crate::problem::ErrorResponse;
use crate::stream::Stream;

/// Maximum number of connections that are being closed with a last message ([`hang_up`]), if the
/// system allows enough open files.
const MAX_LINGERING: usize = 64;
/// One in this many of the clients' connections may be closing in this way. They are not counted in
/// the ports' slots, so this keeps them from using up the open files of peers and of the disk.
const LINGERING_SHARE: usize = 8;
/// How long a rejected client may take to read the last message.
const REFUSAL: Duration = Duration::from_secs(1);

/// Formats a response that is written without hyper, before the connection is closed. `status` may
/// include further header lines.
pub(crate) fn last_answer(status: &str, problem: &ErrorResponse, cluster: Option<ClusterHeader>) -> Vec<u8> {
    let body = serde_json::to_string(problem.body()).unwrap_or_default();
    let cluster = cluster.map_or_else(String::new, |cluster| format!("{}: {cluster}\r\n", headers::CLUSTER));
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: {PROBLEM_JSON}\r\ncontent-length: {}\r\n{cluster}\
         connection: close\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// Limits the connections that [`hang_up`] is closing.
static LINGERING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(most_lingering(Budget::of_process().clients)));

fn most_lingering(connections: usize) -> usize {
    (connections / LINGERING_SHARE).clamp(1, MAX_LINGERING)
}

/// Writes a last message and closes the connection.
///
/// If a socket is closed while it holds unread bytes, the client may never see the message. So this
/// reads and discards what the client still sends, for a short time. If too many connections are
/// closing, it closes this one at once.
pub fn hang_up(stream: TcpStream, message: &[u8]) {
    use std::io::Write as _;
    // The message fits into the socket's buffer, so this does not block.
    let Ok(mut stream) = stream.into_std() else { return };
    let written = stream.write(message);
    let Ok(permit) = LINGERING.try_acquire() else { return };
    if !written.is_ok_and(|bytes| bytes == message.len()) {
        return;
    }
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    tokio::spawn(async move {
        // The connection is closed in any case.
        let _ = timeout(REFUSAL, discard(stream)).await;
        drop(permit);
    });
}

/// As [`hang_up`], for a connection that may use TLS.
pub fn hang_up_stream(stream: Stream, message: Vec<u8>) {
    let mut stream = match stream {
        Stream::Plain(socket) => {
            return socket.stream.into_tcp().map_or((), |stream| hang_up(stream, &message));
        }
        other => other,
    };
    let Ok(permit) = LINGERING.try_acquire() else { return };
    tokio::spawn(async move {
        let lingering = async {
            stream.write_all(&message).await?;
            discard(stream).await
        };
        // The connection is closed in any case.
        let _ = timeout(REFUSAL, lingering).await;
        drop(permit);
    });
}

/// Reads and discards what the client still sends, until it closes the connection too.
async fn discard(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    let mut bytes = [0; 4096];
    while stream.read(&mut bytes).await? > 0 {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_open_files_are_used_for_closing_connections() {
        // `ulimit -n 150` leaves six connections for clients.
        assert_eq!(
            [0, 6, 200, 550, usize::MAX].map(most_lingering),
            [1, 1, 25, MAX_LINGERING, MAX_LINGERING]
        );
    }
}
