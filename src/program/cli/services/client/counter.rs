//! `quorate client add`, `minus` and the other commands on counters, for the command line and the console.
//! [`Single`] also leads to those on registers, and to transactions.

use std::time::Duration;

use clap::Subcommand;
use quorate_client::{Client, Error};
use quorate_services::keys::{Expiry, Key, Kind, Operation};

use super::keys::{self, AmountArgs, ExpiryFlags};
use super::operands::Operands;
use super::register::RegisterArgs;
use super::transaction::{self, TransactionArgs};
use super::{list, other_kind};
use crate::cli::connection::common::{Defaults, Uses};
use crate::cli::text::list::KeyListArgs;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::config;

const ADD_HELP: &str = "\
Examples:
  quorate client add 5
  quorate client add hits -5
  quorate client add logins/ada 1 --max 100 --ttl 1m

--ttl and --lease apply only if the counter has no expiry yet.";
const MINUS_HELP: &str = "\
Examples:
  quorate client minus hits 3
  quorate client minus seats 1 --min 0

--ttl and --lease apply only if the counter has no expiry yet.";

/// A command that gets a single reply.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub(crate) enum Single {
    /// Add a number to a counter
    #[command(after_help = ADD_HELP)]
    Add(AmountArgs),
    /// Subtract a number from a counter
    #[command(after_help = MINUS_HELP)]
    Minus(AmountArgs),
    /// Print the value of a counter
    #[command(after_help = "Example:\n  quorate client get hits")]
    Get(Operands<0>),
    /// Set a counter to a value, and replace its expiry
    #[command(after_help = "Example:\n  quorate client set hits 100")]
    Set {
        #[command(flatten)]
        operands: Operands<1>,
        #[command(flatten)]
        expiry: ExpiryFlags,
    },
    /// Set a counter only if it has the expected value
    #[command(after_help = "Example:\n  quorate client cas hits 100 101")]
    Cas(Operands<2>),
    /// Delete a counter
    #[command(after_help = "Example:\n  quorate client delete hits")]
    Delete(Operands<0>),
    /// Print the time until a counter expires, or `none`
    #[command(after_help = "Example:\n  quorate client ttl hits")]
    Ttl(Operands<0>),
    /// Let a counter expire after a time
    #[command(after_help = "Example:\n  quorate client expire hits 30s", allow_missing_positional = true)]
    Expire {
        /// Name of the counter, the same as --counter [default: default]
        #[arg(value_parser = config::name)]
        name: Option<String>,
        /// Time to live, such as 30s
        #[arg(value_parser = keys::ttl)]
        time: Duration,
    },
    /// Remove the expiry of a counter
    #[command(after_help = "Example:\n  quorate client persist hits")]
    Persist(Operands<0>),
    /// Read and change several counters and registers: all or nothing
    #[command(after_help = transaction::HELP)]
    Transaction(TransactionArgs),
    /// Read and change string keys, which the API calls registers
    #[command(after_help = "Example:\n  quorate client register set hello --name greeting")]
    Register(RegisterArgs),
    /// List counters and their values
    #[command(after_help = "Example:\n  quorate client list --prefix page/")]
    List(KeyListArgs),
}

impl Single {
    /// Returns the common flags that have an effect on this command.
    pub(crate) fn uses(&self) -> Uses {
        let counter = !matches!(self, Self::Transaction(_) | Self::Register(_) | Self::List(_));
        Uses { counter, read: !self.changes(), fence: self.changes() }
    }

    /// Returns the name of the counter, if it is given as an operand.
    pub(crate) fn counter(&self) -> Option<&str> {
        match self {
            Self::Get(Operands { name, .. })
            | Self::Delete(Operands { name, .. })
            | Self::Add(AmountArgs { operands: Operands { name, .. }, .. })
            | Self::Minus(AmountArgs { operands: Operands { name, .. }, .. })
            | Self::Set { operands: Operands { name, .. }, .. }
            | Self::Ttl(Operands { name, .. })
            | Self::Expire { name, .. }
            | Self::Persist(Operands { name, .. })
            | Self::Cas(Operands { name, .. }) => name.as_deref(),
            Self::Transaction(_) | Self::Register(_) | Self::List(_) => None,
        }
    }

