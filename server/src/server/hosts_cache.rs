//! Looks up the names of all members before they are needed, and stores their addresses. So a server
//! can hold an election while DNS is down, even after a restart. The detectors and the command line
//! on its machine read the file, too.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::key_files::KeysOn;
use quorate_cluster::node::Node;
use quorate_resolver::{Resolver, host_of, hosts};
use quorate_storage::fs::FileSystem;
use quorate_storage::identity;
use quorate_storage::medium::Medium;
use quorate_tls::KeyFiles as _;
use tokio::sync::watch;
use tokio::time::timeout;

/// Pause between two checks for new members and new addresses.
const PAUSE: Duration = Duration::from_millis(250);
/// Pause before a failed write is repeated.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(super) struct HostsCache {
    pub(super) resolver: &'static Resolver,
    pub(super) node: Node,
    /// The addresses of `--join` and `--gfd`.
    pub(super) configured: Vec<String>,
    pub(super) medium: Medium,
    pub(super) dir: PathBuf,
}

impl HostsCache {
    /// Runs until `stop` becomes true. A cluster without names gets no file.
    pub(super) async fn run(self, mut stop: watch::Receiver<bool>) {
        let (mut stored, mut has_failed) = (String::new(), false);
        loop {
            let text = self.refresh();
            if text != stored {
                let (fs, dir, copy) = (Arc::clone(&self.medium.fs), self.dir.clone(), text.clone());
                match self.medium.blocking.run(move || write(fs, &dir, &copy)).await.flatten() {
                    Ok(()) => (stored, has_failed) = (text, false),
                    Err(_) if has_failed => {}
                    Err(error) => {
                        has_failed = true;
                        tracing::warn!(file = hosts::FILE, %error, "cannot store resolved addresses, retrying");
                    }
                }
            }
            let pause = if has_failed { RETRY_PAUSE } else { PAUSE };
            if timeout(pause, stop.wait_for(|stop| *stop)).await.is_ok() {
                return;
            }
        }
    }

    /// Starts the look-ups that are due, and returns the text of the file.
    fn refresh(&self) -> String {
        let members = self.node.members();
        let addresses = members.values().flat_map(|member| [&member.peer, &member.url]);
        let hosts: Vec<&str> = addresses.chain(&self.configured).map(|address| host_of(address)).collect();
        hosts.iter().for_each(|host| self.resolver.refresh(host));
        self.resolver.dump(&hosts)
    }
}

fn write(fs: Arc<dyn FileSystem>, dir: &Path, text: &str) -> io::Result<()> {
    // In a directory that somebody has emptied, the file would keep the next server from starting.
    fs.metadata(&dir.join(identity::FILE))?;
    KeysOn(fs).write(&dir.join(hosts::FILE), text.as_bytes())
}
