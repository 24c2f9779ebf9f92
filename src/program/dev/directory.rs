//! The files of a cluster.
//!
//! ```text
//! NAME/log, NAME/pid    of each process. A server with a detector writes to the detector's log
//! S1/data, S1/token     a server's data directory, and the token with which it joins
//! keys/                 a secured cluster's ca.pem and admin.token
//! managed               exists if the cluster has detectors and a manager
//! options.json          exists if `up` had flags that the cluster keeps
//! ```
//!
//! The directory may also contain the user's files, so nothing else is deleted.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use quorate_storage::fence::{self, ADMIN_TOKEN, AUTHORITY};
use quorate_storage::identity;

use super::name::Name;
use super::options::{BASE_PORTS, Options, Protocol};
use super::process::Process;
use super::{Result, cannot, fail};

const KEYS: &str = "keys";
const MANAGED: &str = "managed";
const OPTIONS: &str = "options.json";

/// The directory of a cluster. It need not exist.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
}

impl Directory {
    pub(super) fn home(&self, name: Name) -> PathBuf {
        self.path.join(name.to_string())
    }

    pub(super) fn data(&self, server: Name) -> PathBuf {
        self.home(server).join("data")
    }

    pub(super) fn token(&self, server: Name) -> PathBuf {
        self.home(server).join("token")
    }

    pub(super) fn log(&self, name: Name) -> PathBuf {
        self.home(if self.is_managed() { name.lfd() } else { name }).join("log")
    }

    pub(super) fn ca(&self) -> PathBuf {
        self.path.join(KEYS).join(AUTHORITY)
    }

    pub(super) fn admin_token(&self) -> PathBuf {
        self.path.join(KEYS).join(ADMIN_TOKEN)
    }

    /// Returns the processes that have a directory.
    pub(super) fn names(&self) -> Vec<Name> {
        Name::all().filter(|name| self.home(*name).is_dir()).collect()
    }

    /// Returns the servers that have a directory, without the witness.
    pub(super) fn servers(&self) -> Vec<Name> {
        self.names().into_iter().filter(|name| name.serves_clients()).collect()
    }

    pub(super) fn has_data(&self, server: Name) -> bool {
        self.data(server).join(identity::FILE).is_file()
    }

    pub(super) fn is_secured(&self) -> bool {
        self.ca().exists()
    }

    /// Returns the URL of a process's HTTP port.
    pub(super) fn url(&self, options: Options, name: Name) -> String {
        let scheme = if self.is_secured() { "https" } else { "http" };
        format!("{scheme}://{}", options.address(name, Protocol::Http))
    }

    pub(super) fn is_managed(&self) -> bool {
        self.path.join(MANAGED).exists()
    }

    pub(super) fn set_managed(&self, managed: bool) -> Result {
        let file = self.path.join(MANAGED);
        if managed { replace(&file, b"") } else { remove(&file) }
    }

    pub(super) fn create(&self, name: Name) -> Result {
        let home = self.home(name);
        fs::create_dir_all(&home).map_err(cannot("create", &home))
    }

