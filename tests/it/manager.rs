//! The replication manager (RM) on real processes.

use std::time::Duration;

use crate::support::watched::{THREE, Watched, strings};
use quorate_harness::cli::{self, quorate};
use quorate_harness::{Signal, until};
use serde_json::{Value, json};

fn node_id(cluster: &Value, name: &str) -> u64 {
    let servers = cluster["servers"].as_array().expect("servers");
    let server = servers.iter().find(|server| server["name"] == name);
    server.and_then(|server| server["node_id"].as_u64()).unwrap_or_else(|| panic!("no {name} in {cluster}"))
}

/// Adds 1 through the `n`th server, and returns the status. Retries while the server is unavailable,
/// but only if the add was certainly not applied.
async fn add(watched: &Watched, n: usize) -> u16 {
    let url = format!("{}/v1/counter/add", watched.server(n).url());
    until("the server is available", async || {
        let reply = watched.http.post(&url, &json!({"amount": 1})).await.expect("an answer");
        let may_retry = reply.status == 503 && reply.json()["outcome"] == "not_applied";
        if may_retry { Err(format!("{reply:?}")) } else { Ok(reply.status) }
    })
    .await
}

/// Reads the counter through the `n`th server. Retries until a read succeeds.
async fn counter(watched: &Watched, n: usize) -> Value {
    let url = format!("{}/v1/counter/get", watched.server(n).url());
    let reply = until("the counter can be read", async || watched.http.json(&url).await).await;
    reply["value"].clone()
}

#[tokio::test]
async fn the_manager_promotes_learners_and_keeps_a_restarted_server() {
    let watched = Watched::start_managed(3).await;
    let cluster = watched.until_voters(&THREE).await;
    // The status omits the view if the GFD answers late.
    let has_view = |now: &Value| now["view"]["members"].as_array().map(Vec::len) == Some(3);
    watched.until_status("the status shows the view", has_view).await;
    // On a busy machine, a restart can take more than a second.
    watched.set("stabilization", "10s").await;
    for server in [1, 0] {
        until("the manager lists all servers", async || {
            let log = watched.rm.log();
            let last = log.lines().rfind(|line| line.starts_with("RM: "));
            if last == Some("RM: 3 members: S1, S2, S3") { Ok(()) } else { Err(log) }
        })
        .await;
        watched.kill_and_await_relaunch(server).await;
        let now = watched.until_voters(&THREE).await;
        assert_eq!(now["membership"]["log_id"], cluster["membership"]["log_id"], "the membership changed");
        assert_eq!(add(&watched, server).await, 200);
    }
    let lines = ["RM: 0 members", "RM: 3 members: S1, S2, S3", "RM: 2 members: S1, S3", "S2 is ready"];
    watched.until_printed(&watched.rm, &lines).await;
    // This is the primary, which may be back before the others have elected a new one.
    watched.until_printed(&watched.rm, &["RM: 2 members: S2, S3"]).await;
    let log = watched.rm.log();
    // A new primary does not know the state of all members at once. That must not count as a loss.
    assert_eq!(log.lines().filter(|line| *line == "RM: 0 members").count(), 1, "only at the start:\n{log}");
}

/// Waits until exactly these servers are absent, and the manager has nothing left to do. Returns the
/// number of voters.
async fn until_absent(watched: &Watched, names: &[&str]) -> usize {
    until(&format!("{names:?} are absent"), async || {
        let (cluster, manager) = (watched.status().await?, watched.manager().await?);
        let absent = cluster["absent"].as_array().into_iter().flatten().map(|server| &server["name"]);
        match absent.eq(names) && cluster["repaired"] == true && manager["repaired"] == true {
            true => Ok(strings(&cluster["membership"]["voters"]).len()),
            false => Err(format!("{cluster}\n{manager}")),
        }
    })
    .await
}

#[tokio::test]
async fn any_three_of_five_write_and_only_overdue_voters_are_removed() {
    let watched = Watched::start_managed(5).await;
    watched.set("target-size", "5").await;
    let before = watched.until_voters(&["S1", "S2", "S3", "S4", "S5"]).await;
    watched.kill_and_hold(3).await;
    watched.kill_and_hold(4).await;
    assert_eq!(until_absent(&watched, &["S4", "S5"]).await, 5);
    watched.kill_and_hold(1).await;
    watched.kill_and_hold(2).await;
    watched.release(3).await;
    watched.release(4).await;
    assert_eq!(until_absent(&watched, &["S2", "S3"]).await, 5);
    assert_eq!(add(&watched, 0).await, 200);

    watched.set("remove-after", "2s").await;
    let without = watched.until_voters(&["S1", "S4", "S5"]).await;
    assert_eq!((&without["settled"], &without["membership"]["learners"]), (&json!(false), &json!([])));
    assert_eq!(until_absent(&watched, &["S2", "S3"]).await, 3);
    watched.release(2).await;
    let after = watched.until_voters(&["S1", "S3", "S4", "S5"]).await;
    assert_eq!(node_id(&after, "S3"), node_id(&before, "S3"), "the server keeps its node id");
    quorate(["cluster", "remove", "S2", "--servers", &watched.server(0).url()]).await.expect(0);
    assert_eq!(until_absent(&watched, &[]).await, 4);
    // Five promotions, two removals and one return, without repetitions.
    let changes = watched.rm.log().matches("changing membership").count();
    assert!(changes <= 11, "{changes} changes");
}

