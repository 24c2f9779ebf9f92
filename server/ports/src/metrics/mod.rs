//! The answer to `GET /metrics`, for every role, in the text format of Prometheus (version 0.0.4).
//!
//! A handler builds a new [`Scrape`] for each request. So a gauge is read from the state that it
//! describes, and the series of a server that has left the cluster end with it. Counters and
//! histograms live with the code that updates them; the scrape gets a handle.

mod process;

use std::fmt::{self, Debug};
use std::time::Duration;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use prometheus_client::encoding::{
    EncodeGaugeValue, EncodeLabelSet, EncodeMetric, MetricEncoder, prometheus_text,
};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::{Metric, Registry};

use crate::outlet;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// The metrics of one response. Each name gets the prefix `quorate_`, and that of a counter the suffix
/// `_total`. Each help text gets a full stop.
///
/// The response ends with the metrics that all roles have: the build, the process and its lost lines.
#[derive(Debug)]
pub struct Scrape(Registry);

impl Default for Scrape {
    fn default() -> Self {
        Self(Registry::with_prefix("quorate"))
    }
}

impl Scrape {
    /// Adds any metric of `prometheus_client`, such as a clone of a histogram or of a family.
    pub fn add(&mut self, name: &str, help: &str, metric: impl Metric) {
        self.0.register(name, help, metric);
    }

    /// Adds a gauge with a whole number, or with 0 or 1 for a `bool`.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Into<u64>) {
        self.add(name, help, ConstGauge::new(value.into()));
    }

    /// Adds a gauge in seconds, with their fraction.
    pub fn seconds(&mut self, name: &str, help: &str, value: Duration) {
        self.add(name, help, ConstGauge::new(value.as_secs_f64()));
    }

    /// Adds a counter.
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, ConstCounter::new(value));
    }

    /// Adds a gauge with labels, such as `([("peer", name)], 7_u64)`. Without any series, the response
    /// still describes it.
    pub fn gauges<L, V>(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (L, V)>)
    where
        L: EncodeLabelSet + Debug + Send + Sync + 'static,
        V: EncodeGaugeValue + Debug + Send + Sync + 'static,
    {
        let series = series.into_iter().map(|(labels, value)| (labels, ConstGauge::new(value)));
        self.add(name, help, Series(series.collect()));
    }

    /// Adds a counter with labels, like [`Self::gauges`].
    pub fn counters<L>(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (L, u64)>)
    where
        L: EncodeLabelSet + Debug + Send + Sync + 'static,
    {
        let series = series.into_iter().map(|(labels, value)| (labels, ConstCounter::new(value)));
        self.add(name, help, Series(series.collect()));
    }

    /// Adds a histogram with labels, like [`Self::gauges`].
    pub fn histograms<L>(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = (L, Histogram)>)
    where
        L: EncodeLabelSet + Debug + Send + Sync + 'static,
    {
        self.add(name, help, Series(series.into_iter().collect()));
    }

    fn text(mut self) -> String {
        let build = [("version", env!("CARGO_PKG_VERSION"))];
        self.gauges("build_info", "1, with the program's `version` as a label", [(build, 1_u64)]);
        for (what, outlet) in [("log", outlet::stderr()), ("transcript", outlet::stdout())] {
            let help = format!("Lines of the {what} that were dropped or could not be written");
            self.counter(&format!("{what}_lines_lost"), &help, outlet.lost());
        }
        let mut text = String::new();
        for registry in [self.0, process::metrics()] {
            // Writing to a string does not fail.
            let _ = prometheus_text::encode(&mut text, &registry);
        }
        text
    }
}

impl IntoResponse for Scrape {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, CONTENT_TYPE)], self.text()).into_response()
    }
}

/// The series of one metric. Unlike the library's `Family`, it keeps their order, and is described even
/// while it is empty.
#[derive(Debug)]
struct Series<L, M>(Vec<(L, M)>);

impl<L: EncodeLabelSet, M: EncodeMetric + TypedMetric> EncodeMetric for Series<L, M> {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(labels, metric)| metric.encode(encoder.encode_family(labels)?))
    }

    fn metric_type(&self) -> MetricType {
        M::TYPE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_numbers_have_no_fraction_and_labels_are_escaped() {
        let mut scrape = Scrape::default();
        scrape.gauge("ready", "Ready", true);
        scrape.counter("requests", "Requests", 7);
        scrape.gauges("lag", "Lag", [([("peer", "a\"\n")], 2_u64)]);
        scrape.counters("none", "None yet", Vec::<([(&str, &str); 1], u64)>::new());
        let expected = "\
            # HELP quorate_ready Ready.\n# TYPE quorate_ready gauge\nquorate_ready 1\n\
            # HELP quorate_requests_total Requests.\n# TYPE quorate_requests_total counter\nquorate_requests_total 7\n\
            # HELP quorate_lag Lag.\n# TYPE quorate_lag gauge\nquorate_lag{peer=\"a\\\"\\n\"} 2\n\
            # HELP quorate_none_total None yet.\n# TYPE quorate_none_total counter\n# HELP ";
        let text = scrape.text();
        assert!(text.starts_with(expected), "{text}");
    }

    #[test]
    fn every_response_describes_the_process() {
        let text = Scrape::default().text();
        let value = |name: &str| -> f64 {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.expect(name).parse().unwrap()
        };
        assert!((3.0..value("process_max_fds")).contains(&value("process_open_fds")));
        assert!(value("process_resident_memory_bytes") > 1e6);
        assert!(value("process_cpu_seconds_total") < 1e4);
        let age =
            std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64() - value("process_start_time_seconds");
        assert!((-2.0..3600.0).contains(&age), "{age}");
    }
}