    pub(crate) fn changes(&self) -> bool {
        match self {
            Self::Add(_) | Self::Minus(_) | Self::Set { .. } | Self::Cas(_) | Self::Delete(_) => true,
            Self::Expire { .. } | Self::Persist(_) | Self::Transaction(_) => true,
            Self::Get(_) | Self::Ttl(_) | Self::List(_) => false,
            Self::Register(register) => register.changes(),
        }
    }

    fn as_list(&self) -> Option<(Kind, &KeyListArgs)> {
        match self {
            Self::List(list) => Some((Kind::Counter, list)),
            Self::Register(register) => Some((Kind::Register, register.as_list()?)),
            _ => None,
        }
    }

    /// Returns a hint that names the command to use after an error. It may be empty.
    fn hint_after(&self, error: &Error) -> &'static str {
        match self {
            Self::Register(register) => register.hint_after(error),
            Self::Expire { .. } | Self::Persist(_) if error.is_refusal("not_found") => {
                ". For a register, use `register expire` or `register persist`"
            }
            _ => "",
        }
    }
}

/// Runs a command and prints its result.
pub(crate) async fn print_single(
    client: &Client,
    single: &Single,
    defaults: &Defaults,
    json: bool,
) -> Result<Exit, CliError> {
    if let Some((kind, arguments)) = single.as_list() {
        return list::print(client, kind, arguments, defaults.level, json).await;
    }
    let output = Output::new(json);
    match perform(&defaults.fenced(client), single, defaults).await {
        Ok(printed) => {
            let shown = output.reply(&printed);
            // After exit code 1, a script might repeat the command.
            shown.map_err(|error| if single.changes() { CliError::unseen(&error) } else { error.into() })?;
            if let Single::Transaction(transaction) = single {
                transaction.check_ran(&printed.body)?;
            }
        }
        Err(error) => {
            output.refusal(&error)?;
            let hint = single.hint_after(&error);
            let error = CliError::from(error);
            return Err(CliError { message: error.message + hint, ..error });
        }
    }
    Ok(Exit::Done)
}

async fn perform(client: &Client, single: &Single, defaults: &Defaults) -> Result<Printed, Error> {
    let name = &defaults.counter;
    let (counter, key) = (client.counter(name), Key::counter(name));
    let reply = match single {
        Single::Add(add) if add.is_plain() => counter.add(add.amount().amount).await?,
        Single::Add(add) => return keys::change_counter(client, Operation::add(name, add.amount())).await,
        Single::Minus(minus) if minus.is_plain() => counter.minus(minus.amount().amount).await?,
        Single::Minus(minus) => {
            return keys::change_counter(client, Operation::minus(name, minus.amount())).await;
        }
        Single::Set { operands: Operands { numbers: [value], .. }, expiry } => match expiry.given() {
            None => counter.set(*value).await?,
            Some(expiry) => return keys::change_counter(client, Operation::set(key, *value, expiry)).await,
        },
        Single::Cas(Operands { numbers: [old, new], .. }) => counter.compare_and_set(*old, *new).await?,
        Single::Delete(_) => {
            let reply = counter.delete().await?;
            let note = if reply.previous == 0 {
                other_kind::after_delete(client, &Key::register(name), defaults.level).await
            } else {
                None
            };
            return Ok(Printed { note, ..Printed::new(reply.value.to_string(), reply.body) });
        }
        Single::Ttl(_) => return keys::read_ttl(client, &key, defaults.level).await,
        Single::Expire { time, .. } => {
            return keys::change_ttl(client, Operation::expire(key, Expiry::ttl(*time))).await;
        }
        Single::Persist(_) => return keys::change_ttl(client, Operation::persist(key)).await,
        Single::Transaction(transaction) => return transaction.perform(client).await,
        Single::Get(_) => {
            let reply = counter.get(defaults.level).await?;
            return Ok(Printed::new(reply.value.to_string(), reply.body));
        }
        Single::List(_) => unreachable!("`print_single` prints lists"),
        Single::Register(register) => return register.perform(client, defaults).await,
    };
    Ok(Printed::new(reply.value.to_string(), reply.body))
}
