//! Summaries of measurements, and the records in `target/soak/`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_harness::{cli, ok, root, story};

/// The lowest value, the median and the highest value.
pub(crate) fn spread<T: Ord + Copy>(values: impl IntoIterator<Item = T>) -> [T; 3] {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    let last = values.len() - 1;
    [0, last / 2, last].map(|index| values[index])
}

/// Cargo's target directory.
pub(crate) fn target() -> PathBuf {
    root().join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or("target".into()))
}

/// The results of a run. Create it first, because the checkout may change during a long run.
pub(crate) struct Record {
    pub(crate) commit: String,
    pub(crate) file: PathBuf,
    results: String,
}

impl Record {
    pub(crate) fn begin(name: &str) -> Self {
        let describe = ["describe", "--always", "--exclude=*", "--abbrev=12", "--dirty=+changes"];
        let commit = cli::blocking(cli::command("git").current_dir(root()).args(describe)).stdout;
        let dir = if story::quick() { ".".into() } else { target().join("soak") };
        fs::create_dir_all(&dir).expect("a directory for records");
        let file = dir.join(format!("{name}.md"));
        Self { commit: commit.trim().to_owned(), file, results: String::new() }
    }

    pub(crate) fn note(&mut self, result: String) {
        ok!("{result}");
        self.results += &format!("- {result}\n");
    }

    /// Appends the run to its file.
    pub(crate) fn finish(self) {
        let Self { commit, file, results } = self;
        let date = humantime::format_rfc3339_seconds(SystemTime::now());
        let command = Vec::from_iter(std::env::args().skip(1)).join(" ");
        let (cpus, kernel) = (read("/proc/cpuinfo"), read("/proc/sys/kernel/osrelease"));
        let cores = std::thread::available_parallelism().expect("the number of cores");
        let machine = format!("{cores} x {}, Linux {}", field(&cpus, "model name"), kernel.trim());
        let run =
            format!("## {date}: `{command}`\n\n- commit: `{commit}`\n- machine: {machine}\n{results}\n");
        fs::write(&file, read(&file) + &run).expect("a writable record");
        println!("recorded in {}", file.display());
    }
}

/// A missing file reads as empty.
pub(crate) fn read(file: impl AsRef<Path>) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// The value in the line `NAME: VALUE` of a file in `/proc`.
pub(crate) fn field<'a>(text: &'a str, name: &str) -> &'a str {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.split_once(':'))
        .map_or("?", |(_, value)| value.trim())
}