#[tokio::test]
async fn no_server_is_removed_below_the_minimum() {
    let watched = Watched::start_managed(3).await;
    watched.until_voters(&THREE).await;
    watched.set("remove-after", "1s").await;
    watched.kill_and_hold(2).await;
    assert_eq!(until_absent(&watched, &["S3"]).await, 3);
    watched.kill_and_hold(1).await;
    let has = |list: &Value, text: &str| strings(list).iter().any(|item| item.contains(text));
    watched.until_manager(|it| has(&it["waits"], "primary") && has(&it["notes"], "S2 is held down")).await;
    watched.release(1).await;
    assert_eq!(until_absent(&watched, &["S3"]).await, 3);
    assert_eq!(add(&watched, 1).await, 200);
}

/// Each server is lost after the repair of the previous loss. The service continues down to one
/// server and the witness, and back up to three servers.
#[tokio::test]
async fn with_a_witness_the_last_server_continues_until_the_others_return() {
    let mut watched = Watched::start_managed(3).await;
    watched.add_witness().await;
    watched.until_voters(&THREE).await;
    watched.kill_and_hold(0).await;
    watched.until_voters(&["S2", "S3", "W"]).await;
    assert_eq!(add(&watched, 1).await, 200);
    watched.kill_and_hold(1).await;
    watched.until_voters(&["S3", "W"]).await;
    assert_eq!(add(&watched, 2).await, 200);
    assert_eq!(add(&watched, 3).await, 421, "the witness serves no clients");
    watched.release(0).await;
    watched.until_voters(&["S1", "S3", "W"]).await;
    watched.release(1).await;
    let cluster = watched.until_voters(&THREE).await;
    assert_eq!(strings(&cluster["membership"]["learners"]), ["W"], "the witness is a learner again");
    assert_eq!(counter(&watched, 0).await, 2);
}

#[tokio::test]
async fn a_spare_takes_the_place_of_a_dead_voter_in_one_change() {
    let watched = Watched::start_managed(4).await;
    let is_grown = |it: &Value| strings(&it["membership"]["voters"]).len() == 3 && it["settled"] == true;
    let before = watched.until_status("three of the four servers are voters", is_grown).await;
    let voters = strings(&before["membership"]["voters"]);
    let primary = before["primary"].as_str().expect("a primary");
    let gone = voters.iter().find(|name| *name != primary).expect("a backup");
    watched.kill_and_hold((0..4).find(|n| watched.server(*n).name == *gone).expect("its index")).await;
    let wanted: Vec<&str> = ["S1", "S2", "S3", "S4"].into_iter().filter(|name| name != gone).collect();
    watched.until_voters(&wanted).await;
    until_absent(&watched, &[gone]).await;
    let done = format!("done: replace {gone}");
    watched.until_manager(|it| it["last"].as_str().is_some_and(|last| last.starts_with(&done))).await;
}

