//! The fault detectors (LFD and GFD) on real processes.

use std::time::{Duration, Instant};

use crate::support::watched::Watched;
use crate::support::{fake_server, greeting_server};
use eventsource_stream::Eventsource as _;
use futures_util::StreamExt as _;
use quorate_harness::cli::quorate;
use quorate_harness::{PATIENCE, Signal, ensure, until};
use serde_json::{Value, json};
use tokio::time::timeout;

#[tokio::test]
async fn a_killed_server_is_reported_dead_and_launched_once_on_command() {
    let watched = Watched::start(3, &["--transcript"]).await;
    let before = watched.member(1).await.expect("S2");
    watched.signal(1, Signal::KILL);
    let dead = watched.until_state(1, "dead").await;
    assert_eq!(dead["incarnation"], before["incarnation"]);
    assert!(watched.pids(1).is_empty(), "the server must stay down until a command");
    // Send the same command twice, as two managers would.
    for _ in 0..2 {
        assert_eq!(watched.relaunch(1, &dead["incarnation"]).await.status, 200);
    }
    let again = watched.until_state(1, "alive").await;
    assert!(again["incarnation"].as_u64() > dead["incarnation"].as_u64(), "{again}");
    let late = watched.relaunch(1, &dead["incarnation"]).await;
    assert_eq!(late.json()["done"], "nothing to do");
    assert_eq!(watched.pids(1).len(), 1);
    let lines = ["GFD: 0 members", "GFD: 3 members: S1, S2, S3", "GFD: 2 members: S1, S3"];
    watched.until_printed(&watched.gfd, &lines).await;
    watched.gfd.until_says("GFD sending heartbeat to LFD1").await;
    let life = ["0 members", "launching S2", "1 member: S2"];
    let story = [&life[..], &["S2 has died (signal: 9 (SIGKILL))"], &life].concat();
    until("LFD2 has printed the death and the launches", async || {
        let log = watched.lfds[1].log();
        let mut printed = log.lines().filter_map(|line| Some(line.split_once("LFD2: ")?.1));
        // A busy machine can add a death by silence.
        if story.iter().all(|step| printed.any(|line| line == *step)) { Ok(()) } else { Err(log.clone()) }
    })
    .await;
}

#[tokio::test]
async fn a_server_survives_its_detector_and_is_adopted_by_the_next_one() {
    let mut watched = Watched::start(2, &["--restart", "always"]).await;
    // The GFD waits a quarter of its timeout for the server's own answer. A busy machine needs longer.
    watched.gfd.kill9();
    let (pids, others) = (watched.pids(0), watched.pids(1));
    watched.gfd.words.extend(["--timeout", "4s"].map(str::to_owned));
    watched.gfd.start();
    // The new GFD rebuilds its view.
    watched.until_state(1, "alive").await;
    let before = watched.until_state(0, "alive").await;
    assert_eq!(watched.pids(1), others, "the servers keep running");
    let since = before["since_ms"].clone();
    watched.lfds[0].kill9();
    watched.until_member(0, "without a detector", |member| member["lfd_silent"] == true).await;
    watched.gfd.until_says("local fault detector unreachable").await;
    assert_eq!(watched.member(0).await.expect("S1")["since_ms"], since, "the server was alive all the time");
    watched.lfds[0].start();
    watched.lfds[0].until_says("adopted running server").await;
    assert_eq!(watched.pids(0), pids);
    // The detector also notices the end of a server that it did not launch itself.
    watched.signal(0, Signal::KILL);
    watched.until_relaunched(0, &before).await;
}

