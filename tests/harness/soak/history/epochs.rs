//! Two sites share a location in SeaweedFS. Only a lost cluster is replaced, and it then stops.

use std::fs;
use std::path::Path;

use clap::ValueEnum;
use quorate_harness::http::{Http, Request};
use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Cluster, Port, Setup, ensure, ok, step, until};

use super::quorate;
use super::seaweed::{Seaweed, Unconditional, put, with_s3};
use super::site::{
    self, balance, lose_disks, second_site, set_balance, start, until_answered, until_asks, until_restorable,
    until_serves,
};

const RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
                         <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>\
                         </Rule></ObjectLockConfiguration>";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Store {
    /// A bucket without versions
    Plain,
    /// A bucket with a default retention. The nodes have `--restore-mode ask`
    ObjectLock,
    /// A bucket behind a proxy that drops `If-None-Match`
    Unconditional,
}

pub(super) async fn run(stores: &[Store]) {
    for &store in stores {
        let dir = tempfile::tempdir().expect("a directory");
        let s3 = Seaweed::new(dir.path());
        s3.start();
        let proxy = Unconditional::start(&s3).await;
        let port = if store == Store::Unconditional { &proxy.port } else { s3.port() };
        let bucket = format!("http://{}/bucket", port.address());
        step!("Prepare the store `{}`", store.to_possible_value().expect("a name").get_name());
        prepare(&s3, &bucket, store).await;
        replace_twice(port, store).await;
        if store == Store::ObjectLock {
            epochs_are_locked(&bucket).await;
        }
    }
}

/// Creates the bucket with the object `unlocked`, and checks what the store does with a condition.
async fn prepare(s3: &Seaweed, bucket: &str, store: Store) {
    let is_locked = store == Store::ObjectLock;
    s3.create(put(bucket).header("x-amz-bucket-object-lock-enabled", is_locked.to_string())).await;
    let write = || put(&format!("{bucket}/unlocked")).body("text");
    s3.create(write()).await;
    let status = write().header("if-none-match", "*").send().await.expect("an answer").status().as_u16();
    assert_eq!(status, if store == Store::Unconditional { 200 } else { 412 });
    ok!("a conditional write to an existing object gets the status {status}");
    if is_locked {
        s3.create(put(&format!("{bucket}?object-lock")).body(RETENTION)).await;
    }
}

