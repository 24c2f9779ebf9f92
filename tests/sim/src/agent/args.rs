//! The arguments of the detectors and the manager on a machine.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorate_agent::detectors::gfd::GfdArgs;
use quorate_agent::detectors::lfd::LfdArgs;
use quorate_agent::manager::RmArgs;
use quorate_agent::node::NodeArgs;
use quorate_api::nodes::Detectors;
use quorate_policy::detect::supervisor::Restart;
use quorate_ports::origin::Allowed;
use quorate_ports::transcript::Transcript;
use quorate_storage::fence::NODE;
use reqwest::Url;

use crate::cluster::{DATA, Machine};

pub(super) const LFD_PORT: u16 = 8200;
pub(super) const GFD_PORT: u16 = 8100;
const RM_PORT: u16 = 8300;
/// A detector presumes its peer dead after this many heartbeat intervals, as with the defaults.
const MISSED: u32 = 4;

pub(super) fn url(machine: &Machine, port: u16) -> String {
    format!("http://{}", address(machine, port))
}

fn address(machine: &Machine, port: u16) -> SocketAddr {
    SocketAddr::new(machine.host.ip(), port)
}

fn parse(url: &str) -> Url {
    url.parse().expect("the URLs of machines are valid")
}

/// Returns the arguments of all parts on `machine`, whose GFD runs on `gfd`. Separate processes take
/// their part of them.
pub(super) fn of(machine: &Machine, gfd: &Machine, heartbeat: Duration, restart: Restart) -> NodeArgs {
    let (gfd, timeout, transcript) = (parse(&url(gfd, GFD_PORT)), heartbeat * MISSED, Transcript::default());
    NodeArgs {
        lfd: LfdArgs {
            name: format!("LFD-{}", machine.name()),
            listen: address(machine, LFD_PORT),
            url: None,
            gfd: gfd.clone(),
            heartbeat,
            timeout,
            restart,
            adopt_only: false,
            transcript,
            allowed: Allowed::default(),
            server: machine.name().to_owned(),
            server_url: machine.url(),
            heartbeat_url: parse(&machine.url()),
            data: DATA.into(),
            joins_secured: false,
            command: Vec::new(),
        },
        gfd: GfdArgs {
            listen: address(machine, GFD_PORT),
            heartbeat,
            timeout,
            transcript,
            allowed: Allowed::default(),
            identity: None,
        },
        rm: RmArgs {
            listen: address(machine, RM_PORT),
            gfd,
            mode: None,
            dry_run: false,
            transcript,
            allowed: Allowed::default(),
            identity: None,
        },
        detectors: Detectors::new(url(machine, LFD_PORT), url(machine, GFD_PORT), url(machine, RM_PORT)),
        members_file: Path::new(DATA).join(NODE).join("members.json"),
    }
}
