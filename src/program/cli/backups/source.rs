//! The argument SRC of `backup verify` and `cluster restore`: a backup or a snapshot file.

use std::io;

use quorate_backup::{BackupError, Depth, Location};
use quorate_machine::Registry;
use quorate_server::restore::{Catalog, Moment, RestoreError, Source};

use crate::cli::text::output::{CliError, Output};
use crate::config;

/// Makes a path absolute, because a server has another working directory. A URL stays unchanged.
pub(crate) fn absolute(text: &str) -> Result<String, CliError> {
    let text = quorate_text::trim(text);
    if text.contains("://") {
        return Ok(text.to_owned());
    }
    // The message omits the text, because it may contain a password.
    if resembles_url(text) {
        return Err(CliError::usage(
            "the location looks like a mistyped URL. Write s3://BUCKET/PATH or file:///PATH, or begin a \
             path with ./",
        ));
    }
    let path = config::path(text).map_err(CliError::usage)?;
    Ok(std::path::absolute(path).map_err(CliError::usage)?.display().to_string())
}

/// Whether a relative path was probably meant as a URL, or as a path on another machine.
fn resembles_url(text: &str) -> bool {
    let (first, rest) = text.split_once(['/', '\\']).unwrap_or((text, ""));
    let scheme = first.split([':', ';']).next().unwrap_or(first).to_ascii_lowercase();
    let is_scheme = ["s3", "s3a", "s3n", "gs", "file", "http", "https"].contains(&scheme.as_str());
    first.ends_with(':')
        || first.contains('@') && first.contains(':')
        || is_scheme && (first.len() > scheme.len() || rest.starts_with('/'))
}

pub(crate) fn location(text: &str) -> Result<Location, CliError> {
    Ok(Location::open(&absolute(text)?, &config::backup_credentials())?)
}

pub(crate) fn no_room(error: io::Error) -> CliError {
    RestoreError::Scratch(error).into()
}

/// Fetches the state of a snapshot file or of one backup. Returns `None` for a location.
pub(crate) async fn single(location: &Location, text: &str) -> Result<Option<Source>, CliError> {
    if let Some(file) = location.dir().filter(|path| path.is_file()) {
        return Ok(Some(Source::of_file(file, text)?));
    }
    match location.read().await? {
        Some(backup) => Ok(Some(Source::fetch(&backup).await?)),
        None => Ok(None),
    }
}

pub(crate) fn is_file(location: &Location) -> bool {
    location.dir().is_some_and(|path| path.is_file())
}

/// Fetches the state of SRC at a moment. Without one, that is the end of a location's archive.
pub(crate) async fn state_at(
    text: &str,
    moment: Option<Moment>,
    registry: &Registry,
) -> Result<Source, CliError> {
    let location = location(text)?;
    if moment.is_none()
        && let Some(state) = single(&location, text).await?
    {
        return Ok(state);
    }
    if is_file(&location) {
        return Err(CliError::usage(
            "a snapshot file has only one moment; leave out --at, or name a location",
        ));
    }
    let catalog = Catalog::open(&location, Depth::All).await?;
    Ok(print_notes(catalog.state_at(moment.unwrap_or(Moment::End), registry).await?))
}

/// Removes the tokens from `state` that SRC shows to have ended later.
pub(crate) async fn without_ended_tokens(
    text: &str,
    state: Source,
    registry: &Registry,
) -> Result<Source, CliError> {
    const UNKNOWN: &str = "warning: tokens that were revoked later are valid again";
    let location = location(text)?;
    if is_file(&location) {
        Output::note(&format!("{UNKNOWN}: a snapshot file does not show them"));
        return Ok(state);
    }
    let catalog = match Catalog::open(&location, Depth::All).await {
        // The credentials may only allow to read one backup.
        Err(error @ BackupError::Store { .. }) if location.read().await?.is_some() => {
            Output::note(&format!("{UNKNOWN}: {error}"));
            return Ok(state);
        }
        opened => opened?,
    };
    if catalog.ends_with_named() {
        Output::note(&format!("{UNKNOWN}: {} has nothing after this backup", catalog.location));
    }
    let hint = "Without --keep-security, a restore reads nothing after its moment";
    let state = catalog.without_ended_tokens(state, registry).await;
    state.map(print_notes).map_err(|error| CliError::failed(format!("{error}. {hint}")))
}

fn print_notes(mut state: Source) -> Source {
    state.notes.drain(..).for_each(|note| Output::note(&note));
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_does_not_become_a_directory() {
        let mistyped = ["s3:/b/x", "S3:b/x", "s3//b/x", "s3;//b", r"s3:\\b", " s3:/b", "gs:/b", "file:x"];
        for text in mistyped.into_iter().chain(["nas:/backups", "me@nas:backups", ""]) {
            assert!(absolute(text).is_err(), "{text}");
        }
        for text in ["backups", "s3", "s3/x", "./s3:/x", "backups-12:00", "/a/b:"] {
            assert_eq!(absolute(text).unwrap(), std::path::absolute(text).unwrap().to_str().unwrap());
        }
        assert!(!absolute("~/backups").is_ok_and(|path| path.ends_with("/~/backups")));
        assert_eq!(absolute("\u{feff} s3://b/x\r").unwrap(), "s3://b/x");
    }
}
