//! Fuzzes what a registry sends. [`fuzz`] mutates valid samples and explains how to run longer.

use std::{
    fs,
    io::{self, Read},
    os::unix::fs::MetadataExt,
    path::Path,
};

use fuzz::Target;
use nix::{
    sched::{CloneFlags, unshare},
    unistd::{chdir, chroot, fchdir},
};
use serde_json::{Value, json};

use super::{
    go_json, is_digest, is_in_user_namespace,
    manifest::{self, ConfigFile, Descriptor, Manifest},
    registry::auth::{Challenge, token_server},
    size_limits::Budget,
    sparse::SparseMap,
    store::TempEntry,
    tar_entries::TarEntries,
    unpack::{
        is_opaque,
        tests::{Tar, gzip},
        unpack,
    },
};

const BLOCK_BYTES: usize = 512;
/// The length of the name and of the link's target in a tar header.
const NAME_BYTES: usize = 100;
/// Where the GNU and POSIX headers have their magic number.
const MAGIC_OFFSET: usize = 257;

#[test]
fn parsers_survive_fuzzed_input() {
    fuzz::run(&[
        Target { name: "tar entries", corpus: archives, read: read_entries },
        Target { name: "sparse maps", corpus: sparse_maps, read: read_sparse_map },
        Target { name: "Go JSON", corpus: go_documents, read: read_go_document },
        Target { name: "image manifests", corpus: manifests, read: read_manifest },
        Target { name: "image configurations", corpus: configs, read: read_config },
        Target { name: "registry challenges", corpus: challenges, read: read_challenge },
    ]);
}

/// Needs root.
#[test]
fn unpacking_touches_nothing_outside_the_layer() {
    fuzz::run(&[
        Target { name: "layer entries", corpus: entry_lists, read: |data| unpack_confined(&archive_of(data)) },
        Target { name: "layer archives", corpus: archives, read: |data| unpack_confined(&with_checksums(data)) },
        Target { name: "compressed layers", corpus: compressed_archives, read: unpack_confined },
    ]);
}

/// Archives as JSON, which is mutated entry by entry. `kind` is the tar type flag.
fn entry_lists() -> Vec<Vec<u8>> {
    let lists = [
        json!([
            {"path": "etc", "kind": "5"},
            {"path": "etc/a", "data": "text", "pax": {"uid": "7", "size": "4", "SCHILY.xattr.user.a": "b"}},
            {"path": "etc/b", "kind": "1", "link": "etc/a"},
            {"path": "run/deep/pipe", "kind": "6"},
            {"path": "etc/.wh.a"},
        ]),
        json!([
            {"path": "outside", "kind": "5"},
            {"path": "up", "kind": "2", "link": "../outside"},
            {"path": "abs", "kind": "2", "link": "/outside"},
            {"path": "up/secret", "data": "changed"},
            {"path": "hard", "kind": "1", "link": "abs/secret"},
            {"path": "abs/.wh.secret"},
            {"path": "up/.wh..wh..opq"},
            {"path": "abs/new", "kind": "5"},
        ]),
        json!([
            {"path": "link", "kind": "2", "link": "/outside/secret"},
            {"path": "hard", "kind": "1", "link": "link"},
            {"path": "link", "kind": "6"},
            {"path": "hard", "data": "changed"},
            {"path": "long", "kind": "K", "data": "../outside"},
            {"path": "dir", "kind": "2"},
            {"path": "dir", "kind": "5", "pax": {"gid": "7"}},
            {"path": "long", "kind": "L", "data": "dir/secret"},
            {"path": "short"},
        ]),
        json!([{"path": "holes", "data": "data", "pax": {"GNU.sparse.size": "100", "GNU.sparse.map": "0,2,50,2"}}]),
    ];
    lists.iter().map(|list| list.to_string().into_bytes()).collect()
}

fn archive_of(entry_list: &[u8]) -> Vec<u8> {
    let entries: Vec<Value> = serde_json::from_slice(entry_list).unwrap_or_default();
    let mut tar = Tar::default();
    for entry in &entries {
        let text = |key: &str| entry[key].as_str().unwrap_or_default();
        let mut records: Vec<(&str, &[u8])> = Vec::new();
        let mut name = |key: &str, pax_key: &'static str| match text(key) {
            long if long.len() > NAME_BYTES => {
                records.push((pax_key, long.as_bytes()));
                ""
            }
            short => short,
        };
        let path = name("path", "path");
        let link = name("link", "linkpath");
        let pax = entry["pax"].as_object().into_iter().flatten();
        records.extend(pax.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?.as_bytes()))));
        if !records.is_empty() {
            tar = tar.pax(&records);
        }
        tar = tar.add(path, text("kind").bytes().next().unwrap_or(b'0'), link, text("data").as_bytes());
    }
    tar.end()
}

