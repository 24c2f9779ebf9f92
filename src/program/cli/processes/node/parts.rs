//! Derives the arguments of a node's server, detectors and manager from its settings.

use std::ffi::OsString;
use std::path::Path;

use quorate_agent::node::NodeArgs;
use quorate_api::nodes::Detectors;
use quorate_policy::detect::supervisor::Restart;

use crate::cli::args::addresses::url_of;
use crate::cli::args::log_flags::LogFlags;
use crate::cli::processes::detectors::{Common, launched};
use crate::cli::text::output::CliError;
use crate::config::Config;
use crate::node::store::{Settings, Store};
use crate::server::args::ServerArgs;
use quorate_agent::detectors::gfd::GfdArgs;
use quorate_agent::detectors::lfd::LfdArgs;
use quorate_agent::manager::RmArgs;

/// Maximum length of a server's name that leaves room for the prefix of its detector's name.
const MAX_PREFIXED: usize = 60;

/// The arguments of everything that a node runs.
pub(super) struct Parts {
    /// What the server makes of its command line, the environment and the configuration file.
    pub(super) server: ServerArgs,
    pub(super) node: NodeArgs,
}

impl Parts {
    pub(super) fn new(
        settings: &Settings,
        data: &Path,
        is_secured: bool,
        log: &LogFlags,
        file: Option<&Path>,
    ) -> Result<Self, CliError> {
        let Settings { name, addresses, .. } = settings;
        let (ports, store) = (addresses.ports, Store::of(data));
        let mut command = server_command(settings, data);
        if is_secured {
            command.extend(["--token-file".into(), store.token_file().into()]);
        }
        command.extend(log.arguments().map(OsString::from));
        let server = launched(&command, &Config::load(file, "server")?)?;
        command.extend(file.into_iter().flat_map(|file| ["--config".into(), file.into()]));

        let Common { listen, heartbeat, timeout, transcript, allowed, .. } =
            Common::of_node(addresses.listen(ports.lfd), &Config::load(file, "lfd")?)?;
        let allowed = allowed.with_advertised([addresses.url(ports.gfd).as_str()]);
        let local = |port| url_of("--bind", &addresses.local(port).to_string());
        let url =
            |port| format!("{}://{}", if is_secured { "https" } else { "http" }, addresses.public(port));
        let lfd = LfdArgs {
            name: if name.len() <= MAX_PREFIXED { format!("LFD-{name}") } else { name.clone() },
            listen,
            url: Some(url(ports.lfd)),
            gfd: local(ports.gfd)?,
            heartbeat,
            timeout,
            restart: Restart::OnCommand,
            adopt_only: false,
            transcript,
            allowed: allowed.clone(),
            server: name.clone(),
            server_url: url(ports.clients),
            heartbeat_url: local(ports.clients)?,
            data: data.to_owned(),
            joins_secured: false,
            command,
        };
        let identity = Some(data.to_owned());
        let gfd = GfdArgs {
            listen: addresses.listen(ports.gfd),
            heartbeat,
            timeout,
            transcript,
            allowed: allowed.clone(),
            identity: identity.clone(),
        };
        let rm = RmArgs {
            listen: addresses.listen(ports.rm),
            gfd: local(ports.gfd)?,
            mode: None,
            dry_run: false,
            transcript,
            allowed,
            identity,
        };
        let detectors = Detectors::new(url(ports.lfd), url(ports.gfd), url(ports.rm));
        Ok(Self { server, node: NodeArgs { lfd, gfd, rm, detectors, members_file: store.members_file() } })
    }
}

/// Returns the server's command line. Its flags override addresses in the environment and in the file.
///
/// Add no flag: after a rollback, a running node launches an older program. The server can read the [`Store`].
fn server_command(settings: &Settings, data: &Path) -> Vec<OsString> {
    let Settings { name, addresses, join, witness, insecure, secret_file, founds, restore_from, .. } =
        settings;
    let ports = addresses.ports;
    let mut flags = vec![
        // A name may begin with a dash.
        format!("--name={name}"),
        format!("--listen={}", addresses.listen(ports.clients)),
        format!("--peer-listen={}", addresses.listen(ports.peers)),
        format!("--advertise={}", addresses.url(ports.clients)),
        format!("--peer-advertise={}", addresses.public(ports.peers)),
        format!("--gfd={}", addresses.local(ports.gfd)),
        format!("--role={}", if *witness { "witness" } else { "data" }),
    ];
    flags.extend(ports.redis.map(|port| format!("--redis-listen={}", addresses.listen(port))));
    flags.extend(ports.sentinel.map(|port| format!("--sentinel-listen={}", addresses.listen(port))));
    flags.extend(join.iter().map(|peer| format!("--join={peer}")));
    flags.extend(insecure.then(|| "--insecure".to_owned()));
    flags.extend(founds.then(|| format!("--peers={}", join.join(","))));
    flags.extend(restore_from.iter().map(|from| format!("--restore-from={from}")));
    let first = ["server".into(), "--data".into(), data.into()];
    let secret = secret_file.iter().flat_map(|file| ["--secret-file".into(), file.into()]);
    first.into_iter().chain(flags.into_iter().map(OsString::from)).chain(secret).collect()
}

/// Checks that other machines can connect only if the cluster is secured, or the user accepts the risk.
pub(super) fn check_exposed(settings: &Settings, is_secured: bool, has_joined: bool) -> Result<(), CliError> {
    if is_secured || settings.insecure || settings.addresses.bind.is_loopback() {
        return Ok(());
    }
    Err(CliError::usage(match has_joined {
        true => {
            "this cluster is not secured, so other machines could change everything. In a network that you \
             trust, add --insecure"
        }
        false => {
            "--token-file is missing: run `quorate node token` on a running node, and run the command that it \
             prints here. To join a cluster that is not secured, add --insecure"
        }
    }))
}
