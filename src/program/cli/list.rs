//! The flags and the paging of the commands that list names.

use clap::Args;
use quorate_client::ListQuery;

use super::output::Printed;
use crate::config;

#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct ListArgs {
    /// List only names with this prefix
    #[arg(long, default_value = "")]
    prefix: String,
    /// List only names after this one, for pagination
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Maximum number of rows, 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = config::whole(1_u32..=1_000))]
    limit: u32,
}

impl ListArgs {
    pub(super) fn query(&self) -> ListQuery {
        ListQuery { prefix: self.prefix.clone(), after: self.after.clone(), limit: Some(self.limit) }
    }
}

/// The flags of `client list` and `client register list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct KeyListArgs {
    #[command(flatten)]
    pub(super) page: ListArgs,
    /// First print the list's position. `watch --from POSITION` then prints every later change
    #[arg(long)]
    position: bool,
}

impl KeyListArgs {
    /// Formats a page that was read at `revision`.
    pub(super) fn printed(
        &self,
        rows: impl Iterator<Item = String>,
        revision: u64,
        next: Option<&str>,
        body: &str,
    ) -> Printed {
        let lines = Vec::from_iter(self.position.then(|| revision.to_string()).into_iter().chain(rows));
        Printed { note: more_after(next), ..Printed::new(lines.join("\n"), body.to_owned()) }
    }
}

pub(super) fn more_after(next: Option<&str>) -> Option<String> {
    next.map(|next| format!("to continue the list, add {}", quorate_text::shell::flag("--after", next)))
}
