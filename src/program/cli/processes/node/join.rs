//! The first start of a node: it joins the cluster in its own process, before it launches a server.
//! So a refusal is the error of the command, and the detectors have their keys from the start.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use quorate_agent::process::signals::Signals;
use quorate_cluster::node::{JoinError, StartError};
use quorate_machine::Registry;
use quorate_server::ServerError::Start;
use quorate_storage::identity::Identity;
use quorate_text::Line;
use quorate_tls::{ClusterSecret, JoinToken, Keyring};

use super::{program, unusable};
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Output};
use crate::node::addresses::{is_stock_name, machine_name};
use crate::node::handshake::{cluster_of, until_mismatch};
use crate::node::store::{Settings, Store};
use crate::server::ServerError;
use crate::server::args::ServerArgs;

const NEW_COMMAND: &str = "`quorate node token` on a running node prints a new join command";

/// Reads the token of `--token-file`.
pub(super) fn read_token(file: Option<&Path>) -> Result<Option<JoinToken>, CliError> {
    let Some(file) = file else { return Ok(None) };
    let (source, text) = match file == Path::new("-") {
        true => ("stdin".to_owned(), read_stdin()),
        false => (file.display().to_string(), quorate_text::read_tidy(file)),
    };
    let token = text.map_err(|error| error.to_string()).and_then(|text| {
        let expected = "expected a join token, `q1.HASH.SECRET`, as in the output of `quorate node token`";
        text.parse().map_err(|_| expected.to_owned())
    });
    token.map(Some).map_err(|cause| CliError::usage(format!("cannot read a token from {source}: {cause}")))
}

/// Reads the first line that is not empty. It does not wait for the end of the input.
fn read_stdin() -> io::Result<String> {
    if io::stdin().is_terminal() {
        Output::note("paste the join token, and press Enter:");
    }
    let mut reader = quorate_text::Reader::new(io::stdin().lock());
    while let Some(line) = reader.line(quorate_text::FILE_LIMIT)? {
        match line {
            Line::Text(text) if quorate_text::trim(&text).is_empty() => {}
            Line::Text(text) => return Ok(quorate_text::tidy(&text)),
            Line::TooLong(_) => break,
        }
    }
    Ok(String::new())
}

/// Checks the token of a node that has joined already, and returns it if it is of the node's cluster.
/// Otherwise the join command would start the cluster that `data` holds, and say nothing.
pub(super) fn check_same_cluster(
    token: JoinToken,
    data: &Path,
    peers: &[String],
) -> Result<Option<JoinToken>, CliError> {
    let keyring = Keyring::open(data).ok().flatten();
    if keyring.is_some_and(|keyring| keyring.fingerprint() == token.authority) {
        return Ok(Some(token));
    }
    // The cluster may have replaced its CA, so only a server knows whose token it is.
    let own = Identity::read(data).ok().flatten();
    match (runtime()?.block_on(cluster_of(token.authority, peers)), own) {
        (Some(wanted), Some(own)) if wanted != own.cluster_id => Err(CliError::usage(format!(
            "{} holds {} of cluster {}, but the token is for cluster {wanted}, so nothing was changed. To join \
             that cluster, stop this node and move its directory away, or name an empty one with --data",
            data.display(),
            own.name,
            own.cluster_id
        ))),
        (Some(_), _) => Ok(Some(token)),
        (None, _) => {
            tracing::warn!(
                dir = %data.display(),
                hint = "to join another cluster, use an empty directory",
                "ignoring the join token: this node has joined already, and the token names another CA"
            );
            Ok(None)
        }
    }
}

/// Says how a cluster gets five voters.
pub(super) fn five_voters() -> String {
    format!(
        "New nodes become voters by themselves, three by default. For five, run `{0} cluster set target-size \
         5` on any node, and get a join command for two more with `{0} node token --uses 2`.",
        program()
    )
}

/// A node that is about to join.
pub(super) struct Joining<'a> {
    pub(super) data: &'a Path,
    pub(super) token: Option<JoinToken>,
    pub(super) secret: Option<ClusterSecret>,
    pub(super) registry: &'a Registry,
    /// Whether the node may take another name, because the user has chosen none.
    pub(super) may_rename: bool,
}

impl Joining<'_> {
    /// Joins, and stores the settings. Returns false if a signal has stopped the node first.
    pub(super) fn join(
        mut self,
        settings: &mut Settings,
        server: impl Fn(&Settings) -> Result<ServerArgs, CliError>,
    ) -> Result<bool, CliError> {
        let own = settings.addresses.public(settings.addresses.ports.peers);
        if settings.join.iter().all(|peer| *peer == own) {
            return Err(CliError::usage(format!(
                "--join has only this node's own address ({own}). Run `quorate node token` on a node that is \
                 running, and run the command that it prints here"
            )));
        }
        // An interrupted join may have left a certificate, which has the name, and replaces the token.
        let has_keys = self.data.join(quorate_tls::FILE).exists();
        self.may_rename &= !has_keys;
        // The cluster refuses only the name of a live member, so a name that is probably shared gets
        // the address at once. On a loopback address, all nodes are on one machine.
        if settings.addresses.bind.is_loopback() || is_stock_name(&settings.name) {
            self.rename(settings);
        }
        let (token, peers) = (self.token.clone().filter(|_| !has_keys), settings.join.clone());
        runtime()?.block_on(async {
            let signals = Signals::listen();
            let mut signals =
                signals.map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))?;
            tokio::select! {
                biased;
                () = signals.stop() => Ok(false),
                joined = self.ask(settings, server) => joined.map(|()| true),
                cause = until_mismatch(token, &peers) => Err(CliError::failed(format!(
                    "the token does not fit {cause}. Check --join. {NEW_COMMAND}"
                ))),
            }
        })
    }

    /// Asks the cluster until it admits the node, or refuses it for good.
    async fn ask(
        &mut self,
        settings: &mut Settings,
        server: impl Fn(&Settings) -> Result<ServerArgs, CliError>,
    ) -> Result<(), CliError> {
        loop {
            Store::of(self.data).save(settings).map_err(unusable(self.data))?;
            tracing::info!(name = settings.name, join = settings.join.join(","), "joining the cluster");
            let (token, secret) = (self.token.clone(), self.secret.clone());
            let Err(error) = crate::server::join(server(settings)?, token, secret, self.registry).await
            else {
                break;
            };
            let ServerError::Server(Start(StartError::Join(refusal @ JoinError::Refused { cause, .. }))) =
                &error
            else {
                return Err(error.into());
            };
            if !(refusal.is_name_taken() && self.rename(settings)) {
                let remedy = if refusal.is_name_taken() { "--name sets the name" } else { NEW_COMMAND };
                let name = &settings.name;
                return Err(CliError::failed(format!(
                    "the cluster refuses to let {name} join: {cause}. {remedy}"
                )));
            }
        }
        if !settings.witness {
            Output::note(&format!("joined the cluster as {}. {}", settings.name, five_voters()));
        }
        Ok(())
    }

    /// Adds the node's address to its name, at most once. Returns whether it did.
    fn rename(&mut self, settings: &mut Settings) -> bool {
        let renames = std::mem::take(&mut self.may_rename);
        if renames {
            settings.name = settings.addresses.distinct(&machine_name());
        }
        renames
    }
}
