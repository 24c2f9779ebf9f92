//! Tests of a server's directory: creation, missing parts, other owners, and use by two processes.

use quorate_storage::{FORMAT_VERSION, NEWEST_FORMAT_VERSION};

use super::*;

#[tokio::test]
async fn creation_can_be_interrupted_at_any_step() {
    let whole = tempfile::tempdir().unwrap();
    create(whole.path()).await;
    // `create` makes these parts in this order. A crash leaves the first few of them.
    for made in 0..=3 {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("incomplete"), b"").unwrap();
        if made > 0 {
            copy(&whole.path().join("state-1"), &dir.path().join("state-1"));
        }
        if made > 1 {
            std::os::unix::fs::symlink("state-1", dir.path().join("state")).unwrap();
        }
        if made > 2 {
            copy(&whole.path().join("log"), &dir.path().join("log"));
            std::fs::write(dir.path().join("identity.tmp"), b"{").unwrap();
        }
        assert!(!node_disk::inhabited(dir.path()).unwrap(), "{made}");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0, "{made}: leftovers remain");
        create(dir.path()).await;
        assert!(open(dir.path()).is_ok());
    }
    // With the identity, the directory is complete, and only the marker is a leftover.
    std::fs::write(whole.path().join("incomplete"), b"").unwrap();
    assert!(node_disk::inhabited(whole.path()).unwrap());
    assert_eq!(read_all(&open(whole.path()).unwrap().log).len(), 1);
    assert!(!whole.path().join("incomplete").exists());
}

#[tokio::test]
async fn a_directory_with_other_files_is_not_used() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("letter"), b"dear").unwrap();
    for result in [
        node_disk::create(dir.path(), &identity(1), Some(info(1).into())).await,
        node_disk::inhabited(dir.path()).map(|_| ()),
        open_once(dir.path()).map(|_| ()),
    ] {
        let Err(error @ DiskError::NotEmpty { .. }) = result else { panic!("{result:?}") };
        let text = error.to_string();
        assert!(text.contains("empty directory") && text.contains("letter"), "{text}");
    }
    assert_eq!(std::fs::read(dir.path().join("letter")).unwrap(), b"dear");
    // A directory cannot be created twice. The file `held` is not part of a server.
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("held"), b"").unwrap();
    assert!(!node_disk::inhabited(dir.path()).unwrap());
    create(dir.path()).await;
    let again = node_disk::create(dir.path(), &identity(2), None).await;
    assert!(
        matches!(&again, Err(DiskError::Inhabited { name, .. }) if *name == identity(1).name),
        "{again:?}"
    );
    assert_eq!(open(dir.path()).unwrap().identity, identity(1));
}

#[tokio::test]
async fn a_server_whose_directory_lost_a_part_must_rejoin() {
    type Remove = fn(&Path);
    let remove: [(&str, Remove); 9] = [
        ("log-mark", |dir| std::fs::remove_file(dir.join("log-mark")).unwrap()),
        ("log-mark", |dir| std::fs::write(dir.join("log-mark"), b"").unwrap()),
        ("log-mark", |dir| std::fs::write(dir.join("log-mark"), [0; 8192]).unwrap()),
        ("log", |dir| std::fs::remove_dir_all(dir.join("log")).unwrap()),
        ("log", |dir| {
            std::fs::remove_dir_all(dir.join("log")).unwrap();
            std::fs::create_dir(dir.join("log")).unwrap();
        }),
        ("state", |dir| {
            std::fs::remove_dir_all(dir.join("state-1")).unwrap();
            std::fs::create_dir(dir.join("state-1")).unwrap();
        }),
        ("state", |dir| std::fs::remove_file(dir.join("state")).unwrap()),
        ("state", |dir| std::fs::remove_dir_all(dir.join("state-1")).unwrap()),
        ("state", |dir| {
            std::fs::remove_file(dir.join("state")).unwrap();
            std::fs::remove_dir_all(dir.join("state-1")).unwrap();
        }),
    ];
    for (missing, remove) in remove {
        for flushed in [false, true] {
            let (dir, disk, mut machine) = server(5).await;
            if flushed {
                machine.build_snapshot().await.unwrap();
            }
            drop((disk, machine));
            remove(dir.path());
            // The second attempt checks that the first one did not recreate the part.
            for _ in 0..2 {
                let error = refusal(open(dir.path()));
                let text = error.to_string();
                let DiskError::Incomplete { fence, .. } = error else { panic!("{missing}: {text}") };
                assert_eq!((fence.node_id, &*fence.peers), (1, &["127.0.0.1:9001".to_owned()][..]));
                assert!(
                    text.contains(&format!("no {missing}")) || text.contains(&format!("readable {missing}"))
                );
                assert!(text.contains("--rejoin") && text.contains(&*dir.path().to_string_lossy()), "{text}");
            }
        }
    }
}

