//! The flags of `quorate node`, and how they combine with what the node has stored.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_machine::{CLUSTER_NAME, secrets};
use quorate_storage::identity::{Identity, valid_name};
use quorate_storage::ram::Ram;
use quorate_text::shell;
use quorate_tls::{Keyring, Role};

use super::peers::PeerFlags;
use crate::cli::args::log_flags::LogFlags;
use crate::cli::processes::server_args;
use crate::cli::text::output::CliError;
use crate::config::{self, Config, ConfigError};
use crate::node::addresses::{self, Addresses, Host, Ports, machine_name};
use crate::node::store::{Settings, Store};

const PORTS: &str = "Ports";

/// The flags that `quorate node` and `quorate node init` share.
#[derive(Debug, Args)]
pub(super) struct MachineFlags {
    /// IP address or DNS name at which other machines reach this one. Required for `init` [default:
    /// its entry in --peers, the stored one, or its address on the route to the other nodes]
    #[arg(long)]
    host: Option<Host>,
    /// Directory for the node's data [default: /var/lib/quorate for root, or if it exists; otherwise
    /// ~/.local/state/quorate/node]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Name of the node: 1 to 64 letters, digits, '-', '_' or '.' [default: the machine's name, with
    /// its address if others may have that name; with --peers, the first part of a DNS name in --host]
    #[arg(long)]
    name: Option<String>,
    /// Name for a cluster that has none yet, such as staging: 1 to 64 letters, digits, '-', '_' or '.'
    #[arg(long, value_name = "NAME")]
    cluster_name: Option<String>,
    /// Memory that the server may use, such as 2GiB. Pass it at every start [default: the limit of the cgroup, or the
    /// machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = server_args::memory)]
    memory: Option<u64>,
    /// Address to listen on [default: --host if it is an IP address, otherwise all addresses]
    #[arg(long, value_name = "IP", help_heading = PORTS)]
    bind: Option<IpAddr>,
    /// Port for clients. The next four ports are derived from it [default: 8001]
    #[arg(long, value_parser = config::whole(1..=Ports::MAX_CLIENTS), help_heading = PORTS)]
    port: Option<u16>,
    /// Port for the other servers [default: --port + 1000]
    #[arg(long, value_name = "PORT", value_parser = config::whole(1..=u16::MAX), help_heading = PORTS)]
    peer_port: Option<u16>,
    /// Port of the local fault detector [default: --port + 200]
    #[arg(long, value_name = "PORT", value_parser = config::whole(1..=u16::MAX), help_heading = PORTS)]
    lfd_port: Option<u16>,
    /// Port of the global fault detector [default: --port + 100]
    #[arg(long, value_name = "PORT", value_parser = config::whole(1..=u16::MAX), help_heading = PORTS)]
    gfd_port: Option<u16>,
    /// Port of the manager [default: --port + 101]
    #[arg(long, value_name = "PORT", value_parser = config::whole(1..=u16::MAX), help_heading = PORTS)]
    rm_port: Option<u16>,
    /// Port for Redis clients, such as 6379; 0 disables it [default: none]
    #[arg(long, value_name = "PORT", value_parser = config::whole(0..=u16::MAX), help_heading = PORTS)]
    redis_port: Option<u16>,
    /// Port for Redis Sentinel clients, such as 26379; 0 disables it [default: none]
    #[arg(long, value_name = "PORT", value_parser = config::whole(0..=u16::MAX), help_heading = PORTS)]
    sentinel_port: Option<u16>,
}

impl MachineFlags {
    /// Returns the absolute path of the data directory.
    pub(super) fn data(&self, config: &Config) -> Result<PathBuf, ConfigError> {
        let data = config.pick("data", self.data.clone(), config::path)?;
        let data = data.unwrap_or_else(crate::node::default_data);
        // This fails if there is no working directory.
        Ok(std::path::absolute(&data).unwrap_or(data))
    }

    /// Returns the name that the user has chosen, if any.
    pub(super) fn name(&self, config: &Config) -> Result<Option<String>, CliError> {
        let Some(name) = config.pick("name", self.name.clone(), config::parsed)? else { return Ok(None) };
        secrets::refuse("the node's name", &name)
            .map_err(|cause| CliError::usage(format!("--name: {cause}")))?;
        if !valid_name(&name) {
            let text = format!(
                "--name: {name:?} is not a node's name: use 1 to 64 letters, digits, '-', '_' or '.'"
            );
            return Err(CliError::usage(text));
        }
        Ok(Some(name))
    }

    /// Also applies it to this process, which restores backups and chooses the server's allocator options.
    pub(super) fn memory(&self, config: &Config) -> Result<Option<u64>, CliError> {
        Ok(config.pick("memory", self.memory, server_args::memory)?.inspect(|bytes| Ram::set_limit(*bytes)))
    }

    pub(super) fn cluster_name(&self, config: &Config) -> Result<Option<String>, CliError> {
        let name = config.pick(CLUSTER_NAME, self.cluster_name.clone(), config::parsed)?;
        name.iter()
            .try_for_each(|name| quorate_machine::Settings::check(CLUSTER_NAME, name))
            .map_err(CliError::usage)?;
        Ok(name)
    }

