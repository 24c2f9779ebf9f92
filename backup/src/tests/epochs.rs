//! The epochs in a directory and in S3, and what readers make of them.

use std::fs;

use futures_util::future::join_all;
use quorate_api::backup::Manifest;
use quorate_policy::epochs::{Epoch, Kind};

use super::destination;
use super::mock::{Fate, Mock};
use super::s3::open;
use crate::{Ancestry, BackupError, Depth, Epochs, Location, Position, StoreErrorKind, Takeover, Upload};

fn id(cluster: char) -> String {
    cluster.to_string().repeat(32)
}

fn epoch(number: u64, former: &str, owner: char) -> Epoch {
    Epoch {
        number,
        kind: Kind::Replaced,
        former: former.chars().map(id).collect(),
        ..Epoch::assumed(&id(owner))
    }
}

/// All clusters but `a` were restored from its revision 5.
fn ancestry(cluster: char) -> Ancestry {
    Ancestry {
        parent: (cluster != 'a').then(|| Position { cluster_id: id('a'), revision: 5 }),
        copy_of: None,
    }
}

async fn back_up(to: &Location, cluster: char, revision: u64, time_ms: u64) {
    let manifest = Manifest { cluster_id: id(cluster), revision, time_ms, ..Manifest::default() };
    Upload::new(to, manifest).of_cluster(None, Some(ancestry(cluster))).finish().await.unwrap();
}

async fn record(to: &Location, cluster: char) {
    let takeover = Takeover {
        successor: Position { cluster_id: id(cluster), revision: 100 },
        ancestry: ancestry(cluster),
        replaces: Position { cluster_id: id('a'), revision: 5 },
        at: Some("5".to_owned()),
        keeps_tokens: true,
        time_ms: None,
    };
    to.record(&takeover).await.unwrap();
}

async fn newest(to: &Location) -> Option<u64> {
    Some(to.listing(Depth::All).await.unwrap().lineage().ok()?.newest().ok()?.revision)
}

#[tokio::test]
async fn of_many_creators_one_wins_and_all_learn_which() {
    let (_dir, directory) = destination();
    directory.probe(1).await.unwrap();
    let bucket = Mock::start(None, |_| Fate::Answered);
    let lossy = Mock::start(
        None,
        |request| if request.starts_with("PUT") { Fate::ReplyLost } else { Fate::Answered },
    );
    for to in [directory, open(&bucket.url, &[]).unwrap(), open(&lossy.url, &[]).unwrap()] {
        let epochs = Epochs::new(&to, &id('a'));
        let none = epochs.last(&Epoch::default()).await.unwrap();
        for number in 1..=10 {
            let rivals = ['b', 'c', 'd'].map(|owner| epoch(number, "", owner));
            let results = join_all(rivals.iter().map(|rival| epochs.create(rival))).await;
            let last = epochs.last(&none).await.unwrap();
            assert!(rivals.contains(&last) && results.iter().flatten().all(|winner| *winner == last));
            assert_eq!(epochs.last_since(&none).await.unwrap(), last);
        }
        assert!(!to.overwrites(2).await.unwrap());
    }
}

#[tokio::test]
async fn a_store_that_ignores_the_condition_is_found_and_keeps_an_earlier_epoch() {
    let mock = Mock::start(None, |_| Fate::Unconditional);
    let to = open(&mock.url, &[]).unwrap();
    assert!(to.overwrites(1).await.unwrap());
    for owner in ['a', 'b'] {
        assert_eq!(Epochs::new(&to, &id('a')).create(&epoch(1, "", owner)).await.unwrap().owner, id('a'));
    }
}

#[tokio::test]
async fn an_epoch_in_glacier_keeps_its_number_and_a_forbidden_one_is_an_error() {
    let last = async |body| {
        let mock = Mock::start(
            None,
            move |it| if it.ends_with("/7") { Fate::Forbidden(body) } else { Fate::Answered },
        );
        mock.objects.lock().unwrap().insert("/bucket/x/epochs-aaaaaaaaaaaa/7".to_owned(), Vec::new());
        Epochs::new(&open(&mock.url, &[]).unwrap(), &id('a')).last(&Epoch::default()).await
    };
    assert_eq!(last("<Code>InvalidObjectState</Code>").await.unwrap(), Epoch::default().assumed_at(7));
    assert!(matches!(last("").await, Err(BackupError::Store { kind: StoreErrorKind::Denied, .. })));
}

