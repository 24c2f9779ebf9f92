//! The keys of the Redis port: any bytes, in 16 databases, with expiry and transactions.
//!
//! A server with a Redis port registers [`Store`] together with [`Keys`](crate::keys::Keys), whose ticks
//! remove the expired keys. The other items of this module are internal to Quorate.
//!
//! - The crate `quorate-redis` says what a command does. This service runs it on the tables.
//! - In database 0, a key with a valid name is a counter or a register, and emits their events. Other keys
//!   emit none.
//! - A command needs the permissions of the service `redis`, by the prefix of its keys.
//! - A command that is refused has changed nothing.

mod command;
mod condition;
mod flush;
mod meter;
mod needs;
mod reading;
mod run;
mod transaction;
mod writing;

use quorate_service::{Context, Need, QueryContext, Refusal, Schemas, Service, Tables, View};
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use self::command::{Applied, Command, Effect};
#[doc(hidden)]
pub use self::condition::{Condition, Digest, Ends, digest};
#[doc(hidden)]
pub use self::flush::Flush;
#[doc(hidden)]
pub use self::needs::{call_needs, names};
#[doc(hidden)]
pub use self::reading::{Reading, read, read_all, watch};
#[doc(hidden)]
pub use self::run::CONFLICT;
#[doc(hidden)]
pub use self::transaction::{MAX_OPERATIONS, Stamped};
use crate::strings;
#[doc(hidden)]
pub use crate::strings::{Size, key_class, key_tables};

/// The service `quorate-keyspace`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Store;

/// The service has no queries: the Redis port reads its tables.
#[doc(hidden)]
#[derive(Debug, Serialize, Deserialize)]
pub enum Query {}

impl Service for Store {
    const NAME: &'static str = strings::OWNER;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = true;
    const LIMITS_LISTS: bool = true;
    type Command = Command;
    type Reply = Applied;
    type Query = Query;
    type Answer = ();

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Applied, Refusal> {
        run::command(tables, context, command)
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, query: Query) -> Result<(), Refusal> {
        match query {}
    }

    fn api_schemas() -> Schemas {
        let mut schemas = Schemas::new();
        schemas.internal = true;
        schemas
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusal_text(key)
    }

    fn frees_space(&self, command: &Command) -> bool {
        command.adds_no_data()
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        command.only_expires()
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        needs::of_command(command, need);
    }

    fn identity<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        command::identity(body)
    }

    fn is_transient(&self, refusal: &Refusal) -> bool {
        refusal.code == CONFLICT
    }
}

fn refusal_text(key: &str) -> Option<&'static str> {
    Some(match key {
        CONFLICT => {
            "a key has changed since the script read it, so nothing was changed. Run the script again"
        }
        "bad_effect" => {
            "a script may write keys of up to {key} bytes and values of up to {value} bytes, in the databases \
             below {databases}"
        }
        "too_large.operations" => {
            "the transaction has {conditions} conditions and {operations} operations, and may have {max} of \
             each; split it"
        }
        "too_large.reply" => {
            "the reply would have more than {max} bytes, so nothing was changed. Read fewer values at once"
        }
        "too_large.work" => {
            "the command or transaction reads or writes too much, so nothing was changed. Use fewer keys at \
             once, and send FLUSHDB and FLUSHALL by themselves"
        }
        _ => return None,
    })
}
