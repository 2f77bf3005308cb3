//! Captures from a mock API server into a real repository. A node's name says how it behaves.

use std::sync::atomic::AtomicU64;

use admin_client::KubeContext;
use axum::{
    Router,
    body::{Body, Bytes},
    http::Uri,
    response::{IntoResponse, Response},
};
use backup::{NewBackup, Repository, Storage};
use files::{Entry, FileVersion, Kind};
use reporting::Reporter;
use serde_json::json;

use super::*;
use crate::backup::{
    create::check_external,
    manifest::{MANIFEST_FILE, Manifest},
};

const HUGE_BYTES: u64 = 4000 << 30;

fn entry(path: &str, kind: Kind) -> Vec<u8> {
    Frame::Entry(Entry {
        path: path.into(),
        kind,
        mode: 0o644,
        uid: 0,
        gid: 0,
        mtime: (0, 0),
        xattrs: Vec::new(),
        version: None,
    })
    .encode()
}

fn status(code: StatusCode, message: &str) -> Response {
    (code, json!({"message": message}).to_string()).into_response()
}

async fn respond(uri: Uri, body: Bytes) -> Response {
    match uri.path().split('/').skip(3).collect::<Vec<_>>()[..] {
        ["nodes", "down", ..] => status(StatusCode::SERVICE_UNAVAILABLE, "no route to host"),
        ["nodes", node, ..] => respond_as_node(node, &body).into_response(),
        ["namespaces", "denied", "pods", _, "exec"] => status(StatusCode::BAD_REQUEST, "a webhook denied it"),
        ["namespaces", _, "pods", _, "exec"] => {
            (StatusCode::BAD_REQUEST, kinds::status::Status::upgrade_required(&[]).to_json().to_string())
                .into_response()
        }
        ["namespaces", namespace, "pods"] => {
            let annotations = json!({"backup.minik8s.io/pre-hook": r#"["sync"]"#});
            let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
            let pod = json!({
                "metadata": {"name": "p", "uid": "u", "namespace": namespace, "annotations": annotations},
                "spec": {"containers": [{"name": "c"}], "volumes": volumes},
                "status": {"startTime": "2000-01-01T00:00:00Z"},
            });
            json!({"metadata": {}, "items": [pod]}).to_string().into_response()
        }
        _ => "{}".into_response(),
    }
}

fn respond_as_node(node: &str, mut body: &[u8]) -> Body {
    match Frame::read(&mut body).expect("a frame") {
        Frame::Request(Request::Status { .. }) => {
            let version = match node {
                "too-old" => volume_protocol::MIN_VERSION - 1,
                "old" => volume_protocol::MIN_VERSION,
                _ => volume_protocol::VERSION,
            };
            return Frame::End(Summary {
                exists: node != "lost",
                has_data: node == "large",
                version,
                ..Summary::default()
            })
            .encode()
            .into();
        }
        Frame::Request(Request::Measure { .. }) => {
            return Frame::End(Summary { is_too_large: node == "large", ..Summary::default() }).encode().into();
        }
        Frame::Request(Request::SendNewFiles { .. }) => {}
        Frame::Request(Request::CaptureChanges { limits, .. }) if node == "denied" => {
            assert!(limits.admitted_hooks.is_empty() && limits.denied_pod_uids == ["u"], "{limits:?}");
        }
        Frame::Request(Request::CaptureChanges { limits, .. }) if limits.admitted_hooks.len() == 1 => {}
        frame => panic!("{node}: {frame:?}"),
    }
    let file = |kind| [entry(node, Kind::Directory), entry(&format!("{node}/f"), kind), b"abcd".to_vec()].concat();
    let sparse = |size| file(Kind::SparseFile { size, extents: vec![0..1, size - 3..size] });
    let frames = match node {
        "hook" => Frame::Error(format!("\n{} exited with 1", "x".repeat(9999))).encode(),
        "cut" => file(Kind::File(3 << 20)).into_iter().chain(vec![1; 2 << 20]).collect(),
        "foreign" => entry("good/f", Kind::File(0)),
        "unsorted" => [file(Kind::File(4)), entry("unsorted/a", Kind::Fifo)].concat(),
        "unknown" => {
            let version = Some(FileVersion { inode: 1, ctime: (1, 0) });
            let kind = Kind::Unchanged { size: 4, data_bytes: 4 };
            let path = "unknown/f".into();
            Frame::Entry(Entry { path, kind, mode: 0, uid: 0, gid: 0, mtime: (0, 0), xattrs: vec![], version }).encode()
        }
        "small-holes" => sparse(1 << 20),
        "large-holes" => sparse(HUGE_BYTES),
        _ => file(Kind::File(4)),
    };
    [frames, Frame::End(Summary::default()).encode()].concat().into()
}

fn volume(name: &str) -> SavedVolume {
    use api::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, LOCAL_PROVISIONER, VOLUME_NODE_LABEL};
    let labels = json!({VOLUME_NODE_LABEL: name});
    let persistent_volume = json!({
        "metadata": {"name": name, "labels": labels, "annotations": {DIRECTORY_ANNOTATION: DIRECTORY_CREATED}},
        "spec": {"csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": name}},
    });
    SavedVolume { namespace: name.to_owned(), claim: "data".to_owned(), persistent_volume, ..SavedVolume::default() }
}

