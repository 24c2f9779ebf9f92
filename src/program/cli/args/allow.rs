//! The flags that select the web pages and host names whose requests a port accepts.

use clap::Args;
use quorate_ports::origin::Allowed;

use crate::config::{Config, ConfigError};

const REQUESTS: &str = "Accepted requests";

/// Flags of every command that listens for HTTP requests.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AllowFlags {
    /// Accept requests from web pages of these origins, such as http://app.example:3000. The flag
    /// can be repeated [default: none]
    #[arg(long, value_name = "ORIGIN,…", value_delimiter = ',', help_heading = REQUESTS)]
    allow_origin: Vec<String>,
    /// Accept these host names in the `Host` header, besides IP addresses, localhost and the
    /// advertised names. The flag can be repeated [default: none]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', help_heading = REQUESTS)]
    allow_host: Vec<String>,
}

impl AllowFlags {
    pub(crate) fn resolve(self, config: &Config) -> Result<Allowed, ConfigError> {
        let origins = config.pick_list("allow-origin", self.allow_origin)?;
        let hosts = config.pick_list("allow-host", self.allow_host)?;
        Allowed::parse(&origins, &hosts)
            .map_err(|(flag, cause)| ConfigError::Value { origin: flag.to_owned(), cause })
    }
}
