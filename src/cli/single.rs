//! Commands on counters and registers, for the command line and the console.

use clap::{Args, Subcommand};
use quorate_client::{Client, Error, ListQuery};
use serde_json::Value;

use super::common::{Defaults, Uses};
use super::output::{CliError, Exit, Output, Printed};
use super::terminal::{cell, whole};
use crate::config;

/// A command that gets a single reply.
#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub(crate) enum Single {
    /// Add a number to a counter
    #[command(after_help = "Example:\n  quorate client add -5 --counter hits")]
    Add {
        /// Number, a signed 64-bit integer
        #[arg(value_name = "N", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
        amount: i64,
    },
    /// Subtract a number from a counter
    #[command(after_help = "Example:\n  quorate client minus 3")]
    Minus {
        /// Number, a signed 64-bit integer
        #[arg(value_name = "N", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
        amount: i64,
    },
    /// Print the value of a counter
    #[command(after_help = "Example:\n  quorate client get --counter hits")]
    Get,
    /// Set a counter to a value
    #[command(after_help = "Example:\n  quorate client set 100")]
    Set {
        /// New value, a signed 64-bit integer
        #[arg(value_name = "N", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
        value: i64,
    },
    /// Set a counter only if it has the expected value
    #[command(after_help = "Example:\n  quorate client cas 100 101")]
    Cas {
        /// Expected value; a counter that does not exist has the value 0
        #[arg(value_name = "OLD", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
        expect: i64,
        /// New value
        #[arg(value_name = "NEW", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
        value: i64,
    },
    /// Delete a counter
    #[command(after_help = "Example:\n  quorate client delete --counter hits")]
    Delete,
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
        let register = |register: &RegisterArgs| {
            matches!(register.action, RegisterAction::Get | RegisterAction::List(_))
        };
        match self {
            Self::Add { .. } | Self::Minus { .. } | Self::Set { .. } | Self::Cas { .. } | Self::Delete => {
                Uses { counter: true, read: false }
            }
            Self::Get => Uses { counter: true, read: true },
            Self::List(_) => Uses { counter: false, read: true },
            Self::Register(arguments) => Uses { counter: false, read: register(arguments) },
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct RegisterArgs {
    /// Name of the register, 1 to 256 bytes [default: default]
    #[arg(long, global = true, value_name = "NAME", value_parser = config::name)]
    name: Option<String>,
    #[command(subcommand)]
    action: RegisterAction,
}

#[derive(Debug, Clone, PartialEq, Eq, Subcommand)]
pub(crate) enum RegisterAction {
    /// Print the text of a register
    #[command(after_help = "Example:\n  quorate client register get")]
    Get,
    /// Set a register to a text
    #[command(after_help = "Example:\n  quorate client register set hello")]
    Set {
        /// Text; a register holds up to 256 KiB
        #[arg(allow_hyphen_values = true)]
        text: String,
    },
    /// Append text to a register
    #[command(after_help = "Example:\n  quorate client register append ' world'")]
    Append {
        /// Text; a register holds up to 256 KiB
        #[arg(allow_hyphen_values = true)]
        text: String,
    },
    /// Set a register only if it has the expected text, or does not exist
    #[command(after_help = "Examples:\n  quorate client register cas hello goodbye\n  \
                            quorate client register cas --absent hello")]
    Cas {
        /// Set the register only if it does not exist; give only the new text
        #[arg(long)]
        absent: bool,
        /// Expected text; with --absent, the new text
        #[arg(value_name = "OLD", allow_hyphen_values = true)]
        first: String,
        /// New text
        #[arg(value_name = "NEW", allow_hyphen_values = true)]
        second: Option<String>,
    },
    /// Delete a register
    #[command(after_help = "Example:\n  quorate client register delete")]
    Delete,
    /// List registers and their texts
    #[command(after_help = "Example:\n  quorate client register list --prefix user/")]
    List(ListArgs),
}

#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct ListArgs {
    /// List only names that begin with this text
    #[arg(long, default_value = "")]
    prefix: String,
    /// List only names after this one, to continue a list
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// Maximum number of rows, 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = config::whole(1_u32..=1_000))]
    limit: u32,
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
            let hint = single.hint_after(&error);
            let error = CliError::from(error);
            return Err(CliError { message: error.message + hint, ..error });
        }
    }
    Ok(Exit::Done)
}

