//! A client that has only the address of a GFD or a manager.

use crate::support::cli::quorate;
use crate::support::running::Running;
use crate::support::watched::Watched;

async fn until_says(watched: &Watched, client: &Running, text: &str) {
    let what = format!("{} has printed {text:?}", client.name);
    let says = async || {
        let output = client.stdout() + &client.stderr();
        if output.contains(text) { Ok(()) } else { Err(output) }
    };
    watched.until(&what, says).await;
}

#[tokio::test]
async fn a_client_finds_the_servers_and_sees_them_leave_and_join() {
    let watched = Watched::start_managed(1, &[]).await;
    watched.until_ready(0).await;
    let (gfd, rm, server) = (watched.gfd.url(), watched.rm.url(), watched.servers[0].url());
    let lfd = watched.lfds[0].url();
    for (servers, sum) in [(&gfd, "1\n"), (&rm, "2\n"), (&format!("{lfd},{server}"), "3\n")] {
        let add = ["client", "add", "1", "--servers", servers, "--to", "S1", "--timeout", "30s"];
        assert_eq!(quorate(add).await.expect(0).stdout, sum);
    }
    let alone = quorate(["client", "add", "1", "--servers", &lfd]).await.expect(1);
    assert!(alone.stderr.contains("local fault detector listens here"), "{alone:?}");
    let bench = ["bench", "--clients", "2", "--warmup", "0", "--secs", "0", "--clean", "--keys", "1"];
    quorate(bench.into_iter().chain(["--servers", &gfd])).await.expect(0);

    let watch = Running::start("watch", &["client", "watch", "--members", "--json", "--servers", &gfd]);
    let mut console = Running::start("console", &["client", "console", "--servers", &rm, "--timeout", "30s"]);
    console.types(&format!("sub {}", gfd.trim_start_matches("http://").replace(':', " ")));
    until_says(&watched, &watch, "members: S1").await;
    until_says(&watched, &console, "members: S1").await;
    // The manager launches it again.
    watched.signal(0, "KILL");
    until_says(&watched, &console, &format!("S1\tleft\t{server}\nS1\tjoined\t{server}\n")).await;
    until_says(&watched, &watch, r#""change":"joined""#).await;

    console.types("unsub");
    console.types("set 41");
    until_says(&watched, &console, "\n41\n").await;
    let (printed, seen) = (console.stdout(), watch.stdout().matches("joined").count());
    watched.signal(0, "KILL");
    let is_back =
        async || (watch.stdout().matches("joined").count() > seen).then_some(()).ok_or(watch.stdout());
    watched.until("the server has joined again", is_back).await;
    console.types("add 1");
    until_says(&watched, &console, "\n42\n").await;
    assert_eq!(console.stdout(), printed + "42\n");
}
