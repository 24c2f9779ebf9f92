//! `quorate cluster ca`: shows and replaces the certificate authority of a secured cluster.

use std::path::{Path, PathBuf};

use quorate_api::authority::Step;
use quorate_api::tokens::{Hash, TokenChange};
use quorate_client::{Client, Error};
use quorate_cluster::error::NOT_REPLACING;
use quorate_storage::fence::AUTHORITY;
use quorate_tls::{Keyring, show_fingerprint};

use super::output::{CliError, Output, Printed};
use super::terminal::cell;
use super::{login, status};
use crate::config::{self, Config};

/// Reads the keys of the server whose data directory is `data`.
pub(super) fn open_keys(data: &Path) -> Result<Keyring, CliError> {
    Keyring::open(data).map_err(CliError::failed)?.ok_or_else(|| {
        let (data, file) = (data.display(), quorate_tls::FILE);
        CliError::failed(format!(
            "there is no file {data}/{file}, so no server of a secured cluster uses this directory"
        ))
    })
}

/// Prints the authority of the server whose data directory is `data`.
pub(super) fn show(data: Option<PathBuf>, config: &Config) -> Result<(), CliError> {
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
pub(super) fn for_browsers(keyring: &Keyring) -> String {
    format!(
        "Do not import {AUTHORITY} into a browser. If it warns, continue only if the certificate's SHA-256 \
         fingerprint is {}",
        keyring.certificate_fingerprint()
    )
}

/// The first step of a rotation.
pub(super) async fn begin(client: &Client) -> Result<Printed, Error> {
    let note = "the servers have new certificates, and still trust the earlier authority. Give all clients the \
                new ca.pem from a server's data directory, and run `quorate login` with it. Give nodes with \
                --secret-file the output of `quorate node secret --data DIR`. After two minutes, run `quorate \
                cluster ca rotate --finish`, with --revoke-logins if the earlier secret has leaked";
    take_step(client, Step::Begin, note).await
}

/// The second step. Tokens that the earlier secret has created outlive it, unless they are revoked.
pub(super) async fn finish(client: &Client, revoke_logins: bool) -> Result<Printed, Error> {
    let printed = match take_step(client, Step::Finish, "the earlier authority is no longer trusted").await {
        Err(Error::Refused(refused)) if revoke_logins && refused.detail == NOT_REPLACING => {
            Printed::local("no rotation is in progress".to_owned(), &serde_json::json!({}))
        }
        finished => finished?,
    };
    // Only now, because the earlier secret could create further tokens until this step.
    let listed = logins(client).await;
    match &listed {
        Ok(names) if names.is_empty() => {}
        Ok(names) if !revoke_logins => Output::note(&format!(
            "warning: these tokens from `login --secret-file` are still administrators: {}. To end them, repeat \
             the command with --revoke-logins",
            cell(&names.join(", "))
        )),
        Err(error) if !revoke_logins => {
            Output::note(&format!("warning: cannot list the tokens from `login --secret-file`: {error}"));
        }
        _ => revoke(client, listed).await.inspect_err(|_| {
            Output::note(
                "the rotation is finished, but tokens may be left: log in with the new secret, and repeat the \
                 command",
            );
        })?,
    }
    Ok(printed)
}

async fn take_step(client: &Client, step: Step, note: &str) -> Result<Printed, Error> {
    let reply = client.replace_authority(step).await?;
    let hash = show_fingerprint(&reply.authority.0);
    Ok(Printed { note: Some(note.to_owned()), ..Printed::new(hash, reply.body) })
}

/// The names of the tokens that `login --secret-file` has created.
async fn logins(client: &Client) -> Result<Vec<String>, Error> {
    let tokens = client.tokens().await?.data.tokens;
    Ok(tokens.into_iter().filter(login::is_from_secret).map(|token| token.name).collect())
}

async fn revoke(client: &Client, names: Result<Vec<String>, Error>) -> Result<(), Error> {
    let mut names = names?;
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