async fn start_server() -> AdminClient {
    utils::tls::install_provider();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(respond)).await });
    AdminClient::new(KubeContext { server: url, ..KubeContext::default() }).expect("a client")
}

#[tokio::test]
async fn new_external_volume_is_missing_if_it_is_too_large_or_cannot_be_read() {
    let server = start_server().await;
    let dir = tempfile::tempdir().expect("a directory");
    let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase").expect("created");
    let writer = SharedWriter::new(repository.writer(NewBackup::default()).expect("started"));
    let reporter = Reporter::to_log();
    let mut capturer = Capturer::new(&server, &writer, &reporter);
    for (node, is_included, had_data, expected) in [
        ("good", false, false, None),
        (
            "large",
            false,
            false,
            Some("include=true to back it up, or annotate the claim with backup.minik8s.io/exclude"),
        ),
        ("large", true, true, None),
        ("empty", true, false, None),
        ("empty", true, true, Some("mount its disk")),
        ("empty", false, true, Some("mount its disk")),
        ("old", true, false, Some("upgrade it")),
        ("lost", false, false, Some("its directory is missing")),
    ] {
        let volume = external::stand_in(&volume(node), &json!({"metadata": {"name": "v"}}), node);
        let mut candidate = Candidate { volume, is_included };
        capturer.check_new(&mut candidate, had_data).await;
        assert_eq!(candidate.volume.had_data, had_data || node == "large", "{node}");
        let missing = candidate.volume.missing;
        assert_eq!(missing.is_some(), expected.is_some(), "{node}: {missing:?}");
        assert!(missing.unwrap_or_default().contains(expected.unwrap_or_default()), "{node}");
    }
}

#[tokio::test]
async fn emptied_external_volume_is_missing_even_if_it_is_included() {
    let server = start_server().await;
    let dir = tempfile::tempdir().expect("a directory");
    let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase").expect("created");
    let volume = external::stand_in(&volume("empty"), &json!({"metadata": {"name": "v"}}), "empty");
    let saved = SavedVolume { path: Some("dir".into()), bytes: 1, ..volume.clone() };
    let manifest = Manifest { volumes: vec![saved], ..Manifest::default() };
    let first = SharedWriter::new(repository.writer(NewBackup::default()).expect("started"));
    first.add_file(MANIFEST_FILE, serde_json::to_vec(&manifest).expect("encoded")).await.expect("added");
    let earlier = [first.commit(manifest.summary()).await.expect("committed")];

    let writer = SharedWriter::new(repository.writer(NewBackup::default()).expect("started"));
    let reporter = Reporter::to_log();
    let mut capturer = Capturer::new(&server, &writer, &reporter);
    let candidates = vec![Candidate { volume, is_included: true }];
    let (missing, _) = check_external(&mut capturer, candidates, &Arc::new(repository), &earlier).await;
    assert_eq!(Vec::from_iter(missing.into_iter().map(|it| it.missing)), [Some(external::emptied())]);
}

