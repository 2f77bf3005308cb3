use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use files::{
    Entry, Kind,
    epoch::Epoch,
    file_copy,
    pass::Pass,
    version::{Version, tracks_mapped_writes},
    walk,
};
use host::paths::StorageDirs;
use rustix::fs::{XattrFlags, getxattr, lsetxattr};
use volume_protocol::{
    Frame, Limits, Restore, Summary, Volume, read_entries,
    saved_files::{FileState, SavedFiles},
};

use super::{mirror::Mirror, new_files, unpack::Unpacker};
use crate::eviction::{self, Amount, Signal};

fn keeping_free(bytes: u64) -> eviction::Config {
    eviction::Config { hard: [(Signal::NodeFsAvailable, Amount::Units(bytes))].into(), ..Default::default() }
}

/// Returns a storage directory, and the volume `v` in it.
fn storage() -> (tempfile::TempDir, PathBuf) {
    let storage = tempfile::tempdir().expect("a directory");
    let volume = storage.path().join("v");
    fs::create_dir(&volume).expect("created");
    (storage, volume)
}

fn sh(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).current_dir(dir).output().expect("a shell");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn stage(volume: &Path) -> Mirror {
    Mirror::new("v", volume, &keeping_free(0), &Limits::default(), Path::new("/run")).expect("staged")
}

fn finish(mut mirror: Mirror) -> Vec<u8> {
    let mut stream = Vec::new();
    mirror.update(Pass::Final, &|| Ok(())).expect("copied");
    mirror.send(&mut stream).expect("sent");
    [stream, Frame::End(Summary::default()).encode()].concat()
}

/// Restores into the volume `restored`.
fn restore(storage: &Path, mut stream: &[u8], overwrite: bool) -> io::Result<()> {
    let dirs = StorageDirs { default_dir: storage.to_owned(), configured_dir: None };
    let volume = Volume { handle: "restored".to_owned(), ..Volume::default() };
    let request = Restore { volume, quota_bytes: 0, overwrite };
    let mut unpacker = Unpacker::new(&dirs, &request, &keeping_free(0)).expect("staged");
    read_entries(&mut stream, &mut |entry, content| unpacker.add(entry, content).map_err(io::Error::other))?;
    unpacker.commit(&|| Ok(())).map(drop).map_err(io::Error::other)
}

#[test]
fn restored_volume_equals_the_source_at_the_final_pass() {
    const XATTR: &[u8] = b"user.\xff";
    const LIST: &str = r"find . -printf '%p %y %m %U:%G %n %T@ %l\n' | sort; find . -type f -exec cksum {} + | sort";
    let (storage, volume) = storage();
    sh(&volume, "mkdir a b; echo 1 >a/f; echo 2 >gone; yes | head -c 600000 >big; echo 3 >a.same; ln -s .. out");
    let mut mirror = stage(&volume);
    mirror.update(Pass::Live, &|| Ok(())).expect("copied");
    sh(&volume, "rm gone; mv a c; ln c/f b/link; chown 7:8 c/f b; chmod 4750 c/f; echo 4 >a.same; mkfifo fifo");
    sh(&volume, r"truncate -s 10 big; truncate -s 700000 big; touch $(printf '\377')");
    sh(&volume, "ln fifo fifo2; ln -P out out2");
    lsetxattr(volume.join("big"), XATTR, b"1", XattrFlags::empty()).expect("set");
    restore(storage.path(), &finish(mirror), false).expect("restored");
    assert_eq!(getxattr(storage.path().join("restored/v/big"), XATTR, &mut [0_u8; 8][..]), Ok(1));
    assert_eq!(sh(&storage.path().join("restored/v"), LIST), sh(&volume, LIST));
    assert_eq!(sh(storage.path(), "ls -A"), "restored\nv\n");
}

