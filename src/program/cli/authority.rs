//! `quorate cluster ca`: shows and replaces the certificate authority of a secured cluster.

use std::path::{Path, PathBuf};

use quorate_api::authority::Step;
use quorate_client::{Client, Error};
use quorate_storage::fence::AUTHORITY;
use quorate_tls::{Keyring, show_fingerprint};

use super::output::{CliError, Output, Printed};
use super::status;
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

/// Replaces the authority, or finishes that.
pub(super) async fn replace(client: &Client, finish: bool) -> Result<Printed, Error> {
    let (step, note) = match finish {
        false => (
            Step::Begin,
            "the servers have new certificates, and still trust the earlier authority. Give all clients the \
             new ca.pem from a server's data directory, and run `quorate login` with it. Give nodes \
             with --secret-file the output of `quorate node secret --data DIR`. After two minutes, run `quorate cluster ca rotate --finish`",
        ),
        true => (Step::Finish, "the earlier authority is no longer trusted"),
    };
    let reply = client.replace_authority(step).await?;
    let hash = show_fingerprint(&reply.authority.0);
    Ok(Printed { note: Some(note.to_owned()), ..Printed::new(hash, reply.body) })
}
