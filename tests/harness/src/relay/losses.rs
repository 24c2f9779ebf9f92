//! Forwards whole replies of HTTP/1.1, and drops some of them.

use std::io;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::oneshot;

use super::{Shared, connect};
use crate::http::Reply;

/// The replies to drop.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// Drops the next reply and sends it here.
    pub(super) next: Option<oneshot::Sender<Reply>>,
    /// Drops every n-th reply.
    pub(super) every: Option<u64>,
    replies: u64,
    pub(super) lost: u64,
}

impl Losses {
    /// Counts a reply, and decides whether to drop it.
    fn drops(&mut self, reply: Reply) -> bool {
        self.replies += 1;
        let is_lost = self.next.is_some() || self.every.is_some_and(|n| self.replies.is_multiple_of(n));
        self.lost += u64::from(is_lost);
        if let Some(receiver) = self.next.take() {
            let _ = receiver.send(reply);
        }
        is_lost
    }
}

pub(super) async fn forward(mut client: TcpStream, shared: Shared) -> io::Result<()> {
    client.set_nodelay(true)?;
    // If the server is down, the client sees a closed connection instead of a refused one.
    let mut server = connect(&shared.target()).await?;
    let (mut from_client, to_client) = client.split();
    let (from_server, mut to_server) = server.split();
    // If one side closes its connection, both are closed.
    tokio::select! {
        sent = tokio::io::copy(&mut from_client, &mut to_server) => sent.map(drop),
        passed = pass_replies(from_server, to_client, shared) => passed,
    }
}

/// Forwards whole replies, one at a time, and ends with the first one to drop. A reply without a
/// length (a stream of events) is forwarded as it arrives.
async fn pass_replies(from: ReadHalf<'_>, mut to: WriteHalf<'_>, shared: Shared) -> io::Result<()> {
    let mut from = BufReader::new(from);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if from.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let Some((status, length)) = status_and_length(&head.to_ascii_lowercase()) else {
            to.write_all(head.as_bytes()).await?;
            return tokio::io::copy(&mut from, &mut to).await.map(drop);
        };
        let mut body = vec![0; length];
        from.read_exact(&mut body).await?;
        let reply = Reply { status, body: String::from_utf8_lossy(&body).into_owned() };
        if shared.lock().losses.drops(reply) {
            return Ok(());
        }
        to.write_all(&[head.into_bytes(), body].concat()).await?;
    }
}

fn status_and_length(head: &str) -> Option<(u16, usize)> {
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"))?;
    Some((head.split(' ').nth(1)?.parse().ok()?, length.trim().parse().ok()?))
}