    pub(super) fn is_named(&self, config: &Config) -> bool {
        self.name(config).is_ok_and(|name| name.is_some())
    }

    fn host(&self, config: &Config) -> Result<Option<Host>, ConfigError> {
        config.pick("host", self.host.clone(), str::parse)
    }

    /// Returns the addresses. Flags replace the `stored` ones. Without --host, `others` help to find it.
    pub(super) fn addresses(
        &self,
        config: &Config,
        stored: Option<&Addresses>,
        others: Hosts<'_>,
    ) -> Result<Addresses, CliError> {
        let (ports, mut given) = (self.ports(stored)?, self.host(config)?);
        let (Hosts::Route(route) | Hosts::Peers(route)) = others;
        if let (Hosts::Peers(peers), None) = (others, &given) {
            // A member starts without DNS.
            let listed = stored.filter(|stored| peers.contains(&stored.public(ports.peers)));
            given = match listed {
                Some(stored) => Some(stored.host.clone()),
                None => Host::among(peers, ports.peers)
                    .map_err(|cause| CliError::usage(format!("--peers: {cause}")))?,
            };
        }
        let found =
            if given.is_some() { Some(false) } else { stored.map_or(Some(true), |stored| stored.found) };
        let host = given.or_else(|| Some(stored?.host.clone())).or_else(|| Host::towards(route));
        let host = host.ok_or_else(|| match others {
            // A service manager tries again, when DNS may work.
            Hosts::Peers(_) => {
                CliError::failed("no name in --peers has an address. Check DNS, or set --host")
            }
            Hosts::Route(_) => CliError::usage(
                "--host is missing: give the IP address or DNS name at which others reach this machine",
            ),
        })?;
        let bind = match self.bind.or(stored.filter(|stored| stored.host == host).map(|stored| stored.bind)) {
            Some(bind) => bind,
            None => match others {
                Hosts::Peers(peers) => host.bind_address_among(peers),
                Hosts::Route(_) => host.bind_address().map_err(CliError::failed)?,
            },
        };
        Ok(Addresses { host, bind, ports, found })
    }

    fn ports(&self, stored: Option<&Addresses>) -> Result<Ports, CliError> {
        let before = stored.map_or(Ports::USUAL, |stored| stored.ports);
        let base = self.port.map_or(before, Ports::above);
        let ports = Ports {
            clients: base.clients,
            peers: self.peer_port.unwrap_or(base.peers),
            lfd: self.lfd_port.unwrap_or(base.lfd),
            gfd: self.gfd_port.unwrap_or(base.gfd),
            rm: self.rm_port.unwrap_or(base.rm),
            redis: self.redis_port.or(before.redis).filter(|port| *port != 0),
            sentinel: self.sentinel_port.or(before.sentinel).filter(|port| *port != 0),
        };
        let all = ports.all();
        if let Some((_, twice)) = all.iter().enumerate().find(|(at, port)| all[..*at].contains(port)) {
            let text = format!("the port {twice} is used twice: all ports of a node must differ");
            return Err(CliError::usage(text));
        }
        Ok(ports)
    }
}

