//! The flags that say which server gets a request, and how many copies a reply waits for.

use clap::Args;
use quorate_client::{Client, Copies};

use super::connect::CONNECTION;
use crate::cli::text::output::CliError;
use crate::config::{self, Config, ConfigError};

/// Flags for the commands that use a service.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct DeliveryFlags {
    /// Send requests only to the server with this name, such as S2 [default: any server]
    #[arg(long, global = true, value_name = "NAME", value_parser = config::name, help_heading = CONNECTION)]
    pub(crate) to: Option<String>,
    /// Acknowledge a write only once this many voters, or all, have it on disk [default: a majority]
    #[arg(long, global = true, value_name = "N|all", help_heading = CONNECTION)]
    copies: Option<Copies>,
}

impl DeliveryFlags {
    /// Rejects `--copies` unless the command `changes` something.
    pub(crate) fn check(&self, changes: bool) -> Result<(), CliError> {
        if self.copies.is_some() && !changes {
            return Err(CliError::usage("--copies has no effect on this command, which changes nothing"));
        }
        Ok(())
    }

    /// Completes the flags with the settings.
    pub(crate) fn resolve(self, config: &Config) -> Result<Self, ConfigError> {
        Ok(Self { copies: config.pick("copies", self.copies, config::parsed)?, ..self })
    }

    /// Returns a handle on `client` that follows the flags.
    pub(crate) fn apply(&self, client: &Client) -> Client {
        let client = self.to.as_ref().map_or_else(|| client.clone(), |name| client.node(name));
        self.copies.map_or_else(|| client.clone(), |copies| client.with_copies(copies))
    }
}
