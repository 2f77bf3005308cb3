//! A corpus of valid and malicious layers.

use std::{
    ffi::CString,
    io::Write,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileTypeExt, MetadataExt, PermissionsExt},
    },
};

use super::*;
use crate::{
    size_limits::{CancelOnDrop, MAX_PATH_BYTES},
    testing::is_rerun_under,
};

/// A tar written by hand, because libraries refuse to write what attackers send.
#[derive(Default)]
pub(crate) struct Tar(Vec<u8>);

impl Tar {
    /// `kind` is the tar type flag: `0` file, `1` hard link, `2` symlink, `3` character device, `5` directory, `6`
    /// FIFO, `x` PAX header, `L` and `K` GNU long name and link, `S` GNU sparse file.
    pub fn add(mut self, path: &str, kind: u8, link: &str, data: &[u8]) -> Tar {
        self.member(path, kind, link, data, 0o644, (0, 0));
        self
    }

    pub fn file(self, path: &str, data: &str) -> Tar {
        self.add(path, b'0', "", data.as_bytes())
    }

    fn dir(self, path: &str) -> Tar {
        self.add(path, b'5', "", b"")
    }

    fn symlink(self, path: &str, to: &str) -> Tar {
        self.add(path, b'2', to, b"")
    }

    fn member(&mut self, path: &str, kind: u8, link: &str, data: &[u8], mode: u32, device: (u32, u32)) {
        let mut header = tar::Header::new_gnu();
        header.as_gnu_mut().unwrap().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_gnu_mut().unwrap().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(tar::EntryType::new(kind));
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1_000_000);
        header.set_size(data.len() as u64);
        header.set_device_major(device.0).unwrap();
        header.set_device_minor(device.1).unwrap();
        header.set_cksum();
        self.0.extend_from_slice(header.as_bytes());
        self.0.extend_from_slice(data);
        self.0.resize(self.0.len().next_multiple_of(512), 0);
    }

    pub fn pax(self, records: &[(&str, &[u8])]) -> Tar {
        let mut body = Vec::new();
        for (key, value) in records {
            let rest = key.len() + value.len() + 3;
            let mut length = rest + 1;
            while length != rest + length.to_string().len() {
                length = rest + length.to_string().len();
            }
            write!(body, "{length} {key}=").unwrap();
            body.extend_from_slice(value);
            body.push(b'\n');
        }
        self.add("pax", b'x', "", &body)
    }

    pub fn end(mut self) -> Vec<u8> {
        self.0.resize(self.0.len() + 1024, 0);
        self.0
    }
}

/// Layers unpack to `in/`; the sibling `outside/` holds a file that must stay untouched.
struct UnpackDir {
    dir: tempfile::TempDir,
}

impl UnpackDir {
    fn new() -> UnpackDir {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("in")).unwrap();
        fs::create_dir(dir.path().join("outside")).unwrap();
        fs::write(dir.path().join("outside/secret"), "secret").unwrap();
        UnpackDir { dir }
    }

    fn inside(&self) -> PathBuf {
        self.dir.path().join("in")
    }

    fn unpack(&self, bytes: &[u8]) -> Result<String, String> {
        let budget = Budget::of_image(bytes.len() as u64, &self.inside());
        unpack(bytes, &budget, &self.inside()).map(|unpacked| unpacked.digest).map_err(|error| error.to_string())
    }

    fn assert_untouched(&self, case: &str) {
        let outside = self.dir.path().join("outside");
        let names: Vec<_> = fs::read_dir(&outside).unwrap().flatten().map(|e| e.file_name()).collect();
        assert_eq!(names, ["secret"], "{case}");
        assert_eq!(fs::read_to_string(outside.join("secret")).unwrap(), "secret", "{case}");
        assert_eq!(fs::metadata(outside.join("secret")).unwrap().permissions().mode() & 0o7777, 0o644, "{case}");
        let top: Vec<_> = fs::read_dir(self.dir.path()).unwrap().flatten().map(|e| e.file_name()).collect();
        assert_eq!(top.len(), 2, "{case}: {top:?}");
    }
}

pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn unpacks_regular_layer() {
    let dest = UnpackDir::new();
    let mut layer = Tar::default()
        .dir("etc/")
        .file("etc/a", "A")
        .symlink("etc/link", "/etc/a")
        .add("etc/hard", b'1', "etc/a", b"")
        .pax(&[
            ("path", b"etc/longer-name"),
            ("SCHILY.xattr.user.note", b"two\nlines"),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/"),
        ])
        .file("short", "B");
    layer.member("bin/su", b'0', "", b"", 0o4755, (0, 0));
    layer.member("dev/zero", b'3', "", b"", 0o666, (1, 5));
    let bytes = layer.add("run/pipe", b'6', "", b"").file("./etc/dot", "C").end();
    let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
    assert_eq!(dest.unpack(&gzip(&bytes)), Ok(digest));
    let path_in = |p: &str| dest.inside().join(p);
    assert_eq!(fs::read_to_string(path_in("etc/longer-name")).unwrap(), "B");
    assert_eq!(fs::read_to_string(path_in("etc/dot")).unwrap(), "C");
    assert_eq!(fs::read_link(path_in("etc/link")).unwrap(), Path::new("/etc/a"));
    assert_eq!(fs::metadata(path_in("etc/a")).unwrap().ino(), fs::metadata(path_in("etc/hard")).unwrap().ino());
    assert_eq!(fs::metadata(path_in("bin/su")).unwrap().permissions().mode() & 0o7777, 0o4755);
    assert_eq!(fs::metadata(path_in("etc")).unwrap().mtime(), 1_000_000);
    let zero = fs::symlink_metadata(path_in("dev/zero")).unwrap();
    assert!(zero.file_type().is_char_device() && zero.rdev() == makedev(1, 5));
    assert!(fs::symlink_metadata(path_in("run/pipe")).unwrap().file_type().is_fifo());
    dest.assert_untouched("regular layer");
}

#[test]
fn names_unsupported_compression() {
    for head in [&b"BZh91AY&SY"[..], b"\xfd7zXZ\0", b"\x04\x22\x4d\x18"] {
        let error = UnpackDir::new().unpack(head).expect_err("unsupported compression");
        assert!(error.contains("compressed with bzip2, xz or lz4"), "{error}");
    }
    // A plain archive's first file name may start with the same bytes.
    UnpackDir::new().unpack(&Tar::default().file("BZh9", "x").end()).expect("a plain archive");
}

#[test]
fn pax_size_overrides_header_size() {
    // As for files over 8 GiB: the header's size is zero and the extension has the real one.
    let mut layer = Tar::default().pax(&[("size", b"700")]);
    let data = "m".repeat(700);
    let before = layer.0.len();
    layer = layer.file("model", &data).file("next", "n");
    let header: &mut [u8; 512] = (&mut layer.0[before..before + 512]).try_into().unwrap();
    let mut empty = tar::Header::from_byte_slice(header).clone();
    empty.set_size(0);
    empty.set_cksum();
    *header = *empty.as_bytes();
    // A hard link's header may carry its target's size, but no data follows it.
    let before = layer.0.len();
    layer = layer.add("link", b'1', "model", b"");
    let header: &mut [u8; 512] = (&mut layer.0[before..before + 512]).try_into().unwrap();
    let mut long = tar::Header::from_byte_slice(header).clone();
    long.set_size(700);
    long.set_cksum();
    *header = *long.as_bytes();
    let dest = UnpackDir::new();
    dest.unpack(&layer.file("last", "l").end()).unwrap();
    let read = |name: &str| fs::read_to_string(dest.inside().join(name)).unwrap();
    assert_eq!([read("model"), read("next"), read("link"), read("last")], [&*data, "n", &*data, "l"]);
}

#[test]
fn whiteouts_become_overlayfs_ones() {
    let dest = UnpackDir::new();
    let layer = Tar::default()
        .file("etc/.wh.gone", "")
        .file("var/.wh..wh..opq", "")
        .file("var/new", "n")
        .file("x/.wh..wh.plnk", "");
    dest.unpack(&layer.end()).unwrap();
    let whiteout = fs::symlink_metadata(dest.inside().join("etc/gone")).unwrap();
    assert!(whiteout.file_type().is_char_device() && whiteout.rdev() == 0);
    assert!(dest.inside().join("var/new").exists());
    assert!(!dest.inside().join("x").exists());
    let mut value = [0u8; 4];
    let path = CString::new(dest.inside().join("var").as_os_str().as_bytes()).unwrap();
    // SAFETY: both strings are terminated, and the buffer is as long as is said.
    let n = unsafe {
        nix::libc::getxattr(path.as_ptr(), c"trusted.overlay.opaque".as_ptr(), value.as_mut_ptr().cast(), value.len())
    };
    assert_eq!((n, value[0]), (1, b'y'));
}

