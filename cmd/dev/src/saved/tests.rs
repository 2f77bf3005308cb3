use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use apiserver::{
    Snapshot,
    clone::{self, Record},
};
use files::{Entry, Kind};
use machine::dev::{state::State, workers};
use serde_json::{Value, json};
use volume_protocol::{Frame, Summary, write_entry};

use super::{
    Source,
    archive::{Archive, Writer},
    manifest::{self, Manifest, Volume, VolumeGroup},
    objects,
    restore::Restore,
    scrub::scrub,
    volumes::Restorer,
};

/// Format 1, as `dev save` wrote it from a cluster of two nodes. Never write it again.
fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../testdata/saved-cluster-1.tar")
}

/// Clones the fixture, and returns what the new store holds.
async fn clone_into(data_dir: &Path) -> Vec<Record> {
    let mut state = State::new(data_dir, true);
    let source = Source::for_clone(&fixture(), None, &mut state, data_dir, true).unwrap();
    let restore = Restore {
        source,
        data_dir: data_dir.to_owned(),
        node_dirs: workers::node_dirs(data_dir, state.nodes),
        state,
        kubelets: BTreeMap::new(),
        encrypt: vec!["secrets".into()],
        image_cache_dir: None,
    };
    restore.run().await.unwrap();
    let export = store::export_offline(&store::Config::new(data_dir.join("store"))).unwrap().unwrap();
    let mut encoded = Vec::new();
    export.write_to(&mut encoded).unwrap();
    assert!(!String::from_utf8_lossy(&encoded).contains("aHVudGVyMg=="), "Secrets are encrypted at rest");
    let mut archive = Vec::new();
    Snapshot::of_existing_files(data_dir, export).unwrap().write_to(&mut archive).unwrap();
    let filtered = Snapshot::read_filtered(&archive[..], |kv| kv.key == "/registry/secrets/default/password").unwrap();
    assert_eq!(filtered.summary().keys, 1, "no other record stays in memory");
    let mut snapshot = clone::Source::open(io::Cursor::new(archive)).unwrap();
    let surveyed = objects::survey(&mut snapshot).unwrap();
    assert!(!surveyed.is_empty() && surveyed.iter().all(|record| record.resource() != "secrets"));
    let mut records = Vec::new();
    let collect = |record| {
        records.push(record);
        Ok(())
    };
    let exported: Result<(), clone::Error> = snapshot.export(|_| true, collect);
    exported.unwrap();
    records
}

fn field<'a>(records: &'a [Record], key: &str, pointer: &str) -> &'a Value {
    let record = records.iter().find(|record| record.key == format!("/registry/{key}")).expect(key);
    record.value.pointer(pointer).unwrap_or(&Value::Null)
}

#[tokio::test]
async fn clones_of_format_1_have_its_data_and_credentials_of_their_own() {
    assert!(node::preflight::is_root(), "only root can restore the owners of files");
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let first = clone_into(dirs[0].path()).await;
    let second = clone_into(dirs[1].path()).await;
    let archive = Archive::open(&fixture()).unwrap();
    let saved = objects::read(&archive, |_| true).unwrap();
    for (key, pointer, before, after) in [
        ("secrets/default/password", "/data/password", json!("aHVudGVyMg=="), json!("aHVudGVyMg==")),
        ("services/default/web", "/spec/clusterIP", json!("10.111.0.80"), json!("10.111.0.80")),
        ("pods/default/done", "/status/phase", json!("Succeeded"), json!("Succeeded")),
        ("pods/default/web-0", "/status/phase", json!("Running"), json!("Pending")),
        ("pods/default/web-0", "/status/containerStatuses/0/ready", json!(true), Value::Null),
        ("statefulsets.apps/default/web", "/status/readyReplicas", json!(1), json!(0)),
        ("endpoints/default/web", "/subsets/0/addresses/0/targetRef/name", json!("web-0"), Value::Null),
        ("leases.coordination.k8s.io/default/leader", "/spec/holderIdentity", json!("web-0"), Value::Null),
        ("persistentvolumes/host", "/spec/persistentVolumeReclaimPolicy", json!("Delete"), json!("Retain")),
        ("persistentvolumes/host", "/spec/hostPath/path", json!("/var/lib/minik8s/x"), json!(dirs[0].path().join("x"))),
    ] {
        assert_eq!([field(&saved, key, pointer), field(&first, key, pointer)], [&before, &after], "{key} {pointer}");
        assert_eq!(field(&saved, key, "/metadata/uid"), field(&first, key, "/metadata/uid"));
    }
    for (key, pointer) in [
        ("secrets/default/legacy", "/data/token"),
        ("configmaps/default/kube-root-ca.crt", "/data/ca.crt"),
        ("namespaces/kube-system", "/metadata/uid"),
    ] {
        assert_ne!(field(&first, key, pointer), field(&second, key, pointer), "{key}");
    }
    assert!(!first.iter().any(|record| record.key.ends_with("/local-registry-hosting")), "it has no registry");
    assert!(first.iter().any(|record| record.key == "/allocations/clusterip/10.111.0.80"));

    let manifest: Manifest = archive.read_json(manifest::MEMBER).unwrap();
    let volume = dirs[0].path().join("nodes/2/agent/storage").join(&manifest.volume_groups[0].volumes[0].handle);
    assert_eq!(fs::read_to_string(volume.join("symlink")).unwrap(), "rows\n");
    let file = fs::metadata(volume.join("file")).unwrap();
    assert_eq!((file.uid(), file.mode() & 0o7777, file.nlink()), (999, 0o640, 2));
    let sparse = fs::metadata(volume.join("sparse")).unwrap();
    assert!(sparse.len() == 1 << 30 && sparse.blocks() < 1024);
}

