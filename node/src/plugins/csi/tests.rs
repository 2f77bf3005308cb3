//! Tests with a tmpfs-backed fake driver and a fake API server.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{
    Router,
    http::StatusCode,
    routing::{any, get},
};
use bytes::Bytes;
use client::Client;
use host::{mounts, paths::Paths, util::fs_tree::children};
use nix::mount::{MsFlags, mount};
use parking_lot::Mutex;
use prost::Message;
use serde_json::{Value, from_value, json};
use tokio::sync::watch;

use super::*;
use crate::{
    plugins::{
        grpc::testing::{FaultyServer, seeds},
        messages::csi::{
            node_service_capability::{Rpc, rpc::Type as NodeCapability},
            *,
        },
    },
    podenv::env::{BoundClaim, Sources},
    volumes::VolumeError,
};

const METHODS: &[&str] = &[
    "/csi.v1.Node/NodeGetInfo",
    "/csi.v1.Node/NodeGetCapabilities",
    "/csi.v1.Node/NodeStageVolume",
    "/csi.v1.Node/NodePublishVolume",
    "/csi.v1.Node/NodeExpandVolume",
    "/csi.v1.Node/NodeUnpublishVolume",
    "/csi.v1.Node/NodeUnstageVolume",
];
const SET_UP: &str = "NodeGetCapabilities NodeStageVolume NodePublishVolume";

/// A driver with one volume.
#[derive(Default)]
struct FakeDriver {
    kubelet: KubeletDirs,
    applies_group: bool,
    is_staged: bool,
    targets: BTreeSet<PathBuf>,
    mount_group: String,
    expanded_bytes: i64,
    /// Whether a call came in an order that the specification forbids.
    is_misused: bool,
}

