//! `quorate cluster ca`: shows and replaces the certificate authority of a secured cluster.

use std::path::{Path, PathBuf};

use quorate_api::authority::Step;
use quorate_api::tokens::{Hash, Token, TokenChange};
use quorate_client::{Client, Error};
use quorate_cluster::error::NOT_REPLACING;
use quorate_storage::fence::AUTHORITY;
use quorate_tls::{Keyring, show_fingerprint};

use super::login;
use crate::cli::connection::admin;
use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::output::{CliError, Output, Printed};
use crate::cli::text::status;
use crate::cli::text::terminal::cell;
use crate::config::{self, Config};

/// Reads the keys of the server whose data directory is `data`.
pub(crate) fn open_keys(data: &Path) -> Result<Keyring, CliError> {
    Keyring::open(data).map_err(CliError::failed)?.ok_or_else(|| {
        let (data, file) = (data.display(), quorate_tls::FILE);
        CliError::failed(format!(
            "there is no file {data}/{file}, so no server of a secured cluster uses this directory"
        ))
    })
}

/// Prints the authority of the server whose data directory is `data`.
pub(crate) fn show(data: Option<PathBuf>, config: &Config) -> Result<(), CliError> {
    let data = config.require("data", data, config::path)?;
    let keyring = open_keys(&data)?;
    Output::line(&show_fingerprint(&keyring.fingerprint()))?;
    let (subject, expires) = (keyring.subject(), keyring.expires().as_secs() * 1000);
    Output::note(&format!(
        "the certificate of {} is valid until {} UTC; the server renews it. Clients need a copy of \
         {}/{AUTHORITY} (--ca)",
        subject.name,
        status::utc(expires),
        data.display()
    ));
    Output::note(&for_browsers(&keyring));
    Ok(())
}

/// Says how a browser can trust this server, and nothing else.
pub(crate) fn for_browsers(keyring: &Keyring) -> String {
    format!(
        "Do not import {AUTHORITY} into a browser. If it warns, continue only if the certificate's SHA-256 \
         fingerprint is {}",
        keyring.certificate_fingerprint()
    )
}

/// The first step of a rotation.
pub(crate) async fn begin(client: &Client) -> Result<Printed, Error> {
    let note = "the servers have new certificates, and still trust the earlier authority. Give all clients the \
                new ca.pem from a server's data directory, and run `quorate login` with it. Give nodes with \
                --secret-file the output of `quorate node secret --data DIR`. After two minutes, run `quorate \
                cluster ca rotate --finish`, which also revokes the logins that were made with a secret";
    take_step(client, Step::Begin, note).await
}

/// The second step. It also revokes the logins, because the earlier secret may have created them.
/// `revoke_logins` is `None` unless the user has given the flag.
pub(crate) fn finish(connection: &Connection, revoke_logins: Option<bool>) -> Result<(), CliError> {
    let client = connection.builder().build()?;
    crate::cli::log_to_stderr("warn")?;
    let explain = |error: Error| match connection.output().refusal(&error) {
        Ok(()) => admin::explain(connection, error),
        Err(unwritten) => unwritten.into(),
    };
    let printed = runtime()?.block_on(async {
        let before = if revoke_logins.is_none() { logins(&client).await.map_err(explain)? } else { Vec::new() };
        require_no_schedules(&before)?;
        let printed = match take_step(&client, Step::Finish, "the earlier authority is no longer trusted").await {
            Err(error) if is_not_replacing(&error) && revoke_logins == Some(true) => {
                Printed::local("no rotation is in progress".to_owned(), &serde_json::json!({}))
            }
            // Either an earlier attempt was interrupted, or these logins are newer than the last rotation.
            Err(error) if is_not_replacing(&error) && !before.is_empty() => {
                return Err(CliError::failed(format!(
                    "{}. If an earlier --finish has failed, add --revoke-logins, because these logins are still \
                     administrators: {}",
                    explain(error).message,
                    listed(before.iter().map(|login| &login.name))
                )));
            }
            finished => finished.map_err(explain)?,
        };
        if revoke_logins != Some(false) {
            revoke(&client).await.map_err(explain).inspect_err(|_| {
                Output::note(
                    "the rotation is finished, but logins may be left: log in with the new secret, and repeat the \
                     command with --revoke-logins",
                );
            })?;
        }
        Ok::<_, CliError>(printed)
    })?;
    connection.output().reply(&printed).map(drop).map_err(|error| CliError::unseen(&error))
}

fn is_not_replacing(error: &Error) -> bool {
    matches!(error, Error::Refused(refused) if refused.detail == NOT_REPLACING)
}

/// Fails if a job schedule would pause because these logins are revoked.
fn require_no_schedules(logins: &[Token]) -> Result<(), CliError> {
    let schedules = listed(logins.iter().filter_map(|login| login.schedules.as_ref()).flatten());
    let cause = if logins.iter().any(|login| login.schedules.is_none()) {
        "this server is too old to say which job schedules would pause".to_owned()
    } else if schedules.is_empty() {
        return Ok(());
    } else {
        format!("these job schedules would pause: {schedules}")
    };
    Err(CliError::failed(format!(
        "nothing was done: this step revokes the tokens from `login --secret-file`, and {cause}. Run `quorate jobs \
         schedule resume NAME` with a token from `quorate token create`, and repeat the command. Or add \
         --revoke-logins to let the schedules pause, or --revoke-logins=false to keep these administrators"
    )))
}

fn listed<'a>(names: impl Iterator<Item = &'a String>) -> String {
    Vec::from_iter(names.map(|name| cell(name))).join(", ")
}

async fn take_step(client: &Client, step: Step, note: &str) -> Result<Printed, Error> {
    let reply = client.replace_authority(step).await?;
    let hash = show_fingerprint(&reply.authority.0);
    Ok(Printed { note: Some(note.to_owned()), ..Printed::new(hash, reply.body) })
}

/// The tokens that `login --secret-file` has created.
async fn logins(client: &Client) -> Result<Vec<Token>, Error> {
    Ok(client.tokens().await?.data.tokens.into_iter().filter(login::is_from_secret).collect())
}

async fn revoke(client: &Client) -> Result<(), Error> {
    // List them only now, because the earlier secret could create more until the second step.
    let mut names = Vec::from_iter(logins(client).await?.into_iter().map(|login| login.name));
    // The caller's own token comes last, because it revokes the others.
    let own = client.whoami().await?.data.name;
    names.sort_by_key(|name| Some(name) == own.as_ref());
    for name in names {
        let shown = cell(&name);
        match client.change_token(&TokenChange::Revoke { name: name.clone() }).await {
            // The cluster keeps its last administrator, but nobody needs to know that token.
            Err(error) if error.is_refusal("last_admin") => {
                client.change_token(&TokenChange::Rotate { name, hash: Hash(rand::random()) }).await?;
                Output::note(&format!("{shown} no longer works. It stays listed, as the last administrator"));
            }
            revoked => {
                revoked?;
                Output::note(&format!("{shown} is revoked"));
            }
        }
    }
    Ok(())
}
