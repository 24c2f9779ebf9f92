//! The requests of `quorate export` and `quorate import`.

use std::time::Duration;

use quorate_api::{headers, paths};
use quorate_services::records::{Import, Imported};
use tokio::time::{Instant, sleep};

use crate::error::History;
use crate::problem::Verdict;
use crate::request::{Repeat, Request};
use crate::transport::Attempt;
use crate::{Client, Error, Refused, Reply, Result, decode, encode, servers};

/// The pause before an export asks the next server.
const PAUSE: Duration = Duration::from_millis(200);
/// The time that a busy cluster may need for the keys of one request. An earlier retry would find the
/// keys of the first attempt, and miscount them.
const IMPORT_EFFORT: Duration = Duration::from_secs(20);

impl Client {
    /// Begins an export of the keys with this prefix. The body of the response has its lines.
    #[doc(hidden)]
    pub async fn export(&self, prefix: &str) -> Result<reqwest::Response> {
        // This finds a server, and explains the usual errors.
        self.applied_revision().await?;
        let (transport, deadline) = (&self.inner.transport, self.deadline());
        let request = Request::get(paths::cluster::EXPORT, vec![("prefix", prefix.to_owned())]);
        let (mut route, mut history) = (transport.servers.route(), History::default());
        loop {
            let server = servers::name(route.current());
            let opened = transport.open_stream_of(
                headers::JSON_LINES,
                &request,
                route.current(),
                None,
                history.attempts(),
            );
            match opened.await {
                Ok(response) => return Ok(response),
                Err(Attempt::Verdict(status, Verdict::Final(received) | Verdict::SessionLost(received))) => {
                    return Err(Error::Refused(Box::new(Refused::by(&server, status, *received))));
                }
                Err(Attempt::Verdict(_, Verdict::Retry { problem, .. })) => {
                    history.add(&server, problem.detail, None)
                }
                Err(Attempt::Broken { cause, .. } | Attempt::NotHttp(cause) | Attempt::Distrusted(cause)) => {
                    history.add(&server, cause, None);
                }
                Err(Attempt::WrongCluster { cluster, .. }) => history.add_foreign(&server, &cluster),
                Err(Attempt::Reply(_)) => {
                    history.add(&server, "its answer is not an export".to_owned(), None)
                }
            }
            if Instant::now() + PAUSE >= deadline {
                return Err(history.fail_query("no server has begun the export in time".to_owned()));
            }
            route.next();
            sleep(PAUSE).await;
        }
    }

    /// Writes the keys of an import. A second attempt does no harm, but may count a key as kept.
    #[doc(hidden)]
    pub async fn import(&self, import: &Import) -> Result<Reply<Imported>> {
        let request = Request::post(paths::IMPORT, encode(import)?, Repeat::Harmless);
        let request = Request { effort: IMPORT_EFFORT, ..request };
        decode(self.call(&request, self.deadline() + IMPORT_EFFORT).await?, !import.dry_run)
    }
}