impl FakeDriver {
    fn handle(&mut self, method: &str, body: Bytes) -> Vec<u8> {
        match method {
            "NodeGetCapabilities" => {
                let types = self
                    .applies_group
                    .then_some(NodeCapability::VolumeMountGroup)
                    .into_iter()
                    .chain([NodeCapability::StageUnstageVolume, NodeCapability::ExpandVolume]);
                let types =
                    types.map(|capability| node_service_capability::Type::Rpc(Rpc { r#type: capability.into() }));
                let capabilities = types.map(|rpc| NodeServiceCapability { r#type: Some(rpc) }).collect();
                return NodeGetCapabilitiesResponse { capabilities }.encode_to_vec();
            }
            "NodeStageVolume" => self.is_staged = true,
            "NodePublishVolume" => self.publish(NodePublishVolumeRequest::decode(body).unwrap()),
            "NodeExpandVolume" => {
                self.expanded_bytes =
                    NodeExpandVolumeRequest::decode(body).unwrap().capacity_range.unwrap().required_bytes;
            }
            "NodeUnpublishVolume" => {
                let target =
                    self.kubelet.resolve(Path::new(&NodeUnpublishVolumeRequest::decode(body).unwrap().target_path));
                mounts::unmount_below(&target).unwrap();
                self.targets.remove(&target);
            }
            "NodeUnstageVolume" => {
                self.is_misused |= !self.targets.is_empty();
                self.is_staged = false;
            }
            _ => {}
        }
        Vec::new()
    }

    fn publish(&mut self, request: NodePublishVolumeRequest) {
        assert_eq!(request.volume_context["size"], "small");
        self.is_misused |=
            !self.is_staged || request.publish_context.get("state").is_none_or(|state| state != "attached");
        if let Some(volume_capability::AccessType::Mount(mount)) = request.volume_capability.unwrap().access_type {
            self.mount_group = mount.volume_mount_group;
        }
        let target = self.kubelet.resolve(Path::new(&request.target_path));
        if !mounts::is_mounted(&target) {
            fs::create_dir_all(&target).unwrap();
            mount(Some("tmpfs"), &target, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
        }
        self.targets.insert(target);
    }
}

struct Fixture {
    drivers: Arc<Drivers>,
    driver: Arc<Mutex<FakeDriver>>,
    server: FaultyServer,
    /// Null if there is no CSIDriver.
    driver_spec: Value,
    attachment_status: Value,
    /// Whether the next read finds the previous VolumeAttachment, which is being deleted.
    is_detaching: Arc<AtomicBool>,
    access_modes: Value,
    capacity: &'static str,
    pod_spec: Value,
    dir: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let driver = FakeDriver { kubelet: Paths::new(dir.path()).kubelet(), ..FakeDriver::default() };
        let containers = json!([{"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}]);
        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]);
        let mut fixture = Fixture {
            drivers: Arc::default(),
            driver: Arc::new(Mutex::new(driver)),
            server: FaultyServer::default(),
            driver_spec: Value::Null,
            attachment_status: json!({"attached": true, "attachmentMetadata": {"state": "attached"}}),
            is_detaching: Arc::default(),
            access_modes: json!(["ReadWriteOnce"]),
            capacity: "1Gi",
            pod_spec: json!({"nodeName": "node", "containers": containers, "volumes": volumes}),
            dir,
        };
        fixture.pod_spec["securityContext"] = json!({"fsGroup": 999});
        fixture.start_driver();
        fixture.drivers.set_drivers(vec![Driver::probe("memory", fixture.dir.path().join("csi.sock")).await.unwrap()]);
        fixture.restart_agent();
        assert_eq!(fixture.server.take_calls(), "NodeGetInfo");
        fixture
    }

    fn start_driver(&mut self) {
        let driver = Arc::clone(&self.driver);
        self.server
            .start(&self.dir.path().join("csi.sock"), METHODS, move |method, body| driver.lock().handle(method, body));
    }

    fn restart_agent(&mut self) {
        let driver = self.drivers.find("memory").unwrap();
        self.drivers = Arc::new(Drivers::new(Paths::new(self.dir.path()).kubelet()));
        self.drivers.set_drivers(vec![driver]);
    }

    fn client(&self) -> Client {
        let drivers = Arc::clone(&self.drivers);
        let node = async move || json!({"status": {"volumesInUse": drivers.records.volumes_in_use()}}).to_string();
        let is_detaching = Arc::clone(&self.is_detaching);
        let current = json!({"status": self.attachment_status});
        let previous = json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}, "status": {"attached": true}});
        let attachment = async move || {
            if is_detaching.swap(false, Ordering::Relaxed) { previous.to_string() } else { current.to_string() }
        };
        let driver = match &self.driver_spec {
            Value::Null => {
                (StatusCode::NOT_FOUND, json!({"kind": "Status", "reason": "NotFound", "code": 404}).to_string())
            }
            spec => (StatusCode::OK, json!({"spec": spec}).to_string()),
        };
        let claim = r#"{"metadata": {"namespace": "n", "name": "c"}}"#;
        let router = Router::new()
            .route("/api/v1/nodes/node", get(node))
            .route("/api/v1/namespaces/n/persistentvolumeclaims/{*path}", any(async move || claim))
            .route("/apis/storage.k8s.io/v1/volumeattachments/{name}", get(attachment));
        Client::in_process(router.fallback(async move || driver))
    }

    async fn mount(&self, uid: &str) -> Result<(), VolumeError> {
        let csi =
            json!({"driver": "memory", "volumeHandle": "h", "fsType": "ext4", "volumeAttributes": {"size": "small"}});
        let spec = json!({"csi": csi, "accessModes": self.access_modes, "capacity": {"storage": self.capacity}});
        let volume = json!({"metadata": {"name": "v"}, "spec": spec});
        let claim = Arc::new(from_value(json!({"metadata": {"namespace": "n", "name": "c"}})).unwrap());
        let bound = BoundClaim { claim, volume: Arc::new(from_value(volume).unwrap()) };
        let sources = Sources { bound_claims: [("c".to_owned(), Ok(bound))].into(), ..Sources::default() };
        let pod = from_value(json!({"metadata": {"uid": uid}, "spec": self.pod_spec})).unwrap();
        let (_stop, terminating) = watch::channel(false);
        mount_volumes(&self.client(), &self.drivers, &pod, &sources, terminating).await
    }

    async fn release(&self, uid: &str) -> Result<(), String> {
        unpublish_volumes(&self.drivers, uid).await.and(unstage_volumes(&self.drivers, uid).await)
    }

    fn target(&self, uid: &str) -> PathBuf {
        self.drivers.kubelet.resolve(Path::new(&volumes_dir(uid))).join("v/mount")
    }

    fn fail(&self, method: &'static str, code: Code) {
        self.server.faults.lock().errors = [(method, code)].into();
    }

    fn assert_clean(&self) {
        let driver = self.driver.lock();
        assert!(!driver.is_staged && driver.targets.is_empty() && !driver.is_misused);
        assert!(self.drivers.records.volumes_in_use().is_empty());
        assert!(children(&self.drivers.kubelet.resolve(Path::new(PODS_DIR))).is_empty());
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = mounts::unmount_below(self.dir.path());
    }
}

#[tokio::test]
async fn publishes_per_pod_and_unstages_after_last() {
    let node = Fixture::new().await;
    node.is_detaching.store(true, Ordering::Relaxed);
    for (pod, expected) in [("first", SET_UP), ("first", ""), ("second", SET_UP)] {
        node.mount(pod).await.unwrap();
        assert_eq!(node.server.take_calls(), expected);
    }
    assert_eq!(node.drivers.records.volumes_in_use(), ["kubernetes.io/csi/memory^h"]);
    for (pod, expected) in
        [("first", "NodeUnpublishVolume"), ("first", ""), ("second", "NodeUnpublishVolume NodeUnstageVolume")]
    {
        node.release(pod).await.unwrap();
        assert_eq!(node.server.take_calls(), expected);
    }
    node.assert_clean();
}

#[tokio::test]
async fn undoes_only_the_calls_that_may_have_succeeded() {
    for (method, code, expected) in [
        ("NodeStageVolume", Code::NotFound, ""),
        ("NodeStageVolume", Code::DeadlineExceeded, "NodeUnstageVolume"),
        ("NodePublishVolume", Code::Internal, "NodeUnstageVolume"),
        ("NodePublishVolume", Code::Aborted, "NodeUnpublishVolume NodeUnstageVolume"),
    ] {
        let node = Fixture::new().await;
        node.fail(method, code);
        node.mount("p").await.unwrap_err();
        node.server.take_calls();
        node.fail("NodeUnpublishVolume", Code::NotFound);
        node.release("p").await.unwrap();
        assert_eq!(node.server.take_calls(), expected, "{method} {code:?}");
        node.assert_clean();
    }
}

#[tokio::test]
async fn inline_volume_needs_the_ephemeral_mode_unless_it_is_mounted() {
    let mut node = Fixture::new().await;
    node.pod_spec["volumes"] =
        json!([{"name": "v", "csi": {"driver": "memory", "volumeAttributes": {"size": "small"}}}]);
    node.driver_spec = json!({"volumeLifecycleModes": ["Ephemeral"]});
    node.mount("running").await.unwrap();
    assert!(node.drivers.records.volumes_in_use().is_empty());
    node.server.take_calls();
    for spec in [Value::Null, json!({"volumeLifecycleModes": ["Persistent"]})] {
        node.driver_spec = spec;
        node.mount("running").await.unwrap();
        assert!(node.mount("new").await.unwrap_err().to_string().contains(r#"volume mode "Ephemeral" not supported"#));
        assert_eq!(node.server.take_calls(), "");
    }
}

#[tokio::test]
async fn inline_volume_cannot_take_the_record_of_a_claim() {
    let mut node = Fixture::new().await;
    node.mount("p").await.unwrap();
    node.pod_spec["volumes"] = json!([{"name": "v", "csi": {"driver": "memory"}}]);
    node.mount("p").await.unwrap_err();
    assert_eq!(node.drivers.records.volumes_in_use().len(), 1);
}

#[tokio::test]
async fn mounted_volume_with_a_corrupt_record_keeps_its_pod() {
    let mut node = Fixture::new().await;
    node.mount("p").await.unwrap();
    fs::write(node.target("p").with_file_name(RECORD_FILE), "").unwrap();
    node.restart_agent();
    assert!(node.release("p").await.unwrap_err().contains(RECORD_FILE));
    assert!(node.drivers.records.has_mounts("p"));
    node.fail("NodeGetCapabilities", Code::Unavailable);
    node.mount("p").await.unwrap_err();
    assert!(node.drivers.records.has_mounts("p"));
    node.server.faults.lock().errors.clear();
    node.mount("p").await.unwrap();
    node.release("p").await.unwrap();
    node.assert_clean();
}

#[tokio::test]
async fn volume_that_needs_no_attachment_is_not_in_volumes_in_use() {
    let mut node = Fixture::new().await;
    node.attachment_status = json!({"attachError": {"message": "no attacher"}});
    node.driver_spec = json!({"attachRequired": false});
    node.mount("p").await.unwrap();
    assert!(node.drivers.records.has_mounts("p") && node.drivers.records.volumes_in_use().is_empty());
}

#[tokio::test]
async fn expands_a_grown_volume_once() {
    let mut node = Fixture::new().await;
    node.mount("p").await.unwrap();
    node.server.take_calls();
    node.capacity = "2Gi";
    for expected in ["NodeGetCapabilities NodeExpandVolume", ""] {
        node.mount("p").await.unwrap();
        assert_eq!(node.server.take_calls(), expected);
    }
    assert_eq!(node.driver.lock().expanded_bytes, 2 << 30);
}

#[tokio::test]
async fn unused_volume_is_not_mounted() {
    let mut node = Fixture::new().await;
    node.pod_spec["containers"] = json!([]);
    node.mount("p").await.unwrap();
    node.assert_clean();
}

#[tokio::test]
async fn exhausted_attachments_reject_the_pod_if_the_driver_updates_its_limit() {
    let mut node = Fixture::new().await;
    node.attachment_status = json!({"attachError": {"errorCode": i32::from(Code::ResourceExhausted)}});
    assert!(matches!(node.mount("p").await, Err(VolumeError::SetUp { .. })));
    node.driver_spec = json!({"nodeAllocatableUpdatePeriodSeconds": 10});
    assert!(matches!(node.mount("p").await, Err(VolumeError::AttachLimit(_))));
    assert_eq!(node.server.take_calls(), "NodeGetInfo");
}

#[tokio::test]
async fn fs_group_is_applied_by_the_node_or_the_driver() {
    for (modes, by_driver, expected) in [
        (json!(["ReadWriteOncePod"]), false, (999, "")),
        (json!(["ReadWriteOnce", "ReadOnlyMany"]), false, (999, "")),
        (json!(["ReadWriteMany"]), false, (0, "")),
        (json!(["ReadWriteMany"]), true, (0, "999")),
    ] {
        let mut node = Fixture::new().await;
        node.access_modes = modes;
        node.driver.lock().applies_group = by_driver;
        node.mount("p").await.unwrap();
        assert_eq!((fs::metadata(node.target("p")).unwrap().gid(), &*node.driver.lock().mount_group), expected);
    }
}

#[tokio::test]
async fn fs_group_is_applied_once_per_mount() {
    let mut node = Fixture::new().await;
    let target = node.target("p");
    let mut mount = async || {
        node.restart_agent();
        node.mount("p").await.unwrap();
        (fs::metadata(&target).unwrap().mode() & 0o7777, node.server.take_calls())
    };
    // tmpfs' 0o1777, plus the setgid bit.
    let applied = (0o3777, SET_UP.to_owned());
    let untouched = (0o700, String::new());
    assert_eq!(mount().await, applied);
    fs::set_permissions(&target, fs::Permissions::from_mode(0o700)).unwrap();
    assert_eq!(mount().await, untouched);
    let without_state = json!({"driverName": "memory", "volumeHandle": "h", "stagingPath": null});
    fs::write(target.with_file_name(RECORD_FILE), without_state.to_string()).unwrap();
    assert_eq!(mount().await, untouched);
    mounts::unmount_below(&target).unwrap();
    assert_eq!(mount().await, applied, "after a reboot");
}

#[tokio::test]
async fn volume_leaves_a_read_only_data_directory() {
    let node = Fixture::new().await;
    let bind = |flags| {
        mount(Some(node.dir.path()), node.dir.path(), None::<&str>, MsFlags::MS_BIND | flags, None::<&str>).unwrap()
    };
    bind(MsFlags::empty());
    node.mount("p").await.unwrap();
    bind(MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY);
    node.release("p").await.unwrap();
    assert!(!node.driver.lock().is_staged && node.drivers.records.volumes_in_use().is_empty());
}

#[tokio::test]
async fn faulty_driver_leaks_nothing_and_loses_nothing_in_use() {
    const PODS: [&str; 3] = ["a", "b", "c"];
    for mut rng in seeds() {
        let mut node = Fixture::new().await;
        node.server.faults.lock().random = Some(rng.fork());
        let mut running = BTreeSet::new();
        for _ in 0..60 {
            let pod = rng.choice(PODS).unwrap();
            match rng.u8(..10) {
                0 => node.restart_agent(),
                1 | 2 => node.start_driver(),
                3..=6 => running.extend(node.mount(pod).await.ok().map(|()| pod)),
                _ => {
                    running.remove(pod);
                    let _ = node.release(pod).await;
                }
            }
            let driver = node.driver.lock();
            assert!(!driver.is_staged || !node.drivers.records.volumes_in_use().is_empty(), "could be detached");
            for pod in PODS {
                let is_mounted = driver.targets.contains(&node.target(pod));
                assert!(is_mounted || !running.contains(pod), "{pod} has lost its volume");
                assert!(!is_mounted || node.drivers.records.has_mounts(pod), "{pod} could be deleted");
            }
        }
        node.server.faults.lock().random = None;
        node.start_driver();
        for pod in PODS {
            node.release(pod).await.unwrap();
        }
        node.assert_clean();
    }
}
