//! The files of a founding.
//!
//! ```text
//! DIR/node/ticket   exists from the first answer of an empty server until its replica starts
//! DIR/node/charter  lets a member give the other first voters their seats
//! ```

use std::io;
use std::path::{Path, PathBuf};

use quorate_service::codec;
use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::fs::FileSystem;

use crate::message::founding::{Charter, Ticket};

const TICKET: &str = "ticket";
const CHARTER: &str = "charter";

pub(crate) struct Papers<'a> {
    fs: &'a dyn FileSystem,
    data: &'a Path,
}

impl<'a> Papers<'a> {
    pub(crate) fn of(fs: &'a dyn FileSystem, data: &'a Path) -> Self {
        Self { fs, data }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.data.join(NODE).join(name)
    }

    /// Returns the directory's ticket, and creates it if there is no intact one.
    pub(crate) fn ticket(&self) -> io::Result<Ticket> {
        let dir = self.data.join(NODE);
        self.fs.create_dirs(&dir, 0o700)?;
        files::sync_parent(self.fs, self.data)?;
        files::sync_parent(self.fs, &dir)?;
        let stored = match self.fs.read(&self.path(TICKET)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => codec::decode(&read?).ok(),
        };
        let ticket = stored.unwrap_or_else(|| Ticket(rand::random()));
        // After a kill, an existing file may not be durable yet.
        files::write_atomically(self.fs, &self.path(TICKET), &codec::encode(&ticket)).map(|()| ticket)
    }

    /// Call this before a replica votes. If it is lost later, the directory must not take its seat again.
    pub(crate) fn end_ticket(&self) -> io::Result<()> {
        let ticket = self.path(TICKET);
        if self.fs.exists(&ticket)? {
            self.fs.remove_file(&ticket)?;
            files::sync_parent(self.fs, &ticket)?;
        }
        Ok(())
    }

    /// Call this before the directory gets its identity.
    pub(crate) fn store(&self, charter: &Charter) -> io::Result<()> {
        files::write_atomically(self.fs, &self.path(CHARTER), &codec::encode(charter))
    }

    /// Returns the charter of the cluster `cluster_id`, if it has a seat for `ticket`.
    pub(crate) fn charter_for(&self, cluster_id: &str, ticket: Ticket) -> Option<Charter> {
        let charter: Charter = codec::decode(&self.fs.read(&self.path(CHARTER)).ok()?).ok()?;
        let has_seat = charter.seats.iter().any(|seat| seat.ticket == ticket);
        (has_seat && charter.cluster_id == cluster_id).then_some(charter)
    }
}
