//! Adjusts clap's handling of paths and global flags.
//!
//! A flag that several commands share belongs to their common parent, so that it can also come
//! before the command's name. clap then shows it in the help of all commands below the parent. This
//! module hides it from the commands that reject it, and finds flags that are given twice.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser as _};
use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Command};

use crate::config;

const CONNECTION: [&str; 7] = ["servers", "ca", "token_file", "secret_file", "timeout", "cluster_id", "json"];
const READS: [&str; 2] = ["read", "max_age"];
const CHANGES: [&str; 2] = ["copies", "fence"];

/// Hides the flags that commands of `quorate client` or of the console reject.
pub(crate) fn hide_in_client(mut command: Command) -> Command {
    for name in ["add", "minus", "set", "cas", "delete", "expire", "persist", "transaction", "watch"] {
        command = hide(command, &[name], &READS);
    }
    for name in ["list", "loop", "register", "transaction", "status", "sub", "unsub", "quit"] {
        command = hide(command, &[name], &["counter"]);
    }
    for name in ["loop", "status", "sub", "unsub", "quit"] {
        command = hide(command, &[name], &READS);
    }
    for name in ["get", "list", "ttl", "watch", "status", "sub", "unsub", "quit"] {
        command = hide(command, &[name], &CHANGES);
    }
    for name in ["get", "list", "ttl"] {
        command = hide(command, &["register", name], &CHANGES);
    }
    for name in ["set", "append", "cas", "delete", "expire", "persist"] {
        command = hide(command, &["register", name], &READS);
    }
    hide(command, &["register", "list"], &["name"])
}

/// Hides the flags that commands reject, for all commands of `quorate`.
pub(crate) fn hide_refused(command: Command) -> Command {
    let command = command.mut_subcommand("client", hide_in_client);
    let command =
        ["get", "list", "watch"].iter().fold(command, |command, name| hide(command, &["kv", name], &CHANGES));
    ["init", "restore"].iter().fold(command, |command, name| hide(command, &["cluster", name], &CONNECTION))
}

/// Makes all arguments that are paths expand a leading `~`.
pub(crate) fn expand_paths(command: Command) -> Command {
    let expanding = |argument: Arg| match argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        true => argument.value_parser(PathBufValueParser::new().try_map(config::expand_home)),
        false => argument,
    };
    command.mut_args(expanding).mut_subcommands(expand_paths)
}

/// Hides inherited flags from the command at `path`. It adds hidden flags of the same names, which
/// clap does not replace by the inherited ones.
fn hide(command: Command, path: &[&str], flags: &[&str]) -> Command {
    hide_known(command, path, flags, &BTreeMap::new())
}

fn hide_known(command: Command, path: &[&str], flags: &[&str], above: &BTreeMap<String, Arg>) -> Command {
    let Some((name, rest)) = path.split_first() else {
        let known = flags.iter().filter_map(|flag| above.get(*flag).cloned());
        return command.args(known.map(|flag| flag.hide(true)).collect::<Vec<_>>());
    };
    if command.find_subcommand(name).is_none() {
        return command;
    }
    let own = command.get_arguments().map(|flag| (flag.get_id().to_string(), flag.clone()));
    let known: BTreeMap<String, Arg> = above.clone().into_iter().chain(own).collect();
    command.mut_subcommand(name, |inner| hide_known(inner, rest, flags, &known))
}

/// Rejects a flag that has different values before and after a command's name. clap would drop the first
/// one, which may be a cluster or a fence.
pub(crate) fn check_repeated(
    grammar: &Command,
    matches: &ArgMatches,
    words: &[String],
) -> Result<(), clap::Error> {
    let Some((name, inner)) = matches.subcommand() else { return Ok(()) };
    for flag in
        grammar.get_arguments().filter(|flag| flag.is_global_set() && flag.get_action().takes_values())
    {
        let Some(long) = flag.get_long() else { continue };
        let Ok(Some(kept)) = inner.try_get_raw(flag.get_id().as_str()) else { continue };
        let kept = Vec::from_iter(kept.map(|value| value.to_string_lossy()));
        let is_kept = |part: &str| kept.iter().any(|value| value.split(',').any(|own| own == part));
        let given = values_of(long, words);
        if given.len() > 1 && !given.iter().flat_map(|value| value.split(',')).all(is_kept) {
            let text = format!("--{long} is given twice, with different values; leave out one of them\n");
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, text));
        }
    }
    grammar.find_subcommand(name).map_or(Ok(()), |command| check_repeated(command, inner, words))
}

/// The values of `--long VALUE` and `--long=VALUE`. Words after `--` do not count.
fn values_of<'a>(long: &str, words: &'a [String]) -> Vec<&'a str> {
    let mut words = words.iter().map(String::as_str).take_while(|word| *word != "--");
    let mut values = Vec::new();
    while let Some(word) = words.next() {
        match word.strip_prefix("--").and_then(|flag| flag.strip_prefix(long)) {
            Some("") => values.extend(words.next()),
            Some(rest) => values.extend(rest.strip_prefix('=')),
            None => {}
        }
    }
    values
}
