//! Restores a volume that the backup lacks, into a mock API server with the node `new`.

use std::sync::{Arc, Mutex};

use admin_client::KubeContext;
use api::well_known::LOCAL_PROVISIONER;
use axum::{
    Router,
    body::Bytes,
    http::{Method, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use backup::{Repository, Storage};
use reporting::Reporter;
use serde_json::{Value, json};
use volume_protocol::{Frame, Summary};

use super::{placement::volume_on, volumes::Restorer, *};
use crate::{cluster::reference, local_volume::node_of};

/// The cluster's only PersistentVolume.
type StoredVolume = Arc<Mutex<Option<Value>>>;

/// Only the node `old` has the volume's directory.
fn respond(stored: &StoredVolume, method: &Method, uri: &Uri, body: &[u8]) -> Response {
    let mut stored = stored.lock().expect("not poisoned");
    let resource = |name: &str, kind: &str| {
        let namespaced = matches!(name, "configmaps" | "persistentvolumeclaims");
        json!({"name": name, "kind": kind, "namespaced": namespaced, "verbs": ["list", "create"]})
    };
    let found = match (method.as_str(), uri.path()) {
        (_, "/apis") => Some(json!({"groups": []})),
        (_, "/api/v1") => Some(json!({"groupVersion": "v1", "resources": [
            resource("nodes", "Node"), resource("persistentvolumes", "PersistentVolume"),
            resource("configmaps", "ConfigMap"), resource("persistentvolumeclaims", "PersistentVolumeClaim"),
        ]})),
        (_, "/api/v1/nodes") => Some(json!({"metadata": {}, "items": [reference("Node", "", "new")]})),
        (_, "/api/v1/nodes/old/proxy/healthz") => None,
        (_, path) if path.contains("/proxy/") => {
            return Frame::End(Summary {
                exists: path.contains("/old/"),
                version: volume_protocol::VERSION,
                ..Summary::default()
            })
            .encode()
            .into_response();
        }
        (_, "/api/v1/namespaces/n/persistentvolumeclaims/bound") => {
            Some(json!({"metadata": {"namespace": "n", "name": "bound", "uid": "new"}, "spec": {"volumeName": "v"}}))
        }
        (_, "/api/v1/namespaces/n/persistentvolumeclaims/pending") => Some(json!({"metadata": {"uid": "new"}})),
        ("DELETE", "/api/v1/persistentvolumes/v") => stored.take(),
        (_, "/api/v1/persistentvolumes/v") => stored.clone(),
        ("POST", "/api/v1/persistentvolumes") => {
            *stored = serde_json::from_slice(body).ok();
            stored.clone()
        }
        _ => Some(json!({"items": []})),
    };
    match found {
        Some(object) => object.to_string().into_response(),
        None => (StatusCode::NOT_FOUND, json!({"message": "not found"}).to_string()).into_response(),
    }
}

/// Returns a restorer with `--map-node old=new`, whose backup lacks a volume on `old`.
async fn start(dir: &std::path::Path) -> (Restorer, StoredVolume) {
    let template = json!({"spec": {"csi": {"driver": LOCAL_PROVISIONER}}});
    let persistent_volume = volume_on(&reference("Node", "", "old"), &template, "v", None);
    let stored = Arc::new(Mutex::new(Some(persistent_volume.clone())));
    let state = Arc::clone(&stored);
    let handler = move |method: Method, uri: Uri, body: Bytes| async move { respond(&state, &method, &uri, &body) };
    utils::tls::install_provider();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(handler)).await });
    let server = AdminClient::new(KubeContext { server: url, ..KubeContext::default() }).expect("a client");

    let repository = Repository::open_or_init(&Storage::directory(dir.into()), "passphrase").expect("created");
    source::tests::back_up(&repository, "own", 1, "");
    let mut source = Source::open(&repository, None, None, &Reporter::to_log()).expect("opened");
    let missing = Some("a hook failed".to_owned());
    source.manifest.volumes = vec![SavedVolume { persistent_volume, missing, ..SavedVolume::default() }];
    let restorer = Restorer::new(server, source, vec![("old".to_owned(), "new".to_owned())], &Reporter::to_log())
        .await
        .expect("connected");
    (restorer, stored)
}

#[tokio::test]
async fn volume_without_data_moves_off_a_replaced_node() {
    let dir = tempfile::tempdir().expect("a directory");
    let (restorer, stored) = start(dir.path()).await;
    let error = restorer.restore_missing().await.expect_err("no data");
    assert!(error.to_string().contains("how to continue"), "{error:#}");
    assert_eq!(stored.lock().expect("not poisoned").as_ref().map(node_of), Some("new"));
}

#[tokio::test]
async fn claim_that_was_created_again_fails_the_restore_of_volumes() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut restorer, stored) = start(dir.path()).await;
    restorer.placement.mapping.clear();
    let current = restorer.source.manifest.volumes[0].persistent_volume.clone();
    let claim = json!({"namespace": "n", "name": "bound"});
    let mut provisioned = current.clone();
    provisioned["spec"]["claimRef"] = claim;
    provisioned["metadata"]["annotations"] = json!({});
    *stored.lock().expect("not poisoned") = Some(provisioned);
    for (claim, volume, is_restored) in [("bound", "v", true), ("bound", "former", false), ("pending", "former", false)]
    {
        let mut persistent_volume = current.clone();
        persistent_volume["metadata"]["name"] = volume.into();
        let (namespace, path) = ("n".to_owned(), Some("a".into()));
        restorer.source.manifest.volumes =
            vec![SavedVolume { namespace, claim: claim.to_owned(), path, persistent_volume, ..SavedVolume::default() }];
        assert_eq!(restorer.restore_missing().await.is_ok(), is_restored, "{claim} {volume}");
    }
}

#[tokio::test]
async fn existing_data_is_not_overwritten_from_an_earlier_backup() {
    let dir = tempfile::tempdir().expect("a directory");
    let (restorer, _) = start(dir.path()).await;
    let target = SavedVolume {
        path: Some("a".into()),
        missing: None,
        earlier_backup: Some("0123abcd".to_owned()),
        ..restorer.source.manifest.volumes[0].clone()
    };
    let error = restorer.fill(&target, true).await.expect_err("refused");
    assert!(error.to_string().contains("minik8s backup restore 0123abcd"), "{error:#}");
}

#[tokio::test]
async fn claim_may_only_keep_the_saved_volume_or_a_restored_one() {
    let dir = tempfile::tempdir().expect("a directory");
    let (restorer, _) = start(dir.path()).await;
    let without_data = &restorer.source.manifest.volumes[0];
    let saved = SavedVolume { path: Some("a".into()), missing: None, ..without_data.clone() };
    let restored = volume_on(&reference("Node", "", "new"), &saved.persistent_volume, "restored", None);
    let other = reference("PersistentVolume", "", "other");
    let restored_twice = volume_on(&reference("Node", "", "new"), &restored, "again", None);
    for (volume, saved) in
        [(&saved.persistent_volume, &saved), (&restored, &saved), (&restored_twice, &saved), (&other, without_data)]
    {
        restorer.check_origin(volume, saved).expect("kept");
    }
    let error = restorer.check_origin(&other, &saved).expect_err("refused");
    assert!(matches!(error.kind(), Cause::MissingVolume(text) if text.contains("--overwrite")), "{error:#}");
}
