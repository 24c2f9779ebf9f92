//! Executes the requests of managers and operators: launch, hold and stop.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_policy::detect::supervisor::Launch;
use tokio::time::timeout;

use super::http::Request;
use super::{Lfd, held};
use crate::host::Launcher;

/// Maximum time to record on disk whether the server is held down. While the detector waits for the
/// disk, it sends no heartbeats.
const RECORD_LIMIT: Duration = Duration::from_secs(1);
/// The answer to an operator who asks a detector with `--adopt-only` to control its server.
const ONLY_ADOPTS: &str = "this detector does not start or stop its server (--adopt-only); use the service \
                           manager, for example `systemctl stop quorate` or `systemctl start quorate`";

impl<L: Launcher> Lfd<L> {
    pub(super) async fn execute(&mut self, request: Request) -> Result<&'static str, String> {
        let by_manager = matches!(request, Request::Launch(Some(_)));
        if self.args.adopt_only {
            // The manager's request is no mistake: it sends one for every dead server.
            return if by_manager { Ok("nothing to do") } else { Err(ONLY_ADOPTS.to_owned()) };
        }
        let answer = match request {
            Request::Launch(after) => match self.supervisor.launch(after, Instant::now()) {
                Ok(Launch::Soon) => Ok("launching"),
                Ok(Launch::Already) if self.stop.is_some() && !by_manager => Ok("launching"),
                Ok(Launch::Already) => Ok("nothing to do"),
                Err(refused) => Err(refused.to_string()),
            },
            Request::Hold => {
                self.supervisor.hold();
                Ok("held")
            }
            Request::Stop => {
                self.supervisor.hold();
                self.begin_stop().map_err(|error| error.to_string())
            }
        };
        // Managers neither hold nor release a server.
        if !by_manager && let Err(error) = self.record_hold().await {
            tracing::warn!(
                %error,
                server = self.args.server,
                held = self.supervisor.held(),
                dir = %self.launcher.dir().display(),
                "cannot record whether the server is held down; repeat the request if this detector restarts"
            );
        }
        answer
    }

    /// Records on disk whether the server is held down, for the next detector.
    async fn record_hold(&self) -> io::Result<()> {
        let (fs, dir, held) =
            (Arc::clone(&self.medium.fs), self.launcher.dir().to_owned(), self.supervisor.held());
        timeout(RECORD_LIMIT, self.medium.blocking.run(move || held::write(&*fs, &dir, held))).await??
    }
}
