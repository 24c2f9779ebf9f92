//! Finds the primary, once for all clients.

use std::io::{self, ErrorKind};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::problem::code;
use quorate_api::status::Role;
use quorate_api::{headers, paths};
use quorate_client::ClusterStatus;
use quorate_client::internals::{PEER_PORT, Pin, Received, is_loopback, means_wrong_address, parse_server};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::network::Network;
use super::request::plain;
use super::wire::Wire;
use crate::cli::text::output::Output;

/// Minimum time between two searches.
const PAUSE: Duration = Duration::from_millis(20);

/// The last known address of the primary. If it no longer works, one client searches again, and the
/// others wait for the result.
#[derive(Debug)]
pub(super) struct Finder {
    network: Network,
    given: Vec<String>,
    /// The given addresses at which a GFD or a manager listens. They get no load.
    directories: OnceLock<Vec<String>>,
    /// The measured cluster, which is the first one that answered.
    pin: Pin,
    /// How another cluster has replaced the measured one, if it has.
    replaced: OnceLock<String>,
    /// Whether a server has answered.
    reached: AtomicBool,
    found: Mutex<Found>,
}

#[derive(Debug)]
struct Found {
    /// The number of the last successful search. A client passes the number of the one whose result
    /// no longer works.
    turn: u64,
    address: String,
    at: Option<Instant>,
    /// The addresses of the members, from the last answer.
    members: Vec<String>,
}

/// The addresses in a server's answer to `GET /v1/cluster`.
struct Answer {
    primary: Result<String, String>,
    members: Vec<String>,
}

/// The reason why a server cannot be measured.
enum Unusable {
    Cause(String),
    /// It belongs to another cluster, which has this id.
    Foreign(String),
}

impl Unusable {
    fn cause(self) -> String {
        match self {
            Self::Cause(cause) => cause,
            Self::Foreign(cluster) => format!("it belongs to cluster {cluster}"),
        }
    }
}

impl Finder {
    /// Creates a finder for servers with these URLs.
    pub(super) fn new(urls: &[String], network: Network) -> Result<Self, String> {
        let given = urls.iter().map(|url| address(url)).collect::<Result<Vec<_>, _>>()?;
        if given.is_empty() {
            return Err("no server given".to_owned());
        }
        let found = Found { turn: 0, address: String::new(), at: None, members: Vec::new() };
        let (pin, replaced) = (Pin::default(), OnceLock::new());
        let (directories, reached) = (OnceLock::new(), AtomicBool::new(false));
        Ok(Self { network, given, directories, pin, replaced, reached, found: Mutex::new(found) })
    }

    pub(super) fn network(&self) -> &Network {
        &self.network
    }

    pub(super) fn cluster_id(&self) -> Option<&str> {
        self.pin.id()
    }

    pub(super) fn is_reached(&self) -> bool {
        self.reached.load(Ordering::Relaxed)
    }

    /// Returns the header lines with the token and the cluster's id, as far as there are some.
    pub(super) fn header_lines(&self) -> String {
        let cluster = self.pin.id().map(|id| format!("{}: {id}\r\n", headers::CLUSTER));
        self.network.token_line() + &cluster.unwrap_or_default()
    }

    /// Returns the addresses of all known servers.
    pub(super) async fn servers(&self) -> Vec<String> {
        let mut servers = self.candidates(&*self.found.lock().await);
        servers
            .retain(|server| self.directories.get().is_none_or(|directories| !directories.contains(server)));
        servers
    }

    fn candidates(&self, found: &Found) -> Vec<String> {
        let given = self.given.iter().filter(|given| !found.members.contains(given));
        found.members.iter().chain(given).cloned().collect()
    }

    fn may_use(&self, address: &String) -> bool {
        self.network.discovers || self.given.contains(address)
    }

    /// Records that another cluster has replaced the measured one.
    pub(super) fn note_replaced(&self, cause: String) {
        self.replaced.get_or_init(|| cause);
    }

