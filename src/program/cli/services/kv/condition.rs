//! The conditions that `quorate kv set` and `del` share.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use clap::Args;
use quorate_client::Error;
use quorate_services::keys::Value;

use crate::cli::connection::connect::Connection;
use crate::cli::text::output::CliError;
use crate::config;

#[derive(Debug, Args)]
pub(super) struct ConditionFlags {
    /// Change the key only if it has this value
    #[arg(long, value_name = "V", allow_negative_numbers = true, conflicts_with = "if_revision")]
    if_value: Option<OsString>,
    /// Change the key only if it has this mod_revision, which `kv get --json` shows. 0 means that it
    /// does not exist
    #[arg(long, value_name = "N", value_parser = config::whole(0..=u64::MAX))]
    pub(super) if_revision: Option<u64>,
}

impl ConditionFlags {
    pub(super) fn is_given(&self) -> bool {
        self.if_value.is_some() || self.if_revision.is_some()
    }

    pub(super) fn value(&self) -> Option<Value> {
        self.if_value.as_ref().map(|value| value.as_bytes().to_vec().into())
    }

    /// What is wrong with a key for which the condition does not hold.
    pub(super) fn complaint(&self) -> &'static str {
        match self.if_value {
            Some(_) => "does not have the value of --if-value",
            None => "does not have the revision of --if-revision",
        }
    }
}

/// Returns the error for a write that has failed. If its condition is the cause, `--json` also prints the refusal,
/// which has the current value and revision.
pub(super) fn failure(error: Error, key: &str, complaint: &str, connection: &Connection) -> CliError {
    if !error.is_refusal("compare_failed") {
        return error.into();
    }
    if let Err(unprinted) = connection.output().refusal(&error) {
        return unprinted.into();
    }
    let revision = error.refused().and_then(|refused| refused.current.as_ref()?["mod_revision"].as_u64());
    let current = match revision {
        None => String::new(),
        Some(0) => ", because it does not exist".to_owned(),
        Some(revision) => format!(" (its revision is {revision})"),
    };
    CliError::failed(format!("the key {key:?} {complaint}{current}; nothing was changed"))
}
