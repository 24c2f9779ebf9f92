//! A simulated machine, as the product's detectors and manager see it.

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_agent::host::{self, Ended, Host, Launcher};
use quorate_api::view::Origin;
use quorate_ports::client::{Client, Keys};
use quorate_ports::socket::Listener;
use quorate_storage::medium::Medium;

use super::args::{self, GFD_PORT};
use crate::checkers::{live_majority, notices};
use crate::cluster::{Cluster, DATA, Machine};
use crate::http;
use crate::server::{self, Launch};
use crate::world::{self, Process};

/// A machine from one boot to the next.
#[derive(Clone)]
pub(super) struct SimHost {
    cluster: &'static Cluster,
    pub(super) machine: &'static Machine,
    /// The machine whose GFD the server asks for the view.
    gfd: &'static Machine,
    booted: Duration,
    /// The incarnation of the last launch, which a real detector reads in the server's command line.
    incarnation: Arc<AtomicU64>,
}

impl SimHost {
    pub(super) fn new(cluster: &'static Cluster, machine: &'static Machine, gfd: &'static Machine) -> Self {
        Self { cluster, machine, gfd, booted: world::now(), incarnation: Arc::default() }
    }
}

impl Host for SimHost {
    type Launcher = Self;

    async fn listen(&self, address: SocketAddr) -> io::Result<(Listener, SocketAddr)> {
        Ok((http::listen(address.port())?, address))
    }

    fn client(&self, _: Keys) -> reqwest::Result<Client> {
        Client::simulated(live_majority::checked(
            self.cluster,
            notices::checked(self.cluster, http::execute()),
        ))
    }

    fn medium(&self) -> Medium {
        Medium::new(self.machine.disk.fs())
    }

    fn launcher(&self, _: &Path) -> io::Result<Self> {
        Ok(self.clone())
    }

    /// Faults only kill and pause these processes.
    fn terminated(&self) -> io::Result<impl Future<Output = ()> + Send + use<>> {
        Ok(std::future::pending())
    }
}

impl Launcher for SimHost {
    type Process = Server;

    fn dir(&self) -> &Path {
        Path::new(DATA)
    }

    fn origin(&self) -> Origin {
        Origin {
            host: self.machine.name().to_owned(),
            boot: format!("{:?}", self.booted),
            dir: DATA.to_owned(),
        }
    }

    /// The service manager runs one detector at a time.
    fn claim(&mut self) -> io::Result<bool> {
        Ok(true)
    }

    fn launch(&self, _: &[OsString], incarnation: u64) -> io::Result<Server> {
        self.incarnation.store(incarnation, Ordering::Relaxed);
        let launch = Launch { incarnation, gfd: Some(args::url(self.gfd, GFD_PORT)) };
        let process = server::launch(self.cluster, self.machine, launch);
        live_majority::launched(process);
        Ok(Server { process, is_adopted: false })
    }

    fn adopt(&self, pid: u32) -> io::Result<Server> {
        let process = self.machine.server().filter(|server| server.id() == pid);
        Ok(Server { process: process.ok_or(io::ErrorKind::NotFound)?, is_adopted: true })
    }

    fn running(&self) -> Option<(u32, u64)> {
        Some((self.machine.server()?.id(), self.incarnation.load(Ordering::Relaxed)))
    }

    fn is_server(&self, pid: u32) -> Option<bool> {
        Some(self.machine.server()?.id() == pid)
    }
}

/// The process of a server.
pub(super) struct Server {
    process: Process,
    is_adopted: bool,
}

impl Server {
    fn alive(&self) -> io::Result<Process> {
        self.process.is_alive().then_some(self.process).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl host::Process for Server {
    fn pid(&self) -> u32 {
        self.process.id()
    }

    fn is_adopted(&self) -> bool {
        self.is_adopted
    }

    async fn ended(&mut self) -> Ended {
        self.process.exited().await;
        let code = server::exit_code(self.process).filter(|_| !self.is_adopted);
        Ended { how: code.map_or("no exit status".to_owned(), |code| format!("exit status: {code}")), code }
    }

    fn terminate(&self) -> io::Result<()> {
        self.alive().map(server::terminate)
    }

    fn kill(&self) -> io::Result<()> {
        self.alive().map(Process::kill)
    }
}