/// The only voter of a cluster cannot rejoin. It needs the end of its log only if the tables lack it.
#[tokio::test]
async fn a_lone_server_continues_if_its_tables_contain_the_lost_end_of_its_log() {
    type Damage = fn(&mut Vec<u8>);
    let damages: [Damage; 3] = [
        |log| log.truncate(used(log) - 1),
        |log| log.truncate(used(log) / 2),
        |log| {
            let at = used(log) - 20;
            log[at] ^= 1;
        },
    ];
    for damage in damages {
        for flushed in [true, false] {
            let (dir, disk, mut machine) = server(25).await;
            if flushed {
                machine.build_snapshot().await.unwrap();
            }
            let before = hash(&disk);
            drop((disk, machine));
            let newest = std::fs::read_dir(dir.path().join("log")).unwrap().map(|file| file.unwrap().path());
            let newest = newest.filter(|file| used(&std::fs::read(file).unwrap()) > 0).max().unwrap();
            let mut log = std::fs::read(&newest).unwrap();
            damage(&mut log);
            std::fs::write(&newest, &log).unwrap();

            if !flushed {
                assert!(matches!(refusal(open(dir.path())), DiskError::TailLost { .. }));
                assert!(!dir.path().join("log-damaged").exists());
                continue;
            }
            let mut disk = open(dir.path()).unwrap();
            let kept = dir.path().join("log-damaged").join(newest.file_name().unwrap());
            assert_eq!((hash(&disk), std::fs::read(kept).unwrap()), (before, log));
            append(&mut disk.log, (26..=30).map(|index| entry(1, index))).await;
            drop(disk);
            let disk = open(dir.path()).unwrap();
            drop(replay(&disk).await);
            assert_eq!(hash(&disk), model_at(30).hash());
        }
    }
}

/// Makes the directory look like one of an older version, whose identity does not require a log
/// mark.
fn forget_the_mark(dir: &Path) {
    let file = dir.join("identity.json");
    let text = std::fs::read_to_string(&file).unwrap();
    let old: Vec<&str> = text.lines().filter(|line| !line.contains("log_mark")).collect();
    assert_eq!(old.len() + 1, text.lines().count());
    std::fs::write(file, old.join("\n")).unwrap();
}

#[tokio::test]
async fn a_directory_of_an_older_version_gets_a_log_mark_at_its_first_start() {
    // A crash during the first start can leave no mark, an incomplete one, or one that the identity
    // does not require yet.
    let left: [fn(&Path); 4] = [
        |mark| std::fs::remove_file(mark).unwrap(),
        |mark| std::fs::write(mark, b"").unwrap(),
        |mark| std::fs::write(mark, [0; 8192]).unwrap(),
        |_| {},
    ];
    for leave in left {
        let dir = tempfile::tempdir().unwrap();
        drop(server_with(dir.path(), 5).await);
        let mark = dir.path().join("log-mark");
        forget_the_mark(dir.path());
        leave(&mark);
        let disk = open(dir.path()).unwrap();
        assert_eq!((read_all(&disk.log).len(), disk.identity.clone()), (6, identity(1)));
        drop(disk);
        drop(open(dir.path()).unwrap());
        std::fs::remove_file(&mark).unwrap();
        assert!(matches!(refusal(open(dir.path())), DiskError::Incomplete { .. }));
    }
}

#[tokio::test]
async fn a_log_or_state_without_an_identity_is_refused_with_the_remedy() {
    for gone in [&["identity.json"][..], &["identity.json", "state"], &["identity.json", "log"]] {
        let (dir, away) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create(dir.path()).await;
        for name in gone {
            let path = dir.path().join(name);
            std::fs::rename(path, away.path().join(name)).unwrap();
        }
        for result in [
            node_disk::create(dir.path(), &identity(1), Some(info(1).into())).await,
            node_disk::inhabited(dir.path()).map(|_| ()),
            open(dir.path()).map(|_| ()),
        ] {
            let Err(error @ DiskError::NoIdentity { .. }) = result else { panic!("{gone:?}: {result:?}") };
            let text = error.to_string();
            assert!(text.contains("identity.json is missing") && text.contains("--join"), "{text}");
            assert!(!text.contains("is empty"), "{text}");
        }
    }
}

