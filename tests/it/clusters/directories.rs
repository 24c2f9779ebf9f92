//! A client that has only the address of a GFD or a manager.

use quorate_harness::cli::quorate;
use quorate_harness::{Process, Signal, until};

use crate::support::watched::Watched;

#[tokio::test]
async fn a_client_finds_the_servers_and_sees_them_leave_and_join() {
    let watched = Watched::start_managed(1).await;
    watched.until_ready(0).await;
    let (gfd, rm, server) = (watched.gfd.url(), watched.rm.url(), watched.server(0).url());
    let lfd = watched.lfds[0].url();
    for (servers, sum) in [(&gfd, "1\n"), (&rm, "2\n"), (&format!("{lfd},{server}"), "3\n")] {
        let add = ["client", "add", "1", "--servers", servers, "--to", "S1", "--timeout", "30s"];
        assert_eq!(quorate(add).await.expect(0).stdout, sum);
    }
    quorate(["client", "add", "1", "--servers", &lfd]).await.fails(1, "local fault detector listens here");
    let bench = ["bench", "--clients", "2", "--warmup", "0", "--secs", "0", "--clean", "--keys", "1"];
    quorate(bench.into_iter().chain(["--servers", &gfd])).await.expect(0);

    let watch = Process::quorate("watch", &["client", "watch", "--members", "--json", "--servers", &gfd]);
    let console = Process::quorate("console", &["client", "console", "--servers", &rm, "--timeout", "30s"]);
    console.types(&format!("sub {}", gfd.trim_start_matches("http://").replace(':', " ")));
    watch.until_says("members: S1").await;
    console.until_says("members: S1").await;
    // The manager launches it again.
    watched.signal(0, Signal::KILL);
    console.until_says(&format!("S1\tleft\t{server}\nS1\tjoined\t{server}\n")).await;
    watch.until_says(r#""change":"joined""#).await;

    console.types("unsub");
    console.types("set 41");
    console.until_says("\n41\n").await;
    let (printed, seen) = (console.stdout(), watch.stdout().matches("joined").count());
    watched.signal(0, Signal::KILL);
    let is_back =
        async || (watch.stdout().matches("joined").count() > seen).then_some(()).ok_or(watch.stdout());
    until("the server has joined again", is_back).await;
    console.types("add 1");
    console.until_says("\n42\n").await;
    assert_eq!(console.stdout(), printed + "42\n");
}
