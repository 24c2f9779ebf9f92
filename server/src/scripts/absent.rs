//! Takes the place of `scripts/mod.rs` in a build without the feature `scripts`: each request gets an
//! error that says so.

use bytes::Bytes;
pub(crate) use quorate_cluster::message::Stamp;
use quorate_ports::Caller;
use quorate_redis::{Call, Database, Reply};
use quorate_services::keyspace::Condition;

use crate::pipeline::{Pipeline, RequestError};

type Result = std::result::Result<Reply, RequestError>;

#[derive(Debug, Clone)]
pub(crate) struct Eval;

impl Eval {
    pub(crate) fn parse(_: Vec<Bytes>) -> std::result::Result<Self, Reply> {
        Ok(Self)
    }
}

#[derive(Debug, Clone)]
pub(crate) enum Item {
    Call(#[allow(dead_code, reason = "no transaction with a script runs")] Call),
    Eval(Eval),
}

#[derive(Clone)]
pub(crate) struct Scripts;

impl Scripts {
    pub(crate) fn start(pipeline: Pipeline, _: bool) -> Self {
        pipeline.node().set_script_runner(None);
        Self
    }

    pub(crate) fn cached(&self) -> usize {
        0
    }

    pub(crate) async fn eval(&self, _: &Caller, _: Stamp, _: Database, _: Eval) -> Result {
        absent()
    }

    pub(crate) async fn eval_each(&self, _: &Caller, _: Database, evals: &[Eval]) -> Vec<Result> {
        vec![absent(); evals.len()]
    }

    pub(crate) async fn exec(
        &self,
        _: &Caller,
        _: Stamp,
        _: Vec<Condition>,
        _: Vec<(Database, Item)>,
    ) -> Result {
        absent()
    }

    pub(crate) async fn manage(&self, _: &Caller, _: Vec<Bytes>) -> Result {
        absent()
    }
}

fn absent() -> Result {
    Ok(Reply::error("this server runs no scripts, because it was built without the cargo feature `scripts`"))
}