fn archives() -> Vec<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_path("holes").expect("a short path");
    header.set_entry_type(tar::EntryType::GNUSparse);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    header.set_size(BLOCK_BYTES as u64);
    let gnu = header.as_gnu_mut().expect("a GNU header");
    gnu.set_real_size(8192);
    gnu.sparse[0].set_offset(4096);
    gnu.sparse[0].set_length(BLOCK_BYTES as u64);
    gnu.set_is_extended(true);
    header.set_cksum();
    let gnu_sparse = [&header.as_bytes()[..], &[0; BLOCK_BYTES], &[b'x'; BLOCK_BYTES]].concat();
    entry_lists().iter().map(|list| archive_of(list)).chain([gnu_sparse]).collect()
}

fn compressed_archives() -> Vec<Vec<u8>> {
    let zstd = |bytes: &[u8]| ::zstd::encode_all(bytes, 1).expect("compressed");
    archives().iter().flat_map(|archive| [gzip(archive), zstd(archive)]).collect()
}

/// Corrects the checksums, or hardly any mutated header would be read.
fn with_checksums(data: &[u8]) -> Vec<u8> {
    let mut data = data.to_vec();
    for block in data.chunks_mut(BLOCK_BYTES) {
        if block.len() == BLOCK_BYTES && block[MAGIC_OFFSET..].starts_with(b"ustar") {
            let mut header = tar::Header::from_byte_slice(block).clone();
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    data
}

fn read_entries(data: &[u8]) {
    let data = with_checksums(data);
    let mut archive = TarEntries::new(data.as_slice());
    while let Ok(Some(header)) = archive.next() {
        if header.entry_type() == tar::EntryType::GNUSparse && SparseMap::read_gnu(&header, &mut archive).is_err() {
            return;
        }
        let announced = archive.remaining();
        if let Ok(count) = io::copy(&mut archive, &mut io::sink()) {
            assert_eq!(count, announced);
        }
    }
}

/// PAX records without their prefix, an empty line, and the entry's data.
fn sparse_maps() -> Vec<Vec<u8>> {
    let map_in_data = format!("major=1\nname=a\nrealsize=100\n\n{:\0<512}data", "2\n0\n2\n50\n2\n");
    let samples = ["size=100\nmap=0,2,50,2\n\ndata", "size=9\noffset=5\nnumbytes=4\n\ndata", &map_in_data];
    samples.map(|sample| sample.as_bytes().to_vec()).into()
}

fn read_sparse_map(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (records, content) = text.split_once("\n\n").unwrap_or((&text, ""));
    let mut map = SparseMap::default();
    for (key, value) in records.lines().filter_map(|line| line.split_once('=')) {
        if map.add_record(key.as_bytes(), value.as_bytes()).is_err() {
            return;
        }
    }
    let mut archive = TarEntries::new(content.as_bytes());
    archive.set_size(content.len() as u64);
    let Ok(map) = map.read_pax(&mut archive) else { return };
    if map.write(&mut archive, &mut tempfile::tempfile().expect("a file")).is_ok() {
        assert_eq!(archive.remaining(), 0, "the fragments cover the entry's data");
    }
}

/// Unpacks to `/layer` with the thread's root changed to a new directory, so that even a faulty unpacker cannot reach
/// the host's files.
fn unpack_confined(archive: &[u8]) {
    let parent = tempfile::tempdir().expect("a directory");
    let root = TempEntry(parent.path().join("root"));
    for dir in ["layer", "outside"] {
        fs::create_dir_all(root.0.join(dir)).expect("a directory");
    }
    fs::write(root.0.join("outside/secret"), "secret").expect("a file");
    let before = outside_state(&root.0);
    // The first call reads /proc.
    is_in_user_namespace();
    let host_root = fs::File::open("/").expect("the root");
    unshare(CloneFlags::CLONE_FS).expect("a root for this thread");
    chroot(&root.0).and_then(|()| chdir("/layer")).expect("root privileges");
    let _ = unpack(archive, &Budget::of(16 << 20, 0, Path::new("/")), Path::new("/layer"));
    fchdir(&host_root).and_then(|()| chroot(".")).expect("the original root");
    assert_eq!(outside_state(&root.0), before);
}

fn outside_state(root: &Path) -> Vec<String> {
    let describe = |name: &str| {
        let path = root.join(name);
        let meta = fs::symlink_metadata(&path).expect(name);
        let owner = (meta.mode(), meta.uid(), meta.gid(), meta.nlink(), is_opaque(&path));
        let times = (meta.mtime(), meta.mtime_nsec(), meta.ctime(), meta.ctime_nsec());
        let mut content = String::new();
        if meta.is_file() {
            fs::File::open(&path).and_then(|file| file.take(100).read_to_string(&mut content)).expect(name);
        }
        let children = fs::read_dir(&path).map(Iterator::count).ok();
        format!("{name}: {owner:?} {times:?} {content:?} {children:?}")
    };
    [".", "outside", "outside/secret"].map(describe).into()
}

/// The trailing comma keeps these from being JSON, so that their bytes are mutated.
fn go_documents() -> Vec<Vec<u8>> {
    let samples = [
        r#"{"Digest": "a", "digest": null, "\u017fize": 3, "platform": {"os": "a"}, "PLATFORM": {"variant": "b"}},"#,
        r#"{"annotations": {"a": "b", "a": null}, "annotations": {"\ud800": "c"}, "other": [[{"a": 1e9}]]},"#,
    ];
    samples.map(|sample| sample.as_bytes().to_vec()).into()
}

fn read_go_document(data: &[u8]) {
    let data = data.strip_suffix(b",").unwrap_or(data);
    let Ok(descriptor) = go_json::from_slice::<Descriptor>(data) else { return };
    let list = [b"[", data, b"]"].concat();
    let listed = go_json::from_slice::<Vec<Descriptor>>(&list).expect("a list of a valid document");
    assert_eq!(format!("{listed:?}"), format!("{:?}", [descriptor]));
}

fn manifests() -> Vec<Vec<u8>> {
    let digest = format!("sha256:{}", "a".repeat(64));
    let blob = json!({"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": digest, "size": 3});
    let file = json!({"digest": digest, "size": 3, "annotations": {"org.opencontainers.image.title": "a/b"}});
    let platform = json!({"os": "linux", "architecture": "arm", "variant": "v7"});
    let other = json!({"os": "linux", "architecture": "386", "variant": "-2147483648"});
    let manifests = [
        json!({"schemaVersion": 2, "config": {"digest": digest, "size": 2}, "layers": [blob, file]}),
        json!({"manifests": [{"digest": digest, "platform": platform}, {"digest": digest, "platform": other}, blob]}),
    ];
    manifests.iter().map(|manifest| manifest.to_string().into_bytes()).collect()
}

/// Digests become parts of paths and URLs.
fn read_manifest(data: &[u8]) {
    let Ok(manifest) = Manifest::parse(data) else { return };
    assert!(manifest.select_for_host().ok().is_none_or(|chosen| is_digest(&chosen.digest)));
    let Ok((config, descriptors)) = manifest.config_and_layers() else { return };
    assert!(is_digest(&config.digest));
    for layer in manifest::artifact_layers(descriptors).unwrap_or_default() {
        assert!(is_digest(&layer.digest) && is_digest(layer.blob()));
    }
}

fn configs() -> Vec<Vec<u8>> {
    let config = json!({
        "config": {"Entrypoint": ["a"], "Cmd": null, "Env": ["A=b"], "User": "1:2", "Volumes": {"/a": {}}},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", "a".repeat(64))]},
    });
    [config, json!({"architecture": std::env::consts::ARCH})].map(|config| config.to_string().into_bytes()).into()
}

fn read_config(data: &[u8]) {
    let Ok(file) = ConfigFile::parse(data) else { return };
    if let Ok(layers) = file.layers(&[Descriptor::default()]) {
        assert!(matches!(&layers[..], [layer] if layer.diff_id.is_some()), "no layer escapes verification");
    }
    file.config();
}

fn challenges() -> Vec<Vec<u8>> {
    let samples = [
        r#"Bearer realm="https://auth.example/token",service="example",scope="repository:a:pull,push""#,
        "bearer realm=http://user:password@auth.example:5000/token?a=b, service=example",
        r#"Basic realm="registry""#,
    ];
    samples.map(|sample| sample.as_bytes().to_vec()).into()
}

fn read_challenge(data: &[u8]) {
    if let Some(Challenge::Bearer { realm, .. }) = Challenge::parse(&String::from_utf8_lossy(data))
        && let Ok(url) = token_server(&realm, false)
    {
        assert!(url.scheme() == "https" && url.username().is_empty() && url.password().is_none(), "{url}");
    }
}
