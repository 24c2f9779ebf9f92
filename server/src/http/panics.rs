//! `GET /v1/cluster/panics`, and the metric of the same calls.

use axum::Extension;
use axum::extract::State;
use quorate_api::panics::{LastPanic, Panics};
use quorate_cluster::node::ReadLevel;
use quorate_machine::panics::{Callback, Panic};
use quorate_ports::Caller;
use quorate_ports::metrics::Scrape;

use super::{Answer, Shared, to_json};
use crate::panics::count_of;
use crate::pipeline::{Pipeline, RequestError};

/// `GET /v1/cluster/panics`
pub(super) async fn list(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let records = app.pipeline.read_state_as(&caller, |reader, _| reader.panics())?;
    let panics = records.iter().map(|record| {
        let Panic { during, revision, cause, script, .. } = record.last(app.node.state().registry());
        LastPanic { of: count_of(record), during, revision, cause: cause.to_string(), script }
    });
    to_json(&Panics { panics: panics.collect() })
}

/// Each series exists before its first failure, so that an alert sees it rise.
pub(super) fn add_metric(scrape: &mut Scrape, pipeline: &Pipeline) -> Result<(), RequestError> {
    let records = pipeline.read_state(|reader| reader.panics())?;
    let mut series = Vec::new();
    for service in pipeline.node().state().registry().iter().filter(|service| !service.is_built_in()) {
        for callback in Callback::TRIED {
            let record = records.iter().find(|it| it.service == service.name() && it.callback == callback);
            let labels = [("service", service.name().to_owned()), ("callback", callback.name().to_owned())];
            series.push((labels, record.map_or(0, |record| record.count)));
        }
    }
    scrape.counters(
        "service_panics",
        "Calls of `callback` in your own `service` that failed in the dry run and were skipped",
        series,
    );
    Ok(())
}
