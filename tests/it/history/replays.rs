//! Archives with commands that do not count: refused ones, and those of a second history.

use quorate_harness::{Cluster, Setup, Signal};

use super::{begin_archive, sh, until_archived, write};

#[tokio::test]
async fn a_refused_revocation_does_not_end_its_token_at_a_restore() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    begin_archive(&cluster).await;
    let before = write(&cluster, "set hits 1").await;
    sh(&cluster, "quorate token revoke admin").await.expect(1);
    cluster.server("S1").stop(Signal::TERM).await.expect(0);
    let identity = "--name R --data R --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    let restore = format!("quorate cluster restore backups --at {before} --keep-security {identity}");
    let notes = sh(&cluster, &restore).await.expect(0).stderr;
    assert!(!notes.contains("is left out"), "{notes}");
}

#[tokio::test]
async fn the_log_shows_what_two_histories_have_in_common() {
    let cluster = Cluster::start(1).await;
    let server = cluster.server("S1");
    begin_archive(&cluster).await;
    // Both histories may write the last part again, and the log ends before the parts that differ.
    for words in ["set common 1", "set last 1"] {
        until_archived(&cluster, write(&cluster, words).await).await;
    }
    server.stop(Signal::TERM).await.expect(0);
    sh(&cluster, "mkdir fork; cp -a S1 store fork").await.expect(0);
    for name in ["original", "copy"] {
        cluster.restart("S1").await;
        write(&cluster, &format!("set {name} 1")).await;
        server.stop(Signal::TERM).await.expect(0);
        sh(&cluster, "cp -aT store both; rm -r S1 store; cp -a fork/* .").await.expect(0);
    }
    sh(&cluster, "quorate export --from both").await.fails(1, "two histories");
    sh(&cluster, "quorate backup log both").await.expect(1).says("common").complains(&["two histories"]);

    // Here only the times contradict each other.
    let [first, second] = [(1, 9_000), (2, 1_000)].map(|(at, time)| format!("{at:020}-{at:020}-{time}.zst"));
    let script = format!("cd backups/archive-*; mkdir 19700101; touch 19700101/{{{first},{second}}}");
    sh(&cluster, &script).await.expect(0);
    sh(&cluster, "quorate backup log backups").await.expect(1).says("common").complains(&["two histories"]);
}
