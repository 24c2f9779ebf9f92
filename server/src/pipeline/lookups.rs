//! Permissions for requests that identify their object by an id, such as a job. The service finds
//! the object's name in this server's state, and a permission for that name is enough.

use quorate_cluster::node::ReadLevel;
use quorate_cluster::stages::{self, Stage};
use quorate_machine::access::Level;
use quorate_machine::delta::Command;
use quorate_machine::panics::CallError;
use quorate_machine::{ErasedService, Reader};
use quorate_service::{Lookup, Names, Service as _};
use quorate_services::keyspace::Store;
use quorate_services::redis::Redis;

use super::{Pipeline, RequestError, deadline, failed};
use crate::access::User;
use crate::panics::{Panicked, contain};

/// Checks the permissions for the commands of one request.
pub(super) struct PermissionCheck<'a> {
    pipeline: &'a Pipeline,
    user: &'a User,
    /// Whether this server has applied everything from before the request.
    has_caught_up: bool,
}

impl<'a> PermissionCheck<'a> {
    pub(super) fn new(pipeline: &'a Pipeline, user: &'a User) -> Self {
        Self { pipeline, user, has_caught_up: false }
    }

    /// Checks the permission for a command.
    ///
    /// # Errors
    /// If the user lacks it. The error does not show the name behind an id.
    pub(super) async fn check(&mut self, command: &Command) -> Result<(), RequestError> {
        let registry = self.pipeline.node().state().registry();
        let check = || self.user.check_command(registry, command);
        let Err(missing) = contain("the permission check of a command", &command.service, check)? else {
            // The Redis port logs no reads, and HTTP must not let a reader log them either.
            if command.service == Store::NAME {
                self.user.check(Redis::NAME, Names::Any, Level::Write)?;
            }
            return Ok(());
        };
        let may = |names: Names<'_>| self.user.check(&command.service, names, Level::Write).is_ok();
        let Some(service) = registry.get(&command.service).filter(|_| may(Names::Any)) else {
            return Err(missing.into());
        };
        let mut found = self.look_up(&**service, command)?;
        if found == Some(Lookup::Unissued) && !self.has_caught_up {
            // Another server may have handed out the id a moment ago. Boxed, because it is rare.
            Box::pin(catch_up(self.pipeline)).await?;
            self.has_caught_up = true;
            found = self.look_up(&**service, command)?;
        }
        match found {
            Some(Lookup::Name(name)) if may(Names::Prefix(&name)) => Ok(()),
            Some(Lookup::Gone) => Ok(()),
            _ => Err(missing.into()),
        }
    }

    fn look_up(
        &self,
        service: &dyn ErasedService,
        command: &Command,
    ) -> Result<Option<Lookup>, RequestError> {
        let found = self.pipeline.read_state(|reader| {
            Ok(reader.look_up(service, |view, context| service.command_lookup(view, context, &command.body)))
        })?;
        found.map_err(|error| match error {
            CallError::Failed(cause) => {
                Panicked::log("the permission check of a command", service.name(), &cause).into()
            }
            CallError::Damage(damage) => failed(self.pipeline.node(), damage),
        })
    }
}

/// Whether the user may read the object that a query identifies by its id. `reader` must also answer
/// the query.
pub(crate) fn may_query(
    reader: &Reader<'_>,
    user: &User,
    service: &dyn ErasedService,
    name: &str,
    params: &str,
) -> Result<bool, CallError> {
    let found = reader.look_up(service, |view, context| service.query_lookup(view, context, name, params))?;
    let names = match &found {
        Some(Lookup::Name(name)) => Names::Prefix(name),
        Some(_) => Names::Any,
        None => return Ok(false),
    };
    Ok(user.check(service.name(), names, Level::Read).is_ok())
}

/// Waits until this server has applied everything that is committed. Unlike a query, this also works
/// on a follower in passive mode.
pub(crate) async fn catch_up(pipeline: &Pipeline) -> Result<(), RequestError> {
    pipeline.primary().await?;
    stages::end(Stage::Prepare);
    let reached = pipeline.node().read_point(ReadLevel::Linearizable, deadline()).await;
    reached.map(drop).map_err(|error| RequestError::from(error).not_applied())
}