async fn perform(client: &Client, single: &Single, defaults: &Defaults) -> Result<Printed, Error> {
    let counter = client.counter(&defaults.counter);
    let reply = match single {
        Single::Add { amount } => counter.add(*amount).await?,
        Single::Minus { amount } => counter.minus(*amount).await?,
        Single::Set { value } => counter.set(*value).await?,
        Single::Cas { expect, value } => counter.compare_and_set(*expect, *value).await?,
        Single::Delete => counter.delete().await?,
        Single::Get => {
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

impl Single {
    /// Returns a hint that names the flag to use after an error. It may be empty.
    fn hint_after(&self, error: &Error) -> &'static str {
        let current = error.refused().and_then(|refused| refused.current.as_ref());
        let absent = error.is_refusal("compare_failed") && current.is_none_or(Value::is_null);
        match self {
            Self::Register(RegisterArgs { action: RegisterAction::Cas { absent: false, .. }, .. })
                if absent =>
            {
                ". To set a register that does not exist: `register cas --absent NEW`"
            }
            _ => "",
        }
    }

    fn changes(&self) -> bool {
        match self {
            Self::Add { .. } | Self::Minus { .. } | Self::Set { .. } | Self::Cas { .. } | Self::Delete => {
                true
            }
            Self::Get | Self::List(_) => false,
            Self::Register(register) => {
                !matches!(register.action, RegisterAction::Get | RegisterAction::List(_))
            }
        }
    }
}

impl RegisterArgs {
    /// Checks rules that clap cannot express.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        match &self.action {
            RegisterAction::Cas { absent, second, .. } if second.is_some() == *absent => {
                Err(CliError::usage(
                    "register cas requires OLD and NEW, or --absent and NEW; \
                     for example: register cas hello goodbye",
                ))
            }
            RegisterAction::List(_) if self.name.is_some() => Err(CliError::usage(
                "--name has no effect on `register list`; use --prefix to list only some registers",
            )),
            _ => Ok(()),
        }
    }

    async fn perform(&self, client: &Client, defaults: &Defaults) -> Result<Printed, Error> {
        let name = self.name.as_deref().unwrap_or(&defaults.register);
        let register = client.register(name);
        let reply = match &self.action {
            RegisterAction::Set { text } => register.set(text).await?,
            RegisterAction::Append { text } => register.append(text).await?,
            RegisterAction::Cas { first, second, .. } => match second {
                Some(text) => register.compare_and_set(Some(first), text).await?,
                None => register.compare_and_set(None, first).await?,
            },
            RegisterAction::Delete => register.delete().await?,
            RegisterAction::Get => {
                let reply = register.get(defaults.level).await?;
                let note = reply.text.is_none().then(|| format!("register {name} does not exist"));
                let text = whole(reply.data.text.unwrap_or_default());
                return Ok(Printed { note, ..Printed::new(text, reply.body) });
            }
            RegisterAction::List(list) => {
                let reply = client.registers(&list.query(), defaults.level).await?;
                let rows: Vec<_> = reply
                    .registers
                    .iter()
                    .map(|row| format!("{}\t{}", cell(&row.name), cell(&row.text)))
                    .collect();
                let more = more_after(reply.next.as_deref());
                return Ok(Printed { note: more, ..Printed::new(rows.join("\n"), reply.body) });
            }
        };
        let note = match (&reply.text, reply.length) {
            (None, Some(length)) => {
                Some(format!("done; the text has {length} bytes. To print it: `register get`"))
            }
            _ => None,
        };
        Ok(Printed { note, ..Printed::new(whole(reply.data.text.unwrap_or_default()), reply.body) })
    }
}

impl ListArgs {
    fn query(&self) -> ListQuery {
        ListQuery { prefix: self.prefix.clone(), after: self.after.clone(), limit: Some(self.limit) }
    }
}

fn more_after(next: Option<&str>) -> Option<String> {
    next.map(|next| format!("to continue the list, add {}", quorate_text::shell::flag("--after", next)))
}