#[test]
fn holes_are_neither_sent_nor_restored() {
    const READ: &str =
        "stat -c %s empty f; head -c 99999 f | cksum; tail -c +$((1 << 30)) f | head -c 9 | cksum; tail -c 9 f";
    let (storage, volume) = storage();
    sh(&volume, "echo first >f; truncate -s 1G f; echo second >>f; truncate -s 4000G f empty; echo last >>f");
    let stream = finish(stage(&volume));
    assert!(stream.len() < 1 << 20, "{}", stream.len());
    restore(storage.path(), &stream, false).expect("restored");
    let restored = storage.path().join("restored/v");
    assert_eq!(sh(&restored, READ), sh(&volume, READ));
    sh(&restored, "test $(du -sk . | cut -f1) -lt 1024");
}

#[test]
fn external_directory_is_restored_only_where_it_replaces_nothing() {
    let (storage, volume) = storage();
    let root = storage.path().canonicalize().expect("a path");
    sh(&root, "echo saved >v/f; chmod 750 v; mkdir -p empty disk/lost+found used; echo newer >used/f");
    let mirror = Mirror::staged_in(&root.join("storage"), "", &volume, &keeping_free(0), &Limits::default());
    let stream = finish(mirror.expect("staged"));
    let restore_at = |name: &str, overwrite| {
        let mut unpacker = Unpacker::at(&root.join(name), overwrite, &keeping_free(0))?;
        read_entries(&mut &stream[..], &mut |entry, content| unpacker.add(entry, content).map_err(io::Error::other))
            .expect("unpacked");
        unpacker.commit(&|| Ok(()))
    };
    for name in ["new/parent", "empty", "disk"] {
        assert_eq!(restore_at(name, false).expect(name), None);
        assert_eq!(sh(&root.join(name), "cat f; stat -c %a .; ls -A | grep -v lost"), "saved\n750\nf\n");
    }
    assert!(restore_at("used", false).is_err());
    let kept = restore_at("used", true).expect("overwritten").expect("the old data");
    assert_eq!([sh(&kept, "cat f"), sh(&root, "cat used/f")], ["newer\n", "saved\n"]);
}

#[test]
fn size_is_measured_without_holes() {
    let (_storage, volume) = storage();
    sh(&volume, "truncate -s 1G holes; head -c 100000 /dev/urandom >a; ln a b; sync a");
    let exceeds = |max_bytes| walk::exceeds(&volume, max_bytes, &|| Ok(())).expect("measured");
    assert_eq!([exceeds(99_999), exceeds(150_000)], [true, false]);
}

#[test]
fn leased_file_does_not_block_the_copy() {
    use std::os::fd::AsRawFd;

    use nix::libc;
    let (_storage, volume) = storage();
    let file = fs::File::create(volume.join("f")).expect("created");
    // SAFETY: the descriptor is open, and ignoring a signal runs no code.
    let leased = unsafe {
        libc::signal(libc::SIGIO, libc::SIG_IGN);
        libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK)
    };
    assert_eq!(leased, 0);
    let mut wait_left = std::time::Duration::from_millis(20);
    let error = file_copy::open(&volume.join("f"), &mut wait_left, &|| Ok(())).expect_err("leased");
    assert!(error.to_string().contains("lease"), "{error}");
}

#[test]
fn write_to_a_dirty_mapped_page_is_captured() {
    use nix::sys::mman::{MapFlags, ProtFlags, mmap};
    let (storage, volume) = storage();
    fs::write(volume.join("f"), "0").expect("written");
    let file = fs::File::options().read(true).write(true).open(volume.join("f")).expect("opened");
    let length = std::num::NonZeroUsize::MIN;
    // SAFETY: the kernel chooses an unused address.
    let page = unsafe { mmap(None, length, ProtFlags::PROT_WRITE, MapFlags::MAP_SHARED, &file, 0) }.expect("mapped");
    // SAFETY: the byte is mapped for writing, and is never unmapped.
    let write = |byte: u8| unsafe { page.cast::<u8>().write_volatile(byte) };
    write(b'1');
    let version = Version::of(&file.metadata().expect("found"));
    let is_settled = || Ok(version.is_settled(jiff::Timestamp::now().as_nanosecond()).then_some(()));
    harness::wait::wait("settled file", harness::wait::seconds(30), is_settled).expect("settled");
    let mut mirror = stage(&volume);
    mirror.update(Pass::Live, &|| Ok(())).expect("copied");
    write(b'2');
    restore(storage.path(), &finish(mirror), false).expect("restored");
    assert_eq!(sh(storage.path(), "cat restored/v/f"), "2");
}

