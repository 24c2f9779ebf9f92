//! How a process says what it is: in a header of its requests, and in the headers of its response to
//! `GET /healthz`.

use std::fmt;

use axum::http::HeaderMap;
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use quorate_api::headers;
use quorate_api::view::{Replica, Standing};
use reqwest::RequestBuilder;

use crate::problem::ErrorResponse;

/// The kind of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A server.
    Server,
    /// A local fault detector.
    Lfd,
    /// A global fault detector.
    Gfd,
    /// A replication manager.
    Rm,
    /// The front end of the exchange.
    Front,
}

impl Kind {
    pub(crate) const ALL: [Self; 5] = [Self::Server, Self::Lfd, Self::Gfd, Self::Rm, Self::Front];

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Lfd => "lfd",
            Self::Gfd => "gfd",
            Self::Rm => "rm",
            Self::Front => "exchange-front",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Server => "a server",
            Self::Lfd => "a local fault detector",
            Self::Gfd => "a global fault detector",
            Self::Rm => "a replication manager",
            Self::Front => "a front end of the exchange",
        })
    }
}

/// Adds the header that names the kind of the sending process.
pub fn signed(request: RequestBuilder, kind: Kind) -> RequestBuilder {
    request.header(headers::PROCESS, kind.word())
}

/// Protects a `GET` that has an effect: refuses it unless one of our processes sent it.
///
/// A web page can make a browser send a plain `GET` to any address, and over HTTP the browser may
/// add no header that reveals the page. A page can only add this header after a preflight, which
/// the port refuses.
///
/// # Errors
/// 400 `bad_request` if the header that [`signed`] adds is missing or unknown.
pub fn check_signed(headers: &HeaderMap) -> Result<(), ErrorResponse> {
    let kind = headers.get(headers::PROCESS).and_then(|kind| kind.to_str().ok());
    if Kind::ALL.iter().any(|known| Some(known.word()) == kind) {
        return Ok(());
    }
    let header = headers::PROCESS;
    let text = format!(
        "only detectors and managers send this request, with the header {header}: nothing was done. To send \
         it yourself, add the header, for example `{header}: gfd`"
    );
    Err(ErrorResponse::bad_request(text))
}

/// The response to `GET /healthz` of a process other than a server. Its headers name the process.
pub fn alive(kind: Kind, name: Option<&str>) -> Response {
    let name = name.map(|name| (headers::NAME, name.to_owned()));
    (AppendHeaders([(headers::PROCESS, kind.word())]), AppendHeaders(name), "ok\n").into_response()
}

/// What a server reports about its process when it answers a heartbeat. A restarted detector uses
/// it to adopt the running server, and the view uses it to distinguish replicas with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerIdentity {
    /// The server's name, such as `S1`.
    pub name: String,
    /// The process id, in the server's PID namespace.
    pub pid: u32,
    /// The number of its launch; 0 if no detector launched it.
    pub incarnation: u64,
    /// The replica that it holds. `None` while the server starts.
    pub replica: Option<Replica>,
    /// The Raft term in which it is the primary. `None` for a follower.
    pub leads: Option<u64>,
}

impl ServerIdentity {
    /// The response to `GET /healthz`.
    pub fn alive(self) -> Response {
        let process = [
            (headers::PROCESS, Kind::Server.word().to_owned()),
            (headers::NAME, self.name),
            (headers::PID, self.pid.to_string()),
            (headers::INCARNATION, self.incarnation.to_string()),
        ];
        let replica = self.replica.map(|replica| {
            AppendHeaders([
                (headers::NODE, replica.node_id.to_string()),
                (headers::CLUSTER, replica.cluster_id),
                (headers::STANDING, replica.standing.as_str().to_owned()),
            ])
        });
        let leads = AppendHeaders(self.leads.map(|term| (headers::LEADS, term)));
        (AppendHeaders(process), replica, leads, "ok\n").into_response()
    }

    /// Reads the headers of a response. Returns `None` if it does not come from a server.
    pub fn read(headers: &HeaderMap) -> Option<Self> {
        let text = |header: &str| headers.get(header)?.to_str().ok();
        let replica = || {
            Some(Replica {
                node_id: text(headers::NODE)?.parse().ok()?,
                cluster_id: text(headers::CLUSTER)?.to_owned(),
                standing: Standing::parse(text(headers::STANDING)?)?,
            })
        };
        Some(Self {
            name: text(headers::NAME)?.to_owned(),
            pid: text(headers::PID)?.parse().ok()?,
            incarnation: text(headers::INCARNATION)?.parse().ok()?,
            replica: replica(),
            leads: text(headers::LEADS).and_then(|term| term.parse().ok()),
        })
    }
}
