//! The CPU time of an idle cluster.

use std::time::Duration;

use quorate_harness::family::read_proc;
use quorate_harness::{step, story};
use tokio::time::sleep;

use crate::managed::{self, CONTROL, SERVERS, pid_of};

pub(crate) async fn run(seconds: u32) {
    let cluster = managed::start(3).await;
    let names = [&CONTROL[..], &SERVERS].concat();
    let ticks = || Vec::from_iter(names.iter().map(|name| cpu_ticks(pid_of(&cluster, name))));
    step!("Measure for {seconds} s");
    sleep(Duration::from_secs(if story::quick() { 0 } else { 5 })).await;
    let (before, mut largest) = (ticks(), 0.0);
    sleep(Duration::from_secs(seconds.into())).await;
    for ((name, before), after) in names.iter().zip(before).zip(ticks()) {
        let percent = (after - before) / f64::from(seconds);
        println!("  {name:5} {percent:.2} % of a core");
        largest = percent.max(largest);
    }
    println!("  largest: {largest:.2} %");
}

/// The user and system time, in hundredths of a second.
pub(crate) fn cpu_ticks(pid: u32) -> f64 {
    let stat = read_proc(pid, "stat");
    let (_name, fields) = stat.rsplit_once(") ").expect("the process runs");
    fields.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<f64>().expect("a number")).sum()
}