#[test]
fn copy_stops_before_the_eviction_threshold() {
    // tmpfs has no reflinks.
    let storage = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let volume = storage.path().join("v");
    sh(storage.path(), "mkdir v; truncate -s 1M v/f");
    let mut mirror =
        Mirror::new("v", &volume, &keeping_free(u64::MAX), &Limits::default(), Path::new("/run")).expect("staged");
    mirror.update(Pass::Live, &|| Ok(())).expect("a copy that writes no data needs no reserve");
    sh(&volume, "echo 1 >f");
    let error = mirror.update(Pass::Live, &|| Ok(())).expect_err("full");
    assert!(error.to_string().contains("not enough disk space"), "{error}");
}

#[test]
fn existing_data_is_replaced_only_on_request_and_by_a_complete_stream() {
    let (storage, volume) = storage();
    sh(storage.path(), "mkdir restored; touch restored/old");
    let stream = finish(stage(&volume));
    for (cut, overwrite, expected) in [(0, false, "old\n"), (1, true, "old\n"), (0, true, "v\n")] {
        assert_eq!(restore(storage.path(), &stream[..stream.len() - cut], overwrite).is_ok(), expected == "v\n");
        assert_eq!(sh(storage.path(), "ls restored"), expected);
    }
}

#[test]
fn entries_never_lead_out_of_the_volume() {
    let (storage, outside) = storage();
    sh(&outside, "touch f");
    let frame = |path: &str, kind| {
        let entry = Entry {
            path: path.into(),
            kind,
            mode: 0o777,
            uid: 0,
            gid: 0,
            mtime: (0, 0),
            xattrs: Vec::new(),
            version: None,
        };
        Frame::Entry(entry).encode()
    };
    for (path, kind) in [
        ("link/new", Kind::File(0)),
        ("link", Kind::Directory),
        ("../../v/new", Kind::File(0)),
        ("new", Kind::HardLink("link/f".into())),
        ("new", Kind::HardLink(outside.join("f").into())),
    ] {
        let link = frame("link", Kind::Symlink(outside.clone().into()));
        let stream = [link, frame(path, kind), Frame::End(Summary::default()).encode()].concat();
        assert!(restore(storage.path(), &stream, false).is_err(), "{path}");
        assert_eq!(sh(storage.path(), "find ."), ".\n./v\n./v/f\n");
    }
}

#[test]
fn volume_that_is_overwritten_during_its_capture_fails() {
    let (storage, volume) = storage();
    sh(storage.path(), "mkdir restored; touch restored/f");
    let mut mirror = stage(&storage.path().join("restored"));
    mirror.update(Pass::Live, &|| Ok(())).expect("copied");
    restore(storage.path(), &finish(stage(&volume)), true).expect("restored");
    assert!(matches!(mirror.update(Pass::Final, &|| Ok(())), Err(super::Error::Replaced(_))));
}

#[test]
fn volume_that_is_deleted_during_its_capture_is_missing_and_not_empty() {
    let (_storage, volume) = storage();
    let mirror = stage(&volume);
    fs::remove_dir(&volume).expect("removed");
    assert_eq!(finish(mirror), Frame::End(Summary::default()).encode());
}

#[test]
fn first_and_latest_overwritten_data_is_kept_until_the_volume_is_deleted() {
    let (storage, volume) = storage();
    for round in 1..=5 {
        sh(storage.path(), &format!("mkdir -p restored; echo {round} >restored/f"));
        restore(storage.path(), &finish(stage(&volume)), true).expect("restored");
    }
    assert_eq!(sh(storage.path(), "cat .restored.replaced/*/f"), "1\n4\n5\n");
    let dirs = StorageDirs { default_dir: storage.path().to_owned(), configured_dir: None };
    crate::volumes::local::remove(&dirs, "restored").expect("removed");
    assert_eq!(sh(storage.path(), "ls -A"), "v\n");
}

