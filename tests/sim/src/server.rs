//! The process of a server. It does what `quorate server --rejoin` does, with the product's own
//! start, ports and shutdown.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::clock::SystemClock;
use quorate_cluster::node::{JoinError, Relocation, StartError};
use quorate_server::{Bound, Builder, FailureKind, Handle, Host, Server, ServerError};
use quorate_services::counter::Counter;
use quorate_services::jobs::Jobs;
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::limits::Limits;
use quorate_services::locks::Locks;
use quorate_services::queues::Queues;
use quorate_services::redis::Redis;
use quorate_services::register::Register;
use tokio::sync::Notify;

use crate::buggy::{Buggy, IS_MENDED, SOWN_IN_ONE};
use crate::cluster::{Cluster, DATA, HTTP_PORT, Machine, PEER_PORT, Provision, REDIS_PORT};
use crate::http;
use crate::journal::Journal;
use crate::world::{self, Broken, Process, net, trace};

/// The program ends its process if a shutdown takes longer.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(12);

thread_local! {
    /// Whether the cluster exists. A server that loses its disk must join it, and not create another.
    static FOUNDED: Cell<bool> = const { Cell::new(false) };
    /// The server processes of the run, also those that have ended.
    static LAUNCHED: RefCell<BTreeMap<Process, Rc<Control>>> = RefCell::default();
}

/// What a parent shares with a server's process.
#[derive(Default)]
struct Control {
    terminate: Notify,
    exit_code: OnceCell<i32>,
}

/// What a local fault detector passes to the server that it launches.
#[derive(Debug, Default)]
pub(crate) struct Launch {
    pub(crate) incarnation: u64,
    /// The URL of the global fault detector.
    pub(crate) gfd: Option<String>,
}

/// Starts the server of `machine`, as a service manager does.
pub(crate) fn spawn(cluster: &'static Cluster, machine: &'static Machine) -> Process {
    launch(cluster, machine, Launch::default())
}

/// Starts the server of `machine`, as a local fault detector does.
pub(crate) fn launch(cluster: &'static Cluster, machine: &'static Machine, launch: Launch) -> Process {
    let control = Rc::new(Control::default());
    let own = Rc::clone(&control);
    let server = machine.spawn_server(async move {
        let code = run(cluster, machine, launch, &own.terminate).await;
        // A process that was killed in its last step has no exit code.
        if Process::current().is_alive() {
            own.exit_code.get_or_init(|| code);
        }
    });
    LAUNCHED.with_borrow_mut(|launched| launched.insert(server, control));
    server
}

/// Sends SIGTERM to a server.
pub(crate) fn terminate(server: Process) {
    LAUNCHED.with_borrow(|launched| launched[&server].terminate.notify_one());
}

/// The exit code of a server. `None` while it runs, and if it was killed.
pub(crate) fn exit_code(server: Process) -> Option<i32> {
    LAUNCHED.with_borrow(|launched| launched[&server].exit_code.get().copied())
}

/// Runs a server until it fails or is terminated. Returns the exit code.
async fn run(cluster: &Cluster, machine: &'static Machine, launch: Launch, terminate: &Notify) -> i32 {
    // As `quorate node` does before it launches its server.
    if let Provision::Copy { members: Some(members), .. } = machine.provision() {
        let peers = machine.peers(cluster).into_iter().collect();
        if (Relocation { members, peers, has_other_secret: true }).is_suspected_copy() {
            return 2;
        }
    }
    let started = tokio::select! {
        started = Box::pin(start(cluster, machine, launch)) => started,
        () = terminate.notified() => return 0,
    };
    let server = match started {
        Ok(server) => server,
        Err(error) => return fail(machine, &error),
    };
    machine.started(server.node().clone());
    let code = tokio::select! {
        failure = server.failed() => fail(machine, &ServerError::Failed(failure)),
        () = terminate.notified() => 0,
    };
    match server.shutdown(SHUTDOWN_LIMIT).await {
        Ok(()) => code,
        Err(error) => {
            trace!("{error}");
            code.max(1)
        }
    }
}

