//! A TCP proxy in front of a server. It can drop replies, or cut the clients off.

use std::pin::pin;
use std::sync::Arc;
use std::sync::Mutex;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::http::Reply;

/// A running proxy. When dropped, it closes all its connections.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    plan: Arc<Mutex<Plan>>,
    is_cut: watch::Sender<bool>,
    task: JoinHandle<()>,
}

/// The replies to drop.
#[derive(Debug, Default)]
struct Plan {
    /// Drops the next reply and sends it here.
    next: Option<oneshot::Sender<Reply>>,
    /// Drops every n-th reply.
    every: Option<u64>,
    replies: u64,
    lost: u64,
}

/// What happens to a reply.
enum Fate {
    Pass,
    Lose(Option<oneshot::Sender<Reply>>),
}

impl Proxy {
    /// Starts a proxy for the server at `target`. The server may start later.
    pub async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("the port").port();
        let plan = Arc::new(Mutex::new(Plan::default()));
        let is_cut = watch::Sender::new(false);
        let task = tokio::spawn(accept(listener, target, Arc::clone(&plan), is_cut.subscribe()));
        Self { port, plan, is_cut, task }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Drops the next reply, whatever the request, and closes the connection. The returned receiver
    /// gets the dropped reply, so that a test knows that the server has carried out the request.
    pub fn lose_next(&self) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        self.plan.lock().expect("the plan's lock").next = Some(sender);
        receiver
    }

    /// Drops every `n`-th reply from now on.
    pub fn lose_every(&self, n: u64) {
        self.plan.lock().expect("the plan's lock").every = Some(n);
    }

    /// Forwards nothing from now on, like a network that drops all packets. Connections stay open until
    /// [`Proxy::heal`] closes them.
    pub fn cut(&self) {
        self.is_cut.send_replace(true);
    }

    /// The number of replies dropped so far.
    pub fn lost(&self) -> u64 {
        self.plan.lock().expect("the plan's lock").lost
    }

    /// Ends a cut, and stops dropping replies. Returns the number of replies dropped so far.
    pub fn heal(&self) -> u64 {
        self.is_cut.send_replace(false);
        let mut plan = self.plan.lock().expect("the plan's lock");
        (plan.every, plan.next) = (None, None);
        plan.lost
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Plan {
    fn fate(&mut self) -> Fate {
        self.replies += 1;
        let next = self.next.take();
        if next.is_some() || self.every.is_some_and(|n| self.replies.is_multiple_of(n)) {
            self.lost += 1;
            return Fate::Lose(next);
        }
        Fate::Pass
    }
}

async fn accept(
    listener: TcpListener,
    target: String,
    plan: Arc<Mutex<Plan>>,
    is_cut: watch::Receiver<bool>,
) {
    while let Ok((client, _)) = listener.accept().await {
        let (target, plan, mut is_cut) = (target.clone(), Arc::clone(&plan), is_cut.clone());
        tokio::spawn(async move {
            let mut forwarding = pin!(forward(client, target, plan));
            tokio::select! {
                biased;
                _ = is_cut.wait_for(|is_cut| *is_cut) => {}
                () = &mut forwarding => return,
            }
            // `forwarding` keeps the connections open meanwhile.
            let _ = is_cut.wait_for(|is_cut| !is_cut).await;
        });
    }
}

async fn forward(client: TcpStream, target: String, plan: Arc<Mutex<Plan>>) {
    // If the server is down, the client sees a closed connection instead of a refused one.
    let Ok(server) = TcpStream::connect(target).await else { return };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    // If one side closes its connection, both are closed.
    tokio::select! {
        () = pass_requests(from_client, to_server) => {}
        () = pass_replies(from_server, to_client, plan) => {}
    }
}

async fn pass_requests(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let _ = tokio::io::copy(&mut from, &mut to).await;
}

/// Forwards whole replies, one at a time, and ends with the first one to drop. A reply without a
/// length (a stream of events) is forwarded as it arrives.
async fn pass_replies(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, plan: Arc<Mutex<Plan>>) {
    let mut read = Vec::new();
    loop {
        let length = match whole_reply(&read) {
            Some(Framed::Whole { head, length, status }) => {
                let fate = plan.lock().expect("the plan's lock").fate();
                if let Fate::Lose(receiver) = fate {
                    let body = String::from_utf8_lossy(&read[head..length]).into_owned();
                    if let Some(receiver) = receiver {
                        let _ = receiver.send(Reply { status, body });
                    }
                    return;
                }
                length
            }
            Some(Framed::Endless) => read.len(),
            None => 0,
        };
        if length > 0 {
            if to.write_all(&read[..length]).await.is_err() {
                return;
            }
            if matches!(whole_reply(&read), Some(Framed::Endless)) {
                let _ = tokio::io::copy(&mut from, &mut to).await;
                return;
            }
            read.drain(..length);
            continue;
        }
        if !matches!(from.read_buf(&mut read).await, Ok(1..)) {
            return;
        }
    }
}

enum Framed {
    Whole { head: usize, length: usize, status: u16 },
    Endless,
}

/// Parses the first reply in `bytes`. Returns `None` until it is complete.
fn whole_reply(bytes: &[u8]) -> Option<Framed> {
    let head = bytes.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
    let text = String::from_utf8_lossy(&bytes[..head]).to_ascii_lowercase();
    let status = text.split_whitespace().nth(1)?.parse().ok()?;
    let length =
        text.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse::<usize>().ok());
    match length {
        None => Some(Framed::Endless),
        Some(length) if bytes.len() >= head + length => {
            Some(Framed::Whole { head, length: head + length, status })
        }
        Some(_) => None,
    }
}
