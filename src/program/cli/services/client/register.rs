//! `quorate client register`: reads and changes registers.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::{Client, Error, RegisterReply, Reply};
use quorate_services::keys::{Expiry, Key, Operation};
use quorate_services::register::{MAX_REPEATED_BYTES, MAX_TEXT_BYTES};
use quorate_text::Reader;
use serde_json::Value;

use super::keys::{self, ExpiryFlags};
use super::other_kind;
use crate::cli::connection::common::Defaults;
use crate::cli::text::lines::announce_stdin;
use crate::cli::text::list::KeyListArgs;
use crate::cli::text::output::{CliError, Printed};
use crate::cli::text::terminal::whole;
use crate::config;

const STDIN: &str = "Read the new text from stdin: up to 256 KiB, kept as it is, with its last line break";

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
    /// Set a register to a text, and replace its expiry
    #[command(after_help = "Examples:\n  quorate client register set hello\n  \
                            quorate client register set 4711 --name code/ada --ttl 30s\n  \
                            quorate client register set --stdin --name motd < motd.txt")]
    Set {
        #[command(flatten)]
        new: NewText,
        #[command(flatten)]
        expiry: ExpiryFlags,
    },
    /// Append text to a register
    #[command(after_help = "Examples:\n  quorate client register append ' world'\n  \
                            date | quorate client register append --stdin")]
    Append(NewText),
    /// Set a register only if it has the expected text, or does not exist
    #[command(after_help = "Examples:\n  quorate client register cas hello goodbye\n  \
                            quorate client register cas --absent hello")]
    Cas {
        /// Set the register only if it does not exist; give only the new text
        #[arg(long)]
        absent: bool,
        #[arg(long, help = STDIN)]
        stdin: bool,
        /// Expected text; with --absent, the new text
        #[arg(value_name = "OLD", allow_hyphen_values = true)]
        first: Option<String>,
        /// New text
        #[arg(value_name = "NEW", allow_hyphen_values = true)]
        second: Option<String>,
    },
    /// Delete a register
    #[command(after_help = "Example:\n  quorate client register delete")]
    Delete,
    /// Print the time until a register expires, or `none`
    #[command(after_help = "Example:\n  quorate client register ttl --name code/ada")]
    Ttl,
    /// Let a register expire after a time
    #[command(after_help = "Example:\n  quorate client register expire 30s --name code/ada")]
    Expire {
        /// Time to live, such as 30s
        #[arg(value_parser = keys::ttl)]
        time: Duration,
    },
    /// Remove the expiry of a register
    #[command(after_help = "Example:\n  quorate client register persist --name code/ada")]
    Persist,
    /// List registers and their texts
    #[command(after_help = "Example:\n  quorate client register list --prefix user/")]
    List(KeyListArgs),
}

#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct NewText {
    /// Text; a register holds up to 256 KiB
    #[arg(allow_hyphen_values = true)]
    text: Option<String>,
    #[arg(long, help = STDIN)]
    stdin: bool,
}

impl RegisterArgs {
    /// Checks rules that clap cannot express, and takes the text of `--stdin` from `read`.
    pub(crate) fn complete(
        &mut self,
        read: impl FnOnce() -> Result<String, CliError>,
    ) -> Result<(), CliError> {
        let unread = match &mut self.action {
            RegisterAction::Set { new: NewText { text: None, stdin: false }, .. }
            | RegisterAction::Append(NewText { text: None, stdin: false }) => {
                return Err(CliError::usage(
                    "the text is missing; give TEXT, or --stdin to read it from stdin",
                ));
            }
            RegisterAction::Set { new: NewText { text, stdin: true }, .. }
            | RegisterAction::Append(NewText { text, stdin: true }) => {
                if text.is_some() {
                    return Err(CliError::usage("give either TEXT or --stdin. `--name` selects a register"));
                }
                text
            }
            RegisterAction::Cas { absent, stdin, first, second } => {
                let given = [*absent, *stdin, first.is_some(), second.is_some()];
                if given.into_iter().filter(|given| *given).count() != 2 {
                    return Err(CliError::usage(
                        "register cas requires OLD and NEW, or --absent and NEW; --stdin replaces NEW. For \
                         example: register cas hello goodbye",
                    ));
                }
                match (stdin, absent) {
                    (false, _) => return Ok(()),
                    (true, true) => first,
                    (true, false) => second,
                }
            }
            RegisterAction::List(_) if self.name.is_some() => {
                return Err(CliError::usage(
                    "--name has no effect on `register list`; use --prefix to list only some registers",
                ));
            }
            _ => return Ok(()),
        };
        *unread = Some(read()?);
        Ok(())
    }