#[tokio::test]
async fn local_volume_is_saved_although_an_external_one_of_its_group_fails() {
    let server = start_server().await;
    let dir = tempfile::tempdir().expect("a directory");
    let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase").expect("created");
    let writer = SharedWriter::new(repository.writer(NewBackup::default()).expect("started"));
    let reporter = Reporter::to_log();
    let share = external::stand_in(&volume("lost"), &json!({"metadata": {"name": "share"}}), "lost");
    let groups = [vec![share, volume("good")], vec![volume("old")]];
    let captured = Capturer::new(&server, &writer, &reporter).capture_all(&groups).await.expect("captured");
    let states = Vec::from_iter(captured.volumes.iter().map(|it| (it.name(), it.path.is_some(), it.missing.is_some())));
    assert_eq!(states, [("good", true, false), ("share", false, true), ("old", true, false)]);
}

#[tokio::test]
async fn failure_of_a_pod_a_file_or_a_node_costs_only_its_volume() {
    let mut failures = [
        ("unknown", "no earlier backup has it"),
        ("hook", "exited with 1"),
        ("down", "no route to host"),
        ("lost", "its directory is missing"),
        ("cut", "the connection was lost"),
        ("foreign", "a file of another volume"),
        ("unsorted", "not sorted"),
        ("too-old", "too old for this command: upgrade it"),
    ];
    let successes = [
        ("good", Kind::File(4)),
        ("old", Kind::File(4)),
        ("denied", Kind::File(4)),
        ("small-holes", Kind::File(1 << 20)),
        ("large-holes", Kind::SparseFile { size: HUGE_BYTES, extents: vec![0..1, HUGE_BYTES - 3..HUGE_BYTES] }),
    ];
    let server = start_server().await;
    let dir = tempfile::tempdir().expect("a directory");
    let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase").expect("created");
    let new = NewBackup { cluster: "a".to_owned(), ..NewBackup::default() };
    let writer = SharedWriter::new(repository.writer(new).expect("started"));

    let names = failures.iter().map(|(name, _)| name).chain(successes.iter().map(|(name, _)| name));
    let groups = Vec::from_iter(names.map(|name| vec![volume(name)]));
    let reporter = Reporter::to_log();
    let mut capturer = Capturer::new(&server, &writer, &reporter);
    capturer.store_new_files(&groups).await.expect("stored");
    let Captured { volumes, skipped_hooks } = capturer.capture_all(&groups).await.expect("captured");
    failures.sort_unstable();
    assert_eq!(skipped_hooks, ["pod denied/p: its hook may not run: a webhook denied it"]);
    let manifest = Manifest { volumes, ..Manifest::default() };
    let backup = writer.commit(manifest.summary()).await.expect("committed");

    assert!(backup.incomplete && backup.bytes < 2 << 20, "{backup:?}");
    assert_eq!(backup.missing_volumes().len(), failures.len(), "{backup:?}");
    for (missing, (name, reason)) in backup.missing_volumes().iter().zip(failures) {
        assert!(missing.namespace == name && missing.reason.contains(reason), "{missing}");
        assert!(missing.reason.len() < 500 && !missing.reason.contains('\n') && !backup.may_have(name), "{missing}");
    }
    let reader = repository.reader(&backup).expect("opened");
    for (name, kind) in successes {
        let volume = manifest.volumes.iter().find(|volume| volume.name() == name).expect(name);
        let mut last = None;
        let loaded = entries::load(&reader, volume, &AtomicU64::default(), &mut |entry, content| {
            let mut data = Vec::new();
            content.read_to_end(&mut data)?;
            data.retain(|byte| *byte != 0);
            last = Some((entry.kind, data));
            Ok(())
        });
        loaded.expect("loaded");
        assert_eq!((volume.bytes, last), (4, Some((kind, b"abcd".to_vec()))), "{name}");
    }
}
