//! Checks a command that the user wants to run later, so that a typing error shows at once.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use quorate_agent::process::search_path;
use rustix::fs::{Access, access};

use crate::cli::text::output::CliError;
use crate::config;

/// Linux reads at least this much of a shebang line.
const SHEBANG_BYTES: u64 = 127;
const BLANKS: [char; 2] = [' ', '\t'];

/// Returns the first word, if it is a program that this user can run.
pub(crate) fn check(words: &[OsString]) -> Result<&Path, CliError> {
    let Some(program) = words.first().map(Path::new) else {
        return Err(CliError::usage("no command given"));
    };
    if !candidates(program).is_empty() {
        return Ok(program);
    }
    Err(CliError::usage(format!(
        "cannot run {}: the program does not exist, or it is not executable",
        program.display()
    )))
}

/// Like [`check`], and also looks for the interpreter of a script.
pub(crate) fn check_with_interpreter(words: &[OsString]) -> Result<(), CliError> {
    let program = check(words)?;
    // The search of `PATH` continues after a script that cannot start.
    let missing: Option<Vec<String>> =
        candidates(program).iter().map(|file| missing_interpreter(file)).collect();
    match missing.unwrap_or_default().first() {
        Some(interpreter) => Err(CliError::usage(format!(
            "cannot run {}: its interpreter {interpreter:?} does not exist, or it is not executable. Install \
             it, or correct the script's first line",
            program.display()
        ))),
        None => Ok(()),
    }
}

fn can_run(file: &Path) -> bool {
    access(file, Access::EXEC_OK).is_ok() && file.is_file()
}

/// The executable files that a program's name can mean.
fn candidates(program: &Path) -> Vec<PathBuf> {
    let dirs = if program.components().count() > 1 { vec![PathBuf::new()] } else { config::program_dirs() };
    dirs.iter().map(|dir| dir.join(program)).filter(|file| can_run(file)).collect()
}

/// Returns the interpreter in a file's shebang line, if it certainly cannot run.
fn missing_interpreter(file: &Path) -> Option<String> {
    let mut line = String::new();
    BufReader::new(File::open(file).ok()?.take(SHEBANG_BYTES)).read_line(&mut line).ok()?;
    // To the kernel, the CR of a Windows line ending is part of the name.
    let line = line.strip_prefix("#!")?.strip_suffix('\n')?.trim_matches(BLANKS);
    let (interpreter, argument) = line.split_once(BLANKS).unwrap_or((line, ""));
    if !interpreter.is_empty() && !can_run(Path::new(interpreter)) {
        return Some(interpreter.to_owned());
    }
    let name = program_of_env(argument.trim_matches(BLANKS))?;
    // Without `PATH`, `env` has directories of its own.
    let is_searched = matches!(interpreter, "/usr/bin/env" | "/bin/env") && search_path::of_user().is_some();
    (is_searched && candidates(Path::new(name)).is_empty()).then(|| name.to_owned())
}

/// The program that `env` runs with this argument. `None` if options, quotes or variables could change that.
fn program_of_env(argument: &str) -> Option<&str> {
    let is_plain = |word: &str| !word.starts_with('-') && !word.contains(['\'', '"', '\\', '$', '#']);
    let is_harmless = |word: &str| is_plain(word) && word.contains('=') && !word.starts_with("PATH=");
    let name = match argument.strip_prefix("-S").or_else(|| argument.strip_prefix("--split-string=")) {
        Some(words) => words.split_ascii_whitespace().find(|word| !is_harmless(word))?,
        None => argument,
    };
    (is_plain(name) && !name.is_empty() && !name.contains('=')).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interpreter_that_cannot_run_is_missing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, missing) in [
            ("#! /bin/sh -e\n", None),
            ("#!/usr/bin/env  sh \n", None),
            ("#!/usr/bin/env -S sh -e\n", None),
            ("#!/usr/bin/env -S 'sh' -e\n", None),
            ("#!/usr/bin/env -S A='b no-such' sh\n", None),
            ("#!/usr/bin/env -S -u no-such sh\n", None),
            ("#!/usr/bin/env -S PATH=/opt no-such\n", None),
            ("#!/usr/bin/env -S no-such run\n", Some("no-such")),
            ("#!/usr/bin/env --split-string=A=b no-such\n", Some("no-such")),
            ("#!\n", None),
            ("echo\n", None),
            ("#!/no/such -e\n", Some("/no/such")),
            ("#!/bin/sh\r\n", Some("/bin/sh\r")),
            ("#!/usr/bin/env sh\r\n", Some("sh\r")),
            ("#!/usr/bin/env sh -e\n", Some("sh -e")),
        ] {
            std::fs::write(file.path(), text).unwrap();
            assert_eq!(missing_interpreter(file.path()).as_deref(), missing, "{text:?}");
        }
    }
}
