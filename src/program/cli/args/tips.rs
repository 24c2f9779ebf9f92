//! Improves the tips in clap's errors.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// Adds a tip if a command lacks its group or follows the wrong one: for `quorate add`, the tip is
/// `quorate client add`.
pub(crate) fn with_group_tip(mut error: clap::Error, grammar: &clap::Command) -> clap::Error {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) {
        let groups = grammar
            .get_subcommands()
            .filter(|group| group.get_name() != "help" && group.find_subcommand(word).is_some());
        let tips: Vec<_> =
            groups.map(|group| format!("try 'quorate {} {word}'", group.get_name()).into()).collect();
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
    error
}

/// Replaces clap's tip to write `-- -x` for an unknown argument in the command line `words`. That tip
/// does not help, because arguments that may begin with a dash need no `--`.
pub(crate) fn improve_unknown(mut error: clap::Error, words: &[String]) -> clap::Error {
    if error.kind() != ErrorKind::UnknownArgument {
        return error;
    }
    // Only a key or a value of `quorate kv` needs `--`.
    if words.get(1).is_some_and(|word| word == "kv") {
        return error;
    }
    error.remove(ContextKind::Suggested);
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidArg) else { return error };
    let is_node = words.get(1).is_some_and(|word| word == "node");
    if let Some(variable) = crate::config::variable_for_node(unknown).filter(|_| is_node) {
        let tip = format!("a node takes its server's settings from variables: set {variable} at each start");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
        return error;
    }
    // The commands on counters and registers come after `client`, or first in a line of the console.
    let start = words.iter().position(|word| word == "client").map_or(0..1, |at| at..words.len());
    let commands = ["register", "loop", "add", "minus", "get", "set", "cas", "delete"];
    let command = words.get(start).unwrap_or_default().iter().find(|word| commands.contains(&word.as_str()));
    let is_negative = unknown.strip_prefix('-').map(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let tip = match (is_negative, command.map(String::as_str)) {
        (Some(false), _) | (None, None) => return error,
        (Some(true), _) => "this argument cannot be negative",
        (None, Some("register" | "loop")) => "--name NAME selects a register; quote a text that has spaces",
        (None, Some(_)) => "give the counter's name once: before the numbers, or with --counter NAME",
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
