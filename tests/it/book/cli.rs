//! Generates `reference/cli.md` from the `--help` of every command.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use quorate_harness::cli::quorate;

use super::check_page;

const WIDTH: usize = 100;
/// A flag that this many commands have, with the same text, is described only once.
const SHARED_BY: usize = 5;
const CONNECTION: [&str; 5] = ["--servers", "--ca", "--token-file", "--timeout", "--cluster"];

#[tokio::test]
async fn the_command_line_reference_is_current() {
    let (mut commands, mut paths) = (Vec::new(), vec![String::new()]);
    while let Some(path) = paths.pop() {
        let help = quorate(path.split_whitespace().chain(["--help"])).await.expect(0).stdout;
        let command = Command::parse(path.trim(), &help);
        paths.extend(command.subcommands.iter().rev().map(|inner| format!("{path} {}", inner.term)));
        commands.push(command);
    }
    check_page("cli.md", &page(&commands));
}

/// An argument, flag or subcommand in a help text.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    term: String,
    text: String,
    values: Vec<String>,
}

impl Entry {
    fn name(&self) -> &str {
        self.term.split_once(" <").map_or(&self.term, |(name, _)| name)
    }
}

struct Command {
    path: String,
    about: String,
    usage: String,
    subcommands: Vec<Entry>,
    arguments: Vec<Entry>,
    examples: String,
    notes: String,
}

impl Command {
    fn parse(path: &str, help: &str) -> Self {
        let (about, rest) = help.split_once("\n\nUsage: ").expect("a usage");
        let (usage, rest) = rest.split_once("\n\n").expect("options");
        let (lists, rest) = rest.split_once("\n\nExample").expect("an example");
        let (_, rest) = rest.split_once('\n').expect("an example");
        let (examples, notes) = rest.split_once("\n\n").unwrap_or((rest, ""));
        let first_argument =
            ["Arguments:\n", "Options:\n"].iter().filter_map(|heading| lists.find(heading)).min();
        let (subcommands, arguments) = lists.split_at(first_argument.expect("options"));
        Self {
            path: path.to_owned(),
            about: about.to_owned(),
            usage: usage.replace("\n       ", "\n"),
            subcommands: entries(subcommands),
            arguments: entries(arguments),
            examples: examples.to_owned(),
            notes: notes.to_owned(),
        }
    }
}

/// Reads both layouts of clap: a text stands beside its term, or below it.
fn entries(list: &str) -> Vec<Entry> {
    let mut entries = Vec::<Entry>::new();
    for line in list.lines().filter(|line| line.starts_with(' ')) {
        match (line.strip_prefix("          "), entries.last_mut()) {
            (Some("" | "Possible values:"), _) => {}
            (Some(value), Some(entry)) if value.starts_with("- ") => entry.values.push(value.to_owned()),
            (Some(text), Some(entry)) => entry.text = format!("{} {text}", entry.text).trim().into(),
            _ => {
                let (term, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
                entries.push(Entry { term: term.into(), text: text.trim().into(), values: Vec::new() });
            }
        }
    }
    entries.retain(|entry| !matches!(entry.name(), "help" | "-h, --help"));
    entries
}

/// Writes `text` after `head`, and aligns its further lines with the first.
fn wrap(page: &mut String, head: &str, text: &str) {
    let mut line = head.to_owned();
    for word in text.split_whitespace() {
        if line.chars().chain(word.chars()).count() > WIDTH {
            let _ = writeln!(page, "{}", line.trim_end());
            line = " ".repeat(head.chars().count());
        }
        line.extend([word, " "]);
    }
    let _ = writeln!(page, "{}", line.trim_end());
}

fn list(page: &mut String, entries: &[&Entry]) {
    let width = entries.iter().map(|entry| entry.term.chars().count()).max().unwrap_or(0);
    for Entry { term, text, values } in entries {
        wrap(page, &format!("    {term:width$}  "), text);
        for value in values {
            wrap(page, &format!("    {:width$}  ", ""), value);
        }
    }
}

fn describe(page: &mut String, command: &Command, shared: &BTreeSet<&Entry>) {
    let _ = writeln!(page, "{}", command.usage);
    wrap(page, "  ", &format!("{}.", command.about));
    let (common, own): (Vec<_>, Vec<_>) = command.arguments.iter().partition(|entry| shared.contains(entry));
    list(page, &own);
    let mut names: Vec<_> = common.into_iter().map(Entry::name).filter(|name| *name != "--config").collect();
    names.sort_unstable();
    if CONNECTION.iter().all(|name| names.contains(name)) {
        names.retain(|name| !CONNECTION.contains(name));
        names.insert(0, "CONNECTION");
    }
    if !names.is_empty() {
        wrap(page, "    Shared: ", &names.join(" "));
    }
    for line in command.examples.lines() {
        let prompt = if line.starts_with("   ") { ' ' } else { '$' };
        let _ = writeln!(page, "  {prompt} {}", line.strip_prefix("  ").unwrap_or(line));
    }
    for line in command.notes.lines().filter(|line| !line.is_empty()) {
        let _ = writeln!(page, "  {line}");
    }
}

/// `commands` begins with the program itself, and has each command before its subcommands.
fn page(commands: &[Command]) -> String {
    let flags =
        commands.iter().flat_map(|command| &command.arguments).filter(|entry| entry.term.starts_with('-'));
    let is_shared = |flag: &&Entry| flags.clone().filter(|other| other == flag).count() >= SHARED_BY;
    let shared: BTreeSet<_> = flags.clone().filter(is_shared).collect();
    let names: BTreeSet<_> = shared.iter().map(|flag| flag.name()).collect();
    assert_eq!(names.len(), shared.len(), "two shared flags have the same name");

    let mut page = "# Command line\n\nA test generates this page from the `--help` of every command.\n\n\
                    | command | purpose |\n|---|---|\n"
        .to_owned();
    for Entry { term, text, .. } in &commands[0].subcommands {
        let _ = writeln!(page, "| [`{term}`](#quorate-{term}) | {text} |");
    }
    page += "\n```text\n";
    describe(&mut page, &commands[0], &shared);
    page += "```\n\n## Shared flags\n\n\
             Every command takes `--config`, and `-h` or `--help`. It lists its other shared flags after\n\
             `Shared:`. There, `CONNECTION` stands for these:\n\n```text\n";
    let (connection, others): (Vec<_>, Vec<_>) =
        shared.iter().copied().partition(|flag| CONNECTION.contains(&flag.name()));
    list(&mut page, &connection);
    page += "```\n\nThe others are:\n\n```text\n";
    list(&mut page, &others);
    for command in &commands[1..] {
        if !command.path.contains(' ') {
            let _ = write!(page, "```\n\n## quorate {}\n\n```text", command.path);
        }
        page.push('\n');
        describe(&mut page, command, &shared);
    }
    page + "```\n"
}
