//! A port in front of a server. It acts as a load balancer, as a firewall, or as a network that loses replies.

mod losses;

use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;

use self::losses::Losses;
use crate::http::Reply;
use crate::{Port, until};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Forwards each connection to the server that was the target when it opened.
    Connections,
    /// Forwards each request of plain HTTP/1.1 to the present target, as nginx does.
    Requests,
    /// Like [`Self::Connections`] for plain HTTP/1.1, and can lose replies.
    Lossy,
    /// Like [`Self::Connections`], at about 1 MB a second for each connection.
    Slow,
    /// Refuses connections.
    Closed,
    /// Accepts connections, and never answers.
    Silent,
    /// Drops each SYN, so that no connection opens or fails.
    Dropping,
}

/// What has reached a relay in its present mode.
#[derive(Debug, Clone, Default)]
pub struct Traffic {
    pub connections: usize,
    /// The request lines, in [`Mode::Silent`].
    pub unanswered: BTreeSet<String>,
}

#[derive(Debug)]
struct State {
    target: String,
    traffic: Traffic,
    losses: Losses,
}

#[derive(Debug, Clone)]
struct Shared(Arc<Mutex<State>>);

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("the relay's lock")
    }

    fn target(&self) -> String {
        self.lock().target.clone()
    }
}

/// When dropped, it closes its port and all its connections.
#[derive(Debug)]
pub struct Relay {
    task: JoinSet<()>,
    port: Port,
    shared: Shared,
    is_cut: watch::Sender<bool>,
}

impl Relay {
    pub async fn start(target: &Port, mode: Mode) -> Self {
        Self::in_front_of(target.address(), mode).await
    }

    /// Like [`Self::start`], for a target such as `127.0.0.1:8001`. The server may start later.
    pub async fn in_front_of(target: String, mode: Mode) -> Self {
        let state = State { target, traffic: Traffic::default(), losses: Losses::default() };
        let shared = Shared(Arc::new(Mutex::new(state)));
        let is_cut = watch::Sender::new(false);
        let mut relay = Self { task: JoinSet::new(), port: Port::reserve(), shared, is_cut };
        relay.switch(mode).await;
        relay
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.port.address())
    }

    pub fn traffic(&self) -> Traffic {
        self.shared.lock().traffic.clone()
    }

    /// Changes the target. What is open stays with the old one.
    pub fn retarget(&self, target: &Port) {
        self.shared.lock().target = target.address();
    }

    /// Drops the next reply, whatever the request, and closes the connection. The returned receiver
    /// gets the dropped reply, so that a test knows that the server has carried out the request.
    pub fn lose_next(&self) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        self.shared.lock().losses.next = Some(sender);
        receiver
    }

    /// Drops every `n`-th reply from now on.
    pub fn lose_every(&self, n: u64) {
        self.shared.lock().losses.every = Some(n);
    }

    /// Forwards nothing from now on, like a network that drops all packets. Connections stay open until
    /// [`Self::heal`] closes them.
    pub fn cut(&self) {
        self.is_cut.send_replace(true);
    }

    /// The number of replies dropped so far.
    pub fn lost(&self) -> u64 {
        self.shared.lock().losses.lost
    }

    /// Ends a cut, and stops dropping replies. Returns the number of replies dropped so far.
    pub fn heal(&self) -> u64 {
        self.is_cut.send_replace(false);
        let losses = &mut self.shared.lock().losses;
        (losses.every, losses.next) = (None, None);
        losses.lost
    }

    /// Closes all connections, and continues in another mode.
    pub async fn switch(&mut self, mode: Mode) {
        self.task.shutdown().await;
        self.shared.lock().traffic = Traffic::default();
        match mode {
            Mode::Closed => {}
            Mode::Dropping => {
                // Linux ignores a SYN while the backlog is full.
                let (listener, filler) = (self.listen(0).await, TcpStream::connect(self.port.address()));
                self.task.spawn(async move {
                    let _open = (listener, filler.await);
                    std::future::pending::<()>().await;
                });
            }
            Mode::Connections | Mode::Requests | Mode::Lossy | Mode::Slow | Mode::Silent => {
                let listener = self.listen(1_024).await;
                self.task.spawn(accept(listener, mode, self.shared.clone(), self.is_cut.subscribe()));
            }
        }
    }

    async fn listen(&self, backlog: u32) -> TcpListener {
        let listen = || {
            let socket = TcpSocket::new_v4()?;
            socket.set_reuseaddr(true)?;
            socket.bind(self.port.address().parse().expect("an address"))?;
            socket.listen(backlog)
        };
        // Between fork and exec, a child of this program still has the last listener.
        until("the relay listens", async || listen().map_err(|error| error.to_string())).await
    }
}

async fn accept(listener: TcpListener, mode: Mode, shared: Shared, is_cut: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        while connections.try_join_next().is_some() {}
        shared.lock().traffic.connections += 1;
        connections.spawn(serve(client, mode, shared.clone(), is_cut.clone()));
    }
}

async fn serve(client: TcpStream, mode: Mode, shared: Shared, mut is_cut: watch::Receiver<bool>) {
    let mut serving = pin!(async {
        match mode {
            Mode::Silent => swallow(client, shared).await,
            Mode::Lossy => losses::forward(client, shared).await,
            _ => forward(client, mode, shared).await,
        }
    });
    tokio::select! {
        biased;
        _ = is_cut.wait_for(|is_cut| *is_cut) => {}
        _ = &mut serving => return,
    }
    // `serving` keeps the connections open meanwhile.
    let _ = is_cut.wait_for(|is_cut| !is_cut).await;
}

async fn swallow(client: TcpStream, shared: Shared) -> io::Result<()> {
    let mut lines = BufReader::new(client).lines();
    let first = lines.next_line().await?;
    shared.lock().traffic.unanswered.extend(first);
    while lines.next_line().await?.is_some() {}
    Ok(())
}

async fn forward(mut client: TcpStream, mode: Mode, shared: Shared) -> io::Result<()> {
    client.set_nodelay(true)?;
    let mut target = shared.target();
    let mut server = connect(&target).await?;
    let (mut request, mut reply) = (vec![0; 16_384], vec![0; 16_384]);
    loop {
        let (bytes, to) = tokio::select! {
            length = server.read(&mut reply) => (&reply[..length?], &mut client),
            length = client.read(&mut request) => {
                let bytes = &request[..length?];
                let is_new = bytes.starts_with(b"GET /") || bytes.starts_with(b"POST /");
                if mode == Mode::Requests && is_new && target != shared.target() {
                    target = shared.target();
                    server = connect(&target).await?;
                }
                (bytes, &mut server)
            }
        };
        if bytes.is_empty() {
            return Ok(());
        }
        if mode == Mode::Slow {
            tokio::time::sleep(Duration::from_micros(bytes.len() as u64)).await;
        }
        to.write_all(bytes).await?;
    }
}

async fn connect(target: &str) -> io::Result<TcpStream> {
    let server = TcpStream::connect(target).await?;
    server.set_nodelay(true).map(|()| server)
}