/// The test acts as the service manager: it starts and kills the server.
#[tokio::test]
async fn a_detector_that_only_adopts_never_starts_or_stops_its_server() {
    let mut watched = Watched::start(1, &["--restart", "always"]).await;
    watched.until_ready(0).await;
    // An ordinary detector shuts its server down.
    watched.lfds[0].stop(Signal::TERM).await.expect(0).says("quorate_server::server: shutting down");
    assert!(watched.pids(0).is_empty());
    watched.until_state(0, "dead").await;
    watched.lfds[0].words.retain(|word| word != "--restart" && word != "always");
    watched.lfds[0].words.insert(1, "--adopt-only".to_owned());
    watched.lfds[0].start();
    watched.lfds[0].until_says("waiting for the server to be started").await;
    assert!(watched.pids(0).is_empty());

    watched.server(0).serve("", &[]);
    let first = until_adopted(&watched).await;
    watched.server(0).kill9();
    watched.lfds[0].until_says("waiting for it to be started again").await;
    watched.until_state(0, "dead").await;
    assert_eq!(watched.relaunch(0, &json!(first)).await.json()["done"], "nothing to do");

    watched.server(0).serve("", &[]);
    assert!(until_adopted(&watched).await > first);
    watched.until_state(0, "alive").await;
    for request in ["launch", "stop", "hold"] {
        assert_eq!(watched.post_lfd(0, request, json!({})).await.status, 409, "{request}");
    }
    assert_eq!(watched.lfds[0].stop(Signal::TERM).await.code, 0);
    watched.until_ready(0).await;
    assert!(watched.server(0).ended().is_none(), "the server outlasts its detector");
}

/// Waits until LFD1 reports the current process of S1 as alive. Returns its incarnation.
async fn until_adopted(watched: &Watched) -> u64 {
    until("the detector has adopted the server", async || {
        let lfd = watched.lfd(0).await?;
        let is_adopted = lfd["pid"] == watched.server(0).pid() && lfd["server"]["state"] == "alive";
        lfd["server"]["incarnation"].as_u64().filter(|_| is_adopted).ok_or(lfd.to_string())
    })
    .await
}

#[tokio::test]
async fn a_stopped_or_held_server_stays_down_until_it_is_launched_by_hand() {
    let watched = Watched::start(2, &["--restart", "always"]).await;
    assert_eq!(watched.post_lfd(1, "hold", json!({})).await.status, 200);
    watched.signal(1, Signal::KILL);
    let dead = watched.until_state(1, "dead").await;
    assert_eq!(dead["held"], true);
    assert_eq!(watched.relaunch(1, &dead["incarnation"]).await.status, 409);
    assert_eq!(watched.post_lfd(1, "launch", json!({})).await.status, 200);
    assert_eq!(watched.until_state(1, "alive").await["held"], false);
    assert_eq!(watched.post_lfd(1, "stop", json!({})).await.status, 200);
    assert_eq!(watched.until_state(1, "dead").await["held"], true);
    // A stopping server closes its port before its process ends.
    until("the server has ended", async || ensure(watched.pids(1).is_empty(), "it runs")).await;
}

#[tokio::test]
async fn a_request_to_stop_also_ends_a_server_that_hangs() {
    let watched = Watched::start(1, &["--restart", "always"]).await;
    watched.until_state(0, "alive").await;
    watched.signal(0, Signal::STOP);
    watched.until_state(0, "dead").await;
    assert_eq!(watched.post_lfd(0, "stop", json!({})).await.status, 200);
    until("the server has ended", async || ensure(watched.pids(0).is_empty(), "it runs")).await;
}

#[tokio::test]
async fn a_launch_during_a_stop_restarts_the_server() {
    let watched = Watched::start(1, &[]).await;
    let before = watched.until_state(0, "alive").await;
    watched.signal(0, Signal::STOP);
    watched.until_state(0, "dead").await;
    for request in ["stop", "launch"] {
        assert_eq!(watched.post_lfd(0, request, json!({})).await.status, 200);
    }
    watched.until_relaunched(0, &before).await;
}

#[tokio::test]
async fn a_held_server_stays_down_when_its_detector_is_restarted() {
    let watched = Watched::start(1, &["--restart", "always"]).await;
    let pids = watched.pids(0);
    assert_eq!(watched.post_lfd(0, "hold", json!({})).await.status, 200);
    watched.lfds[0].kill9();
    watched.lfds[0].start();
    watched.lfds[0].until_says("adopted running server").await;
    assert_eq!(watched.pids(0), pids, "a server that runs is not stopped");
    watched.signal(0, Signal::KILL);
    watched.until_state(0, "dead").await;
    watched.lfds[0].stop(Signal::TERM).await;
    watched.lfds[0].start();
    watched.lfds[0].until_says("server is held down, not launching it").await;
    let lfd = until("the new detector answers", async || watched.lfd(0).await).await;
    assert_eq!(lfd["server"]["held"], true);
    assert!(watched.pids(0).is_empty());
    // A release also outlasts the detector.
    watched.release(0).await;
    watched.until_state(0, "alive").await;
    watched.lfds[0].stop(Signal::TERM).await;
    watched.lfds[0].start();
    until("the server runs again", async || ensure(!watched.pids(0).is_empty(), "it is down")).await;
}

