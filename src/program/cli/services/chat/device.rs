//! Claims the user's device: first its cursor file on this machine, and then its login in the cluster.
//!
//! The client names its session after its lock on the cursor file. If a session with this name is
//! still open, its client has lost the lock, and so has crashed. The new client closes that session,
//! which ends its login. Nothing has to be written for this, so it works after a crash at any moment.

use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::{Chat, ChatLogin, Client, ClientBuilder, Error, SessionMode};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::Settings;
use super::cursor::Cursor;
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::text::output::CliError;
use crate::config;
use quorate_services::chat::{self, check_name};

/// How long to wait for the lock on the cursor file. A killed process holds it until it has exited.
const EXITING: Duration = Duration::from_millis(500);
/// Pause between two attempts to get that lock.
const POLL: Duration = Duration::from_millis(20);

/// A device whose cursor file this process has locked.
pub(super) struct Device {
    /// The client whose session is named after the lock.
    pub(super) client: Client,
    cursor: Cursor,
    file: PathBuf,
}

impl Device {
    /// Locks the cursor file. This changes nothing in the cluster.
    pub(super) async fn lock(
        mut builder: ClientBuilder,
        delivery: &DeliveryFlags,
        settings: &Settings,
    ) -> Result<Self, CliError> {
        let Settings { name, device, .. } = settings;
        // Checked first, because the names become part of a path.
        for (what, name) in [("account", name), ("device", device)] {
            check_name(what, name).map_err(|refusal| CliError::usage(refusal.detail))?;
        }
        let cluster = builder.clone().build()?.cluster().await?.data.cluster_id;
        if let Some(id) = &cluster {
            builder = builder.cluster(id);
        }
        let cluster = cluster.as_deref().unwrap_or("unknown");
        let file = match &settings.cursor {
            Some(file) => file.clone(),
            None => state_dir(cluster)?.join(format!("{name}@{device}.chat")),
        };
        let cursor = open(&file, &format!("{cluster} {name} {device}"), settings.takeover).await;
        let cursor = cursor.map_err(|error| unusable(&file, &error))?;
        if let Some(lock) = cursor.lock_id() {
            builder = builder.session(SessionMode::Named(format!("chat:{name}@{device}:{lock}")));
        }
        Ok(Self { client: delivery.apply(&builder.build()?), cursor, file })
    }

    pub(super) async fn log_in(mut self, settings: &Settings) -> Result<(Chat, ChatLogin, Cursor), CliError> {
        let Settings { name, device, takeover, .. } = settings;
        self.close_crashed_session().await?;
        let login = match takeover {
            true => self.client.take_over_chat(name, device).await,
            false => self.client.chat(name, device).await,
        };
        let (chat, login) =
            login.map_err(|error| match error.is_refusal("active_elsewhere") && !takeover {
                true => CliError::failed(format!("{error}. To end that login now, add --takeover")),
                false => error.into(),
            })?;
        self.cursor.take_place().map_err(|error| unusable(&self.file, &error))?;
        Ok((chat, login.data, self.cursor))
    }

    /// The client does not continue the session, because commands of the crashed client may still be
    /// on their way, and because the session would keep its old TTL.
    async fn close_crashed_session(&self) -> Result<(), Error> {
        // Only a command makes the client look up its session.
        match self.client.service::<chat::Chat>().call::<Value>(&chat::Command::Logout {}).await {
            Err(error @ Error::NotApplied(_)) => Err(error),
            _ => self.client.close().await,
        }
    }
}

/// Creates the directory for the cursor files of a cluster.
fn state_dir(cluster: &str) -> Result<PathBuf, CliError> {
    let home =
        config::state_dir().ok_or_else(|| CliError::usage("HOME is not set; name a file with --cursor"))?;
    let dir = home.join(cluster);
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map_err(|error| {
        CliError::failed(format!("cannot create {}: {error}; name a file with --cursor", dir.display()))
    })?;
    Ok(dir)
}

async fn open(file: &Path, whose: &str, takeover: bool) -> io::Result<Cursor> {
    let end = Instant::now() + EXITING;
    loop {
        let opened = Cursor::open(file, whose);
        match opened.as_ref().map_err(io::Error::kind) {
            Err(ErrorKind::ResourceBusy) if takeover => return Cursor::open_beside(file, whose),
            Err(ErrorKind::ResourceBusy) if Instant::now() < end => sleep(POLL).await,
            _ => return opened,
        }
    }
}

fn unusable(file: &Path, error: &io::Error) -> CliError {
    // The errors of `Cursor` itself already say what to do.
    let next = if error.raw_os_error().is_some() { "; name another file with --cursor" } else { "" };
    CliError::failed(format!("cannot use the cursor file {}: {error}{next}", file.display()))
}

/// Returns why the chat must end, if `error` says that another client has the device now. If this
/// client's session had expired before, the other one needed no takeover.
pub(super) fn taken_over(error: &Error) -> Option<String> {
    let is_lost = error.is_refusal("taken_over") || error.is_refusal("active_elsewhere");
    is_lost.then(|| {
        "logged out: another client took over this device. Add --takeover to get it back, or --device to \
         use another one"
            .to_owned()
    })
}
