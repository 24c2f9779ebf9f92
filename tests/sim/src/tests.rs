//! Scripted runs, for the cases in which the simulator itself could blame a sound cluster.

use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_storage::simulated::Part;
use tokio::time::sleep;

use crate::agent::{self, Action};
use crate::clients::Clients;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::run::STACK;
use crate::world::{self, Host};

/// Runs `script` on a settled cluster without load. It must end within 30 s.
fn run(servers: usize, script: impl AsyncFnOnce(&'static Cluster) + Send + 'static) {
    let test = move || {
        world::begin(1, 0);
        let director = Host::new("sim").spawn("director", async move {
            let cluster = Cluster::new(Config { servers, ..Config::quiet() });
            cluster.machines.iter().for_each(|machine| agent::boot(cluster, machine));
            agent::form(cluster).await.expect("a settled cluster");
            script(cluster).await;
        });
        // A process whose main task has panicked does not end.
        while director.is_alive() && world::now() < Duration::from_secs(30) {
            world::step();
        }
        assert_eq!((director.is_alive(), world::broken()), (false, None));
    };
    std::thread::Builder::new().stack_size(STACK).spawn(test).unwrap().join().unwrap();
}

#[test]
fn no_disk_is_lost_between_the_check_of_a_change_and_its_entry() {
    run(3, async |cluster| {
        let without_s2 = [cluster.machines[0], cluster.machines[2]];
        assert!(cluster.stays_quorum(&without_s2));
        tokio::task::spawn_local(Action::Demote("S3").run(cluster));
        while cluster.primary().unwrap().inspect(Node::planned_voters).unwrap().is_empty() {
            world::Process::current().wake();
            sleep(Duration::from_millis(1)).await;
        }
        assert!(cluster.is_quorum(&without_s2) && !cluster.stays_quorum(&without_s2));
    });
}

#[test]
fn the_liveness_check_sees_the_commits_of_a_slow_primary() {
    run(1, async |cluster| {
        cluster.machines[0].disk.set_sync_time(Part::Log, Duration::from_millis(2_100));
        Clients::new(cluster).commit().await;
    });
}
