//! `quorate completions`: scripts for shells, which offer file names only where a path fits.
//!
//! `clap_complete` writes the scripts from the value hints. This module derives those hints from the
//! grammar, and adds what the scripts for bash and fish lack.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Command, ValueHint};
use clap_complete::Shell;

/// Names of values that are a path or a URL, and so have the type `String`.
const LOCATIONS: [&str; 2] = ["SRC", "DEST"];

/// Returns the completion script for a shell.
pub(crate) fn script(shell: Shell, grammar: Command) -> String {
    let mut grammar = with_hints(grammar);
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut grammar, "quorate", &mut script);
    let script = String::from_utf8_lossy(&script).into_owned();
    match shell {
        Shell::Bash => for_bash(&script, &grammar),
        Shell::Fish => script + &for_fish(&grammar),
        _ => script,
    }
}

fn with_hints(command: Command) -> Command {
    let hinted = |argument: Arg| match hint(&argument) {
        Some(hint) => argument.value_hint(hint),
        None => argument,
    };
    command.mut_args(hinted).mut_subcommands(with_hints)
}

/// Returns the hint that follows from the type and the name of a value. `None` for a switch, and for
/// an argument that has chosen its hint.
fn hint(argument: &Arg) -> Option<ValueHint> {
    let is_chosen = !matches!(argument.get_value_hint(), ValueHint::Unknown | ValueHint::AnyPath);
    if is_chosen || !argument.get_action().takes_values() {
        return None;
    }
    let kind = argument.get_value_parser().type_id();
    let name = argument.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str());
    // An `OsString` is a word of another command line.
    let is_path = kind == TypeId::of::<PathBuf>() || kind == TypeId::of::<OsString>();
    Some(match name {
        "DIR" if is_path => ValueHint::DirPath,
        _ if is_path || LOCATIONS.contains(&name) => ValueHint::FilePath,
        _ => ValueHint::Other,
    })
}

fn has_operand(command: &Command, hint: ValueHint) -> bool {
    command.get_positionals().any(|operand| operand.get_value_hint() == hint)
}

/// Returns all commands below `parent`, each with the words that lead to it.
fn commands(parent: &Command) -> Vec<(Vec<&str>, &Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
        all.push((vec![command.get_name()], command));
        for (words, inner) in commands(command) {
            all.push(([&[command.get_name()], &words[..]].concat(), inner));
        }
    }
    all
}

/// The generated script falls back to file names whenever it has nothing to offer. This limits the
/// fallback to commands whose operand is a path.
fn for_bash(script: &str, grammar: &Command) -> String {
    let commands = commands(grammar);
    let patterns = |wanted: fn(&Command) -> bool| {
        let commands = commands.iter().filter(|(_, command)| wanted(command));
        Vec::from_iter(commands.map(|(words, _)| format!("' {}'", words.join(" ")))).join("|")
    };
    let all = patterns(|_| true);
    let with_file = patterns(|command| has_operand(command, ValueHint::FilePath));
    let with_dir = patterns(|command| has_operand(command, ValueHint::DirPath));
    let script =
        script.replace(" -o bashdefault -o default", "").replace("-F _quorate ", "-F _quorate_paths ");
    format!(
        r#"{script}
_quorate_paths() {{
    local word command='' previous=$3
    # bash splits --flag=value into three words.
    if [[ $previous == = ]]; then previous=${{COMP_WORDS[COMP_CWORD - 2]}}; fi
    _quorate "$1" "$2" "$previous"
    for word in "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"; do
        case "$command $word" in {all}) command+=" $word" ;; esac
    done
    case $command in
        {with_file}) compopt -o bashdefault -o default ;;
        {with_dir}) compopt -o dirnames ;;
    esac
}}
"#
    )
}

/// The generated script knows no operands, for which fish then offers file names, and no flags of
/// commands on the third level.
fn for_fish(grammar: &Command) -> String {
    let mut lines = vec!["complete -c quorate -f".to_owned()];
    for (words, command) in commands(grammar) {
        let inner: String =
            words[1..].iter().map(|word| format!("; and __fish_seen_subcommand_from {word}")).collect();
        let start = format!("complete -c quorate -n \"__fish_quorate_using_subcommand {}{inner}\"", words[0]);
        for argument in command.get_arguments().filter(|argument| !argument.is_hide_set()) {
            let values = Vec::from_iter(
                argument.get_possible_values().iter().map(|value| value.get_name().to_owned()),
            );
            let offer = match argument.get_value_hint() {
                ValueHint::FilePath => " -F".to_owned(),
                ValueHint::DirPath => " -a \"(__fish_complete_directories)\"".to_owned(),
                _ if values.is_empty() => String::new(),
                _ => format!(" -a \"{}\"", values.join(" ")),
            };
            match argument.get_long() {
                None if !offer.is_empty() => lines.push(format!("{start}{offer}")),
                Some(long) if words.len() > 2 && !argument.is_global_set() => {
                    let value = if argument.get_action().takes_values() { " -r -f" } else { "" };
                    lines.push(format!("{start} -l {long}{value}{offer}"));
                }
                _ => {}
            }
        }
    }
    lines.join("\n") + "\n"
}
