//! The backup locations that `tests/it/pins/record-history.sh` has recorded with releases 0.5.0 and 0.6.0.

use std::fs;

use quorate_harness::{Cluster, Setup};

use super::archive::restore_old;
use super::sh;

/// Each recorded moment is exported and restored as the release did, and its export can be imported.
async fn gives_the_recorded_keys(recording: &str, count: usize) {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let file = format!("{}/pins/history/{recording}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    sh(&cluster, &format!("tar -xzf '{file}'; quorate backup verify backups")).await.expect(0);
    let revisions = sh(&cluster, "basename --suffix=.jsonl moments/* | sort -n").await.expect(0).stdout;
    let keys_at = |revision| fs::read_to_string(cluster.dir().join(format!("moments/{revision}.jsonl")));
    let moments = Vec::from_iter(revisions.lines().map(|at| (at, keys_at(at).expect("a recorded export"))));
    assert_eq!(moments.len(), count);

    for (revision, keys) in &moments {
        let exported = sh(&cluster, &format!("quorate export --from backups --at {revision}")).await;
        assert_eq!(&exported.expect(0).stdout, keys);
        let imported = format!("quorate import moments/{revision}.jsonl --overwrite >&2; quorate export");
        assert_eq!(&sh(&cluster, &imported).await.expect(0).stdout, keys);
    }
    let (first, last) = (&moments[0], &moments[count - 1]);
    for (flags, keys) in [(&["--at", first.0][..], &first.1), (&[], &last.1)] {
        let (restored, _) = restore_old(&cluster, flags).await;
        restored.soon("cluster upgrade finalize").await;
        assert_eq!(&restored.cli("export").await.expect(0).stdout, keys, "{flags:?}");
    }
}

#[tokio::test]
async fn an_archive_of_version_5() {
    gives_the_recorded_keys("version-5", 2).await;
}

#[tokio::test]
async fn a_location_with_a_lineage_record() {
    gives_the_recorded_keys("lineage", 3).await;
}

#[tokio::test]
async fn an_archive_across_finalize() {
    gives_the_recorded_keys("finalize", 5).await;
}

#[tokio::test]
async fn a_location_with_epochs() {
    gives_the_recorded_keys("epochs", 6).await;
}
