//! Repositories in a directory whose writes can fail.

use std::{
    ffi::OsStr,
    fmt, fs, io,
    ops::Range,
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::SystemTime,
};

use bytes::Bytes;
use jiff::{Span, Timestamp};
use rustic_core::repofile::MasterKey;
use tempfile::TempDir;

use crate::{
    lock::{Lock, Mode},
    storage::{Backend, PENDING},
    *,
};

/// Fails every change but those to locks, once `changes_left` is used up.
struct Faulty {
    inner: Storage,
    changes_left: AtomicI64,
}

impl Faulty {
    fn change(&self, key: &str) -> Result<&Storage> {
        let is_allowed = key.starts_with(PENDING) || self.changes_left.fetch_sub(1, Ordering::Relaxed) > 0;
        is_allowed.then_some(&self.inner).ok_or_else(|| Error::Full(self.to_string()))
    }
}

impl Backend for Faulty {
    fn list(&self, folder: &str) -> Result<Vec<Object>> {
        self.inner.list(folder)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        self.inner.0.get(key, range)
    }

    fn put(&self, key: &str, content: Bytes) -> Result<()> {
        self.change(key)?.put(key, content)
    }

    fn delete(&self, key: &str) -> Result<()> {
        self.change(key)?.delete(key)
    }
}

impl fmt::Display for Faulty {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("faulty")
    }
}

fn create() -> (Repository, Arc<Faulty>, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let faulty = Arc::new(Faulty { inner: Storage::directory(dir.path().into()), changes_left: i64::MAX.into() });
    let key = rustic_core::Credentials::Masterkey(MasterKey::new());
    (Repository::init(&Storage(faulty.clone()), &key).unwrap().unwrap(), faulty, dir)
}

fn random(seed: u64, length: usize) -> Vec<u8> {
    let mut content = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut content);
    content
}

fn start(repository: &Repository, mut content: &[u8]) -> Result<Writer> {
    let mut writer =
        repository.writer(NewBackup { cluster: "a".into(), time: Timestamp::default(), scheduled: true })?;
    writer.add(&Entry::file("file", content.len() as u64), &mut content)?;
    Ok(writer)
}

fn back_up(repository: &Repository, content: &[u8]) -> Result<Backup> {
    start(repository, content)?.commit(&Volumes::default())
}

fn restore(repository: &Repository, backup: &Backup) -> Result<Vec<u8>> {
    repository.reader(backup)?.read(Path::new("file"))
}

#[test]
fn entries_are_read_back_unchanged() {
    let (repository, _, _dir) = create();
    let entry = |path: &[u8], kind| Entry {
        path: OsStr::from_bytes(path).into(),
        kind,
        mode: 0o7654,
        uid: 7,
        gid: 8,
        mtime: Timestamp::constant(1_700_000_000, 9),
        xattrs: vec![("user.a".into(), vec![0, 255]), ("user.empty".into(), Vec::new())],
    };
    let entries = [
        entry(b"v", Kind::Directory),
        entry(b"v/a", Kind::Directory),
        entry(b"v/a/large", Kind::File { size: (3 << 20) + 1 }),
        entry(b"v/a.b", Kind::File { size: 0 }),
        entry(b"v/block", Kind::BlockDevice { device: 1 }),
        entry(b"v/char", Kind::CharDevice { device: 2 }),
        entry(b"v/empty", Kind::Directory),
        entry(b"v/fifo", Kind::Fifo),
        entry(b"v/hard", Kind::HardLink { target: "v/a/large".into() }),
        entry(b"v/soft", Kind::Symlink { target: OsStr::from_bytes(b"../\xff").into() }),
        entry(b"v/sparse", Kind::SparseFile { size: 4000 << 30, extents: vec![0..2 << 20, 5 << 30..(5 << 30) + 1] }),
        entry(b"v/\xff\"\\\n", Kind::File { size: 5 }),
    ];
    let content = random(0, 1 << 14).repeat(200);
    let mut writer = start(&repository, b"").unwrap();
    entries.iter().for_each(|entry| writer.add(entry, &mut &content[..]).unwrap());
    let backup = writer.commit(&Volumes::default()).unwrap();
    assert_eq!(repository.find(None, None).as_ref(), Ok(&backup));
    let mut seen = Vec::new();
    let walked = repository.reader(&backup).unwrap().walk(Path::new("v"), &mut |entry, reader| {
        let mut read = Vec::new();
        reader.read_to_end(&mut read)?;
        assert!(read == content[..entry.size() as usize]);
        seen.push(entry.clone());
        Ok(())
    });
    assert_eq!((walked, seen), (Ok(()), entries.into()));
}

#[test]
fn bad_entry_leaves_no_backup() {
    let (repository, _, _dir) = create();
    for (path, size) in [("short", 1), ("earlier", 0), ("file", 0), ("file/child", 0), ("x/../y", 0), ("/x", 0)] {
        let mut writer = start(&repository, b"content").unwrap();
        let error = writer.add(&Entry::file(path, size), &mut io::empty()).unwrap_err();
        assert_eq!(writer.commit(&Volumes::default()), Err(error));
    }
    drop(start(&repository, b"content").unwrap());
    assert_eq!(repository.storage.list("").unwrap().len(), 1, "only the config remains");
}

