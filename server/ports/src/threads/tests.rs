//! Connections that move between real threads.

use std::thread;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::*;
use crate::stream::Stream;

const PATIENCE: Duration = Duration::from_secs(30);

fn runs_on(name: &str) -> bool {
    thread::current().name() == Some(name)
}

/// Opens a connection. Returns the client's end and the server's.
async fn sockets() -> (TcpStream, Stream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client, Stream::plain(listener.accept().await.unwrap().0, Arc::default()))
}

/// The client of a connection that works for as many milliseconds as it is asked to.
struct Client {
    stream: TcpStream,
    task: AbortHandle,
}

impl Client {
    async fn connect(threads: &Threads) -> Self {
        let (stream, mut server) = sockets().await;
        let task = threads.spawn(async move {
            while let Ok(millis) = server.read_u8().await {
                thread::sleep(Duration::from_millis(millis.into()));
                server.write_u8(runs_on("clients").into()).await.unwrap();
            }
        });
        Self { stream, task }
    }

    async fn is_away(&mut self, millis: u8) -> bool {
        self.stream.write_u8(millis).await.unwrap();
        self.stream.read_u8().await.unwrap() == 1
    }
}

/// Keeps both connections busy until they have moved.
async fn crowd([first, second]: &mut [Client; 2]) {
    let moving = async { while tokio::join!(first.is_away(2), second.is_away(2)) != (true, true) {} };
    timeout(PATIENCE, moving).await.expect("they stay on the main thread");
}

#[tokio::test]
async fn connections_leave_the_main_thread_only_while_several_are_busy() {
    let threads = Threads::own(3);
    let mut clients = [Client::connect(&threads).await, Client::connect(&threads).await];
    for _ in 0..50 {
        assert!(!clients[0].is_away(2).await);
    }
    assert!(matches!(&threads.0.clients, Pool::Own { runtime, .. } if runtime.get().is_none()));
    crowd(&mut clients).await;
    let returning = async { while clients[0].is_away(2).await {} };
    timeout(PATIENCE, returning).await.expect("a lone client stays away");
    crowd(&mut clients).await;
}

#[tokio::test]
async fn aborting_the_task_of_a_connection_closes_it_while_it_is_away() {
    let threads = Threads::own(3);
    let mut clients = [Client::connect(&threads).await, Client::connect(&threads).await];
    crowd(&mut clients).await;
    clients[0].task.abort();
    let closed = timeout(PATIENCE, clients[0].stream.read(&mut [0])).await;
    assert!(matches!(closed, Ok(Ok(0))));
}

#[tokio::test]
async fn a_socket_that_is_away_needs_nothing_from_the_main_thread() {
    let (threads, (client, mut server)) = (Threads::own(2), sockets().await);
    let echo = async move {
        let byte = server.read_u8().await?;
        server.write_u8(byte).await
    };
    threads.0.clients.handle().unwrap().spawn(echo);
    // From here on, the main thread is blocked.
    let mut client = client.into_std().unwrap();
    client.set_nonblocking(false).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut byte = [7];
    io::Write::write_all(&mut client, &byte).unwrap();
    io::Read::read_exact(&mut client, &mut byte).unwrap();
    assert_eq!(byte, [7]);
}

#[tokio::test]
async fn handshakes_get_more_threads_when_many_are_in_progress() {
    let threads = Threads::own(4);
    let thread = || threads.shake_hands(async { Ok((runs_on("tls"), thread::current().id())) });
    let (is_named, first) = thread().await.unwrap();
    assert!(is_named);
    let runtime = threads.handshakes().unwrap();
    for _ in 0..MANY_HANDSHAKES {
        runtime.spawn(sleep(PATIENCE));
    }
    assert!(matches!(thread().await.unwrap(), (true, other) if other != first));
}

#[tokio::test]
async fn own_threads_end_with_the_last_clone() {
    let (threads, (alive, ended)) = (Threads::own(1), oneshot::channel::<()>());
    threads.handshakes().unwrap().spawn(async move {
        let _alive = alive;
        std::future::pending::<()>().await;
    });
    drop(threads);
    assert!(timeout(PATIENCE, ended).await.is_ok());
}