    pub(super) fn replaced(&self) -> Option<&String> {
        self.replaced.get()
    }

    /// Returns the address of the primary, from a search after the one with the number `turn`. If that
    /// address may not be used, returns that of a server which knows the primary.
    pub(super) async fn primary(&self, turn: u64) -> Result<(u64, String), String> {
        let mut found = self.found.lock().await;
        if found.turn > turn {
            return Ok((found.turn, found.address.clone()));
        }
        if let Some(at) = found.at {
            sleep_until(at + PAUSE).await;
        }
        found.at = Some(Instant::now());
        let (mut causes, mut foreign) = (Vec::new(), 0);
        let servers = self.candidates(&found);
        for server in &servers {
            let answer = match self.ask(server).await {
                Ok(answer) => answer,
                Err(unusable) => {
                    foreign += usize::from(matches!(unusable, Unusable::Foreign(_)));
                    causes.push(format!("{server} ({})", unusable.cause()));
                    continue;
                }
            };
            if !answer.members.is_empty() {
                found.members = answer.members;
            }
            match answer.primary {
                Ok(address) => {
                    found.turn += 1;
                    found.address = if self.may_use(&address) { address } else { server.clone() };
                    return Ok((found.turn, found.address.clone()));
                }
                Err(error) => causes.push(format!("{server} ({error})")),
            }
        }
        let causes = causes.join(", ");
        if foreign == servers.len() {
            let ours = self.pin.id().unwrap_or_default();
            self.note_replaced(format!(
                "servers of another cluster use the addresses of cluster {ours}: {causes}"
            ));
        }
        Err(format!("no server knows a primary: {causes}"))
    }

    /// Fails if no server answers. A cluster without a primary is not an error here, because the
    /// clients wait for an election.
    pub(super) async fn reach(&self) -> Result<(), String> {
        let asked = self.given.iter().map(|server| async move { (server, self.ask_status(server).await) });
        let answers = join_all(asked).await;
        let (mut causes, mut directories, mut reached) = (Vec::new(), Vec::new(), false);
        for (server, answer) in answers {
            let answer = answer.map(|(status, is_directory)| {
                directories.extend(is_directory.then(|| server.clone()));
                status
            });
            match answer {
                Ok(None) => reached = true,
                Ok(Some(status)) => match self.read(&status) {
                    Ok(answer) => {
                        reached = true;
                        self.found.lock().await.members = answer.members;
                    }
                    Err(unusable) => Output::note(&format!(
                        "ignoring {server}: {}, but this benchmark measures cluster {}",
                        unusable.cause(),
                        self.pin.id().unwrap_or_default()
                    )),
                },
                Err(error) => causes.push(format!("{server} ({error})")),
            }
        }
        if reached {
            self.directories.get_or_init(|| directories);
            self.reached.store(true, Ordering::Relaxed);
            return Ok(());
        }
        let here = self.given.iter().all(|server| is_loopback(server));
        Err(format!(
            "no server can be reached: {}; next: start servers{}, or give the right addresses with --servers",
            causes.join(", "),
            if here { ", for example with `quorate dev up --bare`" } else { "" }
        ))
    }

    /// Asks one server for the addresses of the primary and the members.
    async fn ask(&self, server: &str) -> Result<Answer, Unusable> {
        let Fetched { status, body, .. } = fetch(&self.network, server).await.map_err(Unusable::Cause)?;
        if status != 200 {
            return Err(Unusable::Cause(cause_of(status, &body)));
        }
        let status = serde_json::from_slice(&body).map_err(|error| Unusable::Cause(error.to_string()))?;
        self.read(&status)
    }

    /// Asks one server for the cluster's status. Returns `None` if it answers with an error, and
    /// [`Fetched::is_directory`].
    async fn ask_status(&self, server: &str) -> Result<(Option<ClusterStatus>, bool), String> {
        let Fetched { status, body, is_directory } = fetch(&self.network, server).await?;
        Ok(((status == 200).then(|| serde_json::from_slice(&body).unwrap_or_default()), is_directory))
    }