#[tokio::test]
async fn a_stream_of_the_view_begins_with_the_current_view() {
    let watched = Watched::start(2, &[]).await;
    let stream = watched.http.stream(&format!("{}/v1/view/watch", watched.gfd.url()), None).await;
    let mut events = Box::pin(stream.expect("a stream").bytes_stream().eventsource());
    let mut next = async |wanted: &dyn Fn(&Value) -> bool| loop {
        let event = timeout(PATIENCE, events.next()).await.expect("an event in time").expect("no end");
        let view: Value = serde_json::from_str(&event.expect("an event").data).expect("a view");
        if wanted(&view) {
            return view;
        }
    };
    let first = next(&|_| true).await;
    assert_eq!(first["members"].as_array().map(Vec::len), Some(2), "{first}");
    watched.signal(1, Signal::KILL);
    let later = next(&|view| view["members"][1]["state"] == "dead").await;
    assert!(later["revision"].as_u64() > first["revision"].as_u64());
}

/// The network fails in one direction: reports arrive, but heartbeats do not.
#[tokio::test]
async fn a_server_stays_alive_while_the_reports_of_its_detector_arrive() {
    let watched = Watched::start(1, &[]).await;
    let (url, nowhere) = (format!("{}/v1/report", watched.gfd.url()), "http://127.0.0.1:1");
    let report = json!({
        "lfd": "LFD9", "lfd_url": nowhere, "order": [1, 0], "name": "S9", "url": nowhere,
        "state": "alive", "incarnation": 1, "held": false,
    });
    let mut steady = (Value::Null, Instant::now());
    until("the view of S9 stays the same, although its detector is unreachable", async || {
        let reply = watched.http.post(&url, &report).await.expect("an answer");
        assert_eq!(reply.status, 204);
        let member = watched.view().await?["members"][1].clone();
        if member != steady.0 || !watched.gfd.log().contains(r#"to its server lfd="LFD9""#) {
            steady = (member.clone(), Instant::now());
        }
        let is_steady = member["state"] == "alive" && steady.1.elapsed() > Duration::from_secs(1);
        if is_steady { Ok(()) } else { Err(member.to_string()) }
    })
    .await;
}

/// A second machine with a copied configuration: the same names of LFD and server, but other ports
/// and another directory.
#[tokio::test]
async fn a_second_detector_and_server_with_the_same_names_are_refused() {
    let mut watched = Watched::start(2, &["--restart", "always"]).await;
    watched.until_ready(1).await;
    let url = watched.lfds[0].url();
    let is_first = |it: &Value| {
        let is_heard = it["state"] == "alive" && it["lfd_silent"] == false;
        is_heard && it["lfd_url"] == *url && it["replica"]["node_id"] == 1
    };
    watched.until_member(0, "the first replica", is_first).await;
    let copy = watched.add_copy();
    watched.gfd.until_says("rejecting reports of a local fault detector").await;
    watched.lfds[copy].until_says("reports rejected by the global fault detector").await;
    // The primary also refuses the second server.
    watched.lfds[0].until_says("refused a second server with the same name or address").await;
    watched.lfds[copy].until_says("the cluster refuses to let S1 join").await;
    let lfd = watched.lfd(copy).await.expect("the copy's detector");
    assert!(lfd["refused"].as_str().is_some_and(|why| why.contains(&url)), "{lfd}");
    assert!(is_first(&watched.member(0).await.expect("S1")), "the view has changed");
    // A restarted GFD does not remember which server was first.
    watched.gfd.kill9();
    watched.gfd.start();
    watched.until_member(0, "the first replica", is_first).await;
    // The first LFD keeps its place after a restart.
    watched.lfds[0].kill9();
    watched.lfds[0].start();
    watched.lfds[0].until_says("adopted running server").await;
    watched.until_member(0, "the first replica", is_first).await;
}

