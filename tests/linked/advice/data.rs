//! Replicas whose data differs, or is damaged.

use quorate_harness::disk::flip_bit;
use quorate_harness::{Cluster, Setup, example};
use quorate_server::doctor::finding::Kind;

use super::doctor::{Doctor, run};
use super::machines::{peers, settle};

/// Three nodes with a service that is not deterministic, except on the `mended` ones.
async fn diverging(mended: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Setup { program: Some(example("next_version")), ..peers(3) }).await;
    for name in mended {
        cluster.server_mut(name).env.push(("MENDED".to_owned(), "1".to_owned()));
    }
    cluster.launch().await;
    settle(&cluster).await;
    cluster.flush_often().await;
    cluster
}

pub(super) async fn complete_a_majority(kind: Kind) {
    let cluster = diverging(&["S1", "S3"]).await;
    let doctor = Doctor::on(&cluster, "S1");
    cluster.kill9("S3");
    cluster.cli("call novelty diverge").await.expect(0);
    doctor.finds(kind).await;
    cluster.restart("S3").await;
    doctor.finds_no_error().await;
    cluster.equal_hashes().await;
}

pub(super) async fn choose_the_right_server(kind: Kind) {
    let cluster = diverging(&[]).await;
    let doctor = Doctor::on(&cluster, "S2");
    cluster.cli("call novelty diverge").await.expect(0);
    let transfer = doctor.finds(kind).await.quoted("quorate cluster transfer");
    run(&cluster, "S2", &transfer.replace("NAME", "S2")).await.expect(0);
    for name in ["S1", "S3"] {
        cluster.terminate(name).await;
        let data = &cluster.server(name).data;
        std::fs::rename(data, data.with_extension("kept")).expect("a directory");
        cluster.join(name, "S2").await;
        cluster.settle(name).await;
    }
    doctor.finds_no_error().await;
    cluster.equal_hashes().await;
}

pub(super) async fn mend_a_value(kind: Kind) {
    let cluster = Cluster::with(Setup::bare(1)).await;
    let (doctor, server) = (Doctor::on(&cluster, "S1"), cluster.server("S1"));
    let value = "v".repeat(10_000);
    cluster.run(&["kv", "set", "large", &value]).await.expect(0);
    cluster.cli("backup create backups").await.expect(0);
    let values = server.data.join("state/values");
    let offset = std::fs::read(&values).expect("a file").windows(8).position(|bytes| bytes == b"vvvvvvvv");
    flip_bit(&values, offset.expect("the value") as u64 + 100, 0);
    cluster.cli("kv set small 1").await.expect(0);
    cluster.cli("backup create backups --timeout 5s").await.ok().expect_err("the backup reads the value");

    let plan = doctor.finds(kind).await.quoted("quorate recover plan");
    cluster.kill9("S1");
    let plan = run(&cluster, "S1", &plan.replace("DIR…", "S1")).await.expect(0).stdout;
    run(&cluster, "S1", plan.lines().last().expect("a command")).await.expect(0);
    cluster.restart("S1").await;
    doctor.finds_no_error().await;
    cluster.cli("kv get large").await.expect(0).says(&value);
}
