//! A TCP proxy in front of a server. It can drop replies, or cut the clients off.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::http::Reply;

/// A running proxy. When dropped, it closes all its connections.
#[derive(Debug)]
pub struct Proxy {
    port: u16,
    plan: SharedPlan,
    is_cut: watch::Sender<bool>,
    task: JoinHandle<()>,
}

type SharedPlan = Arc<Mutex<Plan>>;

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

impl Proxy {
    /// Starts a proxy for the server at `target`. The server may start later.
    pub async fn start(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("the port").port();
        let plan = SharedPlan::default();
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

async fn accept(listener: TcpListener, target: String, plan: SharedPlan, is_cut: watch::Receiver<bool>) {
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

async fn forward(mut client: TcpStream, target: String, plan: SharedPlan) {
    // If the server is down, the client sees a closed connection instead of a refused one.
    let Ok(mut server) = TcpStream::connect(target).await else { return };
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (mut from_client, to_client) = client.split();
    let (from_server, mut to_server) = server.split();
    // If one side closes its connection, both are closed.
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_server) => {}
        _ = pass_replies(from_server, to_client, plan) => {}
    }
}

/// Forwards whole replies, one at a time, and ends with the first one to drop. A reply without a
/// length (a stream of events) is forwarded as it arrives.
async fn pass_replies(from: ReadHalf<'_>, mut to: WriteHalf<'_>, plan: SharedPlan) -> io::Result<()> {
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
        if plan.lock().expect("the plan's lock").drops(reply) {
            return Ok(());
        }
        to.write_all(&[head.into_bytes(), body].concat()).await?;
    }
}

fn status_and_length(head: &str) -> Option<(u16, usize)> {
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"))?;
    Some((head.split(' ').nth(1)?.parse().ok()?, length.trim().parse().ok()?))
}