#[tokio::test]
async fn the_error_names_a_file_that_is_in_place_of_a_directory() {
    let place = tempfile::tempdir().unwrap();
    let file = place.path().join("file");
    std::fs::write(&file, b"text").unwrap();
    for result in [
        node_disk::create(&file, &identity(1), Some(info(1).into())).await,
        node_disk::inhabited(&file).map(|_| ()),
    ] {
        assert!(matches!(&result, Err(DiskError::NotADirectory(path)) if *path == file), "{result:?}");
    }
    assert_eq!(std::fs::read(&file).unwrap(), b"text");
    for part in ["log", "snapshots", "state", "state-1/slabs"] {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path()).await;
        let path = dir.path().join(part);
        let _ = std::fs::rename(&path, place.path().join(part.replace('/', "-")));
        std::fs::write(&path, b"text").unwrap();
        let text = refusal(open(dir.path())).to_string();
        let named = if part.contains('/') { dir.path() } else { &path };
        assert!(text.contains(&*named.to_string_lossy()) && !text.contains(".rs:"), "{part}: {text}");
        assert_eq!(std::fs::read(&path).unwrap(), b"text", "{part}");
    }
}

#[tokio::test]
async fn other_users_cannot_read_a_servers_files() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    create(&data).await;
    let mode = |path: &Path| path.metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&data), 0o700);
    // Older versions created files with these permissions.
    let files = [data.clone(), data.join("identity.json"), data.join("log"), data.join("state-1/slabs")];
    for path in &files {
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    drop(open(&data).unwrap());
    for path in &files {
        assert_eq!(mode(path), 0o700, "{}", path.display());
    }
}

#[tokio::test]
async fn another_format_version_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    create(dir.path()).await;
    let file = dir.path().join("identity.json");
    let text = std::fs::read_to_string(&file).unwrap();
    let own = format!("\"format_version\": {FORMAT_VERSION}");
    std::fs::write(&file, text.replace(&own, "\"format_version\": 1")).unwrap();
    let text = refusal(open(dir.path())).to_string();
    let wanted = format!("to {NEWEST_FORMAT_VERSION}");
    assert!(text.contains("format version 1") && text.contains(&wanted), "{text}");
}

#[tokio::test]
async fn a_program_without_one_of_the_servers_services_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let made_with = Identity { services: vec!["chat".to_owned()], ..identity(1) };
    node_disk::create(dir.path(), &made_with, None).await.unwrap();
    let refused = refusal(open(dir.path()));
    assert!(matches!(&refused, DiskError::Services { lacks, .. } if lacks == "chat"), "{refused}");
}

/// Opens the directory like a server. [`open`] would wait until nobody else uses it.
fn open_once(dir: &Path) -> Result<NodeDisk, DiskError> {
    node_disk::open(dir, registry(), &options())
}

#[tokio::test]
async fn a_directory_in_use_by_the_same_process_is_reported() {
    let (dir, _disk, _machine) = server(5).await;
    let error = refusal(open_once(dir.path()));
    assert!(matches!(error, DiskError::InUse(_)), "{error}");
}

#[tokio::test]
async fn a_directory_in_use_by_another_process_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    create(dir.path()).await;
    let mut holder = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "rules::directory::holder_process", "--ignored", "--nocapture"])
        .env("QUORATE_HELD_DIR", dir.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(holder.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "held"), "the other process did not open the directory");
    let error = refusal(open_once(dir.path()));
    drop(holder.stdin.take());
    assert!(holder.wait().unwrap().success());
    let text = error.to_string();
    assert!(matches!(error, DiskError::InUse(_)) && text.contains("Stop that server first"), "{text}");
    assert!(open(dir.path()).is_ok());
}

/// The other process of the previous test.
#[tokio::test]
#[ignore = "not a test: another test runs it as a process of its own"]
async fn holder_process() {
    let dir: PathBuf = std::env::var_os("QUORATE_HELD_DIR").expect("set by the test").into();
    let _disk = open(&dir).unwrap();
    println!("\nheld");
    // Wait until the parent closes the pipe.
    let _ = std::io::stdin().read_line(&mut String::new());
}