#[test]
fn unusable_file_is_reported() {
    let whole = fs::read(fixture()).unwrap();
    let changed = |text: &str, offset: usize| {
        let mut bytes = whole.clone();
        bytes[whole.windows(text.len()).position(|window| window == text.as_bytes()).unwrap() + offset] ^= 3;
        bytes
    };
    for (bytes, expected) in [
        (Vec::new(), "not a file of"),
        (vec![b'x'; 4096], "not a file of"),
        (changed("cluster 1", 8), "format 2 of a newer release"),
        (whole[..whole.len() / 2].to_vec(), "truncated"),
        (changed("objects.jsonl.gz", 600), "wrong checksum"),
    ] {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        let error = Archive::open(file.path()).and_then(|archive| objects::read(&archive, |_| true));
        let error = error.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn credentials_of_the_cluster_are_not_saved() {
    let secret = |name: &str, kind: &str| Record {
        key: format!("/registry/secrets/kube-system/{name}"),
        value: json!({"metadata": {"namespace": "kube-system", "name": name}, "type": kind, "data": {"token": name}}),
    };
    let records = [
        secret("bootstrap-token-abcdef", "bootstrap.kubernetes.io/token"),
        secret("minik8s-acme-0123", "Opaque"),
        secret("legacy", "kubernetes.io/service-account-token"),
        secret("own", "Opaque"),
    ];
    let saved = records.into_iter().filter_map(scrub);
    assert_eq!(Value::from_iter(saved.map(|it| it.value["data"].clone())), json!([{}, {"token": "own"}]));
}

#[test]
fn no_path_leads_out_of_a_volume() {
    for (handle, path, is_valid) in
        [("v", "v/new", true), ("v", "v/link/new", false), ("v", "v/../../../new", false), ("../../new", "v/a", false)]
    {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path().to_owned();
        let owner = fs::metadata(&dir).unwrap();
        let mut stream = Vec::new();
        for (path, kind) in [("v/link", Kind::Symlink(dir.clone().into())), (path, Kind::File(0))] {
            let (uid, gid) = (owner.uid(), owner.gid());
            let entry = Entry {
                path: path.into(),
                kind,
                mode: 0o600,
                uid,
                gid,
                mtime: (0, 0),
                xattrs: Vec::new(),
                version: None,
            };
            write_entry(entry, &mut io::empty(), &mut stream).unwrap();
        }
        stream.extend(Frame::End(Summary::default()).encode());
        let mut writer = Writer::new(File::create(dir.join("file")).unwrap()).unwrap();
        let mut compressed = flate2::read::GzEncoder::new(&stream[..], flate2::Compression::fast());
        writer.append("m", |out| Ok(io::copy(&mut compressed, out).map(drop)?)).unwrap();
        writer.finish().unwrap();

        let node = "a".to_owned();
        let volume = Volume { description: String::new(), node: node.clone(), handle: handle.into(), quota_bytes: 0 };
        let group = VolumeGroup { member: Some("m".into()), volumes: vec![volume] };
        let archive = Archive::open(&dir.join("file")).unwrap();
        let restored = Restorer::new(&archive, [(&node, &dir)].into(), false).restore(&group);
        assert_eq!(restored.is_ok(), is_valid, "{path}: {restored:?}");
        assert!(!dir.join("new").exists());
    }
}
