//! Requests and replies in the text protocol of NATS. The requests of all clients of a connection share its
//! writes, as in the official libraries.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io::{Error, ErrorKind, Result, Write as _};
use std::net::SocketAddr;
use std::rc::Rc;

use serde::Deserialize;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, oneshot};
use tokio::task::spawn_local;

/// The greeting of a server.
#[derive(Deserialize)]
struct Info {
    server_name: String,
}

/// A connection to one server. If it breaks, its requests get no reply, and the generator's time limit ends them.
pub(crate) struct Connection {
    pub(crate) server: String,
    /// Each reply comes to this subject, followed by the number of its request.
    inbox: String,
    next: Cell<u64>,
    waiting: RefCell<HashMap<u64, oneshot::Sender<Vec<u8>>>>,
    unsent: RefCell<Vec<u8>>,
    has_unsent: Notify,
}

impl Connection {
    pub(crate) async fn open(address: SocketAddr) -> Result<Rc<Self>> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (reader, writer) = socket.into_split();
        let mut reader = BufReader::new(reader);
        let mut line = String::new();
        reader.read_line(&mut line).await?;
        let info: Info = serde_json::from_str(line.trim_start_matches("INFO"))?;
        let inbox = format!("_INBOX.{:x}.", fastrand::u64(..));
        let greeting = format!("CONNECT {{\"verbose\":false}}\r\nSUB {inbox}* 1\r\n");
        let connection = Rc::new(Self {
            server: info.server_name,
            inbox,
            next: Cell::default(),
            waiting: RefCell::default(),
            unsent: RefCell::new(greeting.into()),
            has_unsent: Notify::new(),
        });
        spawn_local(Rc::clone(&connection).serve(reader, writer));
        Ok(connection)
    }

    /// Publishes a message, and returns the reply.
    pub(crate) async fn request(&self, subject: &str, payload: &[u8]) -> Result<Vec<u8>> {
        let number = self.next.replace(self.next.get() + 1);
        let (sender, reply) = oneshot::channel();
        self.waiting.borrow_mut().insert(number, sender);
        {
            let mut unsent = self.unsent.borrow_mut();
            write!(unsent, "PUB {subject} {}{number} {}\r\n", self.inbox, payload.len())?;
            unsent.extend_from_slice(payload);
            unsent.extend_from_slice(b"\r\n");
        }
        self.has_unsent.notify_one();
        reply.await.map_err(Error::other)
    }

    async fn serve(self: Rc<Self>, reader: BufReader<OwnedReadHalf>, writer: OwnedWriteHalf) {
        let sender = Rc::clone(&self);
        // An error of the socket also ends the reads.
        spawn_local(async move { sender.send(writer).await });
        if let Err(error) = self.receive(reader).await {
            eprintln!("the connection to {} has ended: {error}", self.server);
        }
    }

    async fn send(&self, mut writer: OwnedWriteHalf) -> Result<()> {
        let mut bytes = Vec::new();
        loop {
            self.has_unsent.notified().await;
            bytes = self.unsent.replace(bytes);
            writer.write_all(&bytes).await?;
            bytes.clear();
        }
    }

    async fn receive(&self, mut reader: BufReader<OwnedReadHalf>) -> Result<()> {
        let mut line = String::new();
        loop {
            line.clear();
            if reader.read_line(&mut line).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            match line.split_ascii_whitespace().next() {
                Some("MSG") => {
                    let malformed = || Error::other(format!("malformed line: {line}"));
                    let (number, length) = self.parse_message(&line).ok_or_else(malformed)?;
                    // A line break follows the payload.
                    let mut payload = vec![0; length + 2];
                    reader.read_exact(&mut payload).await?;
                    if let Some(waiting) = self.waiting.borrow_mut().remove(&number) {
                        // The client may have given up.
                        let _ = waiting.send(payload);
                    }
                }
                Some("PING") => {
                    self.unsent.borrow_mut().extend_from_slice(b"PONG\r\n");
                    self.has_unsent.notify_one();
                }
                Some("-ERR") => return Err(Error::other(line)),
                _ => {}
            }
        }
    }

    /// The number of the request and the length of the payload, from `MSG SUBJECT SID LENGTH`.
    fn parse_message(&self, line: &str) -> Option<(u64, usize)> {
        let mut words = line.split_ascii_whitespace();
        let number = words.nth(1)?.strip_prefix(&self.inbox)?.parse().ok()?;
        Some((number, words.next_back()?.parse().ok()?))
    }
}
