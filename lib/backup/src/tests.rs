//! Repositories in a directory whose writes can fail.

#![allow(clippy::disallowed_methods, reason = "the library and the file system use the real clock")]

mod limits;
mod restic;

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
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use rustic_core::{CheckOptions, Credentials, OpenStatus, repofile::BlobType};
use tempfile::TempDir;

use crate::{
    lock::Mode,
    storage::{Backend, PENDING},
    *,
};

const EMPTY_TREE: &[u8] = b"{\"nodes\":[]}\n";
const CLOCK_ERROR: Duration = Duration::from_secs(90 * 86_400);

/// Fails every change but those to locks, once `changes_left` is used up.
struct Faulty {
    inner: Storage,
    changes_left: AtomicI64,
    /// How many reads of a range return wrong data.
    bad_reads_left: AtomicI64,
}

impl Faulty {
    fn change(&self, key: &str) -> Result<&Storage> {
        let is_lock = key.starts_with(PENDING) || key.starts_with("locks/");
        let is_allowed = is_lock || self.changes_left.fetch_sub(1, Ordering::Relaxed) > 0;
        is_allowed.then_some(&self.inner).ok_or_else(|| Error::Full(self.to_string()))
    }
}

impl Backend for Faulty {
    fn list(&self, folder: &str) -> Result<Vec<Object>> {
        self.inner.list(folder)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let is_bad = range.is_some() && self.bad_reads_left.fetch_sub(1, Ordering::Relaxed) > 0;
        let content = self.inner.0.get(key, range)?;
        Ok(content.map(|content| if is_bad { content.iter().map(|byte| !byte).collect() } else { content }))
    }

    fn get_at_most(&self, key: &str, max_bytes: u64) -> Result<Option<Bytes>> {
        self.inner.get_at_most(key, max_bytes)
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
    let faulty = Arc::new(Faulty {
        inner: Storage::directory(dir.path().into()),
        changes_left: i64::MAX.into(),
        bad_reads_left: 0.into(),
    });
    (Repository::init(&Storage(faulty.clone()), None).unwrap().unwrap(), faulty, dir)
}

fn random(seed: u64, length: usize) -> Vec<u8> {
    let mut content = vec![0; length];
    fastrand::Rng::with_seed(seed).fill(&mut content);
    content
}

fn start(repository: &Repository, mut content: &[u8]) -> Result<Writer> {
    let mut writer = repository.writer(NewBackup { scheduled: true, ..NewBackup::default() })?;
    writer.add(&Entry::file("file", content.len() as u64), &mut content)?;
    Ok(writer)
}

fn back_up(repository: &Repository, content: &[u8]) -> Result<Backup> {
    start(repository, content)?.commit(&Volumes::default())
}

fn prune(repository: &Repository) -> Result<bool> {
    repository.prune(SignedDuration::ZERO, Timestamp::now())
}

/// Opens a repository with `rustic_core` alone, as a command does after a rollback. See `api::release_0_3_0`.
fn library(repository: &Repository) -> rustic_core::Repository<OpenStatus> {
    let (session, _) = repository.session(None).unwrap();
    session.library().unwrap().open(&Credentials::Masterkey(repository.master_key.clone())).unwrap()
}

/// Has the library check all that this crate has written.
fn check(repository: &Repository) {
    library(repository).check(CheckOptions::default().read_data(true)).unwrap().is_ok().unwrap();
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
    check(&repository);
}

#[test]
fn only_the_newest_keys_stay_and_are_no_backup() {
    let (repository, _, _dir) = create();
    let backup = back_up(&repository, b"content").unwrap();
    for (cluster, trust, content) in [("", 1, "old"), ("other", 1, "other"), ("", 3, "new"), ("", 2, "late")] {
        repository.save_keys(cluster, KeyVersion { generation: 0, trust }, content.as_bytes()).unwrap();
    }
    repository.retain(&backup, Retention::last(1)).unwrap();
    assert!(repository.prune_now().unwrap());
    assert_eq!(repository.read_keys("").unwrap(), [b"new"]);
    assert_eq!(repository.read_keys("other").unwrap(), [b"other"]);
    let listing = repository.list().unwrap();
    assert_eq!((listing.backups, listing.damaged), (vec![backup], Vec::new()));
    check(&repository);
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
        let added = writer.try_add(&Entry::file(path, size), None, &mut &vec![1; available][..]);
        assert!(matches!(added, Err(Error::Entry { .. })), "{path}");
    }
    writer.add(&Entry::file("z", 1), &mut &b"z"[..]).unwrap();
    let missing = MissingVolume {
        volume: "b".into(),
        restored_from: Some("old".into()),
        namespace: "n".into(),
        claim: "c".into(),
        reason: "r".into(),
        had_data: true,
    };
    let volumes = Volumes { saved: vec!["a".into()], missing: vec![missing.clone()], deleted: vec!["d".into()] };
    let backup = writer.commit(&volumes).unwrap();
    assert_eq!(backup.volumes, Some(volumes));

