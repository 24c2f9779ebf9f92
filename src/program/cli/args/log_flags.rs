//! The flags for the log of a server, detector, manager or node.

use std::path::Path;

use clap::Args;
use quorate_ports::outlet::LogFormat;

use crate::config::{self, Config, ConfigError};

const DEFAULT_LEVEL: &str = "info";

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LogFlags {
    /// Log level on stderr: error, warn, info, debug, trace, off, or directives such as
    /// info,openraft=debug [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format: `text`, or `json` for one object per line [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<LogFormat>,
}

impl LogFlags {
    pub(crate) fn level(&self, config: &Config) -> Result<String, ConfigError> {
        let level = config.pick("log-level", self.log_level.clone(), config::parsed)?;
        Ok(level.unwrap_or_else(|| DEFAULT_LEVEL.to_owned()))
    }

    /// Returns the format, if a flag or a setting chooses one.
    pub(crate) fn format(&self, config: &Config) -> Result<Option<LogFormat>, ConfigError> {
        config.pick("log-format", self.log_format, str::parse)
    }

    /// Loads the settings of this process, and selects the format of its log.
    pub(crate) fn load(&self, file: Option<&Path>, section: &'static str) -> Result<Config, ConfigError> {
        Config::load_for_role(file, section, self.log_format)
    }

    /// Returns these flags as arguments for another process.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = String> {
        let level = self.log_level.as_ref().map(|level| format!("--log-level={level}"));
        level.into_iter().chain(self.log_format.map(|format| format!("--log-format={format}")))
    }
}
