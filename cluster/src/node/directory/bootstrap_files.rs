//! The files of a bootstrap.
//!
//! ```text
//! DIR/node/ticket   the nonce, from the first answer of an empty server until its replica starts
//! DIR/node/charter  the initial cluster, which the other first voters fetch
//! ```

use std::io;
use std::path::{Path, PathBuf};

use quorate_service::{Millis, codec};
use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::fs::FileSystem;

use crate::message::bootstrap::{InitialCluster, Nonce};

const NONCE: &str = "ticket";
const INITIAL_CLUSTER: &str = "charter";
/// The tag of the extension with [`InitialCluster::fork`].
const FORK: u32 = 1;
/// If the cluster has committed this long after its founding, an empty first voter joins as a new replica. It
/// may be a copy from before the founding, whose original has voted and acknowledged since.
const OPEN_MS: Millis = 60_000;

pub(crate) struct BootstrapFiles<'a> {
    fs: &'a dyn FileSystem,
    data: &'a Path,
}

impl<'a> BootstrapFiles<'a> {
    pub(crate) fn of(fs: &'a dyn FileSystem, data: &'a Path) -> Self {
        Self { fs, data }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.data.join(NODE).join(name)
    }

    /// Returns the directory's nonce, and creates it if there is no intact one.
    pub(crate) fn nonce(&self) -> io::Result<Nonce> {
        let dir = self.data.join(NODE);
        self.fs.create_dirs(&dir, 0o700)?;
        files::sync_parent(self.fs, self.data)?;
        files::sync_parent(self.fs, &dir)?;
        let stored = match self.fs.read(&self.path(NONCE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            read => codec::decode(&read?).ok(),
        };
        let nonce = stored.unwrap_or_else(|| Nonce(rand::random()));
        // After a kill, an existing file may not be durable yet.
        files::write_atomically(self.fs, &self.path(NONCE), &codec::encode(&nonce)).map(|()| nonce)
    }

    /// Call this before a replica votes. If it is lost later, the directory must not take its place again.
    pub(crate) fn end_nonce(&self) -> io::Result<()> {
        let nonce = self.path(NONCE);
        if self.fs.exists(&nonce)? {
            self.fs.remove_file(&nonce)?;
            files::sync_parent(self.fs, &nonce)?;
        }
        Ok(())
    }

    /// Call this before the directory gets its identity.
    pub(crate) fn store(&self, initial: &InitialCluster) -> io::Result<()> {
        let mut record = codec::encode(initial);
        codec::extend(&mut record, FORK, &initial.fork);
        files::write_atomically(self.fs, &self.path(INITIAL_CLUSTER), &record)
    }

    /// Returns the initial cluster of `cluster_id`, if it still has a place for `nonce` at that logged time.
    pub(crate) fn initial_cluster_for(
        &self,
        cluster_id: &str,
        nonce: Nonce,
        logged: Millis,
    ) -> Option<InitialCluster> {
        let record = self.fs.read(&self.path(INITIAL_CLUSTER)).ok()?;
        let (mut initial, fork): (InitialCluster, Option<_>) = codec::decode_extended(&record, FORK).ok()?;
        initial.fork = fork.flatten();
        let is_member = initial.members.iter().any(|member| member.nonce == nonce);
        let is_open = logged <= initial.time.saturating_add(OPEN_MS);
        (is_member && is_open && initial.cluster_id == cluster_id).then_some(initial)
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::fs::Os;

    use super::*;
    use crate::message::bootstrap::InitialMember;

    #[test]
    fn a_place_is_not_offered_once_the_cluster_has_run_for_a_while() {
        let dir = tempfile::tempdir().unwrap();
        let files = BootstrapFiles::of(&Os, dir.path());
        let nonce = files.nonce().unwrap();
        let members = vec![InitialMember { nonce, info: Default::default() }];
        let (cluster_id, commands) = ("a".to_owned(), Vec::new());
        files
            .store(&InitialCluster { cluster_id, members, origin: None, time: 5, commands, fork: None })
            .unwrap();
        let offered =
            [0, OPEN_MS, 2 * OPEN_MS].map(|logged| files.initial_cluster_for("a", nonce, logged).is_some());
        assert_eq!(offered, [true, true, false]);
    }
}