/// A server's directory is replaced by an older copy without the last acknowledged entries. The
/// server is fenced, joins as a new replica and becomes a voter, without manual steps.
#[tokio::test]
async fn a_server_that_lost_acknowledged_entries_rejoins_by_itself() {
    let watched = Watched::start_managed(3).await;
    let before = watched.until_voters(&THREE).await;
    // Choose a backup. If the primary lost its log, the new primary would not know what the old one
    // had acknowledged.
    let lost = (0..3).rev().find(|n| before["primary"] != *watched.server(*n).name).expect("a backup");
    let (name, data) = (watched.server(lost).name.clone(), watched.server(lost).data.clone());
    let leads = (0..3).find(|n| before["primary"] == *watched.server(*n).name).expect("the primary");
    // The next steps stop servers briefly. The manager must not remove them.
    watched.set("stabilization", "10m").await;
    // Copy the disk while the server is stopped, as after a crash.
    watched.signal(lost, Signal::STOP);
    let old = data.with_extension("old");
    cli::blocking(cli::command("cp").arg("-a").args([&data, &old])).expect(0);
    watched.signal(lost, Signal::CONT);
    watched.until_voters(&THREE).await;
    // No status shows what a server has acknowledged: its log may have entries that are not yet on
    // its disk. But without the third server, each add needs the acknowledgement of this one.
    let third = (0..3).find(|n| ![lost, leads].contains(n)).expect("a third server");
    watched.kill_and_hold(third).await;
    for _ in 0..20 {
        assert_eq!(add(&watched, leads).await, 200);
    }
    watched.release(third).await;
    watched.until_ready(third).await;
    watched.until_voters(&THREE).await;
    watched.set("stabilization", "1s").await;
    watched.kill_and_hold(lost).await;
    std::fs::remove_dir_all(&data).expect("its directory");
    std::fs::rename(&old, &data).expect("the older copy in its place");
    watched.release(lost).await;
    until_new_replica(&watched, &before, &name).await;
    let old_id = node_id(&before, &name);
    let kept = data.join(format!("set-aside/node-{old_id}"));
    assert!(kept.join("identity.json").exists(), "the old replica is set aside");
    let told = |log: String, text: &str| assert!(log.contains(text), "no {text:?} in\n{log}");
    told(watched.lfds[leads].log(), "acknowledged log entries lost, fencing the server");
    told(watched.lfds[lost].log(), "lost log entries that it had acknowledged");
    told(watched.lfds[lost].log(), "exit status: 4");
    // If the server takes longer to rejoin than `stabilization`, its old replica is removed first.
    let log = watched.rm.log();
    let replaced =
        [format!("replace {name} (node {old_id}) by {name}"), format!("remove {name} (node {old_id})")];
    assert!(replaced.iter().any(|what| log.contains(what)), "none of {replaced:?} in\n{log}");
    assert_eq!(add(&watched, lost).await, 200);
    assert_eq!(counter(&watched, lost).await, 21, "no acknowledged add is lost");
}

/// Waits until the server `name` is a voter with a new node id, and the cluster is settled.
async fn until_new_replica(watched: &Watched, before: &Value, name: &str) -> Value {
    let is_new = |cluster: &Value| {
        let servers = cluster["servers"].as_array().map_or(0, Vec::len);
        let whole = servers == 3 && strings(&cluster["membership"]["voters"]).len() == 3;
        whole && cluster["settled"] == true && node_id(cluster, name) != node_id(before, name)
    };
    watched.until_status("the new replica is a voter", is_new).await
}

/// The server exits because its log is gone, and later does not start because its tables are damaged.
/// Each time, it joins as a new replica.
#[tokio::test]
async fn a_server_whose_files_are_deleted_or_damaged_rejoins_by_itself() {
    let watched = Watched::start_managed(3).await;
    let before = watched.until_voters(&THREE).await;
    let (name, data) = (&watched.server(2).name, &watched.server(2).data);
    std::fs::remove_dir_all(data.join("log")).expect("its log");
    until_new_replica(&watched, &before, name).await;
    let kept = data.join(format!("set-aside/node-{}", node_id(&before, name)));
    assert!(kept.join("identity.json").exists(), "the old replica is set aside");
    let log = watched.lfds[2].log();
    assert!(log.contains("exit status: 7") && log.contains("part of the directory is lost"), "{log}");

    let before = watched.status().await.expect("the cluster");
    watched.kill_and_hold(2).await;
    for part in ["state/slabs", "state/metadata"] {
        let files = std::fs::read_dir(data.join(part)).expect("the tables' files");
        for file in files.map(|file| file.expect("a file").path()) {
            let length = file.metadata().expect("its length").len();
            std::fs::write(&file, vec![0xa5; length as usize]).expect("other bytes in its place");
        }
    }
    watched.release(2).await;
    until_new_replica(&watched, &before, name).await;
    let log = watched.lfds[2].log();
    assert!(log.contains("is damaged") && log.contains("rejoining as a new replica"), "{log}");
}