#[tokio::test]
async fn an_epoch_creates_no_location_and_damage_is_an_error() {
    let (_dir, parent) = destination();
    let to = parent.child("unmounted");
    let epochs = Epochs::new(&to, &id('a'));
    assert!(epochs.create(&epoch(1, "", 'a')).await.is_err() && !to.dir().unwrap().exists());
    back_up(&to, 'a', 5, 1).await;
    epochs.create(&epoch(1, "", 'a')).await.unwrap();
    let file = |name| format!("{to}/epochs-aaaaaaaaaaaa/{name}");
    for stray in ["02", "+2", ".tmp2", "18446744073709551615"] {
        fs::write(file(stray), "").unwrap();
    }
    assert_eq!(epochs.last(&Epoch::default()).await.unwrap().number, 1);
    fs::copy(file("1"), file("2")).unwrap();
    assert!(matches!(epochs.last(&Epoch::default()).await, Err(BackupError::Epoch(_))));
    assert_eq!(newest(&to).await, Some(5), "the backups stay readable");
}

#[tokio::test]
async fn readers_follow_the_last_epoch_also_back_to_the_original() {
    let (_dir, to) = destination();
    let epochs = Epochs::new(&to, &id('a'));
    back_up(&to, 'a', 5, 1).await;
    record(&to, 'b').await;
    back_up(&to, 'b', 101, 2).await;
    back_up(&to, 'a', 9, 3).await;
    assert_eq!(newest(&to).await, None, "without an epoch, the two are rivals");
    for (next, revision) in [(epoch(1, "a", 'b'), 101), (epoch(2, "b", 'a'), 9), (epoch(3, "ba", 'c'), 9)] {
        epochs.create(&next).await.unwrap();
        assert_eq!(newest(&to).await, Some(revision), "{next:?}");
    }
}

#[tokio::test]
async fn the_backup_of_a_manual_restore_counts_only_until_the_owner_goes_on() {
    let (_dir, to) = destination();
    back_up(&to, 'a', 5, 1).await;
    Epochs::new(&to, &id('a')).create(&epoch(1, "", 'a')).await.unwrap();
    back_up(&to, 'b', 101, 2).await;
    assert_eq!(newest(&to).await, Some(101));
    back_up(&to, 'a', 9, 3).await;
    assert_eq!(newest(&to).await, Some(9));
    assert!(to.listing(Depth::All).await.unwrap().warning().unwrap().contains("bbbb"));
}

#[tokio::test]
async fn a_record_counts_until_the_original_writes_and_a_failed_read_does_not_hide_it() {
    let (_dir, to) = destination();
    let successor = async || to.recorded_successor(&id('a')).await.ok();
    back_up(&to, 'a', 5, 1).await;
    // A directory in a file's place fails even for root.
    let other = format!("{to}/lineage-cccccccccccc/takeover.json");
    fs::create_dir_all(&other).unwrap();
    assert_eq!(successor().await, None);
    fs::remove_dir(&other).unwrap();
    fs::write(&other, "damaged").unwrap();
    record(&to, 'b').await;
    assert_eq!(successor().await, Some(Some(id('b'))));
    back_up(&to, 'a', 9, 2).await;
    assert_eq!(successor().await, Some(None));
}

#[test]
fn the_fields_of_an_epoch_never_change() {
    let json = r#"{"number":3,"kind":"left","owner":"b","can_answer":true,"has_folder":true,"asks":true,"former":["a"],"settled":3,"challengers":[],"refused":["n"],"writer":{"token":7,"begun":8},"time_ms":9}"#;
    assert_eq!(serde_json::to_string(&serde_json::from_str::<Epoch>(json).unwrap()).unwrap(), json);
}

#[tokio::test]
async fn a_replaced_cluster_that_has_long_outlived_its_successor_is_a_rival() {
    let (_dir, to) = destination();
    back_up(&to, 'a', 5, 1).await;
    record(&to, 'b').await;
    back_up(&to, 'b', 101, 2).await;
    Epochs::new(&to, &id('a')).create(&epoch(1, "a", 'b')).await.unwrap();
    back_up(&to, 'a', 9, 60_000).await;
    assert_eq!(newest(&to).await, None);
    back_up(&to, 'b', 102, 70_000).await;
    assert_eq!(newest(&to).await, Some(102));
}
