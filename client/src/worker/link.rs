//! The commands of one member of a queue.

use quorate_services::jobs::{self, Claim, JobDetails, Jobs, Phase, Standing, State};
use quorate_services::queues::{self, Fail, Postpone, Queues, Renew, Take};
use serde::Deserialize;

use crate::{Client, Error, Refused, Result};

#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: Client,
    pub(super) queue: String,
    pub(super) member: u64,
}

/// The reply to `take`.
#[derive(Deserialize)]
pub(super) struct Taken {
    pub(super) jobs: Vec<TakenJob>,
    pub(super) after: u64,
    pub(super) has_more: bool,
    pub(super) standing: Standing,
    pub(super) revision: u64,
    #[serde(default)]
    details: Vec<JobDetails>,
}

#[derive(Deserialize)]
pub(super) struct TakenJob {
    #[serde(flatten)]
    pub(super) claim: Claim,
    pub(super) progress: String,
    #[serde(skip)]
    pub(super) details: JobDetails,
}

/// The reply to `renew`.
#[derive(Deserialize)]
pub(super) struct Renewed {
    pub(super) lost: Vec<u64>,
    pub(super) has_more: bool,
    pub(super) standing: Standing,
}

/// The reply to the report of an outcome.
#[derive(Deserialize)]
struct Reported {
    state: State,
}

impl Link {
    /// A client for commands that keep the lease.
    fn urgent(&self) -> Client {
        Client { is_urgent: true, ..self.client.clone() }
    }

    pub(super) async fn take(&self, after: u64, count: u32) -> Result<Taken> {
        let take = queues::Command::Take(Take::new(&self.queue, self.member, after, count));
        let mut taken: Taken = self.urgent().service::<Queues>().call(&take).await?.data;
        for job in &mut taken.jobs {
            job.details = taken.details.iter().find(|it| it.id == job.claim.id).copied().unwrap_or_default();
        }
        Ok(taken)
    }

    /// With `is_leaving`, it also works after the client has lost its fences.
    pub(super) async fn renew(&self, renew: Renew, is_leaving: bool) -> Result<Renewed> {
        let client = if is_leaving { self.urgent().unfenced() } else { self.urgent() };
        Ok(client.service::<Queues>().call(&queues::Command::Renew(renew)).await?.data)
    }

    /// `token` is that of any job that the worker has, or 0.
    pub(super) async fn acknowledge(&self, (epoch, phase): (u64, Phase), token: u64) -> Result<Standing> {
        let acknowledge = jobs::Command::Acknowledge { member: self.member, epoch, phase, token };
        Ok(self.urgent().service::<Jobs>().call(&acknowledge).await?.data)
    }

    pub(super) async fn complete(&self, complete: &jobs::Command) -> Result<State> {
        Ok(self.client.service::<Jobs>().call::<Reported>(complete).await?.state)
    }

    pub(super) async fn fail(&self, fail: Fail) -> Result<State> {
        self.report(&queues::Command::Fail(fail)).await
    }

    pub(super) async fn postpone(&self, postpone: Postpone) -> Result<State> {
        self.report(&queues::Command::Postpone(postpone)).await
    }

    async fn report(&self, command: &queues::Command) -> Result<State> {
        Ok(self.client.service::<Queues>().call::<Reported>(command).await?.state)
    }

    /// Returns all jobs to the queue.
    pub(super) async fn leave(&self) -> Result<()> {
        let leave = jobs::Command::Leave { member: self.member };
        self.client.unfenced().service::<Jobs>().call::<serde_json::Value>(&leave).await.map(drop)
    }
}

/// Whether a retry cannot help.
pub(super) fn is_final(error: &Error) -> bool {
    // A server that lacks the command, or whose hook refuses it, will do so again.
    let is_lasting = |refused: &Refused| {
        refused.is_by_service()
            || refused.problem.get("hook").is_some()
            || matches!(refused.status, 400 | 404)
    };
    error.is_lasting() || error.refused().is_some_and(is_lasting) && !error.finds_no_server()
}
