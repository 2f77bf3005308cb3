//! Restarts from a real directory.

use std::{fs, path::Path, sync::Arc};

use super::{bytes, contents, put_into, with_deadline};
use crate::{
    Config, Error, Store, WatchError,
    checkpoint::open_sled,
    disk::RealDisk,
    mvcc::Limits,
    peer_message::NoPeers,
    raft::{LogSizes, MemberParts},
};

/// Opens a store with a short history, so that most of the state is in the checkpoint.
pub async fn open_short(dir: &Path) -> Result<Store, Error> {
    let limits = Limits { revisions: 8, age_ms: u64::MAX / 8, bytes: 1 << 20 };
    Store::open_with(MemberParts {
        member_id: 1,
        voters: vec![1],
        limits,
        disk: Arc::new(RealDisk),
        log_dir: dir.join("log"),
        snapshot_dir: dir.join("snapshot"),
        checkpoint: Some(dir.join("checkpoint")),
        lock: Some(dir.join("lock")),
        transport: Box::new(NoPeers),
        sizes: LogSizes { segment_bytes: 64 << 10, compact_after_bytes: 16 << 10, tail_bytes: 0, spare_segments: 0 },
    })
    .await
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let (path, target) = (entry.as_ref().unwrap().path(), to.join(entry.unwrap().file_name()));
        if path.is_dir() {
            copy(&path, &target);
        } else {
            match fs::copy(&path, &target) {
                // The store removed it in the meantime.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                copied => drop(copied.unwrap()),
            }
        }
    }
}

#[tokio::test]
async fn restart_keeps_keys_and_history() {
    let dir = tempfile::tempdir().unwrap();
    let mut before = Vec::new();
    for run in 0..4 {
        let store = Store::open(Config::new(dir.path())).await.unwrap();
        assert_eq!(contents(&store), before, "run {run}");
        for n in 0..20 {
            put_into(&store, &format!("{n}"), &format!("{run}")).await.unwrap();
        }
        assert_eq!(store.snapshot().revision(), 1 + 20 * (run + 1));
        before = contents(&store);
        store.shutdown().await.unwrap();
        assert!(matches!(put_into(&store, "late", "").await, Err(Error::Closed)));
    }
    // The history survives too: a watch resumes from three restarts ago.
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    let mut watcher = store.watch(bytes("7"), bytes("8"), 10).unwrap();
    // Key "7" is the eighth of each run's 20 puts.
    for run in 1..4u64 {
        let batch = with_deadline("an old event", watcher.next()).await.unwrap();
        assert_eq!((batch.revision, &batch.events[0].kv.value[..]), (1 + 20 * run + 8, run.to_string().as_bytes()));
    }
    assert_eq!(watcher.try_next(), Ok(None));
}

#[tokio::test]
async fn open_fails_when_directory_is_in_use() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    assert!(matches!(Store::open(Config::new(dir.path())).await, Err(Error::InUse { .. })));
    store.shutdown().await.unwrap();
    Store::open(Config::new(dir.path())).await.unwrap().shutdown().await.unwrap();
}

/// Simulates a kill by copying the directory during writes. The copy has everything acknowledged before it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copy_during_writes_has_acknowledged_keys() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    let (acknowledged, mut newest) = tokio::sync::watch::channel(0u64);
    let writing = tokio::spawn({
        let store = store.clone();
        async move {
            for n in 1.. {
                if put_into(&store, &format!("{n:06}"), "v").await.is_err() {
                    break;
                }
                acknowledged.send_replace(n);
            }
        }
    });
    for copies in 1..6u64 {
        with_deadline("writes", newest.wait_for(|&n| n > copies * 50)).await.unwrap();
        let acknowledged_count = *newest.borrow();
        let target = dir.path().join(format!("copy-{copies}"));
        for part in ["log", "snapshot", "checkpoint"] {
            copy(&dir.path().join(part), &target.join(part));
        }
        let copied = Store::open(Config::new(&target)).await.unwrap();
        let snapshot = copied.snapshot();
        for n in 1..=acknowledged_count {
            let kv = snapshot.get(format!("{n:06}").as_bytes()).unwrap_or_else(|| panic!("copy {copies} lost {n}"));
            assert_eq!(kv.version, 1);
        }
        assert_eq!(snapshot.revision(), 1 + snapshot.len() as u64);
        copied.shutdown().await.unwrap();
    }
    store.shutdown().await.unwrap();
    writing.await.unwrap();
}

