//! Serves HTTP while the node is starting. A server that joins a cluster or replays its log is
//! alive but not ready. It must answer `/healthz`, or its supervisor would presume it dead and kill
//! it.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::http::header::REFRESH;
use axum::response::{IntoResponse as _, Response};
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_ports::slots::{Acceptor, Limits, Slots};
use quorate_ports::socket::Listener;
use quorate_ports::{ClusterHeader, ErrorResponse, Port, closing};
use quorate_storage::medium::Medium;
use quorate_tls::{KeyError, Keyring};
use tokio::time::{Instant, timeout};

use super::HttpOptions;
use super::dashboard::page;

/// Each connection gets one response, which is available at once.
const LIMITS: Limits = Limits { port: "http, starting", slots: 64, spare: 0, silence: 2, stall: 2 };
/// The time limit for a connection.
const LIMIT: Duration = Duration::from_secs(2);
const RETRY_MS: u64 = 500;
/// After how many seconds a browser loads the dashboard again.
const RELOAD_SECS: &str = "2";
/// The server's keys are read at most once in this time, however many clients connect.
const KEYS_PERIOD: Duration = Duration::from_secs(1);

/// Serves `listener` while the server is starting. `doing` describes that, such as
/// `is replaying its log`, and `dir` is the data directory on `medium`.
///
/// Connections need TLS if the directory has keys, or if there are `other_keys`.
pub async fn answer(
    listener: &Listener,
    doing: impl Fn() -> String,
    medium: &Medium,
    dir: &Path,
    other_keys: Option<Keyring>,
    options: &HttpOptions,
) -> Infallible {
    let slots = Slots::new(LIMITS.within(options.quarters));
    let port = |keyring: Option<Keyring>| {
        let (fs, dir) = (Arc::clone(&medium.fs), dir.to_owned());
        let cluster = move || ClusterHeader::of_directory_on(&*fs, &dir);
        let tls = keyring.map(|keyring| options.tls(keyring, LIMITS.port));
        Arc::new(Port::new(options.allowed.clone(), |_, _| true, cluster).secured(tls))
    };
    let plain = port(None);
    let reject = |stream| plain.reject(stream);
    let mut acceptor = Acceptor::new(&slots, listener, &reject);
    let (mut current, mut read) = (Arc::clone(&plain), None::<Instant>);
    loop {
        let (stream, free) = acceptor.next().await;
        // The keys can change: a server gets some when it joins, and may renew its certificate when
        // it starts.
        if read.is_none_or(|at| at.elapsed() >= KEYS_PERIOD) {
            let (disk, data) = (medium.clone(), dir.to_owned());
            let keyring = medium.blocking.run(move || open_keyring(&disk, &data)).await;
            // The start reports an error.
            current = port(keyring.ok().and_then(Result::ok).flatten().or(other_keys.clone()));
            read = Some(Instant::now());
        }
        let (options, port) = (options.clone(), Arc::clone(&current));
        let doing = doing();
        // Its own task can finish the response even if the node becomes ready in the meantime.
        slots.open(free, |slot| {
            let serving = async move {
                let serving = port.serve(stream, slot, async |request| {
                    // The client's next connection may already reach the node.
                    closing(respond(&request, &doing, &options))
                });
                let _ = timeout(LIMIT, serving).await;
            };
            tokio::spawn(serving).abort_handle()
        });
    }
}

/// Reads the keys in a data directory. `None` if the cluster is not secured. A simulated one never is,
/// because its connections have no TLS.
pub(crate) fn open_keyring(medium: &Medium, dir: &Path) -> Result<Option<Keyring>, KeyError> {
    if medium.is_simulated() { Ok(None) } else { Keyring::open(dir) }
}

fn respond(request: &Request<Body>, doing: &str, options: &HttpOptions) -> Response {
    if request.uri().path() == paths::HEALTH {
        return options.alive(request.uri(), None, None);
    }
    if let Some(file) = page::respond(request, &options.dashboard.origins) {
        // The members are not known yet, so this page's policy would not let it follow a failover.
        return ([(REFRESH, RELOAD_SECS)], file).into_response();
    }
    let text = format!(
        "this server is starting: it {doing}. Use another server, or wait; its log shows the progress"
    );
    ErrorResponse::new(503, code::NOT_READY, text).retry_after(RETRY_MS).into_response()
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::process::Command;

    use quorate_ports::origin::Allowed;
    use quorate_ports::threads::Threads;
    use quorate_ports::transcript::Transcript;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::http::{Dashboard, QUARTERS};

    /// The keys are a pipe, so reading them takes until the other end is closed. If that blocked the
    /// thread, this test would never end.
    #[tokio::test]
    async fn keys_on_a_disk_that_hangs_do_not_block_the_thread() {
        let dir = tempfile::tempdir().unwrap();
        let pipe = dir.path().join(quorate_tls::FILE);
        assert!(Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let options = HttpOptions {
            is_managed: false,
            restore_check: Default::default(),
            name: "S1".to_owned(),
            pid: std::process::id(),
            incarnation: 0,
            transcript: Transcript::default(),
            view: None,
            allowed: Allowed::default(),
            dashboard: Dashboard::new(None, None),
            quarters: QUARTERS,
            threads: Threads::default(),
            certificate: None,
            metrics_open: false,
            insecure: false,
            text: None,
            routes: axum::Router::new(),
        };
        let (listener, medium) = (listener.into(), Medium::default());
        let client = async {
            let open = move || OpenOptions::new().write(true).open(pipe);
            drop(medium.blocking.run(open).await.unwrap().unwrap());
            client.write_all(b"GET /healthz HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n").await.unwrap();
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        };
        tokio::select! {
            never = answer(&listener, String::new, &medium, dir.path(), None, &options) => match never {},
            () = client => {}
        }
    }
}
