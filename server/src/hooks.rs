//! Hooks: callbacks that a server runs before each command and after its reply.

mod keys;
mod keyspace;
mod legacy;

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use quorate_machine::Registry;
use quorate_machine::delta::{Command, DeltaResult};
use quorate_service::{Refusal, Service as _};
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::kv::Kv;
use quorate_services::redis::Redis;
use serde_json::Value;

use crate::panics::{Panicked, contain};

/// A command that a client sent to this server.
#[derive(Debug, Clone, PartialEq)]
pub struct Call {
    /// The id of the client's session; 0 without a session.
    pub session: u64,
    /// The number of the command in its session; 0 without a session.
    pub sequence: u64,
    /// The name of the service, such as `counter`.
    pub service: String,
    /// The name of the command, such as `add`.
    pub command: String,
    /// The fields of the command as a JSON object; null if it has none.
    pub fields: Value,
}

impl Call {
    /// Decodes a command. Returns `None` if this build does not know it.
    pub(crate) fn decode(registry: &Registry, command: &Command) -> Option<Self> {
        Self::of_json(command, registry.get(&command.service)?.command_to_json(&command.body).ok()?)
    }

    /// `json` describes the command: `{"add":{…}}`, or `"reset"` if it has no fields.
    fn of_json(command: &Command, json: Value) -> Option<Self> {
        let (name, fields) = match json {
            Value::Object(fields) => fields.into_iter().next().unwrap_or_default(),
            Value::String(name) => (name, Value::Null),
            _ => return None,
        };
        Some(Self {
            session: command.session,
            sequence: command.sequence,
            service: command.service.to_string(),
            command: name,
            fields,
        })
    }

    /// The call under the service's name that hooks know.
    fn as_shown(&self) -> Cow<'_, Self> {
        let service = match self.service.as_str() {
            Store::NAME => Redis::NAME,
            Kv::NAME => Keys::NAME,
            _ => return Cow::Borrowed(self),
        };
        Cow::Owned(Self { service: service.to_owned(), ..self.clone() })
    }
}

/// Callbacks of one server for the commands that clients send to it. Both methods are optional.
/// They must return quickly, because they block the server's thread.
///
/// A refusal by a hook is not replicated: it is neither in the log nor in the session. So another
/// server with other hooks may accept the same command, and a retry calls the hook again. If an
/// earlier attempt of the command may have been applied, the client therefore reports an unknown
/// outcome.
///
/// If `before_call` panics, the command fails with the status 500 and the code `panicked`. If
/// `after_reply` panics, the client still gets its reply.
pub trait Hooks: Debug + Send + Sync {
    /// Runs before a command is proposed, also for each retry.
    ///
    /// # Errors
    /// Return a refusal to reject the command. The client gets it, and nothing is applied. In a
    /// batch, one refusal rejects the whole batch, unless each command has its own sequence: then
    /// it only rejects its own command.
    fn before_call(&self, _: &Call) -> Result<(), Refusal> {
        Ok(())
    }

    /// Runs after the service has replied to a command or refused it. If a command of an atomic batch is
    /// refused, the others get the refusal `aborted`.
    fn after_reply(&self, _: &Call, _: &Result<Value, Refusal>) {}
}

/// Why a command has not passed [`Hooks::before_call`].
#[derive(Debug)]
pub(crate) enum Veto {
    Refused(Refusal),
    Panicked(Panicked),
}

/// The hooks of a server, if it has any.
#[derive(Debug, Clone, Default)]
pub(crate) struct Hooked(pub(crate) Option<Arc<dyn Hooks>>);

impl Hooked {
    /// Runs [`Hooks::before_call`] for a command. Returns the call, for [`Hooked::after`].
    pub(crate) fn before(&self, registry: &Registry, command: &Command) -> Result<Option<Call>, Veto> {
        let Some(hooks) = &self.0 else { return Ok(None) };
        let run = || Self::run_before(&**hooks, registry, command);
        contain("the hook before a command", &command.service, run)
            .map_err(Veto::Panicked)?
            .map_err(Veto::Refused)
    }

    /// Runs [`Hooks::after_reply`] for a command.
    pub(crate) fn after(&self, registry: &Registry, call: Option<&Call>, result: &DeltaResult) {
        let (Some(hooks), Some(call)) = (&self.0, call) else { return };
        let run = || Self::run_after(&**hooks, registry, call, result);
        // The command has been applied, so its reply stands.
        let _ = contain("the hook after a command", &call.service, run);
    }

    fn run_before(
        hooks: &dyn Hooks,
        registry: &Registry,
        command: &Command,
    ) -> Result<Option<Call>, Refusal> {
        let call = match &*command.service {
            Store::NAME => keyspace::command(&command.body).and_then(|json| Call::of_json(command, json)),
            Kv::NAME => keys::of_kv(&command.body)?.and_then(|json| Call::of_json(command, json)),
            Keys::NAME => Call::decode(registry, command).map(|mut call| {
                keys::name_both_kinds(&mut call.fields);
                call
            }),
            _ => Call::decode(registry, command),
        };
        let Some(call) = call else { return Ok(None) };
        let verdict = hooks.before_call(&call.as_shown());
        verdict.map(|()| Some(call))
    }

    fn run_after(hooks: &dyn Hooks, registry: &Registry, call: &Call, result: &DeltaResult) {
        let mut reply = match result {
            DeltaResult::Reply(reply) if call.service == Store::NAME => {
                let Some(reply) = keyspace::reply(&call.command, &call.fields, reply) else { return };
                reply
            }
            DeltaResult::Reply(reply) => {
                let mut json = Vec::new();
                let readable =
                    registry.get(&call.service).map(|service| service.reply_to_json(reply, &mut json));
                match readable {
                    Some(Ok(())) => Ok(serde_json::from_slice(&json).unwrap_or_default()),
                    _ => return,
                }
            }
            DeltaResult::Refused(refusal) => Err(Refusal::clone(refusal)),
            // The service did not see the command: its session refused it.
            _ => return,
        };
        if let (Ok(reply), Kv::NAME) = (&mut reply, call.service.as_str()) {
            keys::add_branch(&call.fields, reply);
        }
        hooks.after_reply(&call.as_shown(), &reply);
    }
}