#[test]
fn backup_continues_after_a_bad_entry_and_is_hidden_from_earlier_releases() {
    let (repository, _, _dir) = create();
    let mut writer = start(&repository, b"content").unwrap();
    for (path, size, available) in [("earlier", 0, 0), ("short/a", 1, 0), ("short/b", 3 << 20, (1 << 20) + 5)] {
        let added = writer.try_add(&Entry::file(path, size), &mut &vec![1; available][..]);
        assert!(matches!(added, Err(Error::Entry { .. })), "{path}");
    }
    writer.add(&Entry::file("z", 1), &mut &b"z"[..]).unwrap();
    let missing = MissingVolume {
        volume: "b".into(),
        restored_from: Some("old".into()),
        namespace: "n".into(),
        claim: "c".into(),
        reason: "r".into(),
    };
    let backup = writer.commit(&Volumes { saved: vec!["a".into()], missing: vec![missing.clone()] }).unwrap();

    assert_eq!(repository.find(None, None).as_ref(), Ok(&backup));
    assert!(backup.incomplete && backup.may_have("a") && !backup.may_have("b"));
    assert_eq!(backup.missing_volumes(), [missing]);
    let reader = repository.reader(&backup).unwrap();
    assert_eq!(reader.read(Path::new("z")).unwrap(), b"z");
    assert!(matches!(reader.read(Path::new("short/b")), Err(Error::PathNotFound(_))));
    assert!(repository.verify(None).unwrap().is_intact());
    let (_, library) = repository.session(None, Vec::new()).unwrap();
    let snapshots = library.get_all_snapshots().unwrap();
    assert!(snapshots.len() == 1 && !snapshots[0].tags.contains("minik8s"));
}

#[test]
fn failure_at_any_write_keeps_finished_backups() {
    for changes in 0.. {
        let (repository, faulty, _dir) = create();
        let first = back_up(&repository, &random(1, 100_000)).unwrap();
        faulty.changes_left.store(changes, Ordering::Relaxed);
        let second = back_up(&repository, &random(1, 20_000));
        let pruned =
            second.clone().and_then(|it| repository.retain(&it, 1)).and_then(|()| repository.prune(Span::new()));
        assert!(repository.verify(None).unwrap().is_intact(), "{changes}");
        let backups = repository.list().unwrap().backups;
        assert!(second.map_or(backups == [first], |second| backups.contains(&second)), "{changes}");
        if pruned == Ok(true) {
            assert!(repository.storage.list("data").unwrap().iter().map(|pack| pack.size).sum::<u64>() < 30_000);
            return;
        }
        assert_eq!(pruned, Err(Error::Full("faulty".into())));
    }
}

#[test]
fn damaged_object_affects_only_its_backup() {
    let (repository, _, _dir) = create();
    let storage = &repository.storage;
    let first = back_up(&repository, b"first").unwrap();
    let earlier = storage.list("").unwrap();
    let second = back_up(&repository, b"second").unwrap();
    let mut added = storage.list("").unwrap();
    added.retain(|object| earlier.iter().all(|old| old.key != object.key));
    assert_eq!(added.len(), 4);
    for Object { key, .. } in added {
        let original = storage.get(&key).unwrap().unwrap();
        for damaged in [Bytes::from_iter(original.iter().map(|byte| !byte)), Bytes::new()] {
            storage.put(&key, damaged).unwrap();
            assert_eq!(repository.verify(None).unwrap().damage, [Error::corrupt(&key)]);
            let restored = repository.find(Some(&second.id), None).and_then(|found| restore(&repository, &found));
            assert!(matches!(restored, Err(Error::Damaged { .. })), "{key}");
            assert_eq!(restore(&repository, &first).unwrap(), b"first");
        }
        assert!(repository.prune(Span::new()).is_err(), "{key}");
        assert_eq!(start(&repository, b"second").is_err(), key.starts_with("data/"));
        storage.put(&key, original).unwrap();
    }
    storage.delete("config").unwrap();
    assert_eq!(Repository::open_or_init(storage, "passphrase").err(), Some(Error::missing("config")));
}

#[test]
fn prune_keeps_data_that_a_running_backup_reuses() {
    let (repository, _, _dir) = create();
    back_up(&repository, b"reused").unwrap();
    let running = start(&repository, b"reused").unwrap();
    repository.retain(&back_up(&repository, b"other").unwrap(), 1).unwrap();
    assert_eq!(repository.prune(Span::new()), Ok(false));
    assert_eq!(restore(&repository, &running.commit(&Volumes::default()).unwrap()).unwrap(), b"reused");
    assert_eq!(repository.prune(Span::new()), Ok(true));
}

#[test]
fn foreign_lock_holds_until_it_is_stale() {
    let (repository, _, dir) = create();
    for (key, mode) in [(format!("{PENDING}/exclusive-1"), Mode::Shared), ("locks/1".to_owned(), Mode::Exclusive)] {
        repository.storage.put(&key, Bytes::new()).unwrap();
        assert!(Lock::try_acquire(&repository.storage, mode).unwrap().is_none());
        fs::File::open(dir.path().join(key)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        assert!(Lock::try_acquire(&repository.storage, mode).unwrap().is_some());
    }
}
