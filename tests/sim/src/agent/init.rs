//! The service manager of a machine. It starts what the plan puts there, and restarts it after
//! each exit, as the systemd units do.

use std::path::Path;
use std::time::Duration;

use quorate_agent::detectors::{DetectorError, gfd, lfd};
use quorate_agent::manager;
use quorate_agent::node::{self, NodeArgs, NodeError, Stage};
use quorate_policy::detect::supervisor::Restart;
use quorate_storage::fence::NODE;
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::args;
use super::host::SimHost;
use super::plan::{Management, Plan};
use crate::cluster::{Cluster, DATA, Machine};
use crate::server;
use crate::world::{self, Broken, Process, trace};

/// The longest time between an exit and the restart, in milliseconds.
const RESTART_MS: u64 = 1000;

/// Starts the processes of a machine that has just got power.
pub(crate) fn boot(cluster: &'static Cluster, machine: &'static Machine) {
    quorate_ports::transcript::print_to_log();
    let Plan { management, heartbeat, .. } = Plan::of(cluster);
    machine.host.spawn("init", async move {
        match management {
            Management::Operator => keep_running(move || server::spawn(cluster, machine)),
            Management::Nodes => {
                let args = args::of(machine, machine, heartbeat, Restart::OnCommand);
                unit("node", SimHost::new(cluster, machine, machine), args, run_node);
            }
            Management::Processes { gfd, managers, restart } => {
                let is_here = |index: usize| cluster.machines[index].host == machine.host;
                let host = SimHost::new(cluster, machine, cluster.machines[gfd]);
                let args = args::of(machine, cluster.machines[gfd], heartbeat, restart);
                if is_here(gfd) {
                    unit("gfd", host.clone(), args.gfd, gfd::run_on);
                }
                if managers.into_iter().any(is_here) {
                    unit("rm", host.clone(), args.rm, manager::run_on);
                }
                unit("lfd", host, args.lfd, lfd::run_on);
            }
        }
        std::future::pending().await
    });
}

fn keep_running(start: impl Fn() -> Process + 'static) {
    spawn_local(async move {
        loop {
            start().exited().await;
            sleep(Duration::from_millis(rand::random_range(0..RESTART_MS))).await;
        }
    });
}

/// Keeps a detector, a manager or a node running. No fault explains an error of theirs.
fn unit<A: Clone + 'static>(
    name: &'static str,
    host: SimHost,
    args: A,
    main: impl AsyncFn(&SimHost, A) -> Result<(), DetectorError> + Copy + 'static,
) {
    keep_running(move || {
        let (host, args) = (host.clone(), args.clone());
        host.machine.host.spawn(name, async move {
            if let Err(error) = Box::pin(main(&host, args)).await {
                world::fail(Broken::new("no unexplained stop", format!("{name} stopped: {error}")));
            }
        })
    });
}

async fn run_node(host: &SimHost, args: NodeArgs) -> Result<(), DetectorError> {
    let created = host.machine.disk.fs().create_dir_all(&Path::new(DATA).join(NODE));
    created.map_err(|error| DetectorError::System { what: "cannot create the node's directory", error })?;
    match node::run_on(host, args, watch::Sender::new(Stage::Starting)).await {
        Err(NodeError::Detector(error)) => return Err(error),
        // The server's process checks that a fault explains its own end.
        Err(error) => trace!("the node gives up: {error}"),
        Ok(()) => {}
    }
    Ok(())
}
