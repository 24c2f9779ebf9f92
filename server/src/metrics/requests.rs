//! Measures the commands and queries of clients, and logs the slow ones with the time of each stage.

use std::sync::OnceLock;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use quorate_cluster::node::Node;
use quorate_cluster::repeated::Repeated;
use quorate_cluster::stages::{Stage, Stages};
use quorate_ports::metrics::Scrape;
use quorate_service::Service as _;
use quorate_services::counter;
use quorate_services::redis::Redis;
use quorate_services::register::Register;

use super::BUCKETS;

/// The server logs requests that take at least this long.
/// [`Builder::slow_request`](crate::Builder::slow_request) overrides the value.
pub const SLOW_REQUEST: Duration = Duration::from_millis(500);
/// Stands for the service of a batch that has none, or several. No service can have this name.
const BATCH: &str = "batch";
/// At most one slow request is logged in this time.
const LOG_PERIOD: Duration = Duration::from_secs(1);
/// Longer names of commands and queries are not logged.
const MAX_NAME: usize = 64;

pub(crate) struct Requests {
    node: Node,
    series: Vec<Series>,
    threshold: OnceLock<Duration>,
    slow: Counter,
    lines: Repeated,
}

/// The requests for one service on one port.
struct Series {
    port: &'static str,
    service: &'static str,
    times: Histogram,
}

/// The result of [`Requests::series`]. The default is that of [`BATCH`].
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SeriesId(usize);

impl Requests {
    pub(super) fn new(node: Node) -> Self {
        let services = node.state().registry().iter().map(|service| service.name());
        let http = [BATCH].into_iter().chain(services).map(|service| ("http", service));
        let others = [("redis", Redis::NAME), ("text", counter::Counter::NAME), ("text", Register::NAME)];
        let series = |(port, service)| Series { port, service, times: Histogram::new(BUCKETS) };
        let series = http.chain(others).map(series).collect();
        Self {
            node,
            series,
            threshold: OnceLock::new(),
            slow: Counter::default(),
            lines: Repeated::every(LOG_PERIOD),
        }
    }

    /// From now on, a request is slow if it takes at least `threshold`. Only the first call has an effect.
    pub(crate) fn log_from(&self, threshold: Duration) {
        self.threshold.get_or_init(|| threshold);
    }

    /// Finds the series for a service, by its full name. Any other name gets that of [`BATCH`].
    pub(crate) fn series(&self, port: &str, service: &str) -> SeriesId {
        let found = self.series.iter().position(|series| series.service == service && series.port == port);
        found.map(SeriesId).unwrap_or_default()
    }

    /// Finds the series for a batch whose commands are for `services`.
    pub(crate) fn series_of_batch<'a>(&self, mut services: impl Iterator<Item = &'a str>) -> SeriesId {
        // The name of a service is always the same `&'static str`.
        let only = services.next().filter(|first| services.all(|other| std::ptr::eq(*first, other)));
        self.series("http", only.unwrap_or(BATCH))
    }

    /// Records a request that ends now, and returns its time. `name` is that of its command or query.
    pub(crate) fn finished(&self, SeriesId(series): SeriesId, name: &str, stages: &Stages) -> Duration {
        let (series, time) = (&self.series[series], stages.begun().elapsed());
        series.times.observe(time.as_secs_f64());
        if self.threshold.get().is_some_and(|threshold| time >= *threshold) {
            self.log(series, name, stages, time);
        }
        time
    }

    #[cold]
    fn log(&self, series: &Series, name: &str, stages: &Stages, total: Duration) {
        self.slow.inc();
        let Some(count) = self.lines.note() else { return };
        let tenths = |time: Duration| (time.as_micros() / 100) as f64 / 10.0;
        let shown = |time| Some(tenths(time)).filter(|ms| *ms > 0.0);
        let of = |stage| shown(stages.of(stage));
        let rest = (stages.begun() + total) - stages.last();
        // A request that has passed no stage has failed while it was received or checked.
        let (prepare, reply) = match stages.last() == stages.begun() {
            true => (shown(rest), None),
            false => (of(Stage::Prepare), shown(rest)),
        };
        // The name comes from the client, and may be anything if the request has failed.
        let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
        tracing::warn!(
            port = series.port,
            service = self.short_name(series),
            request = (is_word && (1..=MAX_NAME).contains(&name.len())).then_some(name),
            total_ms = tenths(total),
            prepare_ms = prepare,
            primary_wait_ms = of(Stage::Primary),
            queue_ms = of(Stage::Queue),
            forward_ms = of(Stage::Forward),
            commit_ms = of(Stage::Commit),
            apply_ms = of(Stage::Apply),
            unanswered_ms = of(Stage::Unanswered),
            script_ms = of(Stage::Script),
            confirm_ms = of(Stage::Confirm),
            catch_up_ms = of(Stage::CatchUp),
            copies_ms = of(Stage::Copies),
            reply_ms = reply,
            primary = self.node.primary_name(),
            count,
            "slow request"
        );
    }

    pub(super) fn add_to(&self, scrape: &mut Scrape) {
        let labelled = self.series.iter().map(|series| {
            let labels = [("port", series.port.to_owned()), ("service", self.short_name(series).to_owned())];
            (labels, series.times.clone())
        });
        scrape.histograms(
            "request_duration_seconds",
            "Time to answer a command or a query, by `port` and `service`. A batch or a pipeline counts once; \
             one for several services has the service `batch`. The waits of watches and long polls do not count",
            labelled,
        );
        scrape.add("slow_requests", "Requests that took at least slow-request", self.slow.clone());
    }

    fn short_name(&self, series: &Series) -> &'static str {
        self.node.state().registry().short_name(series.service)
    }
}
