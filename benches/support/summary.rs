//! The table with which `commit_latency` ends.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The latency of an add in each of criterion's samples, by the name of the cluster and the number of clients.
#[derive(Default)]
pub(crate) struct Summary(BTreeMap<(&'static str, usize), Vec<Duration>>);

/// Where criterion keeps its results.
pub(crate) fn results_dir() -> PathBuf {
    let in_target = || Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("criterion");
    std::env::var_os("CRITERION_HOME").map_or_else(in_target, PathBuf::from)
}

impl Summary {
    pub(crate) fn add(&mut self, cluster: &'static str, clients: usize, latency: Duration) {
        self.0.entry((cluster, clients)).or_default().push(latency);
    }

    /// Prints the table, and writes it to `report.md` in `dir`. Does nothing if nothing was measured.
    pub(crate) fn report(&self, clusters: &[&'static str], clients: &[usize], dir: &Path) -> io::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let line = |first: &str, cell: &dyn Fn(usize) -> String| {
            let cells = String::from_iter(clients.iter().map(|clients| format!(" {:>10} |", cell(*clients))));
            format!("| {first:16} |{cells}\n")
        };
        let mut table =
            "The latency of an add in milliseconds, as the median of the warm-up and the samples:\n\n"
                .to_owned();
        table +=
            &line("cluster", &|clients| format!("{clients} client{}", if clients == 1 { "" } else { "s" }));
        table += &line("---", &|_| "---:".to_owned());
        for cluster in clusters {
            table += &line(cluster, &|clients| self.median(cluster, clients));
        }
        let file = dir.join("report.md");
        std::fs::create_dir_all(dir)?;
        std::fs::write(&file, &table)?;
        println!(
            "{table}\nThe report is {}. Criterion's estimates are in the folders beside it.",
            file.display()
        );
        Ok(())
    }

    fn median(&self, cluster: &'static str, clients: usize) -> String {
        let Some(mut samples) = self.0.get(&(cluster, clients)).cloned() else { return "–".to_owned() };
        samples.sort_unstable();
        format!("{:.2}", samples[samples.len() / 2].as_secs_f64() * 1e3)
    }
}
