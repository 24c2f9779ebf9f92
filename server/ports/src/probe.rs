//! Identifies the process at an address. Each process sends its kind in the headers of its
//! `GET /healthz` response. So if a process has a wrong address for another one, its error message
//! can name what listens there instead.

use std::time::Duration;
use std::{fmt, io};

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use quorate_api::{headers, paths};
use quorate_resolver::Resolver;
use reqwest::Url;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::client::Client;
use crate::identity::Kind;

/// The process that has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Responder {
    /// `None` if the headers do not name it: then it may not be part of Quorate.
    kind: Option<Kind>,
    name: Option<String>,
    /// A description, if the process is certainly not part of Quorate.
    foreign: Option<&'static str>,
}

const NOT_OURS: &str = "a program that is not part of Quorate";
const NO_HTTP: &str = "a program that does not speak HTTP";

impl Responder {
    /// Reads the headers of a response to `GET /healthz`.
    pub fn read(headers: &HeaderMap) -> Self {
        let text = |header: &str| headers.get(header)?.to_str().ok();
        let by_word = |word: &str| Kind::ALL.into_iter().find(|kind| kind.word() == word);
        let kind = text(headers::PROCESS).and_then(by_word);
        Self { kind, name: text(headers::NAME).map(str::to_owned), foreign: None }
    }

    /// Returns a message if this is certainly not a process of the `wanted` kind.
    pub fn mistaken(&self, at: &Url, wanted: Kind) -> Option<String> {
        let address = at.as_str().split_once("://").map_or(at.as_str(), |(_, address)| address);
        let address = address.trim_end_matches('/');
        let mistaken = self.foreign.is_some() || self.kind.is_some_and(|kind| kind != wanted);
        mistaken.then(|| format!("{self} listens at {address}, not {wanted}"))
    }
}

impl fmt::Display for Responder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Some(kind) => write!(f, "{kind}")?,
            None => f.write_str(self.foreign.unwrap_or(NOT_OURS))?,
        }
        match (&self.name, self.kind) {
            (Some(name), Some(_)) => write!(f, " ({name})"),
            _ => Ok(()),
        }
    }
}

/// Asks the process at `url` what it is. Returns `None` if it does not answer within `limit`.
async fn identify(client: &Client, url: &Url, limit: Duration) -> Option<Responder> {
    let answer = match client.send(client.get(url.join(paths::HEALTH).ok()?).timeout(limit)).await {
        Ok(answer) => answer,
        // A simulated network has no foreign programs.
        Err(error) if error.is_timeout() || client.is_simulated() => return None,
        Err(_) => {
            let speaks = timeout(limit, speaks_http(url)).await.ok()?.ok()?;
            return (!speaks).then_some(Responder { kind: None, name: None, foreign: Some(NO_HTTP) });
        }
    };
    let mut responder = Responder::read(answer.headers());
    if responder.kind.is_none() && !may_be_ours(&answer) {
        responder.foreign = Some(NOT_OURS);
    }
    Some(responder)
}

/// Whether a response without a kind may come from a process of Quorate. It may if it comes from
///
/// - a port that refuses the request,
/// - a proxy, whose errors do not reveal which process is behind it.
fn may_be_ours(answer: &reqwest::Response) -> bool {
    let refused = answer.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == headers::PROBLEM_JSON);
    refused || answer.status().is_server_error()
}

/// Whether the program at `url` answers a request with HTTP.
async fn speaks_http(url: &Url) -> io::Result<bool> {
    let (host, port) = (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
    let mut stream = Resolver::system().connect(&format!("{host}:{port}")).await?;
    let request = format!("GET {} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n", paths::HEALTH);
    stream.write_all(request.as_bytes()).await?;
    let mut begin = [0; 5];
    stream.read_exact(&mut begin).await?;
    Ok(begin == *b"HTTP/")
}

/// Returns a message that names the process at `url`, if it is certainly not of the `wanted` kind.
pub async fn mistaken(client: &Client, url: &Url, wanted: Kind, limit: Duration) -> Option<String> {
    identify(client, url, limit).await?.mistaken(url, wanted)
}

/// Explains a failed request to a process of the `wanted` kind: returns a message that names the
/// process at `url` if it is of another kind, else `error`.
pub async fn why(client: &Client, url: &Url, wanted: Kind, limit: Duration, error: String) -> String {
    mistaken(client, url, wanted, limit).await.unwrap_or(error)
}

#[cfg(test)]
mod tests {
    use quorate_api::view::{Replica, Standing};

    use super::*;
    use crate::identity::{ServerIdentity, alive};

    fn url() -> Url {
        Url::parse("http://127.0.0.1:8001").unwrap()
    }

    #[test]
    fn the_headers_of_a_server_identify_it() {
        let replica = Some(Replica { node_id: 4, cluster_id: "c0".to_owned(), standing: Standing::Removed });
        for (replica, leads) in [(None, None), (replica, Some(3))] {
            let says = ServerIdentity { name: "S1".to_owned(), pid: 7, incarnation: 9, replica, leads };
            let answer = says.clone().alive();
            assert_eq!(ServerIdentity::read(answer.headers()), Some(says));
            let responder = Responder::read(answer.headers());
            assert_eq!(responder.mistaken(&url(), Kind::Server), None);
            let text = responder.mistaken(&url(), Kind::Gfd).unwrap();
            assert_eq!(text, "a server (S1) listens at 127.0.0.1:8001, not a global fault detector");
        }
    }

    #[test]
    fn the_headers_of_every_process_identify_its_kind() {
        for kind in Kind::ALL {
            assert_eq!(Responder::read(alive(kind, None).headers()).kind, Some(kind));
        }
        let named = Responder::read(alive(Kind::Lfd, Some("LFD1")).headers());
        assert_eq!(named.to_string(), "a local fault detector (LFD1)");
        // A process that does not name its kind may be behind a proxy.
        assert_eq!(Responder::read(&HeaderMap::new()).mistaken(&url(), Kind::Gfd), None);
    }
}
