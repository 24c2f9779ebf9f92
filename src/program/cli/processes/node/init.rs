//! `quorate node init`: creates a secured cluster, and prints the command with which others join.

use std::path::Path;

use clap::Args;
use quorate_machine::Registry;
use quorate_storage::node_disk::{self, DiskError};

use super::flags::{Hosts, MachineFlags};
use super::{how_to_start, lock, program, unusable};
use crate::cli::directory::founding::found_with_token;
use crate::cli::security::join_token::join_command;
use crate::cli::text::output::{CliError, Output};
use crate::config::Config;
use crate::node::addresses::machine_name;
use crate::node::owner::switch_to_owner;
use crate::node::store::{Settings, Store};
use crate::server::args::InitArgs;

const EXAMPLE: &str = "\
Example:
  quorate node init --host 10.0.0.1

Run it once, and only on the first machine. The join command goes to stdout. Its token admits three
nodes within one hour, and is also in DIR/node/join.token.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct InitFlags {
    #[command(flatten)]
    machine: MachineFlags,
}

pub(super) fn run(
    InitFlags { machine }: InitFlags,
    config: &Config,
    registry: &Registry,
) -> Result<(), CliError> {
    let data = machine.data(config)?;
    let name = machine.name(config)?.unwrap_or_else(machine_name);
    let addresses = machine.addresses(config, None, Hosts::Route(&[]))?;
    // Before root gives up its right to change the file's mode.
    Output::make_private()?;
    switch_to_owner(&data).map_err(CliError::failed)?;
    check_new(&data)?;
    addresses.check_free(&addresses.ports.all()).map_err(CliError::failed)?;
    crate::cli::log_to_stderr("warn")?;
    crate::server::keep_private();

    let (clients, peers) = (addresses.ports.clients, addresses.ports.peers);
    let founding = InitArgs {
        name: name.clone(),
        data: data.clone(),
        listen: addresses.listen(clients),
        peer_listen: addresses.listen(peers),
        advertise: Some(addresses.url(clients)),
        peer_advertise: Some(addresses.public(peers)),
        secured: true,
    };
    let peer = addresses.public(peers);
    let settings = Settings {
        name,
        addresses,
        dir: Some(data.to_string_lossy().into_owned()),
        join: Vec::new(),
        witness: false,
        insecure: false,
        secret_file: None,
        founds: false,
        restore_from: None,
        asks: true,
        replaces: None,
        omits_restore: false,
        clone_from: None,
        cluster_name: machine.cluster_name(config)?,
        memory: machine.memory(config)?,
    };
    let store = Store::of(&data);
    let _lock = lock(&data)?;
    // First, so that the directory of a cluster always has them.
    store.save(&settings).map_err(unusable(&data))?;
    let token = found_with_token(&founding, registry)?;
    store.save_token(&token).map_err(unusable(&data))?;

    Output::note(&format!(
        "created a secured cluster with the node {} in {}. {}",
        settings.name,
        data.display(),
        how_to_start(&data)
    ));
    Output::note("Then run this command on two more machines, within an hour. Its token is a secret:");
    Output::line(&join_command(&token, &[peer])).map_err(|error| CliError::unseen(&error))?;
    if settings.addresses.bind.is_loopback() {
        Output::note(
            "Only this machine reaches that address. For a trial here, append `--host 127.0.0.2 --data d2` to \
             the command, and `--host 127.0.0.3 --data d3` for the third node.",
        );
    }
    Output::note(&super::join::five_voters());
    Ok(())
}

fn check_new(data: &Path) -> Result<(), CliError> {
    node_disk::check_new(data).map_err(|error| match error {
        DiskError::Inhabited { name, cluster, .. } => CliError::failed(format!(
            "{} already holds {name} of cluster {cluster}, so nothing was changed. {}. For a new join command, \
             run `{} node token` while it runs",
            data.display(),
            how_to_start(data),
            program()
        )),
        error => CliError::failed(error),
    })
}
