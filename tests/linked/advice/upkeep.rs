//! Upgrades, backups and certificates.

use std::fs;
use std::time::Duration;

use quorate_harness::{Cluster, Setup};
use quorate_server::doctor::finding::Kind;

use super::doctor::{Doctor, run};
use crate::directory::start_at_version_1;

const DAY: Duration = Duration::from_secs(24 * 3_600);

pub(super) async fn finalize(kind: Kind) {
    let cluster = start_at_version_1().await;
    let doctor = Doctor::on(&cluster, "S1");
    let finalize = doctor.finds(kind).await.quoted("quorate cluster upgrade finalize");
    run(&cluster, "S1", &finalize).await.expect(0);
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}

/// A node with a schedule, and its first backup in the directory `backups`.
async fn with_a_backup() -> Cluster {
    let cluster = Cluster::with(Setup::nodes(1)).await;
    cluster.soon("backup schedule --every 1h --to backups").await;
    cluster.soon("backup verify backups").await;
    cluster
}

pub(super) async fn correct_the_location(kind: Kind) {
    let cluster = with_a_backup().await;
    let doctor = Doctor::on(&cluster, "S1");
    let (location, unmounted) = (cluster.dir().join("backups"), cluster.dir().join("unmounted"));
    // The server must not create the directory again in between.
    cluster.pause("S1");
    fs::rename(&location, &unmounted).and_then(|()| fs::write(&location, "")).expect("a file");
    cluster.resume("S1");

    let test = doctor.finds(kind).await.quoted("quorate backup create");
    let test = test.replace("DEST", "backups").replace("URL", &cluster.url("S1"));
    run(&cluster, "S1", &test).await.ok().expect_err("the command shows the fault");
    cluster.pause("S1");
    fs::remove_file(&location).and_then(|()| fs::rename(&unmounted, &location)).expect("the directory");
    cluster.resume("S1");
    run(&cluster, "S1", &test).await.expect(0);
    doctor.finds_no_error().await;
}

pub(super) async fn choose_another_location(kind: Kind) {
    let cluster = with_a_backup().await;
    let doctor = Doctor::on(&cluster, "S1");
    fs::rename(cluster.dir().join("backups"), cluster.dir().join("lost")).expect("a directory");
    let schedule = doctor.finds(kind).await.quoted("quorate backup schedule");
    run(&cluster, "S1", &schedule.replace("DEST", "shared")).await.expect(0);
    doctor.finds_no_error().await;
    cluster.soon("backup verify shared").await;
}

pub(super) async fn let_the_server_renew(kind: Kind) {
    let mut cluster = Cluster::new(Setup::nodes(1)).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    let doctor = Doctor::on(&cluster, "S1");
    cluster.terminate("S1").await;
    // Unlike a permission, this stops root too.
    let obstacle = cluster.server("S1").data.join("secrets.tmp");
    fs::create_dir(&obstacle).expect("a directory");
    cluster.advance_clock("S1", 25 * DAY);
    cluster.start_server("S1");

    let show = doctor.finds(kind).await.quoted("quorate cluster ca show").replace("DIR", "S1");
    let before = run(&cluster, "S1", &show).await.expect(0).stderr;
    fs::remove_dir(obstacle).expect("the directory");
    doctor.finds_no_error().await;
    assert_ne!(run(&cluster, "S1", &show).await.expect(0).stderr, before);
}

pub(super) async fn replace_the_certificate(kind: Kind) {
    let mut cluster = Cluster::new(Setup::nodes(1)).await;
    cluster.use_namespaces();
    cluster.launch().await;
    let issue = |days: u32| {
        format!(
            "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -days {days} -subj /CN=db"
        )
    };
    run(&cluster, "S1", &issue(1)).await.expect(0);
    cluster.terminate("S1").await;
    for (variable, file) in [("QUORATE_HTTP_CERT", "cert.pem"), ("QUORATE_HTTP_KEY", "key.pem")] {
        let path = cluster.dir().join(file).display().to_string();
        cluster.server_mut("S1").env.push((variable.to_owned(), path));
    }
    cluster.start_server("S1");

    let doctor = Doctor::on(&cluster, "S1");
    doctor.finds(kind).await;
    run(&cluster, "S1", &issue(90)).await.expect(0);
    doctor.finds_no_error().await;
}
