//! Guards the cluster that a command uses when no setting names one: that of the saved login, or of the node on
//! this machine. Either may be production.
//!
//! Invariant: such an *implicit* cluster is used only if nothing in the file or the environment seems to name
//! another one.

use super::unknown::{is_known, is_of_kubernetes};
use super::{Config, ConfigError, PREFIX, as_text, split_list};

/// A supervisor, such as `lock run`, passes its servers on in `QUORATE_SERVERS`, because client libraries read
/// that. If they were implicit, it repeats them here, so that the command does not take them for a user's choice.
pub(crate) const SUPERVISOR_VARIABLE: &str = "QUORATE_IMPLICIT_SERVERS";

impl Config {
    /// Removes the servers that only a supervisor has chosen.
    pub(super) fn forget_implicit_servers(&mut self) {
        if self.environment.get("QUORATE_SERVERS") == self.environment.get(SUPERVISOR_VARIABLE) {
            self.environment.remove("QUORATE_SERVERS");
        }
    }

    /// Fails if the supervisor of this command has used a cluster without any of these `servers`.
    pub(crate) fn require_cluster_of_supervisor(&self, servers: &[String]) -> Result<(), ConfigError> {
        match self.environment.get(SUPERVISOR_VARIABLE) {
            Some(list) if !shares_address(&list.to_string_lossy(), servers) => Err(ConfigError::Value {
                origin: "the saved login".to_owned(),
                cause:
                    "it has changed to another cluster since the supervisor of this command started. Pass \
                        --servers, or log in again"
                        .to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Fails if something seems to name another cluster than that of the implicit `servers`, or another token.
    /// `source` says where those come from.
    pub(crate) fn require_no_other_cluster(
        &self,
        source: &str,
        servers: &[String],
    ) -> Result<(), ConfigError> {
        let is_other = |list: &str| !shares_address(list, servers);
        // The token of a server is for joining.
        let has_own_token = self.find("token-file")?.is_some();
        let client_token = self.file.get("client").and_then(|table| table.get("token-file"));
        let token = (client_token.is_some() && !has_own_token).then(|| "client.token-file".to_owned());
        let other_servers = self.file.iter().find_map(|(table, settings)| {
            is_other(&as_text(settings.get("servers")?)?).then(|| format!("{table}.servers"))
        });
        if let Some(setting) = other_servers.or(token) {
            return Err(ConfigError::Value {
                origin: format!("`{setting}` in the configuration file"),
                cause: format!(
                    "this command does not read that table, so it would use {source}. Move the setting above \
                     all tables, or pass it as a flag"
                ),
            });
        }
        for (name, value) in &self.environment {
            let value = value.to_string_lossy();
            let is_unknown = !is_known(name) && !is_of_kubernetes(&name[PREFIX.len()..], &value);
            if is_unknown && may_name_cluster(&value) && is_other(&value) {
                return Err(ConfigError::Value {
                    origin: format!("environment variable {name}"),
                    cause: format!(
                        "there is no such setting, so this command would use {source}. Set QUORATE_SERVERS or \
                         QUORATE_CONFIG, or unset it"
                    ),
                });
            }
        }
        Ok(())
    }
}

/// Whether a value is a configuration file, an HTTP address, or a host with a port.
fn may_name_cluster(value: &str) -> bool {
    let has_port = value.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    match value.split_once("://") {
        Some((scheme, _)) => scheme.starts_with("http"),
        None => has_port || value.ends_with(".toml"),
    }
}

fn shares_address(list: &str, servers: &[String]) -> bool {
    let address =
        |server: &str| server.rsplit("://").next().unwrap_or(server).trim_end_matches('/').to_owned();
    split_list(list).iter().any(|listed| servers.iter().any(|server| address(server) == address(listed)))
}
