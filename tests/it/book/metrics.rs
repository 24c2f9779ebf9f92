//! The reference lists the metrics that the roles return.

use std::fmt::Write as _;

use quorate_harness::until;
use regex::Regex;

use super::check_page;
use crate::support::watched::Watched;

const HEAD: &str = "\
# Metrics

Every server, detector and manager answers `GET /metrics` in the text format of Prometheus.
[Monitoring](../operations/monitoring.md) has a scrape configuration, alert rules and a dashboard. A
test keeps this page current.

Labels never hold users' keys. Counters and histograms start at 0 with each process.
";

#[tokio::test]
async fn the_metrics_reference_is_current() {
    let watched = Watched::start(1, &[]).await;
    watched.rm.start();
    watched.until_ready(0).await;
    let described = Regex::new(r"# HELP \S+ (.*)\.\n# TYPE (\S+) (\S+)").expect("a pattern");
    let mut sections = Vec::new();
    for (role, url) in [
        ("Server", watched.server(0).url()),
        ("Local fault detector (LFD)", watched.lfds[0].url()),
        ("Global fault detector (GFD)", watched.gfd.url()),
        ("Manager", watched.rm.url()),
    ] {
        let metrics = until("it answers", async || watched.http.ok(&format!("{url}/metrics")).await).await;
        let rows = described.captures_iter(&metrics).map(|found| {
            let (_, [help, name, kind]) = found.extract();
            format!("| `{name}` | {kind} | {help} |\n")
        });
        let rows: Vec<String> = rows.collect();
        assert_eq!(rows.len(), metrics.matches("# TYPE ").count());
        sections.push((role, rows));
    }
    let mut common = sections[0].1.clone();
    common.retain(|row| sections.iter().all(|(_, rows)| rows.contains(row)));
    sections.iter_mut().for_each(|(_, rows)| rows.retain(|row| !common.contains(row)));
    sections.push(("Every role", common));
    let mut page = HEAD.to_owned();
    for (role, rows) in sections {
        let _ = write!(page, "\n## {role}\n\n| metric | type | meaning |\n|---|---|---|\n{}", rows.concat());
    }
    check_page("metrics.md", &page);
}