    /// Fails if a new cluster would take over or overwrite files that it has not written.
    pub(super) fn require_unused(&self) -> Result {
        if let Some(file) = self.path.ancestors().find(|path| path.exists() && !path.is_dir()) {
            return fail(format!("{} is not a directory; set QUORATE_DIR to one", file.display()));
        }
        let files = [self.ca(), self.admin_token(), self.path.join(MANAGED), self.path.join(OPTIONS)];
        match files.iter().find(|file| file.exists()) {
            Some(file) if self.names().is_empty() => fail(format!(
                "{} belongs to no cluster, and a new one would overwrite it. Move it, or set QUORATE_DIR to \
                 another directory",
                file.display()
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn options(&self) -> Result<Options> {
        let file = self.path.join(OPTIONS);
        if self.names().is_empty() || !file.exists() {
            return Ok(Options::default());
        }
        let text = quorate_text::read_tidy(&file).map_err(cannot("read", &file))?;
        match serde_json::from_str::<Options>(&text) {
            Ok(options) if BASE_PORTS.contains(&options.base_port) => Ok(options),
            _ => fail(format!("{} is damaged. Delete it, and repeat `up` with its flags", file.display())),
        }
    }

    pub(super) fn save(&self, options: Options) -> Result {
        let file = self.path.join(OPTIONS);
        if options == Options::default() {
            return remove(&file);
        }
        let json = serde_json::to_vec(&options).map_err(io::Error::from).map_err(cannot("write", &file))?;
        replace(&file, &json)
    }

    /// Copies the keys from the servers' directories, unless the copies are newer. The user may have
    /// replaced the CA, or put another token into `admin.token`.
    pub(super) fn collect_keys(&self) -> Result {
        let modified = |file: &Path| file.metadata().and_then(|metadata| metadata.modified()).ok();
        for (name, copy) in [(AUTHORITY, self.ca()), (ADMIN_TOKEN, self.admin_token())] {
            let files = self.names().into_iter().map(|server| self.data(server).join(name));
            let newest = files.max_by_key(|file| modified(file));
            // A server that is just joining may delete its file again.
            if let Some(Ok(key)) = newest.filter(|file| modified(file) > modified(&copy)).map(fs::read) {
                replace(&copy, &key)?;
            }
        }
        Ok(())
    }

    /// Writes "PID START" to the pid file of each running process, and deletes the other pid files.
    /// They are for scripts; `quorate dev` does not rely on them.
    pub(super) fn record(&self, running: &[Process]) -> Result {
        let is_pid =
            |text: String| text.split(' ').map(|word| word.trim().parse::<u64>().is_ok()).eq([true; 2]);
        for name in self.names() {
            let file = self.home(name).join("pid");
            match running.iter().find(|process| process.name == name) {
                Some(Process { pid, start, .. }) => replace(&file, format!("{pid} {start}\n").as_bytes())?,
                None if quorate_text::read_tidy(&file).is_ok_and(is_pid) => remove(&file)?,
                None => {}
            }
        }
        Ok(())
    }

    /// Returns whether `NAME/data` is absent, or a server has written it.
    fn has_own_data(&self, name: Name) -> bool {
        const OF_REPLICA: [&str; 4] = [identity::FILE, fence::FILE, "log-mark", "incomplete"];
        const WITHOUT_REPLICA: [&str; 4] = [fence::HELD, fence::SET_ASIDE, AUTHORITY, "secrets"];
        let data = self.data(name);
        OF_REPLICA.iter().any(|file| data.join(file).exists())
            || match fs::read_dir(&data) {
                Ok(entries) => entries
                    .flatten()
                    .all(|entry| WITHOUT_REPLICA.iter().any(|file| entry.file_name() == *file)),
                Err(error) => error.kind() == io::ErrorKind::NotFound,
            }
    }

    pub(super) fn require_own_data(&self, server: Name) -> Result {
        if self.has_own_data(server) {
            return Ok(());
        }
        fail(format!(
            "{} is not the data directory of a server, so nothing was changed. Move it, or set QUORATE_DIR to \
             another directory",
            self.data(server).display()
        ))
    }

    /// Deletes the data of a server that does not run. If `data` is a link, deletes only the link.
    pub(super) fn delete_data(&self, server: Name) -> Result {
        self.require_own_data(server)?;
        let data = self.data(server);
        absent_is_ok(fs::remove_dir_all(&data)).map_err(cannot("delete", &data))
    }

    /// Deletes the files of a cluster that does not run. Returns whether there was one.
    pub(super) fn delete(&self) -> Result<bool> {
        let names: Vec<Name> = self.names().into_iter().filter(|name| self.has_own_data(*name)).collect();
        let is_used = |name: &Name| self.data(*name).exists() || self.home(*name).join("log").is_file();
        let is_empty = |name: &Name| fs::read_dir(self.home(*name)).is_ok_and(|mut all| all.next().is_none());
        if !names.iter().any(|name| is_used(name) || is_empty(name)) {
            return Ok(false);
        }
        if self.is_secured() && names.iter().any(is_used) {
            // scripts/cluster.sh of version 0.2.0 also writes `header`.
            remove_with(&self.path.join(KEYS), &[AUTHORITY, ADMIN_TOKEN, "header"])?;
        }
        for name in names {
            if !self.home(name).is_symlink() {
                self.delete_data(name)?;
            }
            remove_with(&self.home(name), &["log", "pid", "token"])?;
        }
        remove_with(&self.path, &[MANAGED, OPTIONS])?;
        Ok(true)
    }
}

/// Replaces a file atomically, unless it has these contents already.
pub(super) fn replace(file: &Path, contents: &[u8]) -> Result {
    if fs::read(file).is_ok_and(|old| old == contents) {
        return Ok(());
    }
    let write = || {
        let dir = file.parent().unwrap_or(file);
        fs::create_dir_all(dir)?;
        let mut new = tempfile::NamedTempFile::new_in(dir)?;
        new.write_all(contents)?;
        new.as_file().sync_all()?;
        new.persist(file).map(drop).map_err(io::Error::from)
    };
    write().map_err(cannot("write", file))
}

fn remove(file: &Path) -> Result {
    if file.is_dir() { Ok(()) } else { absent_is_ok(fs::remove_file(file)).map_err(cannot("delete", file)) }
}

/// Deletes these files, and then their directory if it is empty. Of a link, deletes only the link.
fn remove_with(dir: &Path, files: &[&str]) -> Result {
    if dir.is_symlink() {
        return fs::remove_file(dir).map_err(cannot("delete", dir));
    }
    if dir.is_dir() {
        files.iter().try_for_each(|file| remove(&dir.join(file)))?;
        // This fails if the user has put other files there.
        let _ = fs::remove_dir(dir);
    }
    Ok(())
}

fn absent_is_ok(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