#[test]
fn layers_unpacked_in_a_user_namespace_stack_with_userxattr() {
    use nix::mount::{MsFlags, mount, umount};
    if !is_rerun_under(&["unshare", "--user", "--map-root-user", "--mount"]) {
        return;
    }
    assert!(crate::uses_user_xattrs());
    let (lower, upper, merged) = (UnpackDir::new(), UnpackDir::new(), UnpackDir::new());
    let mut base = Tar::default().file("etc/gone", "").file("etc/kept", "").file("var/old", "");
    base.member("etc/null", b'3', "", b"", 0o666, (1, 3));
    lower.unpack(&base.end()).unwrap();
    let top = Tar::default().file("etc/.wh.gone", "").file("var/.wh..wh..opq", "").file("var/new", "");
    upper.unpack(&top.end()).unwrap();
    assert!(is_opaque(&upper.inside().join("var")));
    let options = format!("lowerdir={}:{},userxattr", upper.inside().display(), lower.inside().display());
    mount(Some("overlay"), &merged.inside(), Some("overlay"), MsFlags::MS_RDONLY, Some(options.as_str())).unwrap();
    let visible =
        ["etc/gone", "etc/kept", "etc/null", "var/old", "var/new"].map(|path| merged.inside().join(path).exists());
    umount(&merged.inside()).unwrap();
    assert_eq!(visible, [false, true, false, false, true]);

    let unmapped = Tar::default().pax(&[("uid", b"70000")]).file("x", "").end();
    let error = UnpackDir::new().unpack(&unmapped).unwrap_err();
    assert!(error.contains("its owner 70000:0 is not mapped"), "{error}");
}

#[test]
fn nothing_is_written_outside() {
    let cases: Vec<(&str, Tar)> = vec![
        ("dot dot", Tar::default().file("../outside/evil", "x")),
        ("dot dot inside", Tar::default().dir("a").file("a/../../outside/evil", "x")),
        ("absolute", Tar::default().file("/outside/evil", "x")),
        ("symlinked parent", Tar::default().symlink("a", "../outside").file("a/evil", "x")),
        ("absolute symlinked parent", Tar::default().symlink("a", "/outside").file("a/evil", "x")),
        ("symlink chain", Tar::default().symlink("a", "b").symlink("b", "../outside").file("a/evil", "x")),
        ("symlink overwritten by itself", Tar::default().symlink("secret", "../outside/secret").file("secret", "x")),
        ("hard link out", Tar::default().add("h", b'1', "../outside/secret", b"").file("h", "x")),
        ("hard link by symlink", Tar::default().symlink("a", "../outside").add("h", b'1', "a/secret", b"")),
        ("mode through a symlink", {
            let mut tar = Tar::default();
            tar.member("s", b'2', "../outside/secret", b"", 0o777, (0, 0));
            tar
        }),
        ("whiteout of a parent", Tar::default().file("a/.wh...", "")),
        ("whiteout through a symlink", Tar::default().symlink("a", "../outside").file("a/.wh.secret", "")),
        ("opaque through a symlink", Tar::default().symlink("a", "../outside").file("a/.wh..wh..opq", "")),
        ("directory over a symlink", Tar::default().symlink("a", "../outside").dir("a").file("a/evil", "x")),
        ("long name", Tar::default().add("././@LongLink", b'L', "", b"../outside/evil\0").file("x", "x")),
        ("long link", Tar::default().add("././@LongLink", b'K', "", b"../outside/secret\0").add("h", b'1', "x", b"")),
        ("pax path", Tar::default().pax(&[("path", b"../outside/evil")]).file("x", "x")),
    ];
    for (case, layer) in cases {
        let dest = UnpackDir::new();
        let _ = dest.unpack(&layer.end());
        dest.assert_untouched(case);
    }
}

