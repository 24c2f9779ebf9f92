//! The commands for the server, which change no keys and have one reply each.

use quorate_machine::SessionCommand;
use quorate_machine::access::CLUSTER;
use quorate_redis::Reply;
use quorate_service::{Level, Names};
use tokio::time::Instant;

use super::Connection;
use crate::redis::command::Command;
use crate::redis::{about, info, wait};

impl Connection<'_> {
    /// Answers such a command. All earlier requests have their outcomes.
    pub(super) async fn ask_server(&mut self, command: &Command<'_>) -> Reply {
        self.try_ask_server(command).await.unwrap_or_else(|error| error)
    }

    async fn try_ask_server(&mut self, command: &Command<'_>) -> Result<Reply, Reply> {
        let (port, caller, arguments) = (self.port, &self.caller, command.arguments());
        let mode = self.endpoint.mode;
        let user = port.pipeline.identify(caller).await?;
        Ok(match command.spec.name {
            "CLIENT" => {
                self.note_activity(Instant::now());
                self.client.answer(arguments, user.check(CLUSTER, Names::All, Level::Read).is_ok())?
            }
            "CLUSTER" => Reply::error("This instance has cluster support disabled"),
            "COMMAND" => about::command(mode, arguments),
            "CONFIG" => about::config(arguments, port.limits, port.max_memory()?),
            "FUNCTION" => about::function(arguments),
            "INFO" => info::info(port, self.endpoint, &user, arguments).await?,
            "QUORATE" => {
                let open = SessionCommand::Open { name: None, ttl_ms: None };
                let opened = match port.pipeline.read_point_in_time(caller).await {
                    Ok(_) => port.pipeline.run_session(caller, open).await,
                    Err(error) => Err(error),
                };
                Reply::Integer(self.note_outage(opened)?.session.cast_signed())
            }
            "ROLE" => info::role(port, mode)?,
            "SCRIPT" => {
                let result = port.scripts.manage(caller, command.owned_words()).await;
                self.note_outage(result)?
            }
            "SENTINEL" => port.sentinel.answer(mode, arguments).await,
            "WAIT" | "WAITAOF" => wait::wait(&port.pipeline, caller, arguments).await?,
            name => Reply::error(format!("{name} is not supported")),
        })
    }
}