/// The peer addresses of other nodes.
#[derive(Debug, Clone, Copy)]
pub(super) enum Hosts<'a> {
    /// Only the route to them matters.
    Route(&'a [String]),
    /// Those of `--peers`, which usually list this machine too.
    Peers(&'a [String]),
}

/// The flags of `quorate node` without a command.
#[derive(Debug, Args)]
pub(super) struct RunFlags {
    #[command(flatten)]
    pub(super) machine: MachineFlags,
    #[command(flatten)]
    pub(super) peers: PeerFlags,
    /// Hosts of other nodes, with their peer port if it is not 9001. A node with an empty DIR joins
    /// their cluster
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    join: Vec<String>,
    /// File with the join token, or - for stdin. `quorate node init` and `quorate node token` print one
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// Join as a witness, which replicates all data and can vote, but serves no clients
    #[arg(long)]
    witness: bool,
    /// Join and store the flags, but do not run the node. A service manager can then start it
    #[arg(long)]
    pub(super) no_start: bool,
    /// Accept connections from other machines even if the cluster is not secured
    #[arg(long)]
    insecure: bool,
    #[command(flatten)]
    pub(super) log: LogFlags,
}

impl RunFlags {
    pub(super) fn token_file(&self, config: &Config) -> Result<Option<PathBuf>, ConfigError> {
        config.pick_own("token-file", self.token_file.clone(), config::path)
    }

    /// Combines the flags with the stored settings, and with what the directory says about its server.
    pub(super) fn settings(
        &self,
        config: &Config,
        data: &Path,
        has_joined: bool,
    ) -> Result<Settings, CliError> {
        let join = config.pick_list("join", self.join.clone())?;
        let join =
            join.iter().map(|peer| addresses::peer(peer, Ports::USUAL.peers)).collect::<Result<Vec<_>, _>>();
        let mut join = join.map_err(|cause| CliError::usage(format!("--join: {cause}")))?;
        // The flags of a join that has failed do not affect the next attempt.
        let peers = self.peers.list(config, !join.is_empty())?;
        let is_listed = !join.is_empty() || !peers.is_empty();
        let stored =
            if has_joined || !is_listed { self.stored(config, data, !peers.is_empty())? } else { None };
        let founds = !peers.is_empty() || !is_listed && stored.as_ref().is_some_and(|stored| stored.founds);
        if !peers.is_empty() {
            let ports = self.machine.ports(stored.as_ref().map(|stored| &stored.addresses))?;
            join = super::peers::parse("--peers", &peers, ports.peers)?;
        } else if join.is_empty() {
            join = stored.iter().flat_map(|stored| stored.join.clone()).collect();
        }
        // The server names any damage of these files when it starts.
        let certified = Keyring::open(data).ok().flatten().map(|keyring| keyring.subject());
        let identity = Identity::read(data).ok().flatten();
        if !has_joined && !founds {
            // After a crash in the middle of a rejoin, only the members' addresses are left.
            join.extend(Store::of(data).members().into_iter().map(|member| member.peer));
            if join.is_empty() {
                return Err(no_node(data));
            }
        }

        let known = identity.map(|identity| identity.name).or(certified.as_ref().map(|own| own.name.clone()));
        let name = match (self.machine.name(config)?, known) {
            (Some(given), Some(known)) if given != known => {
                return Err(CliError::usage(format!(
                    "{} belongs to the node {known}, not to {given}, and a node keeps its name. Leave out \
                     --name, or name another directory with --data",
                    data.display()
                )));
            }
            (given, known) => given.or(known).or(stored.as_ref().map(|stored| stored.name.clone())),
        };
        let wants_witness = self.witness || config.pick("role", None, is_witness_role)? == Some(true);
        let is_witness = certified.map(|own| own.role == Role::Witness);
        if wants_witness && is_witness == Some(false) {
            return Err(CliError::usage(format!(
                "{} belongs to a data server, and a server keeps its role. Leave out --witness, or join with \
                 an empty directory",
                data.display()
            )));
        }
        let insecure = config.pick("insecure", self.insecure.then_some(true), config::truth)?;
        let stored = stored.as_ref();
        // An existing server has an address already, which the route may not give.
        let route = if has_joined { &[][..] } else { &join };
        let others = if founds { Hosts::Peers(&join) } else { Hosts::Route(route) };
        let addresses = self.machine.addresses(config, stored.map(|stored| &stored.addresses), others)?;
        let secret_file = self.peers.secret_file(config)?.or_else(|| stored?.secret_file.clone());
        if founds && secret_file.is_none() {
            return Err(CliError::usage(
                "--peers needs --secret-file. `quorate node secret` prints a secret",
            ));
        }
        Ok(Settings {
            name: name.unwrap_or_else(|| if founds { addresses.name_among(&join) } else { machine_name() }),
            addresses,
            dir: Some(data.to_string_lossy().into_owned()),
            secret_file,
            founds,
            restore_from: self
                .peers
                .restore_from(config, founds)?
                .unwrap_or_else(|| stored?.restore_from.clone()),
            asks: self.peers.asks(config)?.unwrap_or(stored.is_none_or(|stored| stored.asks)),
            replaces: self.peers.replaces(config)?,
            omits_restore: self.peers.omits_restore(config, stored)?,
            clone_from: self
                .peers
                .clone_source(config, founds)?
                .unwrap_or_else(|| stored?.clone_from.clone()),
            cluster_name: self.machine.cluster_name(config)?.or_else(|| stored?.cluster_name.clone()),
            memory: self.machine.memory(config)?,
            witness: is_witness.unwrap_or(wants_witness || stored.is_some_and(|stored| stored.witness)),
            insecure: insecure.unwrap_or(stored.is_some_and(|stored| stored.insecure)),
            join,
        })
    }

    /// Reads the stored settings. `--host` or `--peers` replaces a file that is damaged.
    fn stored(&self, config: &Config, data: &Path, has_peers: bool) -> Result<Option<Settings>, CliError> {
        let store = Store::of(data);
        match store.settings() {
            Err(error) if !has_peers && self.machine.host(config)?.is_none() => {
                Err(CliError::usage(format!(
                    "cannot read {}: {error}. To write it again, start the node with --host and its other flags",
                    store.settings_file().display()
                )))
            }
            stored => Ok(stored.unwrap_or_default()),
        }
    }
}

fn is_witness_role(role: &str) -> Result<bool, String> {
    match role {
        "data" | "witness" => Ok(role == "witness"),
        _ => Err(format!("`{role}` is not valid; expected data or witness")),
    }
}

fn no_node(data: &Path) -> CliError {
    CliError::usage(format!(
        "there is no node in {}, and --join is missing. To create or join a cluster, add --secret-file and --peers. \
         Or run `quorate node token` on one of its nodes, and run the command that it prints here; `quorate node init \
         --host HOST --data {}` creates a cluster for that. If the node has another directory, name it with --data",
        data.display(),
        shell::path(data)
    ))
}