#[test]
fn rejects_invalid_entries() {
    let mut long = Tar::default().0;
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::GNULongName);
    header.set_size(1 << 40);
    header.set_cksum();
    long.extend_from_slice(header.as_bytes());
    for (case, bytes, expected) in [
        ("dot dot", Tar::default().file("a/../../b", "").end(), ".."),
        ("a long name without end", long, "too long"),
        ("sparse", Tar::default().add("s", b'S', "", b"").end(), "sparse"),
        ("unknown", Tar::default().add("s", b'Z', "", b"").end(), "not supported"),
        ("pax length", Tar::default().add("p", b'x', "", b"99 path=x\n").file("x", "").end(), "malformed"),
        ("cut off", Tar::default().file("x", &"y".repeat(2000)).end()[..1500].to_vec(), ""),
        (
            "cut off gzip",
            {
                let g = gzip(&Tar::default().file("x", "y").end());
                g[..g.len() - 12].to_vec()
            },
            "",
        ),
        ("no archive", vec![b'x'; 4096], ""),
    ] {
        let dest = UnpackDir::new();
        let error = dest.unpack(&bytes).expect_err(case);
        assert!(error.contains(expected), "{case}: {error}");
        dest.assert_untouched(case);
    }
}

#[test]
fn content_and_digest_are_intact_across_buffer_boundaries() {
    for size in [0, BUFFER_BYTES - 513, BUFFER_BYTES - 512, BUFFER_BYTES - 511, 2 * BUFFER_BYTES + 1] {
        let content: Vec<u8> = (0..251).cycle().take(size).collect();
        let mut bytes = Tar::default().add("first", b'0', "", &content).file("second", "B").end();
        bytes.resize(bytes.len() + BUFFER_BYTES, 0);
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&bytes)));
        for layer in [gzip(&bytes), bytes] {
            let dest = UnpackDir::new();
            assert_eq!(dest.unpack(&layer).unwrap(), digest, "{size}");
            assert!(fs::read(dest.inside().join("first")).unwrap() == content, "{size}");
            assert_eq!(fs::read_to_string(dest.inside().join("second")).unwrap(), "B", "{size}");
        }
    }
}

#[test]
fn bombs_are_stopped() {
    let dest = UnpackDir::new();
    let mut tar = Tar::default();
    let mut header = tar::Header::new_gnu();
    header.as_gnu_mut().unwrap().name[..4].copy_from_slice(b"zero");
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(64 << 30);
    header.set_cksum();
    tar.0.extend_from_slice(header.as_bytes());
    // The header claims 64 GiB, and the source never ends.
    let budget = Budget::of(1 << 20, 0, &dest.inside());
    let error = unpack((&tar.0[..]).chain(io::repeat(0)), &budget, &dest.inside()).unwrap_err().to_string();
    assert!(error.contains("far more"), "{error}");
}

#[test]
fn stops_bombs_before_disk_is_full() {
    let layer = |name: &str, bytes: usize| gzip(&Tar::default().add(name, b'0', "", &vec![0; bytes]).end());
    let used = |dest: &UnpackDir| {
        fs::read_dir(dest.inside()).unwrap().flatten().map(|e| e.metadata().unwrap().len()).sum::<u64>()
    };
    // Three layers, each of which the image's size would allow.
    let dest = UnpackDir::new();
    let budget = Budget::of(5 << 20, 0, &dest.inside());
    let mut results = Vec::new();
    for name in ["a", "b", "c"] {
        let result = unpack(layer(name, 2 << 20).as_slice(), &budget, &dest.inside());
        results.push(result.map(drop).map_err(|error| error.to_string()));
    }
    assert!(
        matches!(&results[..], [Ok(()), Ok(()), Err(e)] if e.contains("far more than its size allows")),
        "{results:?}"
    );
    assert!(used(&dest) <= 5 << 20);
    // A layer within budget on a disk without enough space.
    let dest = UnpackDir::new();
    let budget = Budget::of(u64::MAX, u64::MAX, &dest.inside());
    let error = unpack(layer("d", 64 << 20).as_slice(), &budget, &dest.inside()).unwrap_err().to_string();
    assert!(error.contains("stopped before the disk of") && error.contains("image gc"), "{error}");
    assert!(used(&dest) <= 16 << 20, "{}", used(&dest));
}