async fn start(cluster: &Cluster, machine: &Machine, launch: Launch) -> Result<Handle, ServerError> {
    let builder = configure(cluster, machine, launch);
    let mut bound = bind(cluster, machine, builder.clone())?;
    if cluster.config.founds {
        if bound.is_new()? {
            let backups = match machine.provision() {
                Provision::Restore(backups) => Some(backups),
                _ => None,
            };
            bound.bootstrap(backups, Box::pin(std::future::pending())).await?;
            bound = bind(cluster, machine, builder)?;
        }
    } else if machine.host == cluster.machines[0].host && !FOUNDED.get() {
        bound.init_cluster().await?;
        FOUNDED.set(true);
    }
    bound.start().await
}

fn configure(cluster: &Cluster, machine: &Machine, launch: Launch) -> Builder {
    let name = match machine.provision() {
        Provision::Copy { name, .. } => name,
        _ => machine.name(),
    };
    let mut builder = Server::builder(name, DATA)
        .service(Counter)
        .service(Journal)
        .listen(format!("{}:{HTTP_PORT}", machine.name()))
        .peer_listen(machine.peer())
        .join(machine.peers(cluster))
        .rejoin(true)
        .witness(machine.witness)
        .timing(cluster.config.timing_of(machine.name()))
        .log_keep(cluster.config.log_keep)
        .incarnation(launch.incarnation);
    if cluster.config.coordinates {
        builder = builder.service(Locks).service(Limits);
    }
    if cluster.config.coordinates || cluster.config.redis {
        builder = builder.service(Keys).service(Register);
    }
    if cluster.config.redis {
        builder = builder.service(Redis).service(Store);
    }
    if cluster.config.jobs {
        builder = builder.service(Jobs).service(Queues);
    }
    if cluster.config.buggy && IS_MENDED.get() {
        builder = builder.service(Buggy::<2> { has_own_bug: false });
    } else if cluster.config.buggy {
        builder = builder.service(Buggy::<1> { has_own_bug: machine.name() == "S2" });
    }
    match launch.gfd {
        Some(url) => builder.detector(url),
        None => builder,
    }
}

fn bind(cluster: &Cluster, machine: &Machine, builder: Builder) -> Result<Bound, ServerError> {
    let listen = |port: u16| {
        http::listen(port).map_err(|error| ServerError::Listen { address: port.to_string(), error })
    };
    let (listener, peer_listener) = (listen(HTTP_PORT)?, listen(PEER_PORT)?);
    let host = Host {
        dial: Arc::new(net::Network),
        http: Some(http::port_client()),
        // The simulator replaces the clocks of the system with those of the current host.
        clock: Arc::new(SystemClock),
        medium: machine.disk.boot(),
        log: cluster.config.log.clone(),
        pid: Process::current().id(),
    };
    let bound = builder.bind_simulated(host, listener, peer_listener)?;
    Ok(if cluster.config.redis { bound.with_simulated_redis(listen(REDIS_PORT)?) } else { bound })
}

/// Checks that a fault explains why the server ends, and returns the exit code.
fn fail(machine: &Machine, error: &ServerError) -> i32 {
    trace!("the server ends: {error}");
    let is_explained = match error.failure_kind() {
        FailureKind::Other if matches!(machine.provision(), Provision::Copy { .. }) => true,
        // It returns with the mended build.
        FailureKind::Other if error.to_string().contains(SOWN_IN_ONE) => true,
        // No fault destroys the data of a majority.
        FailureKind::OnlyCopy => false,
        FailureKind::MustRejoin | FailureKind::Damaged | FailureKind::DirectoryLost => {
            machine.has_lost_disk()
        }
        FailureKind::DiskFull => machine.disk.has_failed(),
        FailureKind::Other => machine.disk.has_failed() || machine.has_lost_disk() || is_refused(error),
    };
    if !is_explained {
        world::fail(Broken::new("no unexplained stop", format_args!("{}: {error}", machine.name())));
    }
    code_of(error.failure_kind())
}

/// Whether the cluster has refused to let the server join, as it does while an earlier replica of
/// the server counts as alive.
fn is_refused(error: &ServerError) -> bool {
    matches!(error, ServerError::Start(StartError::Join(JoinError::Refused { .. })))
}

/// As in `src/program/exit.rs`.
fn code_of(kind: FailureKind) -> i32 {
    match kind {
        FailureKind::Other => 1,
        FailureKind::MustRejoin => 4,
        FailureKind::DiskFull => 5,
        FailureKind::Damaged => 6,
        FailureKind::DirectoryLost => 7,
        FailureKind::OnlyCopy => 8,
    }
}
