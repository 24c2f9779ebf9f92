//! The idle watches of `--watches`. They show how much clients that only wait cost the servers.

use std::io::{self, Error, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_api::paths;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::load::Shared;
use super::network::{Network, Stream, Version};

/// Maximum number of watches that connect at the same time.
const AT_ONCE: usize = 64;
/// Maximum time for a server to accept a watch.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
const END_OF_HEAD: &[u8] = b"\r\n\r\n";

/// Opens this number of watches, on all servers in turn. They end when the returned set is dropped.
pub(super) async fn open(shared: &Arc<Shared>, count: u32) -> Result<JoinSet<()>, String> {
    let servers = shared.servers().await;
    let indexes: Vec<usize> = (0..count as usize).collect();
    let mut watches = JoinSet::new();
    for group in indexes.chunks(AT_ONCE) {
        for stream in try_join_all(group.iter().map(|index| open_one(shared, &servers, *index))).await? {
            watches.spawn(wait(stream, Arc::clone(shared)));
        }
    }
    Ok(watches)
}

/// Opens a watch on the first server that accepts it. Each watch tries another server first.
async fn open_one(shared: &Shared, servers: &[String], index: usize) -> Result<Box<dyn Stream>, String> {
    let mut causes = Vec::new();
    for turn in 0..servers.len() {
        let server = &servers[(index + turn) % servers.len()];
        match timeout(OPEN_TIMEOUT, connect(shared.network(), server, index)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => causes.push(format!("{server} ({error})")),
            Err(_) => causes.push(format!("{server} (no answer after {} s)", OPEN_TIMEOUT.as_secs())),
        }
    }
    Err(format!("no server accepts watch {}: {}", index + 1, causes.join(", ")))
}

/// Connects, and watches a counter that the load does not change.
async fn connect(network: &Network, server: &str, index: usize) -> io::Result<Box<dyn Stream>> {
    let mut stream = network.connect(server, Version::Http1).await?;
    let topic = format!("bench-idle-{index}");
    let request = format!(
        "GET {}?service=counter&topic={topic} HTTP/1.1\r\nhost: {server}\r\n{}\r\n",
        paths::WATCH,
        network.token_line()
    );
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    let mut answer = Vec::with_capacity(1 << 10);
    while !answer.windows(END_OF_HEAD.len()).any(|bytes| bytes == END_OF_HEAD) {
        if stream.read_buf(&mut answer).await? == 0 {
            return Err(Error::new(ErrorKind::UnexpectedEof, "the server closed the connection"));
        }
    }
    if !answer.starts_with(b"HTTP/1.1 200 ") {
        let head = String::from_utf8_lossy(&answer);
        return Err(Error::other(head.lines().next().unwrap_or_default().to_owned()));
    }
    Ok(stream)
}

/// Reads and ignores what the server sends. Counts an error if the watch ends.
async fn wait(mut stream: Box<dyn Stream>, shared: Arc<Shared>) {
    let mut ignored = [0; 256];
    let cause = loop {
        match stream.read(&mut ignored).await {
            Ok(0) => break "the server closed the connection".to_owned(),
            Ok(_) => {}
            Err(error) => break error.to_string(),
        }
    };
    shared.count_error(format!("an idle watch has ended: {cause}"));
}