    assert_eq!(repository.find(None, None).as_ref(), Ok(&backup));
    assert!(backup.incomplete && backup.may_have("a") && !backup.may_have("b"));
    assert_eq!(backup.missing_volumes(), [missing]);
    let reader = repository.reader(&backup).unwrap();
    assert_eq!(reader.read(Path::new("z")).unwrap(), b"z");
    assert!(matches!(reader.read(Path::new("short/b")), Err(Error::PathNotFound(_))));
    assert!(repository.verify(None).unwrap().is_intact());
    let snapshots = library(&repository).get_all_snapshots().unwrap();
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
            second.clone().and_then(|it| repository.retain(&it, Retention::last(1))).and_then(|()| prune(&repository));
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
fn prunes_that_are_interrupted_anywhere_keep_all_backups_and_free_the_rest() {
    let (repository, faulty, _dir) = create();
    let mut rng = fastrand::Rng::with_seed(1);
    let mut kept = Vec::new();
    for round in 0..60 {
        // Few different chunks, so that backups share them, and use again what a prune has marked.
        let content = Vec::from_iter((0..3).flat_map(|_| [rng.u8(..12); 16 << 10]));
        kept.push((back_up(&repository, &content).unwrap(), content));
        while kept.len() > rng.usize(1..4) {
            repository.delete(&kept.swap_remove(rng.usize(..kept.len())).0.id).unwrap();
        }
        faulty.changes_left.store(rng.i64(0..8), Ordering::Relaxed);
        let pruned = repository.prune(SignedDuration::from_hours(rng.i64(0..2)), Timestamp::now());
        assert!(matches!(pruned, Ok(true) | Err(Error::Full(_))), "{round}: {pruned:?}");
        faulty.changes_left.store(i64::MAX, Ordering::Relaxed);
        assert!(kept.iter().all(|(backup, content)| restore(&repository, backup).as_ref() == Ok(content)), "{round}");
    }
    assert_eq!(repository.prune_now(), Ok(true));
    check(&repository);
    assert_eq!(repository.storage.list("index").unwrap().len(), 1);
    kept.iter().for_each(|(backup, _)| repository.delete(&backup.id).unwrap());
    assert_eq!(repository.prune_now(), Ok(true));
    assert_eq!(repository.storage.list("").unwrap().len(), 1, "only the config remains");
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
        assert!(prune(&repository).is_err(), "{key}");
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
    repository.retain(&back_up(&repository, b"other").unwrap(), Retention::last(1)).unwrap();
    assert_eq!(prune(&repository), Ok(false));
    assert_eq!(restore(&repository, &running.commit(&Volumes::default()).unwrap()).unwrap(), b"reused");
    assert_eq!(prune(&repository), Ok(true));
}

#[test]
fn foreign_lock_holds_until_it_is_stale() {
    let (repository, _, dir) = create();
    for (key, mode) in [(format!("{PENDING}/exclusive-1"), Mode::Shared), ("locks/1".to_owned(), Mode::Exclusive)] {
        for time in [SystemTime::now() - CLOCK_ERROR, SystemTime::now() + CLOCK_ERROR] {
            repository.storage.put(&key, Bytes::new()).unwrap();
            assert!(repository.try_lock(mode).unwrap().is_none());
            fs::File::open(dir.path().join(&key)).unwrap().set_modified(time).unwrap();
            assert!(repository.try_lock(mode).unwrap().is_some());
        }
    }
}

#[test]
fn backup_fails_if_a_clock_jump_has_let_a_prune_break_its_lock() {
    let (repository, _, dir) = create();
    back_up(&repository, b"reused").unwrap();
    let running = start(&repository, b"reused").unwrap();
    let lock = dir.path().join(&repository.storage.list(PENDING).unwrap()[0].key);
    fs::File::open(lock).unwrap().set_modified(SystemTime::now() - CLOCK_ERROR).unwrap();
    repository.retain(&back_up(&repository, b"other").unwrap(), Retention::last(1)).unwrap();
    assert_eq!(running.commit(&Volumes::default()), Err(Error::LockExpired("faulty".into())));
    assert!(repository.verify(None).unwrap().is_intact());
}

#[test]
fn backups_sort_and_expire_in_the_order_of_writing() {
    let (repository, _, _dir) = create();
    let now = Timestamp::now();
    let mut written = Vec::new();
    for time in [now + CLOCK_ERROR, now, now - CLOCK_ERROR, now] {
        let writer = repository.writer(NewBackup { time, scheduled: true, ..NewBackup::default() }).unwrap();
        let backup = writer.commit(&Volumes::default()).unwrap();
        repository.retain(&backup, Retention::last(2)).unwrap();
        assert_eq!(repository.find(None, None).as_ref(), Ok(&backup));
        written.push(backup);
        assert_eq!(repository.list().unwrap().backups, written[written.len().saturating_sub(2)..]);
    }
}

#[test]
fn packs_marked_under_a_fast_clock_do_not_stay() {
    let (repository, _, _dir) = create();
    back_up(&repository, &random(1, 100_000)).unwrap();
    repository.retain(&back_up(&repository, b"other").unwrap(), Retention::last(1)).unwrap();
    for (now, stays) in [(Timestamp::now(), true), (Timestamp::now() - CLOCK_ERROR, false)] {
        assert_eq!(repository.prune(SignedDuration::from_hours(12), now), Ok(true));
        assert_eq!(repository.storage.list("data").unwrap().iter().any(|pack| pack.size > 100_000), stays);
    }
}

#[test]
fn file_that_equals_the_empty_tree_is_stored_as_both_types_also_after_a_prune() {
    let (repository, _, _dir) = create();
    let mut writer = start(&repository, EMPTY_TREE).unwrap();
    writer.add(&Entry { kind: Kind::Directory, ..Entry::file("vacant", 0) }, &mut io::empty()).unwrap();
    writer.commit(&Volumes::default()).unwrap();
    let id = session::hash(EMPTY_TREE);
    for _ in 0..4 {
        let index = repository.blobs().unwrap().index;
        assert!([BlobType::Data, BlobType::Tree].iter().all(|kind| index.position(&id, *kind).is_some()));
        assert_eq!(prune(&repository), Ok(true));
    }
    assert_eq!(repository.storage.list("snapshots").unwrap().len(), 1);
}

#[test]
fn trees_repeat_only_within_a_repository() {
    let [(one, _, _one_dir), (other, _, _other_dir)] = [create(), create()];
    let tree = |repository| back_up(repository, b"content").unwrap().tree;
    assert_eq!(tree(&one), tree(&one));
    assert_ne!(tree(&one), tree(&other));
}

#[test]
fn data_damaged_in_transit_is_read_again() {
    let (repository, faulty, _dir) = create();
    let backup = back_up(&repository, b"content").unwrap();
    faulty.bad_reads_left.store(3, Ordering::Relaxed);
    assert_eq!(restore(&repository, &backup).unwrap(), b"content");
}

/// Adds `v/file`, and returns its content in the backup. Without content, it is added as unchanged.
fn back_up_version(repository: &Repository, version: Option<FileVersion>, content: Option<&[u8]>) -> Result<Vec<u8>> {
    let mut writer = repository.writer(NewBackup::default())?;
    writer.saved_files(Path::new("v"), &mut |_| {})?;
    let entry = Entry { mtime: Timestamp::constant(5, 6), ..Entry::file("v/file", 3) };
    match content {
        Some(mut content) => writer.try_add(&entry, version, &mut content)?,
        None => writer.try_add_unchanged(&entry, version.unwrap())?,
    }
    repository.reader(&writer.commit(&Volumes::default())?)?.read(&entry.path)
}

#[test]
fn content_is_reused_only_on_request_and_for_the_same_version() {
    let (repository, _, _dir) = create();
    let version = |inode, nanoseconds| Some(FileVersion { inode, ctime: Timestamp::constant(7, nanoseconds) });
    for (version, content, expected) in [
        (version(1, 1), None, None),
        (version(1, 1), Some(b"one"), Some(b"one")),
        (version(1, 1), None, Some(b"one")),
        (version(1, 1), None, Some(b"one")),
        (version(2, 1), None, None),
        (version(1, 2), None, None),
        // Another file with the same times.
        (version(2, 1), Some(b"two"), Some(b"two")),
        (version(1, 1), None, None),
        // A file that stays open for writing.
        (None, Some(b"aaa"), Some(b"aaa")),
        (None, Some(b"bbb"), Some(b"bbb")),
        (None, Some(b"ccc"), Some(b"ccc")),
    ] {
        let saved = back_up_version(&repository, version, content.map(|it| &it[..])).ok();
        assert_eq!(saved.as_deref(), expected.map(|it| &it[..]), "{version:?}");
    }
}

#[test]
fn files_before_a_restart_count_as_saved_and_are_no_backup() {
    let (repository, _, dir) = create();
    let version = FileVersion { inode: 1, ctime: Timestamp::constant(7, 0) };
    let size = 4000 << 30;
    let sparse = Entry { kind: Kind::SparseFile { size, extents: vec![0..1, 9..10] }, ..Entry::file("v/sparse", 0) };
    let saved_sizes = |writer: &mut Writer| {
        let mut sizes = Vec::new();
        writer.saved_files(Path::new("v"), &mut |file| sizes.push(file.size)).unwrap();
        sizes
    };
    let mut writer = repository.writer(NewBackup::default()).unwrap();
    assert_eq!(saved_sizes(&mut writer), [0_u64; 0]);
    writer.try_add(&Entry::file("v/deleted", 1), Some(version), &mut &b"x"[..]).unwrap();
    writer.try_add(&sparse, Some(version), &mut &b"ab"[..]).unwrap();
    writer.add(&Entry::file("w", 3), &mut &b"old"[..]).unwrap();
    writer.restart().unwrap();
    assert_eq!(saved_sizes(&mut writer), [1, size]);
    assert!(repository.list().unwrap().backups.is_empty());
    writer.try_add_unchanged(&Entry::file("v/sparse", size), version).unwrap();
    writer.add(&Entry::file("w", 3), &mut &b"new"[..]).unwrap();
    let backup = writer.commit(&Volumes::default()).unwrap();
    assert_eq!(repository.reader(&backup).unwrap().read(Path::new("w")).unwrap(), b"new");
    let mut seen = Vec::new();
    let walked = repository.reader(&backup).unwrap().walk(Path::new("v"), &mut |entry, content| {
        seen.push((entry.clone(), std::io::read_to_string(content)?));
        Ok(())
    });
    assert_eq!((walked, &seen[1..]), (Ok(()), &[(sparse, "ab".to_owned())][..]));

    let next =
        |reads_all| saved_sizes(&mut repository.writer(NewBackup { reads_all, ..NewBackup::default() }).unwrap());
    assert_eq!([next(false), next(true)], [vec![size], vec![]]);
    // The first index file has the chunks, and the second the trees of the backup.
    let mut index_files = Vec::from_iter(std::fs::read_dir(dir.path().join("index")).unwrap().map(|it| it.unwrap()));
    index_files.sort_by_key(|file| file.metadata().unwrap().modified().unwrap());
    std::fs::remove_file(index_files[0].path()).unwrap();
    assert_eq!(next(false), [0_u64; 0]);
}

#[test]
fn other_spelling_of_a_saved_path_gets_its_own_content() {
    let (repository, _, _dir) = create();
    let version = Some(FileVersion { inode: 1, ctime: Timestamp::constant(7, 0) });
    back_up_version(&repository, version, Some(b"one")).unwrap();
    let mut writer = repository.writer(NewBackup::default()).unwrap();
    writer.saved_files(Path::new("v"), &mut |_| {}).unwrap();
    let entry = Entry { mtime: Timestamp::constant(5, 6), ..Entry::file("v//file", 3) };
    writer.try_add(&entry, version, &mut &b"two"[..]).unwrap();
    let backup = writer.commit(&Volumes::default()).unwrap();
    assert_eq!(repository.reader(&backup).unwrap().read(Path::new("v/file")).unwrap(), b"two");
}

#[test]
fn lost_tree_of_an_unchanged_directory_is_stored_again() {
    let (repository, _, dir) = create();
    let back_up_beside = |other: &[u8]| {
        let mut writer = repository.writer(NewBackup::default()).unwrap();
        writer.saved_files(Path::new("v"), &mut |_| {}).unwrap();
        writer.add(&Entry { kind: Kind::Directory, ..Entry::file("v/dir", 0) }, &mut &b""[..]).unwrap();
        writer.add(&Entry { kind: Kind::Fifo, ..Entry::file("v/dir/fifo", 0) }, &mut &b""[..]).unwrap();
        writer.add(&Entry::file("v/other", 1), &mut &*other).unwrap();
        writer.commit(&Volumes::default()).unwrap()
    };
    back_up_beside(b"1");
    let first_index = Vec::from_iter(std::fs::read_dir(dir.path().join("index")).unwrap().map(|it| it.unwrap().path()));
    back_up_beside(b"2");
    first_index.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    let reader = repository.reader(&back_up_beside(b"3")).unwrap();
    assert_eq!(reader.walk(Path::new("v"), &mut |_, _| Ok(())), Ok(()));
}

#[test]
fn unchanged_file_is_kept_if_the_parents_trees_arrive_damaged() {
    let (repository, faulty, _dir) = create();
    let entry = Entry::file("v/file", 1);
    let version = FileVersion { inode: 1, ctime: Timestamp::UNIX_EPOCH };
    let mut writer = repository.writer(NewBackup::default()).unwrap();
    writer.saved_files(Path::new("v"), &mut |_| {}).unwrap();
    writer.try_add(&entry, Some(version), &mut &b"1"[..]).unwrap();
    writer.commit(&Volumes::default()).unwrap();

    faulty.bad_reads_left.store(2, Ordering::Relaxed);
    let mut writer = repository.writer(NewBackup::default()).unwrap();
    writer.saved_files(Path::new("v"), &mut |_| {}).unwrap();
    writer.try_add_unchanged(&entry, version).unwrap();
    assert_eq!(writer.commit(&Volumes::default()).unwrap().files, 1);
}

#[test]
fn interrupted_change_of_the_passphrase_leaves_one_that_works_and_can_be_completed() {
    let (repository, faulty, _dir) = create();
    let opens = || ["old", "new"].map(|passphrase| Repository::open(&repository.storage, passphrase).is_ok());
    repository.change_passphrase::<Error>("old", "old", || Ok(())).unwrap();
    for (changes, expected) in [(0, [true, false]), (1, [true, true]), (1, [false, true])] {
        faulty.changes_left.store(changes, Ordering::Relaxed);
        let changed = repository.change_passphrase::<Error>("old", "new", || Ok(()));
        assert_eq!((changed.is_ok(), opens()), (!expected[0], expected));
    }
}
