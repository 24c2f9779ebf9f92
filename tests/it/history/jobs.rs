//! Jobs in a cluster that the last release has left.

use super::{restore_recording, sh};

#[tokio::test]
async fn a_job_that_was_cancelled_before_finalize_frees_its_key_after_it() {
    let cluster = restore_recording("releases/v0.6.0.tar.gz").await;
    let stdout = async |line: &str| sh(&cluster, line).await.expect(0).stdout;
    let submit = "quorate jobs submit --queue upgraded --unique a x";
    let first = stdout(submit).await;
    assert_eq!(stdout("quorate jobs cancel --queue upgraded --state ready --yes").await, "1\n");
    // Servers of that release must reach the same state.
    assert_eq!(stdout(submit).await, first);

    stdout("quorate cluster upgrade finalize").await;
    assert_ne!(stdout(submit).await, first);
}
