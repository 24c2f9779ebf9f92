//! The flags that commands on counters and registers share.

use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_client::{Client, ReadLevel, SessionMode};
use quorate_services::DEFAULT_NAME;

use super::connect::CONNECTION;
use super::fences;
use crate::cli::text::output::CliError;
use crate::config::{self, Config};

/// The heading of these flags in the help.
pub(crate) const READS: &str = "Counters and reads";

/// Flags for commands on the command line and in the console.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct CommonFlags {
    /// Name of the counter, 1 to 256 bytes [default: default; for `watch`, all counters]
    #[arg(long, global = true, value_name = "NAME", help_heading = READS, value_parser = config::name)]
    pub(crate) counter: Option<String>,
    /// Consistency of reads [default: linearizable]
    #[arg(long, global = true, value_name = "LEVEL", help_heading = READS)]
    read: Option<ReadName>,
    /// Maximum age of the data in a stale read, such as 1s [default: no limit]
    #[arg(long, global = true, value_name = "TIME", value_parser = config::duration, help_heading = READS)]
    max_age: Option<Duration>,
    /// Apply a change only while the lock or the job with this fencing token is held [default:
    /// QUORATE_FENCE, which `quorate lock run` sets]
    #[arg(long, global = true, value_name = "TOKEN", value_parser = fences::token, help_heading = CONNECTION)]
    fence: Option<u64>,
}

/// The common flags that have an effect on a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Uses {
    /// `--counter`, because the command works on one counter.
    pub(crate) counter: bool,
    /// `--read` and `--max-age`, because the command reads.
    pub(crate) read: bool,
    /// `--fence`, because the command changes something.
    pub(crate) fence: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReadName {
    /// Includes every write that was acknowledged before the read
    Linearizable,
    /// Like linearizable, provided that the servers' clocks run at about the same rate
    Lease,
    /// Reads one server's state, which may be out of date; needs no majority
    Stale,
}

impl CommonFlags {
    /// Takes the name of the counter from the command's operand, if it has one.
    pub(crate) fn name_counter(&mut self, operand: Option<&str>) -> Result<(), CliError> {
        match (operand, &self.counter) {
            (Some(name), Some(flag)) if name != flag => Err(CliError::usage(format!(
                "`{name}` and --counter name different counters; give only one of them"
            ))),
            (Some(name), _) => {
                self.counter = Some(name.to_owned());
                Ok(())
            }
            (None, _) => Ok(()),
        }
    }

    /// Rejects flags that have no effect on the command.
    pub(crate) fn check(&self, uses: Uses) -> Result<(), CliError> {
        if self.counter.is_some() && !uses.counter {
            return Err(CliError::usage(
                "--counter has no effect on this command; it is for add, minus, get, set, cas, delete, ttl, \
                 expire, persist, watch and console. `--name` selects a register",
            ));
        }
        if self.fence.is_some() && !uses.fence {
            return Err(CliError::usage("--fence has no effect on this command, which changes nothing"));
        }
        let flag = if self.read.is_some() { "--read" } else { "--max-age" };
        if (self.read.is_some() || self.max_age.is_some()) && !uses.read {
            return Err(CliError::usage(format!(
                "{flag} has no effect on this command; \
                 it is for get, list, ttl, register get, register list, register ttl and console"
            )));
        }
        Ok(())
    }
}

/// The counter, the register, the read level and the fence of a command, completed with defaults.
#[derive(Debug, Clone)]
pub(crate) struct Defaults {
    pub(crate) counter: String,
    pub(crate) register: String,
    pub(crate) level: ReadLevel,
    fence: Option<u64>,
}

impl Defaults {
    pub(crate) fn resolve(flags: CommonFlags, config: &Config) -> Result<Self, CliError> {
        let name = |key, flag| {
            config.pick(key, flag, config::parsed).map(|name| name.unwrap_or_else(|| DEFAULT_NAME.to_owned()))
        };
        let level = read_level(flags.read, flags.max_age, config)?;
        let fence = config.pick("fence", flags.fence, fences::token)?;
        Ok(Self { counter: name("counter", flags.counter)?, register: name("register", None)?, level, fence })
    }

    /// Returns a handle on `client` whose commands carry the fence, if there is one.
    pub(crate) fn fenced(&self, client: &Client) -> Client {
        self.fence.map_or_else(|| client.clone(), |token| client.fenced(token))
    }

    /// Applies the flags of a line in the console.
    pub(crate) fn with(&self, flags: CommonFlags) -> Result<Self, CliError> {
        let level = match (flags.read, flags.max_age, self.level) {
            (Some(read), max_age, _) => level(read, max_age)?,
            (None, None, level) => level,
            (None, max_age, ReadLevel::Stale { .. }) => ReadLevel::Stale { max_age },
            (None, max_age, _) => level(ReadName::Linearizable, max_age)?,
        };
        let counter = flags.counter.unwrap_or_else(|| self.counter.clone());
        Ok(Self { counter, register: self.register.clone(), level, fence: flags.fence.or(self.fence) })
    }
}

impl From<ReadName> for ReadLevel {
    fn from(read: ReadName) -> Self {
        match read {
            ReadName::Linearizable => Self::Linearizable,
            ReadName::Lease => Self::Lease,
            ReadName::Stale => Self::Stale { max_age: None },
        }
    }
}

/// Completes `--session` with the settings.
pub(crate) fn session_mode(flag: Option<String>, config: &Config) -> Result<SessionMode, CliError> {
    Ok(match config.pick("session", flag, config::parsed)?.as_deref() {
        None => SessionMode::Anonymous,
        Some("off") => SessionMode::Off,
        Some(name) => SessionMode::Named(name.to_owned()),
    })
}

/// Completes `--read` and `--max-age` with the settings.
pub(crate) fn read_level(
    read: Option<ReadName>,
    max_age: Option<Duration>,
    config: &Config,
) -> Result<ReadLevel, CliError> {
    let read = config.pick("read", read, |text| ReadName::from_str(text, false))?;
    level(read.unwrap_or(ReadName::Linearizable), max_age)
}

pub(crate) fn level(read: ReadName, max_age: Option<Duration>) -> Result<ReadLevel, CliError> {
    match (read, max_age) {
        (read, None) => Ok(read.into()),
        (ReadName::Stale, max_age) => Ok(ReadLevel::Stale { max_age }),
        (_, Some(_)) => Err(CliError::usage("--max-age requires --read stale")),
    }
}
