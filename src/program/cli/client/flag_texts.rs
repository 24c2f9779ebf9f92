//! Texts of registers that look like the flags `--ttl`, `--lease` and `--fence`.
//!
//! Scripts for release 0.2.0, which lacks these flags, store such a text with
//! `register set --ttl=5s`. So if a command on a register is complete with these words as its texts,
//! they are texts. With them as flags, it would lack a text.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command, FromArgMatches as _};

use super::register::RegisterArgs;

/// Each flag, and a name for it that no word can match.
const FLAGS: [(&str, &str); 3] = [("ttl", "ttl="), ("lease", "lease="), ("fence", "fence=")];

/// Parses a command line with one of these texts. Returns `None` for all other command lines.
pub(crate) fn parse(grammar: &Command, words: &[impl Into<OsString> + Clone]) -> Option<ArgMatches> {
    let words: Vec<OsString> = words.iter().cloned().map(Into::into).collect();
    // Saves the other commands a second parse.
    if !words.iter().any(|word| word == "register") {
        return None;
    }
    let matches = without_flags(grammar.clone()).try_get_matches_from(words).ok()?;
    let mut path = std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let (_, register) = path.find(|(name, _)| *name == "register")?;
    RegisterArgs::from_arg_matches(register).ok()?.complete(|| Ok(String::new())).ok()?;
    Some(matches)
}

fn without_flags(command: Command) -> Command {
    let rename = |flag: Arg| match FLAGS.iter().find(|(name, _)| flag.get_long() == Some(*name)) {
        Some((_, unmatchable)) => flag.long(*unmatchable),
        None => flag,
    };
    command.mut_args(rename).mut_subcommands(without_flags)
}
