//! Confirmation of commands that cannot be undone.

use std::io::{self, IsTerminal as _, Write as _};

use super::lines;
use super::output::CliError;

/// Asks the user to confirm `what`, unless `yes` is set.
///
/// # Errors
/// If the answer is not yes, or if stdin is not a terminal.
pub(crate) fn confirm(what: &str, yes: bool) -> Result<(), CliError> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(CliError::usage(format!(
            "{what}. stdin is not a terminal, so the command cannot ask: add --yes to confirm"
        )));
    }
    let asked = write!(io::stderr().lock(), "{what}. Continue? [y/N] ");
    let answer = asked.and_then(|()| lines::answer()).map_err(CliError::failed)?;
    match answer.to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::failed("not confirmed; nothing was changed")),
    }
}
