//! Short runs of `quorate bench`.

use quorate_harness::cli::{Run, quorate};
use quorate_harness::http::Http;

const ATTEMPTS: usize = 5;
/// The errors that a stalled disk or an election causes.
const DELAYS: [&str; 4] = ["timed out", "HTTP 421", "HTTP 503", "HTTP 504"];

/// Runs `quorate bench --json` with `words`. Fails the test unless it measures some operations and
/// no errors.
///
/// One stall of the disk can take the whole measurement, and the bench counts an answer that takes
/// a second as an error. No flag changes that. So this function repeats a run that measured
/// nothing, or whose first error is one of [`DELAYS`].
pub(crate) async fn measure(words: &[&str]) -> Run {
    let bench = async || quorate([&["bench", "--json"], words].concat()).await;
    let mut run = bench().await;
    for _ in 1..ATTEMPTS {
        if !was_delayed(&run) {
            break;
        }
        run = bench().await;
    }
    let run = run.expect(0);
    let report = run.json();
    assert!(report["ops"].as_u64().is_some_and(|ops| ops > 0), "{run:?}");
    assert_eq!(report["errors"], 0, "{run:?}");
    run
}

fn was_delayed(run: &Run) -> bool {
    let says = |text: &str| run.stderr.contains(text);
    let has_errors = says("first of ");
    DELAYS.into_iter().any(says) || (says("no request succeeded") && !has_errors)
}

/// The sum of the counters that `quorate bench` uses, on the server at `url`.
pub(crate) async fn benched(http: &Http, url: &str) -> usize {
    let list =
        http.json(&format!("{url}/v1/counter/list?prefix=bench-&read=stale")).await.unwrap_or_default();
    let rows = list["counters"].as_array().cloned().unwrap_or_default();
    rows.iter().filter_map(|row| row["value"].as_u64()).sum::<u64>() as usize
}
