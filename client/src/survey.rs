//! Checks that the configured addresses belong to one cluster.
//!
//! Otherwise the first answer would choose the cluster, and two programs with the same list could each hold "the
//! same" lock. So before its first request, a client asks all addresses at once. Those that are down do not count.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::problem::{Outcome, Problem, code};
use tokio::time::{Instant, timeout_at};

use super::error::{Error, Refused};
use super::problem::Received;
use super::transport::Transport;
use super::{Client, Result, servers};

/// How long the first request waits for an address that hangs.
const SURVEY_LIMIT: Duration = Duration::from_millis(500);

/// No server has answered, so the next request asks again.
struct Unanswered;

/// Fails if the client's addresses belong to several clusters. Each request does this by itself.
///
/// # Errors
/// Refused with `wrong_cluster`.
pub async fn check_servers(client: &Client) -> Result<()> {
    client.inner.transport.check_servers(client.deadline()).await
}

impl Transport {
    /// Fails if the configured addresses belong to several clusters. It leaves a request half of its time.
    pub(crate) async fn check_servers(&self, deadline: Instant) -> Result<()> {
        if let Some(result) = self.survey.get() {
            return result.clone();
        }
        let now = Instant::now();
        let until = now + SURVEY_LIMIT.min(deadline.saturating_duration_since(now) / 2);
        let Some(me) = self.me.upgrade() else { return Ok(()) };
        // The task outlasts a request that is cancelled, or impatient callers would never pass a hung address.
        let survey =
            tokio::spawn(async move { me.survey.get_or_try_init(|| me.ask_all(until)).await.cloned() });
        match timeout_at(deadline, survey).await {
            Ok(Ok(Ok(result))) => result,
            // The request itself reports that no server answers.
            _ => Ok(()),
        }
    }

    async fn ask_all(&self, until: Instant) -> Result<Result<()>, Unanswered> {
        // An earlier survey without an answer has used up this request's time.
        if Instant::now() >= until {
            return Err(Unanswered);
        }
        let urls = self.servers.given();
        let answers = join_all(urls.iter().map(|url| timeout_at(until, self.cluster_at(url)))).await;
        if !self.has_answered() && !answers.iter().any(|answer| matches!(answer, Ok(Some(_)))) {
            return Err(Unanswered);
        }
        let mut found = Vec::new();
        for (url, answer) in urls.iter().zip(answers) {
            match answer {
                Ok(Some(cluster)) => found.push((servers::name(url), cluster)),
                Ok(None) => {}
                Err(_) => self.servers.avoid(url, true),
            }
        }
        let is_mixed = found.iter().any(|(_, cluster)| *cluster != found[0].1);
        Ok(if is_mixed { Err(mixed(&found)) } else { Ok(()) })
    }
}

/// The error for these addresses, each with its cluster.
fn mixed(found: &[(String, String)]) -> Error {
    let list =
        Vec::from_iter(found.iter().map(|(url, cluster)| format!("{url} belongs to cluster {cluster}")));
    let detail = format!(
        "the list of servers mixes clusters: {}. Nothing was sent. Correct the list, or choose one cluster by \
         its id (--cluster)",
        list.join("; ")
    );
    let outcome = Some(Outcome::NotApplied);
    let problem = Problem { code: code::WRONG_CLUSTER.into(), detail, outcome, ..Problem::default() };
    Error::Refused(Box::new(Refused::new(409, Received::of(problem))))
}