#[test]
fn scattered_blocks_do_not_grow() {
    let (storage, volume) = storage();
    sh(&volume, "for size in $(seq 68 68 2720); do truncate -s ${size}K f; echo data >>f; done");
    restore(storage.path(), &finish(stage(&volume)), false).expect("restored");
    sh(storage.path(), "cmp v/f restored/v/f; test $(stat -c %b restored/v/f) -lt $((2 * $(stat -c %b v/f)))");
}

#[test]
fn overwrite_fails_if_the_volume_has_moved_away_meanwhile() {
    let (storage, dir) = storage();
    let dirs = StorageDirs { default_dir: storage.path().to_owned(), configured_dir: None };
    let volume = Volume { handle: "v".to_owned(), ..Volume::default() };
    let unpacker =
        Unpacker::new(&dirs, &Restore { volume, quota_bytes: 0, overwrite: true }, &keeping_free(0)).expect("staged");
    fs::remove_dir(dir).expect("removed");
    assert!(unpacker.commit(&|| Ok(())).is_err());
    assert_eq!(sh(storage.path(), "ls -A"), "");
}

#[test]
fn capture_stages_only_the_files_that_were_not_sent_or_have_changed() {
    // Beside the test's binary, since /tmp may be a tmpfs.
    let storage = tempfile::tempdir_in(std::env::current_exe().expect("a path").with_file_name("")).expect("created");
    let volume = storage.path().join("v");
    sh(storage.path(), "mkdir -p v/a v/b; cd v; for f in a/f b/f idle open rewritten; do echo $f >$f; done");
    let writer = fs::File::options().write(true).open(volume.join("open")).expect("opened");
    let version = Version::of(&fs::metadata(volume.join("rewritten")).expect("found"));
    let is_settled = || Ok(version.is_settled(jiff::Timestamp::now().as_nanosecond()).then_some(()));
    harness::wait::wait("settled files", harness::wait::seconds(30), is_settled).expect("settled");

    let mut stream = Vec::new();
    new_files::send("v", &volume, &SavedFiles::default(), &Limits::default(), &mut stream).expect("sent");
    stream.extend(Frame::End(Summary::default()).encode());
    let mut saved = SavedFiles::default();
    let mut add = |entry: Entry, content: &mut dyn io::Read| {
        assert_ne!(entry.path, "v/open");
        let version = entry.version.expect("a version");
        saved.add(&FileState { path: entry.path.as_ref(), size: entry.size(), mtime: entry.mtime, version });
        io::copy(content, &mut io::sink()).map(drop)
    };
    read_entries(&mut &stream[..], &mut add).expect("read");

    let saved = SavedFiles::read(&mut &saved.encode()[..], Epoch::default()).expect("read");
    let mut mirror = stage(&volume).with_saved_files(Some(saved.into()));
    mirror.update(Pass::Live, &|| Ok(())).expect("copied");
    sh(&volume, "touch -r rewritten ../time; echo REWRITTEN >rewritten; touch -r ../time rewritten; mv a c; mv b a");
    let (mut unchanged, mut sent) = (Vec::new(), String::new());
    read_entries(&mut &finish(mirror)[..], &mut |entry, content| {
        unchanged.extend(matches!(entry.kind, Kind::Unchanged { .. }).then_some(entry.path));
        content.read_to_string(&mut sent).map(drop)
    })
    .expect("read");
    if tracks_mapped_writes(&writer) {
        assert_eq!((unchanged, &*sent), (vec!["v/idle".into()], "b/f\na/f\nopen\nREWRITTEN\n"));
    } else {
        assert_eq!((unchanged, &*sent), (vec![], "b/f\na/f\nidle\nopen\nREWRITTEN\n"));
    }
}