    /// Returns the flags of `register list`.
    pub(super) fn as_list(&self) -> Option<&KeyListArgs> {
        if let RegisterAction::List(list) = &self.action { Some(list) } else { None }
    }

    pub(super) fn changes(&self) -> bool {
        !matches!(self.action, RegisterAction::Get | RegisterAction::Ttl | RegisterAction::List(_))
    }

    /// Returns a hint that names the flag to use after an error. It may be empty.
    pub(super) fn hint_after(&self, error: &Error) -> &'static str {
        let current = error.refused().and_then(|refused| refused.current.as_ref());
        let absent = error.is_refusal("compare_failed") && current.is_some_and(Value::is_null);
        match self.action {
            RegisterAction::Cas { absent: false, .. } if absent => {
                ". To set a register that does not exist: `register cas --absent NEW`"
            }
            _ => "",
        }
    }

    /// Sends the command. [`Self::complete`] must have succeeded.
    pub(super) async fn perform(&self, client: &Client, defaults: &Defaults) -> Result<Printed, Error> {
        let name = self.name.as_deref().unwrap_or(&defaults.register);
        let (register, key) = (client.register(name), Key::register(name));
        let reply = match &self.action {
            RegisterAction::Set { new, expiry } => {
                let text = given(new.text.as_deref());
                let Some(expiry) = expiry.given() else {
                    return register.set(text).await.map(printed_reply);
                };
                let reply = client.change_key(Operation::set(key, text, expiry)).await?;
                let repeated = (text.len() <= MAX_REPEATED_BYTES).then(|| text.to_owned());
                return Ok(printed_text(repeated, reply.length, reply.body));
            }
            RegisterAction::Append(new) => register.append(given(new.text.as_deref())).await?,
            RegisterAction::Cas { first, second, .. } => match second {
                Some(text) => register.compare_and_set(first.as_deref(), text).await?,
                None => register.compare_and_set(None, given(first.as_deref())).await?,
            },
            RegisterAction::Delete => {
                let reply = register.delete().await?;
                let note = if reply.previous.is_none() {
                    other_kind::after_delete(client, &Key::counter(name), defaults.level).await
                } else {
                    None
                };
                return Ok(Printed { note, ..printed_reply(reply) });
            }
            RegisterAction::Ttl => return keys::read_ttl(client, &key, defaults.level).await,
            RegisterAction::Expire { time } => {
                return keys::change_ttl(client, Operation::expire(key, Expiry::ttl(*time))).await;
            }
            RegisterAction::Persist => return keys::change_ttl(client, Operation::persist(key)).await,
            RegisterAction::Get => {
                let reply = match register.get(defaults.level).await {
                    Err(error) if error.is_refusal("binary") => {
                        return get_binary(client, &key, defaults).await;
                    }
                    reply => reply?,
                };
                let note = reply.text.is_none().then(|| format!("register {name} does not exist"));
                let text = whole(reply.data.text.unwrap_or_default());
                return Ok(Printed { note, ..Printed::new(text, reply.body) });
            }
            RegisterAction::List(_) => unreachable!("`print_single` prints lists"),
        };
        Ok(printed_reply(reply))
    }
}

async fn get_binary(client: &Client, key: &Key, defaults: &Defaults) -> Result<Printed, Error> {
    let reply = client.key(key, defaults.level).await?;
    // The register may have changed since the first query.
    let is_binary = reply.value.as_ref().is_some_and(|value| value.as_text().is_none());
    let note = is_binary.then(|| format!("register {} holds binary data", key.name));
    let value = whole(reply.value.as_ref().map(keys::shown).unwrap_or_default());
    Ok(Printed { note, ..Printed::new(value, reply.body) })
}

fn printed_reply(reply: Reply<RegisterReply>) -> Printed {
    printed_text(reply.data.text, reply.data.length, reply.body)
}

/// The result of a change: the new text, or a note if it is too long to be repeated.
fn printed_text(text: Option<String>, length: Option<u64>, body: String) -> Printed {
    let length = length.filter(|_| text.is_none());
    let note = length.map(|length| format!("done; the text has {length} bytes. To print it: `register get`"));
    Printed { note, ..Printed::new(whole(text.unwrap_or_default()), body) }
}

fn given(text: Option<&str>) -> &str {
    text.expect("`complete` has supplied the text")
}

/// Reads the text of `--stdin`.
pub(crate) fn read_stdin() -> Result<String, CliError> {
    announce_stdin("the text");
    Reader::new(std::io::stdin().lock()).rest(MAX_TEXT_BYTES).map_err(|cause| {
        CliError::usage(format!(
            "cannot read the text from stdin: {cause}. A register holds up to 256 KiB of text; for binary \
             data, use base64. Nothing was changed"
        ))
    })
}