/// A directory that may be the only copy is not set aside, and its server is not launched
/// repeatedly.
#[tokio::test]
async fn a_server_with_the_only_copy_is_held_down() {
    let watched = Watched::start(1, &["--restart", "always"]).await;
    watched.until_ready(0).await;
    watched.kill_and_hold(0).await;
    let data = &watched.server(0).data;
    let fence = data.join("fenced.json");
    std::fs::write(&fence, r#"{"node_id":1,"cause":"entry 7 is here","only_copy":true}"#)
        .expect("the fence can be written");
    watched.release(0).await;
    let held = async || {
        let (lfd, log) = (watched.lfd(0).await?, watched.lfds[0].log());
        let is_logged = log.contains("only copy") && log.contains("exit status: 8");
        if lfd["server"]["held"] == true && is_logged { Ok(()) } else { Err(format!("{lfd}\n{log}")) }
    };
    until("the server is held down after exit status 8", held).await;
    assert!(data.join("log").exists() && !data.join("set-aside").exists(), "the data stays where it is");
    std::fs::remove_file(&fence).expect("the fence can be removed");
    watched.release(0).await;
    watched.until_ready(0).await;
}

#[tokio::test]
async fn without_a_view_and_in_a_dry_run_the_manager_changes_nothing() {
    let mut watched = Watched::start_managed(3).await;
    watched.add_witness().await;
    watched.until_voters(&THREE).await;
    watched.gfd.kill9();
    watched.signal(2, Signal::KILL);
    watched.check_unchanged(Duration::from_secs(3)).await;
    watched.rm.kill9();
    watched.rm.words.push("--dry-run".to_owned());
    watched.rm.start();
    watched.gfd.start();
    watched.until_state(2, "dead").await;
    let replaces = |change: &str| change.starts_with("replace S3");
    watched.until_manager(|it| it["next"]["change"].as_str().is_some_and(replaces)).await;
    watched.check_unchanged(Duration::from_secs(1)).await;
    let text = quorate(["rm", "explain", "--rm", &watched.rm.listen.address()]).await.expect(0).stdout;
    assert!(text.contains("dry run") && text.contains("next: replace S3"), "{text}");
    assert!(watched.pids(2).is_empty(), "a dry run must not launch servers");
}

/// The disk of an old replica is put back. The server then runs with the old node id, although the
/// current member has the same name.
#[tokio::test]
async fn the_disk_of_an_old_replica_can_be_put_back() {
    let watched = Watched::start_managed(3).await;
    let before = watched.until_voters(&THREE).await;
    let data = watched.server(1).data.clone();
    let kept = data.with_extension("kept");
    watched.kill_and_hold(1).await;
    std::fs::rename(&data, &kept).expect("the disk is taken out");
    watched.release(1).await;
    let old = node_id(&before, "S2");
    let replaced = until_new_replica(&watched, &before, "S2").await;
    watched.kill_and_hold(1).await;
    std::fs::remove_dir_all(&data).expect("the new disk");
    std::fs::rename(&kept, &data).expect("the old disk is put back");
    watched.release(1).await;
    assert_eq!(node_id(&until_new_replica(&watched, &replaced, "S2").await, "S2"), old);
    assert_eq!(add(&watched, 1).await, 200);
    watched.rm.until_says(&format!("node {old} is running under its name")).await;
}

/// `settled` means that the cluster has its full redundancy, including the witness. Otherwise
/// `missing` names what is missing.
#[tokio::test]
async fn a_cluster_without_its_witness_or_a_detector_is_not_settled() {
    let mut watched = Watched::start_managed(3).await;
    watched.add_witness().await;
    watched.until_voters(&THREE).await;
    let until_missing = async |watched: &Watched, what: &str, missing: Option<&str>| {
        until(what, async || {
            let (cluster, manager) = (watched.status().await?, watched.manager().await?);
            let fits = |shown: &Value| match missing {
                None => shown["settled"] == true && strings(&shown["missing"]).is_empty(),
                Some(text) => {
                    shown["settled"] == false
                        && shown["repaired"] == true
                        && strings(&shown["missing"]).iter().any(|missing| missing.contains(text))
                }
            };
            if fits(&cluster) && fits(&manager) { Ok(()) } else { Err(format!("{cluster}\n{manager}")) }
        })
        .await;
    };
    until_missing(&watched, "the cluster is settled", None).await;
    watched.lfds[3].kill9();
    until_missing(&watched, "the witness's detector is reported as missing", Some("LFDW is silent")).await;
    watched.lfds[3].start();
    until_missing(&watched, "the cluster is settled again", None).await;
    watched.kill_and_hold(3).await;
    until_missing(&watched, "the witness is reported as missing", Some("W (the witness) is not ready")).await;
    // Longer than the time after which the manager removes a dead server.
    watched.check_unchanged(Duration::from_secs(3)).await;
    until_missing(&watched, "the witness is still reported as missing", Some("W (the witness) is not ready"))
        .await;
    let urls = watched.server(0).url();
    for words in [["cluster", "status", "--servers", &urls], ["rm", "explain", "--rm", &watched.rm.url()]] {
        let run = quorate(words.to_vec()).await.expect(0);
        assert!(run.stdout.contains("W (the witness) is not ready"), "{run:?}");
    }
    watched.release(3).await;
    until_missing(&watched, "the cluster is settled at the end", None).await;
}
