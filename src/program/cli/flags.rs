//! Adjusts clap's handling of paths and global flags.
//!
//! A flag that several commands share belongs to their common parent, so that it can also come
//! before the command's name. clap then shows it in the help of all commands below the parent. This
//! module hides it from the commands that reject it, and finds flags that are given twice.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::builder::{ArgAction, PathBufValueParser, TypedValueParser as _};
use clap::{Arg, Command};

use super::output::Output;
use crate::config;

const CONNECTION: [&str; 7] = ["servers", "ca", "token_file", "secret_file", "timeout", "cluster_id", "json"];
const READS: [&str; 2] = ["read", "max_age"];
const CHANGES: [&str; 2] = ["copies", "fence"];

/// Hides the flags that commands of `quorate client` or of the console reject.
pub(super) fn hide_in_client(mut command: Command) -> Command {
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
pub(super) fn hide_refused(command: Command) -> Command {
    let command = command.mut_subcommand("client", hide_in_client);
    let command =
        ["get", "list", "watch"].iter().fold(command, |command, name| hide(command, &["kv", name], &CHANGES));
    ["init", "restore"].iter().fold(command, |command, name| hide(command, &["cluster", name], &CONNECTION))
}

/// Makes all arguments that are paths expand a leading `~`.
pub(super) fn expand_paths(command: Command) -> Command {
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

/// Warns if a flag is given both before and after a command's name. clap silently uses the second
/// value. Words after `--` do not count.
pub(super) fn warn_of_repeated_flag(grammar: &Command, words: &[String]) {
    let once = |flag: &Arg| flag.is_global_set() && !matches!(flag.get_action(), ArgAction::Append);
    let mut flags = Vec::new();
    collect(grammar, &mut |flag| flags.extend(flag.get_long().filter(|_| once(flag)).map(str::to_owned)));
    let given = |flag: &str| {
        let is_it =
            |word: &&String| word.strip_prefix("--").is_some_and(|word| word.split('=').next() == Some(flag));
        words.iter().take_while(|word| *word != "--").filter(is_it).count()
    };
    if let Some(twice) = flags.iter().find(|flag| given(flag) > 1) {
        Output::note(&format!("quorate: warning: --{twice} is given twice; the last one counts"));
    }
}

fn collect(command: &Command, take: &mut impl FnMut(&Arg)) {
    command.get_arguments().for_each(&mut *take);
    command.get_subcommands().for_each(|inner| collect(inner, take));
}