    /// Reads the addresses in a status. Fails if it is the status of another cluster.
    fn read(&self, status: &ClusterStatus) -> Result<Answer, Unusable> {
        if let Some(id) = &status.cluster_id {
            self.pin.check_id(id).map_err(Unusable::Foreign)?;
        }
        let servers = || status.servers.iter().map(|member| &member.server);
        let serving = servers().filter(|server| server.role != Some(Role::Witness));
        let members = serving.filter_map(|server| address(server.url.as_deref()?).ok());
        let members = members.filter(|member| self.may_use(member)).collect();
        let primary = status.primary.as_ref().ok_or("no primary at present".to_owned()).and_then(|primary| {
            let known = servers().find(|server| server.name == *primary);
            let url = known.and_then(|server| server.url.as_ref());
            address(url.ok_or_else(|| format!("the address of {primary} is unknown"))?)
        });
        Ok(Answer { primary, members })
    }
}

/// A response to `GET /v1/cluster`.
struct Fetched {
    status: u16,
    body: Vec<u8>,
    /// Whether the address is that of a GFD or a manager, and one of its servers has answered.
    is_directory: bool,
}

/// Sends `GET /v1/cluster`. Fails if the process is not a Quorate server, and lists none.
async fn fetch(network: &Network, server: &str) -> Result<Fetched, String> {
    let mut wire = Wire::open(network, server).await.map_err(|error| plain_cause(&error))?;
    let request = plain("GET", paths::CLUSTER, server, &network.token_line(), "");
    let answer = wire.exchange(&request, Instant::now()).await.map_err(|error| match error.kind() {
        ErrorKind::UnexpectedEof => format!("{error}; {PEER_PORT}"),
        _ => plain_cause(&error),
    })?;
    let body = wire.body(&answer).to_vec();
    if answer.status != 200 {
        let problem = Received::read(answer.status, &body).problem;
        if problem.code == code::NOT_A_SERVER {
            let client =
                network.client(vec![server.to_owned()]).build().map_err(|error| error.to_string())?;
            let reply = client.cluster().await.map_err(|error| error.to_string())?;
            return Ok(Fetched { status: 200, body: reply.body.into_bytes(), is_directory: true });
        }
        if means_wrong_address(&problem.code) {
            return Err(problem.detail);
        }
    }
    Ok(Fetched { status: answer.status, body, is_directory: false })
}

/// Describes an error response.
pub(super) fn cause_of(status: u16, body: &[u8]) -> String {
    let problem = Received::read(status, body).problem;
    if means_wrong_address(&problem.code) {
        problem.detail
    } else {
        format!("HTTP {status} {} {}", problem.code, problem.detail)
    }
}

/// Formats an error. Omits the error number of a refused connection.
fn plain_cause(error: &io::Error) -> String {
    match error.kind() {
        kind @ ErrorKind::ConnectionRefused => kind.to_string(),
        _ => error.to_string(),
    }
}

fn address(url: &str) -> Result<String, String> {
    let parsed = parse_server(url)?;
    match (parsed.host_str(), parsed.port_or_known_default()) {
        (Some(host), Some(port)) => Ok(format!("{host}:{port}")),
        _ => Err(format!("`{url}` is not a server's address; expected http://HOST:PORT")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_addresses() {
        assert_eq!(address("http://127.0.0.1:8001").unwrap(), "127.0.0.1:8001");
        assert_eq!(address("localhost:8001/").unwrap(), "localhost:8001");
        assert_eq!(address("http://[::1]:8001").unwrap(), "[::1]:8001");
        assert_eq!(address("http://host").unwrap(), "host:80");
        assert_eq!(address("https://host").unwrap(), "host:443");
        for bad in ["ftp://host", "http://host:8001/foo"] {
            assert!(address(bad).is_err(), "{bad}");
        }
    }
}
