//! Lays out the help: the commands by task, and a short form for `-h`.

use std::fmt::Write as _;

use clap::{Arg, Command};

use super::connection::common::READS;
use super::connection::connect::CONNECTION;

/// The commands of `quorate` by task, the everyday ones first.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Try it", &["dev"]),
    ("Store and coordinate", &["kv", "client", "lock", "elect", "lease", "limit", "jobs"]),
    ("Run a cluster", &["node", "cluster", "login", "token", "doctor", "health"]),
    ("Back up and move data", &["backup", "export", "import", "recover"]),
    ("Run the parts of a node as separate processes", &["server", "lfd", "gfd", "rm"]),
    (
        "Other services and tools",
        &["call", "query", "chat", "exchange", "bench", "completions", "man", "help"],
    ),
];
/// clap adds this command only when it parses.
const HELP_ABOUT: &str = "Print the help of a command";

/// Flags that many commands have, and that `-h` leaves out.
const SHARED: [&str; 5] = ["config", "transcript", "verbose", "log_level", "log_format"];
/// Maximum number of lines of examples in `-h`.
const MOST_EXAMPLE_LINES: usize = 4;
/// Of a command with more flags, `-h` shows only those that its examples and notes mention.
const MOST_FLAGS: usize = 10;

/// Lists the commands of `quorate` in their groups.
pub(super) fn grouped(quorate: Command) -> Command {
    let header = quorate.get_styles().get_header();
    let literal = quorate.get_styles().get_literal();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or(0);
    let mut list = String::new();
    // Writing to a string cannot fail.
    for (title, names) in GROUPS {
        let _ = writeln!(list, "{header}{title}:{header:#}");
        for name in names {
            let about = quorate.find_subcommand(name).and_then(Command::get_about).map(ToString::to_string);
            let _ = writeln!(
                list,
                "  {literal}{name:width$}{literal:#}  {}",
                about.as_deref().unwrap_or(HELP_ABOUT)
            );
        }
        list.push('\n');
    }
    with_list(quorate, &list)
}

/// Shortens the help of `quorate` and of all its commands, so that each fits a screen. They parse as before.
pub(super) fn brief(quorate: Command) -> Command {
    let groups = GROUPS.map(|(title, names)| format!("{title}:\n  {}\n", names.join(", ")));
    shorten(with_list(quorate, &(groups.concat() + "\n")))
}

fn with_list(quorate: Command, list: &str) -> Command {
    let header = *quorate.get_styles().get_header();
    let head = "{about-with-newline}\n{usage-heading} {usage}\n\n";
    quorate.help_template(format!("{head}{list}{header}Options:{header:#}\n{{options}}{{after-help}}"))
}

fn shorten(command: Command) -> Command {
    let notes = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let is_own = |flag: &Arg| flag.get_long().is_some() && !flag.is_hide_set() && !is_shared(flag);
    let has_many = command.get_arguments().filter(|flag| is_own(flag)).count() > MOST_FLAGS;
    let is_mentioned =
        |long: &str| notes.split_whitespace().any(|word| word.strip_prefix("--") == Some(long));
    let is_rare = |flag: &Arg| has_many && flag.get_long().is_some_and(|long| !is_mentioned(long));
    let examples = first_examples(&notes);
    command
        .after_help(format!("{examples}\n\nUse --help for all options and details."))
        .mut_args(|flag| if is_shared(&flag) || is_rare(&flag) { flag.hide(true) } else { flag })
        .mut_subcommands(shorten)
}

/// Returns the heading and the first examples in `notes`. A command that continues on further lines stays whole.
fn first_examples(notes: &str) -> String {
    let mut lines = Vec::new();
    for line in notes.lines().take_while(|line| !line.is_empty()) {
        if lines.len() > MOST_EXAMPLE_LINES && !line.starts_with("   ") {
            break;
        }
        lines.push(line);
    }
    lines.join("\n")
}

fn is_shared(flag: &Arg) -> bool {
    let has_shared_heading =
        flag.get_help_heading().is_some_and(|heading| [CONNECTION, READS].contains(&heading));
    SHARED.contains(&flag.get_id().as_str()) || has_shared_heading && flag.get_id() != "servers"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{grammar, parse};

    #[test]
    fn each_command_is_in_one_group() {
        let mut quorate = grammar();
        quorate.build();
        let mut commands = Vec::from_iter(quorate.get_subcommands().map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn each_short_help_fits_40_rows_of_100_columns_with_its_example() {
        let mut too_long = Vec::new();
        let mut commands = vec![(vec!["quorate".to_owned()], grammar())];
        while let Some((path, command)) = commands.pop() {
            let words = path.iter().map(String::as_str).chain(["-h"]);
            let help = parse(words).expect_err("clap returns help as an error").to_string();
            assert!(help.contains("Example"), "{path:?} has no example:\n{help}");
            let rows: usize = help.lines().map(|line| line.chars().count().div_ceil(100).max(1)).sum();
            too_long.extend((rows > 40).then(|| (path.join(" "), rows)));
            let path_of = |inner: &Command| [&path[..], &[inner.get_name().to_owned()]].concat();
            commands.extend(command.get_subcommands().map(|inner| (path_of(inner), inner.clone())));
        }
        assert_eq!(too_long, []);
    }
}