#[tokio::test]
async fn a_server_that_hangs_is_dead_until_it_answers_again_and_can_be_adopted() {
    let watched = Watched::start(2, &["--restart", "always"]).await;
    let before = watched.member(1).await.expect("S2");
    let pids = watched.pids(1);
    watched.signal(1, Signal::STOP);
    watched.until_state(1, "dead").await;
    watched.signal(1, Signal::CONT);
    assert_eq!(watched.until_state(1, "alive").await["incarnation"], before["incarnation"]);
    watched.lfds[1].kill9();
    watched.signal(1, Signal::STOP);
    watched.lfds[1].start();
    watched.lfds[1].until_says("adopted server does not answer").await;
    watched.until_state(1, "dead").await;
    assert_eq!(watched.pids(1), pids, "no second process was launched");
    watched.signal(1, Signal::CONT);
    let after = watched.until_state(1, "alive").await;
    assert_eq!(after["incarnation"], before["incarnation"]);
    // A server that has joined holds the lock on its directory. If it hangs for good, it is
    // launched again once its process has ended.
    watched.until_ready(1).await;
    watched.lfds[1].kill9();
    watched.signal(1, Signal::STOP);
    watched.lfds[1].start();
    let adoptions = || watched.lfds[1].log().matches("adopted server does not answer").count();
    until("the server is adopted again", async || ensure(adoptions() == 2, adoptions())).await;
    watched.signal(1, Signal::KILL);
    watched.until_relaunched(1, &before).await;
}

#[tokio::test]
async fn a_second_detector_for_the_same_directory_does_not_start() {
    let watched = Watched::start(1, &[]).await;
    let data = watched.server(0).data.display().to_string();
    let words = ["lfd", "--name", "LFD9", "--listen", "127.0.0.1:0", "--gfd", "127.0.0.1:1", "--", "server"];
    let server = ["--name", "S1", "--data", &data, "--listen", "127.0.0.1:1", "--peer-listen", "127.0.0.1:2"];
    let run = quorate([&words[..], &server].concat()).await.expect(1);
    assert!(run.stderr.contains("another local fault detector") && run.stderr.contains(&data), "{run:?}");
    watched.until_state(0, "alive").await;
}

/// If another program answers at the address of `--gfd`, the manager exits and the LFD keeps
/// running. Both name the program and the flag.
#[tokio::test]
async fn errors_say_which_program_answers_instead_of_the_gfd() {
    let mut watched = Watched::start(1, &[]).await;
    watched.until_ready(0).await;
    let not_found = "HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
    let page =
        "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: 6\r\nconnection: close\r\n\r\n<html>";
    let others = [
        (fake_server(not_found), "a program that is not part of Quorate"),
        (fake_server(page), "a program that is not part of Quorate"),
        (greeting_server("SSH-2.0-OpenSSH_9.9\r\n", ""), "a program that does not speak HTTP"),
        (watched.server(0).peer.address(), "a server"),
    ];
    let server = (watched.server(0).listen.address(), "a server (S1)");
    let lfd = (watched.lfds[0].listen.address(), "a local fault detector (LFD1)");
    for (gfd, what) in others.iter().chain([&server, &lfd]) {
        let text = format!("--gfd: {what} listens at {gfd}, not a global fault detector");
        quorate(["rm", "--listen", "127.0.0.1:0", "--gfd", gfd]).await.fails(1, &text);
        let text = format!("{what} listens at {gfd}, not a replication manager");
        quorate(["rm", "explain", "--rm", gfd]).await.fails(1, &text);
    }
    for (gfd, what) in others.iter().chain([&server]) {
        watched.lfds[0].kill9();
        let at = watched.lfds[0].words.iter().position(|word| word == "--gfd").expect("--gfd") + 1;
        watched.lfds[0].words[at].clone_from(gfd);
        watched.lfds[0].start();
        let text = format!("--gfd: {what} listens at {gfd}");
        watched.lfds[0].until_says(&text).await;
    }
    // The server gets the address of the GFD when it is launched.
    watched.lfds[0].kill9();
    watched.lfds[0].family.kill();
    watched.lfds[0].start();
    let explains = |status: &Value| status["missing"].to_string().contains("a server (S1) listens at");
    watched.until_status("the status says why the view is missing", explains).await;
}
