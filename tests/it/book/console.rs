//! Runs the console blocks of a page in order, in one bash process.
//!
//! ````text
//! ```console
//! $ quorate client add 5
//! 5
//! $ curl -s "$url/v1/status"
//! {"name":"S1",…}
//! ```
//! ````
//!
//! A line that begins with `$ ` is a command. It continues on the next line if it ends with `\`.
//! The lines after it are the expected output. In these, `…` stands for any text within a line, or
//! for any number of lines if it is alone on a line. The comment `<!-- not run: REASON -->`
//! excludes the block after it.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use quorate_harness::{Port, Process, cli, program};
use regex::Regex;

use super::{pages, read, root};

/// Time limit for a command.
const PATIENCE: Duration = Duration::from_secs(120);
/// Printed after each command.
const END: &str = "--- end of the command";

/// A command and its expected output.
#[derive(Debug)]
struct Step {
    line: usize,
    command: String,
    output: String,
}

fn steps(page: &str) -> Vec<Step> {
    let (mut steps, mut within, mut before) = (Vec::<Step>::new(), false, "");
    for (at, line) in page.lines().enumerate() {
        let is_left_out = before.starts_with("<!-- not run:");
        if !line.trim().is_empty() {
            before = line;
        }
        if !within {
            within = line == "```console" && !is_left_out;
            continue;
        }
        if line == "```" {
            within = false;
        } else if let Some(command) = line.strip_prefix("$ ") {
            steps.push(Step { line: at + 1, command: command.to_owned(), output: String::new() });
        } else if let Some(step) = steps.last_mut() {
            let goes_on = step.command.ends_with('\\') && step.output.is_empty();
            let text = if goes_on { &mut step.command } else { &mut step.output };
            if goes_on {
                text.push('\n');
            }
            text.push_str(line);
            if !goes_on {
                text.push('\n');
            }
        }
    }
    steps
}

/// Whether `output` matches the output that the page shows.
fn is_shown(shown: &str, output: &str) -> bool {
    let lines = shown.lines().map(|line| match line.trim() {
        "…" => r"(?:.*\n)*?".to_owned(),
        _ => regex::escape(line.trim_end()).replace('…', ".*?") + r"[ ]*\n",
    });
    let pattern = format!("^{}$", lines.collect::<String>());
    Regex::new(&pattern).expect("a pattern").is_match(output)
}

/// A bash process and its output.
struct Bash {
    process: Process,
    lines: Receiver<String>,
}

impl Bash {
    fn start(dir: &Path) -> Self {
        let binary = program();
        let path = std::env::var("PATH").unwrap_or_default();
        let (process, (output, stdout)) = (Process::new("bash", dir), std::io::pipe().expect("a pipe"));
        let mut bash = cli::command("bash");
        bash.current_dir(root())
            .env("PATH", format!("{}:{path}", binary.parent().expect("its directory").display()))
            .env("HOME", dir)
            .env_remove("XDG_CONFIG_HOME")
            .env("QUORATE_BIN", binary)
            .env("QUORATE_DIR", dir.join("cluster"));
        process.launch(bash.stdin(Stdio::piped()).stdout(stdout).process_group(0));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        Self { process, lines }
    }

    /// Runs a command and returns its output.
    fn run(&mut self, command: &str) -> Result<String, String> {
        self.process.types(&format!("{{\n{command}\n}} </dev/null 2>&1\nprintf '\\n%s\\n' '{END}'"));
        let mut output = String::new();
        loop {
            match self.lines.recv_timeout(PATIENCE) {
                Ok(line) if line == END => break,
                Ok(line) => output += &(line + "\n"),
                Err(_) => {
                    return Err(format!("it has not ended after {PATIENCE:?}. Output so far:\n{output}"));
                }
            }
        }
        // Remove the line break that was printed before the mark, unless it ended the last line of
        // the output.
        output.pop();
        if !output.is_empty() && !output.ends_with('\n') {
            output.push('\n');
        }
        Ok(output)
    }
}

/// Deals the pages out to several tests, so that each stays far below its time limit.
macro_rules! shards {
    ($($name:ident)*) => {
        const SHARDS: &[&str] = &[$(stringify!($name)),*];
        $(
            #[test]
            #[ignore = "needs curl"]
            fn $name() {
                every_console_block_prints_the_shown_output(stringify!($name));
            }
        )*
    };
}

shards!(pages_1 pages_2 pages_3 pages_4 pages_5 pages_6 pages_7 pages_8);

fn every_console_block_prints_the_shown_output(shard: &str) {
    let _ports = default_ports();
    let only = std::env::var("QUORATE_PAGE").unwrap_or_default();
    let mut wrong = Vec::new();
    let pages = pages().into_iter().map(|page| (steps(&read(&page)), page));
    for ((steps, page), owner) in pages.filter(|(steps, _)| !steps.is_empty()).zip(SHARDS.iter().cycle()) {
        if *owner != shard || !page.display().to_string().contains(&only) {
            continue;
        }
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let mut bash = Bash::start(dir.path());
        for Step { line, command, output: shown } in steps {
            let place = format!("{}:{line}: {command}", page.display());
            match bash.run(&command) {
                Ok(output) if is_shown(&shown, &output) => {}
                Ok(output) => wrong
                    .push(format!("{place}\n--- the page shows\n{shown}--- the command prints\n{output}")),
                Err(error) => {
                    wrong.push(format!("{place}\n{error}"));
                    break;
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn an_ellipsis_matches_any_output() {
    assert!(is_shown("a … c\n…\nlast\n", "a b c\nx\ny\nlast\n"));
    assert!(is_shown("…\n", ""));
    assert!(!is_shown("", "x\n"));
    assert!(!is_shown("a.c\n", "abc\n"));
    let page = "<!-- not run: it asks -->\n```console\n$ a\n```\n\n```console\n$ b \\\n  c\nd\n$ e\n```\n";
    let found: Vec<_> = steps(page).into_iter().map(|step| (step.command, step.output)).collect();
    let expected =
        [("b \\\n  c", "d\n"), ("e", "")].map(|(command, output)| (command.to_owned(), output.to_owned()));
    assert_eq!(found, expected);
}

/// The default ports of `quorate dev`.
const PORTS: [u16; 14] = [8000, 8001, 8002, 8003, 9000, 9001, 9002, 9003, 8101, 8102, 8200, 8201, 8202, 8203];

/// Waits until no other test uses the default ports. Fails the test if another program uses one.
fn default_ports() -> Port {
    let ports = Port::wait_for(PORTS[0]);
    let taken: Vec<&u16> = PORTS.iter().filter(|port| !Port::fixed(**port).is_free()).collect();
    assert!(
        taken.is_empty(),
        "the book's commands need the ports {taken:?}, but another program uses them. Stop your cluster \
         (`scripts/cluster.sh down`) or that program (`ss -ltnp` shows it)"
    );
    ports
}
