//! Checks that ports are free, and names the process that uses one.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use procfs::net::{self, TcpState};
use procfs::process::{FDTarget, Process, all_processes};
use quorate_text::shell;

use super::invocation::Invocation;
use super::name::Name;
use super::options::Options;
use super::process::{cluster_of, command_line};
use super::{Result, fail, within};

/// How long a port may stay in use without a known process, for example one that is just exiting.
const RELEASE: Duration = Duration::from_secs(1);

/// A process that uses a port.
struct User {
    pid: i32,
    program: String,
    cluster: Option<(PathBuf, Name)>,
}

impl User {
    /// Returns `None` if the process is exiting. Then it has no command line.
    fn of(pid: i32) -> Option<Self> {
        let cluster = cluster_of(pid);
        let program = command_line(pid).into_iter().next().filter(|program| !program.is_empty())?;
        Some(Self { pid, program: shell::quote(program), cluster })
    }
}

/// Fails if a process that does not belong to the cluster in `dir` uses a port of `names`.
pub(super) async fn require_free(
    options: Options,
    names: &[Name],
    dir: &Path,
    invocation: &Invocation,
) -> Result {
    for name in names {
        for (protocol, address) in options.ports(*name) {
            let Err(error) = TcpListener::bind(address) else { continue };
            let port = format!("port {}, the {protocol} port of {name},", address.port());
            if error.kind() != std::io::ErrorKind::AddrInUse {
                return fail(format!("{port} cannot be opened: {error}"));
            }
            let mut user = None;
            let is_known = async || {
                user = listener(address.port()).and_then(User::of);
                user.is_some() || is_free(address)
            };
            let is_known = within(RELEASE, is_known).await;
            let (user, remedy) = match user {
                Some(User { cluster: Some((place, _)), .. }) if place == dir => continue,
                Some(User { pid, cluster: Some((place, other)), .. }) => (
                    format!("{other} (process {pid}) of the cluster in {}", place.display()),
                    format!("Stop that cluster with `{} down`", invocation.dev_in(&place)),
                ),
                Some(User { pid, program, cluster: None }) => {
                    (format!("process {pid} ({program})"), "Stop that process".to_owned())
                }
                None if is_known => continue,
                None => ("another process (as root, `ss -tanp` names it)".to_owned(), "Stop it".to_owned()),
            };
            let base_port = free_base_port(options).map_or("PORT".to_owned(), |port| port.to_string());
            return fail(format!(
                "{port} is in use by {user}. {remedy}, or move all ports: give `up` or `demo` the flag \
                 `--base-port {base_port}`"
            ));
        }
    }
    Ok(())
}

pub(super) fn is_free(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_ok()
}

/// Returns a base port with which all ports are free, and below those of outgoing connections.
fn free_base_port(options: Options) -> Option<u16> {
    (18_000..31_000).step_by(500).find(|&base_port| {
        let options = Options { base_port, ..options };
        Name::all().flat_map(|name| options.ports(name)).all(|(_, address)| is_free(address))
    })
}

/// Returns the process that listens on a port, if this user may inspect it.
fn listener(port: u16) -> Option<i32> {
    let mut sockets = [net::tcp(), net::tcp6()].into_iter().flatten().flatten();
    let socket = sockets.find(|socket| {
        let host = socket.local_address.ip();
        socket.state == TcpState::Listen
            && socket.local_address.port() == port
            && (host.is_unspecified() || host == std::net::Ipv4Addr::LOCALHOST)
    })?;
    let has_socket = |process: &Process| {
        let mut open = process.fd().into_iter().flatten().flatten();
        open.any(|file| matches!(file.target, FDTarget::Socket(inode) if inode == socket.inode))
    };
    all_processes().ok()?.flatten().find(has_socket).map(|process| process.pid)
}