#[test]
fn unpacks_sparse_files_in_every_format_of_gnu_tar() {
    use std::os::unix::fs::FileExt;
    let source = tempfile::tempdir().unwrap();
    let file = fs::File::create(source.path().join("holes")).unwrap();
    // More fragments than the first two headers of the old format hold.
    (1..=30u8).for_each(|n| file.write_all_at(&[n; 100], u64::from(n) << 16).unwrap());
    file.set_len(4 << 20).unwrap();
    fs::write(source.path().join("next"), "after").unwrap();
    for format in [
        &["--format=posix", "--sparse-version=0.0"][..],
        &["--format=posix", "--sparse-version=0.1"],
        &["--format=posix", "--sparse-version=1.0"],
        &["--format=gnu"],
    ] {
        let mut tar = std::process::Command::new("tar");
        let archive = tar.current_dir(&source).args(format).args(["-Scf-", "holes", "next"]).output().unwrap();
        assert!(archive.status.success() && archive.stdout.len() < 1 << 20, "{format:?}");
        let dest = UnpackDir::new();
        dest.unpack(&archive.stdout).unwrap_or_else(|error| panic!("{format:?}: {error}"));
        for name in ["holes", "next"] {
            let same = fs::read(dest.inside().join(name)).unwrap() == fs::read(source.path().join(name)).unwrap();
            assert!(same, "{format:?} {name}");
        }
        assert!(fs::metadata(dest.inside().join("holes")).unwrap().blocks() * 512 < 1 << 20, "holes stay holes");
    }
}

#[test]
fn rejects_sparse_maps_that_do_not_match_their_data() {
    // Maps are `offset,length,..` for 4 bytes of data in a file of 100: no length, too little data, too much, past the
    // end, out of order, an overflow, and not a number.
    for map in ["0", "0,3", "0,5", "98,4", "5,2,0,2", "18446744073709551615,4", "x,4"] {
        let records = [("GNU.sparse.size", &b"100"[..]), ("GNU.sparse.map", map.as_bytes())];
        let error = UnpackDir::new().unpack(&Tar::default().pax(&records).file("f", "data").end()).expect_err(map);
        assert!(error.contains("sparse"), "{map}: {error}");
    }
}

#[test]
fn directories_count_against_the_budget() {
    let name = "d".repeat(90);
    let implicit = Tar::default().pax(&[("path", format!("{name}/").repeat(10).as_bytes())]).file("x", "");
    let listed = (0..20).fold(Tar::default(), |tar, _| tar.dir(&name));
    for layer in [implicit, listed] {
        let dest = UnpackDir::new();
        let budget = Budget::of_image(0, &dest.inside());
        budget.charge_paths(MAX_PATH_BYTES - 2000).unwrap();
        let error = unpack(layer.end().as_slice(), &budget, &dest.inside()).unwrap_err().to_string();
        assert!(error.contains("paths of the image's directories"), "{error}");
    }
}

#[test]
fn cancelled_pull_stops_unpacking() {
    let dest = UnpackDir::new();
    let budget = Budget::of_image(0, &dest.inside());
    drop(CancelOnDrop(&budget));
    assert!(unpack(Tar::default().file("x", "").end().as_slice(), &budget, &dest.inside()).is_err());
    assert!(!dest.inside().join("x").exists());
}

#[test]
fn accepts_the_untidy_layers_that_containerd_accepts() {
    let mut layer = Tar::default().file("old/", "");
    let mut header = tar::Header::from_byte_slice(&layer.0).clone();
    let fields = header.as_old_mut();
    fields.linkflag = [0];
    fields.uid = [0; 8];
    fields.gid = [b' '; 8];
    header.set_cksum();
    layer.0 = header.as_bytes().to_vec();
    let layer = layer
        .add("old/device", b'3', "", b"")
        .file("twice/inner", "")
        .pax(&[("mtime", b"7.5")])
        .file("old/../twice", "");
    let dest = UnpackDir::new();
    dest.unpack(&layer.end()).unwrap();
    let meta = |path: &str| fs::symlink_metadata(dest.inside().join(path)).unwrap();
    assert!(meta("old/device").file_type().is_char_device());
    assert!(meta("twice").is_file() && meta("twice").mtime() == 7);
}