async fn replace_twice(s3: &Port, store: Store) {
    const LOCATION: &str = "s3://bucket/quorate";
    let asks = store == Store::ObjectLock;
    let setup = |endpoint: &str| -> Setup {
        let mode = if asks { "ask" } else { "auto" };
        with_s3(site::setup(LOCATION, mode), endpoint)
    };
    let endpoint = format!("http://{}", s3.address());
    let mut near = Cluster::with(setup(&endpoint)).await;
    let first = until_serves(&near).await;
    near.soon(&format!("backup schedule --every 1h --continuous --to {LOCATION}")).await;
    until_restorable(&near, LOCATION, 0).await;
    until_restorable(&near, LOCATION, set_balance(&near, 100).await).await;
    doctor_judges(&near, store).await;

    step!("Start a second, empty site");
    let mut second = second_site(&near, setup(&endpoint)).await;
    start_empty(&mut second, asks).await;
    until_answered(&second, &first).await;
    until_restorable(&near, LOCATION, set_balance(&near, 101).await).await;
    ok!("the cluster has answered and serves, and the second site waits");

    step!("Lose all disks");
    lose_disks(&near, "first");
    start_empty(&mut near, asks).await;
    let successor = until_serves(&near).await;
    assert_ne!(successor, first);
    assert_eq!(balance(&near).await, 101);
    until_restorable(&near, LOCATION, set_balance(&near, 102).await).await;
    let names_successor = async || {
        let word = until_asks(&second).await;
        ensure(word.starts_with(&successor), word)
    };
    second.until("the second site has read of the successor", names_successor).await;
    drop(second);
    ok!("the peers have restored the archived writes, and the second site still waits");

    // The cluster moves to addresses that its backups do not know. To the empty peers, it is then like a
    // cluster with their own addresses on another network.
    step!("Replace a cluster that runs, but cannot reach the store");
    let mut uplink = Relay::start(s3, Mode::Closed).await;
    let mut far = second_site(&near, setup(&uplink.url())).await;
    lose_disks(&near, "second");
    insert_disks(&far, &near.dir().join("second"));
    far.setup.flags.push(format!("--confirm-move={}", site::peers(&far)));
    start(&far).await;
    assert_eq!(until_serves(&far).await, successor);
    start_empty(&mut near, asks).await;
    let last = until_serves(&near).await;
    assert_eq!(balance(&near).await, 102);
    set_balance(&far, 1_000).await;
    uplink.switch(Mode::Connections).await;
    until_stopped(&far, &last).await;
    ok!("its servers have stopped after the return of their uplink");
    until_restorable(&near, LOCATION, set_balance(&near, 103).await).await;

    step!("Start the old disks");
    lose_disks(&near, "last");
    insert_disks(&near, &near.dir().join("first"));
    for site in [&near, &far] {
        for name in site.names() {
            fs::write(site.dir().join(format!("{name}.log")), "").expect("an empty log");
            site.join(&name, &name).await;
            site.server(&name).finish().await.fails(1, &last);
        }
    }
    ok!("no node of either replaced cluster starts");
    quorate(&near, &format!("backup verify {LOCATION}")).await.expect(0);
    quorate(&near, &format!("export --from {LOCATION}")).await.expect(0).says(r#""value":103}"#);
    ok!("the location has the last write of its owner");
}

/// Starts empty peers. If they must ask, restarts them with the confirmation that they print.
async fn start_empty(site: &mut Cluster, asks: bool) {
    start(site).await;
    if asks {
        let word = until_asks(site).await;
        site.kill9_all();
        for name in site.names() {
            site.server_mut(&name).env.push(("QUORATE_REPLACES".to_owned(), word.clone()));
        }
        start(site).await;
        ok!("the peers have waited for QUORATE_REPLACES={word}");
    }
}

fn insert_disks(site: &Cluster, from: &Path) {
    for name in site.names() {
        fs::rename(from.join(&name), &site.server(&name).data).expect("a data directory");
    }
}

/// Waits until each server has exited because of the new `owner`, and checks that none serves again. A node
/// that has run for a while keeps launching its server, so this ends the nodes.
async fn until_stopped(site: &Cluster, owner: &str) {
    let since_stop = |name: &str| Some(site.server(name).log().split_once(owner)?.1.to_owned());
    for name in site.names() {
        let has_exited = async || {
            let log = since_stop(&name).unwrap_or_default();
            ensure(log.contains("exit status: 1"), site.server(&name).tail())
        };
        until(&format!("the server of {name} has exited"), has_exited).await;
    }
    assert_ne!(site.cli("client set balance 1001 --timeout 3s").await.code, 0);
    site.kill9_all();
    for name in site.names() {
        assert!(!since_stop(&name).expect("a log").contains("server started"), "{name} has started again");
    }
}

async fn doctor_judges(cluster: &Cluster, store: Store) {
    let report = cluster.cli("doctor --json").await.json();
    let finds = |code| report["findings"].as_array().expect("findings").iter().any(|it| it["code"] == code);
    let warns = finds("unconditional_writes");
    assert_eq!(warns, store == Store::Unconditional, "{report}");
    assert!(!finds("no_restore") && !finds("backup_destination"), "{report}");
    ok!("the doctor {} `unconditional_writes`", if warns { "reports" } else { "does not report" });
}

/// Tries to delete each version of each epoch, with rights that suffice for an object without a retention.
async fn epochs_are_locked(bucket: &str) {
    let unlocked = delete_versions(bucket, "unlocked").await;
    assert_eq!(unlocked, [204]);
    let epochs = delete_versions(bucket, "quorate/epochs-").await;
    assert!(!epochs.is_empty() && epochs.iter().all(|status| *status == 403), "{epochs:?}");
    ok!("the store refuses to delete any of the {} epochs", epochs.len());
}

/// Returns the status of each request.
async fn delete_versions(bucket: &str, prefix: &str) -> Vec<u16> {
    let http = Http::default();
    let listing = http.ok(&format!("{bucket}?versions&prefix={prefix}")).await.expect("a listing");
    let mut statuses = Vec::new();
    for version in listing.split("<Version>").skip(1) {
        let [key, id] = ["<Key>", "<VersionId>"]
            .map(|tag| version.split_once(tag).and_then(|(_, rest)| rest.split('<').next()).expect(tag));
        statuses
            .push(http.raw(&Request::new("DELETE", &format!("{bucket}/{key}?versionId={id}"))).await.status);
    }
    statuses
}
