//! Schedules on real servers, from the command line.

use std::time::Duration;

use quorate_harness::http::Request;
use quorate_harness::{Cluster, Setup, ensure};
use quorate_services::jobs::JobRow;
use serde_json::json;

use super::{client, jobs};

/// Waits until the queue has `more` further jobs, and returns all.
async fn until_fired(cluster: &Cluster, more: usize) -> Vec<JobRow> {
    let (client, mut wanted) = (client(cluster), None);
    let fired = async || {
        let all =
            client.jobs().list(None, None, 0, 1_000).await.map_err(|error| error.to_string())?.data.jobs;
        ensure(all.len() >= *wanted.get_or_insert(all.len() + more), &all).map(|()| all)
    };
    cluster.until("the schedule fires", fired).await
}

#[tokio::test]
async fn each_slot_fires_once_through_a_failover_and_an_outage_has_one_job() {
    let cluster = Cluster::for_failover().await;
    cluster.soon("jobs schedule add tick --every 1s x").await;
    until_fired(&cluster, 1).await;
    cluster.kill9(&cluster.primary().await);
    until_fired(&cluster, 2).await;
    cluster.kill9_all();
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.restart_all().await;
    let all = until_fired(&cluster, 2).await;

    for (job, next) in all.iter().zip(&all[1..]) {
        assert!(job.due_ms.is_multiple_of(1_000) && job.due_ms < next.due_ms, "{job:?} {next:?}");
        assert!(next.due_ms <= job.submitted_ms + 1_000, "a slot is missing: {job:?} {next:?}");
    }
    assert!(all.windows(2).any(|pair| pair[1].due_ms - pair[0].due_ms >= 2_000), "{all:?}");
}

#[tokio::test]
async fn add_explains_its_expression_and_run_gives_the_job_a_slot() {
    let cluster = Cluster::start(1).await;
    for cron in ["0/15 3 1 1 *", "0 3 1,15 1 5"] {
        let add = jobs(&cluster, &["schedule", "add", "report", "--cron", cron, "--tz", "Asia/Tokyo"]).await;
        assert_eq!(add.expect(0).stderr.matches("Asia/Tokyo").count(), 3, "{cron}");
    }
    cluster.cli("jobs schedule pause report").await.expect(0);
    let id = cluster.cli("jobs schedule run report").await.expect(0).stdout;
    let work = r#"echo "$QUORATE_SLOT $QUORATE_POSTPONED"; [ "$QUORATE_POSTPONED" = 1 ] || exit 75"#;
    let flags = [
        "jobs",
        "work",
        "--until-empty",
        "--postpone-on",
        "75",
        "--postpone-for",
        "10ms",
        "--",
        "sh",
        "-c",
        work,
    ];
    cluster.run(&flags).await.expect(0);
    let result = cluster.cli(&format!("jobs result {id}")).await.expect(0).stdout;
    let pattern = regex::Regex::new(r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ 1\n$").expect("a pattern");
    assert!(pattern.is_match(&result), "{result:?}");
}

#[tokio::test]
async fn a_job_behind_one_that_postpones_itself_has_an_age() {
    let cluster = Cluster::start(1).await;
    for _ in 0..2 {
        cluster.cli("jobs submit --key a x").await.expect(0);
    }
    let _worker = cluster
        .spawn("worker", &["jobs", "work", "--postpone-on", "1", "--postpone-for", "1h", "--", "false"]);
    let has_age = async || {
        let metrics = cluster.http.ok(&format!("{}/metrics", cluster.url("S1"))).await?;
        let age = |kind: &str| {
            let name = format!("quorate_queue_oldest_{kind}_age_seconds{{queue=\"default\"}} ");
            metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok())
        };
        ensure(age("job") == Some(0) && age("waiting_job") > Some(0), &metrics)
    };
    cluster.until("only the waiting job has an age", has_age).await;
}

#[tokio::test]
async fn a_schedule_is_listed_paused_and_removed() {
    let cluster = Cluster::start(1).await;
    let add = async |flags: &[&str]| jobs(&cluster, &[&["schedule", "add", "report"], flags].concat()).await;
    add(&["--cron", "0 3 * *"]).await.fails(1, "five fields");
    add(&["--cron", "0 3 * * *", "--tz", "Berlin"]).await.fails(1, "Europe/Berlin");
    for flags in [&[][..], &["--every", "10ms"], &["--every", "1s", "--tz", "UTC"]] {
        add(flags).await.expect(2);
    }
    add(&["--cron", "0 3 * * *", "--tz", "Asia/Kolkata", "--queue", "reports", "daily"]).await.expect(0);
    let has_slot = async || {
        let table = cluster.cli("jobs schedule list").await.ok()?.stdout;
        ensure(table.contains("0 3 * * * Asia/Kolkata") && table.contains("21:30:00"), table)
    };
    cluster.until("its next slot is listed in UTC", has_slot).await;
    cluster.cli("jobs schedule pause report").await.expect(0);
    cluster.cli("jobs schedule list --queue reports").await.expect(0).says("paused");
    cluster.cli("jobs schedule remove report").await.expect(0);
    cluster.cli("jobs schedule resume report").await.fails(1, "there is no schedule report");
    assert_eq!(cluster.cli("jobs schedule list --json").await.expect(0).stdout, "{\"schedules\":[]}\n");
}

#[tokio::test]
async fn a_schedule_fires_with_a_token_that_is_newer_than_the_other_schedules() {
    let cluster = Cluster::with(Setup { servers: 1, secured: true, ..Setup::default() }).await;
    let has_job = async |queue: &str| {
        let list = cluster.cli(&format!("jobs list --queue {queue}")).await.ok()?.stdout;
        ensure(list.contains("ready"), list)
    };
    for name in ["old", "new"] {
        let (token, file) =
            (cluster.cli(&format!("token create {name} --allow jobs=write")).await, cluster.dir().join(name));
        std::fs::write(&file, token.expect(0).stdout).unwrap();
        let add =
            format!("jobs schedule add {name} --every 1s --queue {name} --token-file {} x", file.display());
        cluster.cli(&add).await.expect(0);
        cluster.until("the schedule fires", async || has_job(name).await).await;
    }
}

#[tokio::test]
async fn an_expression_that_debian_reads_differently_is_refused_with_both_ways_to_write_it() {
    let cluster = Cluster::start(1).await;
    let add = async |cron| jobs(&cluster, &["schedule", "add", "report", "--cron", cron]).await;
    let (both, either) = ("0 3 */2 * +5", "0 3 1-31/2 * 5");
    add("0 3 */2 * 5").await.expect(1).complains(&["bad_timing", both, either]);
    for cron in ["0 3 1 * */2", "0 3 */1 * 5", "0 3 1-28 2 */1"] {
        add(cron).await.fails(1, "bad_timing");
    }

    let schedule = json!({"name": "report", "timing": {"cron": "0 3 */2 * 5"}, "job": {"payload": ""}});
    let post = || Request::new("POST", &format!("{}/v1/schedules/add", cluster.url("S1"))).body(&schedule);
    for request in [post(), post().header("Idempotency-Key", "deploy-1")] {
        assert_eq!(cluster.http.raw(&request).await.status, 400);
    }
    assert_eq!(cluster.cli("jobs schedule list --json").await.expect(0).json()["schedules"], json!([]));

    assert_eq!(add(both).await.expect(0).stderr.matches("Fri").count(), 3);
    assert!(add(either).await.expect(0).stderr.matches("Fri").count() < 3);
    add("0 3 */1 * */1").await.expect(0);
}