#[tokio::test]
async fn recovers_all_data_when_checkpoint_is_missing_or_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_short(dir.path()).await.unwrap();
    for n in 0..300 {
        put_into(&store, &format!("{:03}", n % 200), &format!("{n} {}", "x".repeat(200))).await.unwrap();
    }
    let before = contents(&store);
    store.shutdown().await.unwrap();
    assert!(fs::read_dir(dir.path().join("log")).unwrap().count() < 3, "the log was compacted");

    let checkpoint = dir.path().join("checkpoint");
    let damage: [(&str, &dyn Fn()); 5] = [
        ("untouched", &|| {}),
        ("removed", &|| fs::remove_dir_all(&checkpoint).unwrap()),
        ("bytes flipped", &|| {
            let mut data = fs::read(checkpoint.join("db")).unwrap();
            data.iter_mut().step_by(97).for_each(|byte| *byte ^= 0x55);
            fs::write(checkpoint.join("db"), data).unwrap();
        }),
        ("cut short", &|| {
            let file = fs::OpenOptions::new().write(true).open(checkpoint.join("db")).unwrap();
            file.set_len(file.metadata().unwrap().len() / 2).unwrap();
        }),
        // A valid database with wrong contents, as when sled restores an old page.
        ("a key missing", &|| {
            let db = open_sled(&checkpoint).unwrap();
            // The store's key "007", with the checkpoint's prefix.
            assert!(db.remove(b"k007").unwrap().is_some());
            db.flush().unwrap();
        }),
    ];
    for (case, damage) in damage {
        damage();
        let store = open_short(dir.path()).await.unwrap_or_else(|error| panic!("{case}: {error}"));
        assert_eq!(contents(&store), before, "{case}");
        assert_eq!(store.snapshot().revision(), 301, "{case}");
        store.shutdown().await.unwrap();
    }
    assert!(dir.path().join("checkpoint.damaged").exists(), "the damaged checkpoint is kept for inspection");
}

/// Startup reads the checkpoint instead of the snapshot, so it must track the base of the history.
#[tokio::test]
async fn checkpoint_tracks_history_base() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_short(dir.path()).await.unwrap();
    for n in 0..100 {
        put_into(&store, &format!("{}", n % 10), &format!("{n}")).await.unwrap();
    }
    let oldest = store.status().oldest_revision;
    assert!(oldest > 80, "{oldest}");
    store.shutdown().await.unwrap();
    let (_, image) = crate::checkpoint::Checkpoint::open(&dir.path().join("checkpoint"), 0).unwrap();
    assert_eq!(image.map(|image| image.base.revision), Some(oldest));
    let store = open_short(dir.path()).await.unwrap();
    assert_eq!(store.status().oldest_revision, oldest, "the oldest revision survives the restart");
    assert!(matches!(store.watch(bytes(""), bytes(""), oldest), Err(Error::Compacted { .. })));
    let mut watcher = store.watch(bytes(""), bytes(""), oldest + 1).unwrap();
    assert_eq!(with_deadline("an old event", watcher.next()).await.unwrap().revision, oldest + 1);
    store.shutdown().await.unwrap();
    // Committed events are still delivered after shutdown, followed by `Closed`.
    while let Ok(Some(batch)) = watcher.try_next() {
        assert!(batch.revision <= 101);
    }
    assert_eq!((watcher.progress(), watcher.try_next()), (101, Err(WatchError::Closed)));
}

#[tokio::test]
async fn oversized_checkpoint_is_rebuilt() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_short(dir.path()).await.unwrap();
    for n in 0..30 {
        put_into(&store, &format!("{n}"), "v").await.unwrap();
    }
    let before = contents(&store);
    store.shutdown().await.unwrap();
    let leaked = dir.path().join("checkpoint/blobs/1");
    fs::File::create(&leaked).unwrap().set_len(1 << 30).unwrap();
    let store = open_short(dir.path()).await.unwrap();
    assert_eq!(contents(&store), before);
    store.shutdown().await.unwrap();
    assert!(!leaked.exists() && dir.path().join("checkpoint/db").exists());
}

#[tokio::test]
async fn open_fails_when_log_is_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    for n in 0..50 {
        put_into(&store, &format!("{n}"), "v").await.unwrap();
    }
    store.shutdown().await.unwrap();
    let mut files = fs::read_dir(dir.path().join("log")).unwrap().map(|entry| entry.unwrap().path());
    let log = files.find(|path| path.extension().is_some_and(|extension| extension == "log")).unwrap();
    let mut data = fs::read(&log).unwrap();
    // A byte in an early batch. Damage to the last batch would count as a torn write.
    data[700] ^= 1;
    fs::write(&log, data).unwrap();
    let opened = Store::open(Config::new(dir.path())).await.map(|_| ());
    assert!(
        matches!(&opened, Err(error @ Error::Corrupt { .. }) if error.to_string().contains("restore")),
        "{opened:?}"
    );
}

/// Deleting the log must not silently produce an empty store.
#[tokio::test]
async fn open_fails_when_log_is_missing() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(Config::new(dir.path())).await.unwrap();
    put_into(&store, "a", "v").await.unwrap();
    store.shutdown().await.unwrap();
    for segment in fs::read_dir(dir.path().join("log")).unwrap() {
        fs::remove_file(segment.unwrap().path()).unwrap();
    }
    let opened = Store::open(Config::new(dir.path())).await.map(|_| ());
    assert!(matches!(&opened, Err(Error::Corrupt { reason, .. }) if reason.contains("missing")), "{opened:?}");
}
