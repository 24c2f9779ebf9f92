//! The commands of one member. Before cluster version 5, they become those of a member with one job.

use std::sync::OnceLock;

use quorate_api::problem::code;
use quorate_services::jobs::{self, Claim, JobDetails, JobStatus, Jobs, Phase, Standing, State};
use quorate_services::queues::{self, Fail, Postpone, Queues, Renew, Take};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{Client, Error, ReadLevel, Refused, Result};

#[derive(Debug)]
pub(super) struct Link {
    pub(super) client: Client,
    pub(super) queue: String,
    pub(super) member: u64,
    /// Whether the cluster has `take` and `renew`. The first answer decides for the whole membership.
    has_take: OnceLock<bool>,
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
    /// True for a job that was claimed before cluster version 4.
    #[serde(skip)]
    pub(super) lacks_fence: bool,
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
    pub(super) fn new(client: Client, queue: String, member: u64) -> Self {
        Self { client, queue, member, has_take: OnceLock::new() }
    }

    /// Whether the member can hold only one job.
    pub(super) fn is_single(&self) -> bool {
        self.has_take.get() == Some(&false)
    }

    /// A client for commands that keep the lease.
    fn urgent(&self) -> Client {
        Client { is_urgent: true, ..self.client.clone() }
    }

    /// Sends a command of the service `queues`. Returns `None` if the cluster does not have it.
    async fn send<T: DeserializeOwned>(
        &self,
        client: &Client,
        command: &queues::Command,
    ) -> Result<Option<T>> {
        if self.is_single() {
            return Ok(None);
        }
        match client.service::<Queues>().call(command).await {
            Ok(reply) => {
                self.has_take.get_or_init(|| true);
                Ok(Some(reply.data))
            }
            Err(error) if is_unknown_command(&error) && !self.has_take.get_or_init(|| false) => Ok(None),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn take(&self, after: u64, count: u32) -> Result<Taken> {
        let take = queues::Command::Take(Take::new(&self.queue, self.member, after, count));
        let Some(mut taken) = self.send::<Taken>(&self.urgent(), &take).await? else {
            return self.claim().await;
        };
        for job in &mut taken.jobs {
            job.details = taken.details.iter().find(|it| it.id == job.claim.id).copied().unwrap_or_default();
        }
        Ok(taken)
    }

    /// Returns the member's job again if it has one.
    async fn claim(&self) -> Result<Taken> {
        #[derive(Deserialize)]
        struct Claimed {
            job: Option<Claim>,
            standing: Standing,
            revision: u64,
        }
        let claim = jobs::Command::Claim { member: self.member };
        let Claimed { job, standing, revision } = self.client.service::<Jobs>().call(&claim).await?.data;
        let has_more = job.is_some();
        let job = match job {
            Some(claim) => self.with_details(claim).await?,
            None => None,
        };
        Ok(Taken { jobs: Vec::from_iter(job), after: 0, has_more, standing, revision, details: Vec::new() })
    }

    /// Reads what the reply to a claim cannot carry. Returns `None` if the job is no longer this member's.
    async fn with_details(&self, claim: Claim) -> Result<Option<TakenJob>> {
        let id = claim.id.to_string();
        match self.client.query::<JobStatus>("jobs", "status", &[("id", &id)], ReadLevel::Linearizable).await
        {
            Ok(status) => {
                let JobStatus { job, fence, details, .. } = status.data;
                let details = details.unwrap_or_default();
                let is_held = job.state == State::Running && job.token == claim.token;
                Ok(is_held.then_some(TakenJob {
                    claim,
                    progress: job.progress,
                    lacks_fence: !fence,
                    details,
                }))
            }
            Err(error) if error.is_refusal("unknown_job") => Ok(None),
            // An embedded server may forbid the query. The worker would then wait for ever.
            Err(error)
                if error.refused().is_some()
                    && !matches!(error.code(), Some(code::WRONG_CLUSTER | code::UNAUTHENTICATED)) =>
            {
                tracing::warn!(%error, job = claim.id, "cannot read the job's status, starting without it");
                Ok(Some(TakenJob {
                    claim,
                    progress: String::new(),
                    lacks_fence: true,
                    details: JobDetails::default(),
                }))
            }
            Err(error) => Err(error),
        }
    }

    /// With `is_leaving`, it also works after the client has lost its fences.
    pub(super) async fn renew(&self, renew: Renew, is_leaving: bool) -> Result<Renewed> {
        let client = if is_leaving { self.urgent().unfenced() } else { self.urgent() };
        if let Some(renewed) = self.send(&client, &queues::Command::Renew(renew.clone())).await? {
            return Ok(renewed);
        }
        let Renew { mut running, mut progress, .. } = renew;
        let token = running.first().copied().unwrap_or(0);
        let standing =
            self.heartbeat(&client, token, progress.pop().map(|it| it.text).unwrap_or_default()).await?;
        running.retain(|token| *token != standing.token);
        Ok(Renewed { lost: running, has_more: true, standing })
    }

    async fn heartbeat(&self, client: &Client, token: u64, progress: String) -> Result<Standing> {
        let heartbeat = jobs::Command::Heartbeat { member: self.member, token, progress };
        Ok(client.service::<Jobs>().call(&heartbeat).await?.data)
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
        if let Some(Reported { state }) =
            self.send(&self.client, &queues::Command::Fail(fail.clone())).await?
        {
            return Ok(state);
        }
        let Fail { id, token, error, last, progress, .. } = fail;
        if !progress.is_empty() {
            self.heartbeat(&self.urgent(), token, progress).await?;
        }
        self.complete(&jobs::Command::Fail { id, token, error, last }).await
    }

    /// Returns `None` if the cluster lacks the command. It may have gained it since the member joined.
    pub(super) async fn postpone(&self, postpone: Postpone) -> Result<Option<State>> {
        let command = queues::Command::Postpone(postpone);
        match self.client.service::<Queues>().call::<Reported>(&command).await {
            Err(error) if is_unknown_command(&error) => Ok(None),
            reported => Ok(Some(reported?.state)),
        }
    }

    /// Returns all jobs to the queue.
    pub(super) async fn leave(&self) -> Result<()> {
        let leave = jobs::Command::Leave { member: self.member };
        self.client.unfenced().service::<Jobs>().call::<serde_json::Value>(&leave).await.map(drop)
    }
}

/// The hook of an embedded server may allow only the commands that it knows. At cluster version 1, the server
/// itself refuses.
fn is_unknown_command(error: &Error) -> bool {
    let is_by_server = |refused: &Refused| refused.code == code::REFUSED && !refused.is_by_service();
    error.is_too_new()
        || error
            .refused()
            .is_some_and(|refused| refused.problem.get("hook").is_some() || is_by_server(refused))
}

/// Whether a retry cannot help.
pub(super) fn is_final(error: &Error) -> bool {
    error.is_lasting() || error.refused().is_some_and(|refused| refused.is_by_service())
}
