//! Commands on counters and registers, for the command line and the console.

use clap::Subcommand;
use quorate_client::{Client, Error};

use super::common::{Defaults, Uses};
use super::list::{ListArgs, more_after};
use super::operands::Operands;
use super::output::{CliError, Exit, Output, Printed};
use super::register::RegisterArgs;
use super::terminal::cell;

/// A command that gets a single reply.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub(crate) enum Single {
    /// Add a number to a counter
    #[command(after_help = "Examples:\n  quorate client add 5\n  quorate client add hits -5")]
    Add(Operands<1>),
    /// Subtract a number from a counter
    #[command(after_help = "Example:\n  quorate client minus hits 3")]
    Minus(Operands<1>),
    /// Print the value of a counter
    #[command(after_help = "Example:\n  quorate client get hits")]
    Get(Operands<0>),
    /// Set a counter to a value
    #[command(after_help = "Example:\n  quorate client set hits 100")]
    Set(Operands<1>),
    /// Set a counter only if it has the expected value
    #[command(after_help = "Example:\n  quorate client cas hits 100 101")]
    Cas(Operands<2>),
    /// Delete a counter
    #[command(after_help = "Example:\n  quorate client delete hits")]
    Delete(Operands<0>),
    /// Read and change registers
    #[command(after_help = "Example:\n  quorate client register set hello --name greeting")]
    Register(RegisterArgs),
    /// List counters and their values
    #[command(after_help = "Example:\n  quorate client list --prefix page/")]
    List(ListArgs),
}

impl Single {
    /// Returns the common flags that have an effect on this command.
    pub(crate) fn uses(&self) -> Uses {
        Uses { counter: !matches!(self, Self::Register(_) | Self::List(_)), read: !self.changes() }
    }

    /// Returns the name of the counter, if it is given as an operand.
    pub(crate) fn counter(&self) -> Option<&str> {
        match self {
            Self::Get(Operands { name, .. })
            | Self::Delete(Operands { name, .. })
            | Self::Add(Operands { name, .. })
            | Self::Minus(Operands { name, .. })
            | Self::Set(Operands { name, .. })
            | Self::Cas(Operands { name, .. }) => name.as_deref(),
            Self::Register(_) | Self::List(_) => None,
        }
    }

    pub(crate) fn changes(&self) -> bool {
        match self {
            Self::Add(_) | Self::Minus(_) | Self::Set(_) | Self::Cas(_) | Self::Delete(_) => true,
            Self::Get(_) | Self::List(_) => false,
            Self::Register(register) => register.changes(),
        }
    }
}

/// Runs a command and prints its result.
pub(crate) async fn print_single(
    client: &Client,
    single: &Single,
    defaults: &Defaults,
    output: Output,
) -> Result<Exit, CliError> {
    match perform(client, single, defaults).await {
        Ok(printed) => {
            let shown = output.reply(&printed);
            // After exit code 1, a script might repeat the command.
            shown.map_err(|error| if single.changes() { CliError::unseen(&error) } else { error.into() })?;
        }
        Err(error) => {
            output.refusal(&error)?;
            let hint = if let Single::Register(register) = single { register.hint_after(&error) } else { "" };
            let error = CliError::from(error);
            return Err(CliError { message: error.message + hint, ..error });
        }
    }
    Ok(Exit::Done)
}

async fn perform(client: &Client, single: &Single, defaults: &Defaults) -> Result<Printed, Error> {
    let counter = client.counter(&defaults.counter);
    let reply = match single {
        Single::Add(Operands { numbers: [amount], .. }) => counter.add(*amount).await?,
        Single::Minus(Operands { numbers: [amount], .. }) => counter.minus(*amount).await?,
        Single::Set(Operands { numbers: [value], .. }) => counter.set(*value).await?,
        Single::Cas(Operands { numbers: [old, new], .. }) => counter.compare_and_set(*old, *new).await?,
        Single::Delete(_) => counter.delete().await?,
        Single::Get(_) => {
            let reply = counter.get(defaults.level).await?;
            return Ok(Printed::new(reply.value.to_string(), reply.body));
        }
        Single::List(list) => {
            let reply = client.counters(&list.query(), defaults.level).await?;
            let rows: Vec<_> =
                reply.counters.iter().map(|row| format!("{}\t{}", cell(&row.name), row.value)).collect();
            let more = more_after(reply.next.as_deref());
            return Ok(Printed { note: more, ..Printed::new(rows.join("\n"), reply.body) });
        }
        Single::Register(register) => return register.perform(client, defaults).await,
    };
    Ok(Printed::new(reply.value.to_string(), reply.body))
}
