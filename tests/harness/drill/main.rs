//! The drill: a cluster as people run it, under a mixed load and random faults.
//!
//! The [`schedule`] draws rounds of one or two faults, and the [`nemesis`] injects and heals them.
//! The [`load`] checks the data, the [`checks`] judge the cluster, and all write one [`timeline`].

mod ballast;
mod batches;
mod calm;
mod checks;
mod damage;
mod load;
mod nemesis;
mod nginx;
mod operator;
mod plan;
mod report;
mod schedule;
mod site;
mod timeline;
mod weather;

use std::panic::AssertUnwindSafe;
use std::process::ExitCode;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_harness::{cli, story};
use tokio::time::sleep;

use self::nemesis::Nemesis;
use self::plan::Plan;
use self::schedule::Schedule;
use self::site::Site;

fn main() -> ExitCode {
    let plan = Plan::from_arguments();
    println!("{}", plan.command());
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut site = runtime.block_on(Site::new(&plan));
    // A panic in any task is a violation. It may happen while the record is locked.
    let (panicked, panics) = std::sync::mpsc::channel();
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        let _ = panicked.send(panic.payload_as_str().unwrap_or_default().to_owned());
    }));
    let is_interrupted = runtime.block_on(async {
        tokio::select! {
            biased;
            () = story::interrupted() => true,
            _ = AssertUnwindSafe(drill(&mut site, &plan)).catch_unwind() => false,
        }
    });
    panics.try_iter().for_each(|text| site.timeline.violation("step failed", text));
    runtime.shutdown_timeout(Duration::from_secs(1));
    site.timeline.record().is_interrupted = is_interrupted;
    let has_failed = conclude(site, &plan);
    ExitCode::from(if is_interrupted { 130 } else { u8::from(has_failed) })
}

async fn drill(site: &mut Site, plan: &Plan) {
    site.launch(plan).await;
    let site = &*site;
    let mut loads = load::Loads::start(site, plan).await;
    let checks = checks::Checks::start(site);
    if let Some(ballast) = &site.ballast {
        ballast.measure(site).await;
    }
    let (nemesis, end) = (Nemesis::new(site, plan), site.timeline.now() + plan.length());
    site.timeline.say(format!("the load runs; the logs are in {}", site.cluster.dir().display()));
    let sleep_until = |time: Duration| sleep(time.saturating_sub(site.timeline.now()));
    let rounds = async {
        for round in Schedule::new(plan.seed, plan.nodes, &plan.kinds) {
            let due = nemesis.due(&round);
            if due > end && !site.is_upgrading() && !loads.await_jobs() {
                break;
            }
            sleep_until(due).await;
            let is_upgrade = site.is_upgrading();
            nemesis.play(&round, checks.during(site)).await;
            if !checks.after(site).await {
                return;
            }
            loads.after(site).await;
            if is_upgrade && let Some(ballast) = &site.ballast {
                ballast.measure(site).await;
            }
        }
        sleep_until(end).await;
        // With `--only upgrade`, the schedule ends first.
        while loads.await_jobs() {
            loads.after(site).await;
        }
    };
    let further_parts = async {
        match (&site.ballast, &site.calm) {
            (Some(ballast), _) => _ = tokio::join!(ballast.press(site), checks.watch_memory(site)),
            (_, Some(calm)) => _ = tokio::join!(calm.press(site), checks.watch_findings(site)),
            (None, None) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = further_parts => {}
        () = rounds => {}
        _ = checks.watch(site) => {}
        () = nemesis.tend() => {}
    }
    loads.finish(site).await;
    checks.finish(site, &loads).await;
}

/// Ends the cluster, and writes the report. Returns whether the drill has failed.
fn conclude(mut site: Site, plan: &Plan) -> bool {
    site.cluster.kill9_all();
    let (record, dir) = (site.timeline.record(), site.cluster.dir().to_owned());
    let page = dir.with_extension("html");
    report::write(&record, plan.nodes, &plan.command(), &page).expect("the report");
    record.excuses.iter().for_each(|(excuse, times)| println!("Excused {times} times: {excuse}"));
    report::recoveries(&record).iter().for_each(|line| println!("{line}"));
    println!("Report: {}", page.display());
    let has_failed = !record.violations.is_empty();
    if has_failed {
        site.cluster.keep();
        for name in site.cluster.names().iter().filter(|_| plan.has_disks) {
            cli::blocking(cli::command("cp").arg("-a").args([&site.cluster.server(name).data, &dir]));
        }
        println!("Logs and data: {}", dir.display());
        println!("Repeat: {}", plan.command());
    }
    println!("{}", report::verdict(&record));
    has_failed
}
