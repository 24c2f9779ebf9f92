//! Checks a command that the user wants to run later, so that a typing error shows at once.

use std::ffi::OsString;
use std::path::Path;

use rustix::fs::{Access, access};

use super::output::CliError;
use crate::config;

/// Returns the first word, if it is a program that this user can run.
pub(super) fn check(words: &[OsString]) -> Result<&Path, CliError> {
    let Some(program) = words.first().map(Path::new) else {
        return Err(CliError::usage("no command given"));
    };
    let can_run = |file: &Path| access(file, Access::EXEC_OK).is_ok() && file.is_file();
    let found = if program.components().count() > 1 {
        can_run(program)
    } else {
        config::program_dirs().iter().any(|dir| can_run(&dir.join(program)))
    };
    if found {
        return Ok(program);
    }
    Err(CliError::usage(format!(
        "cannot run {}: the program does not exist, or it is not executable",
        program.display()
    )))
}
