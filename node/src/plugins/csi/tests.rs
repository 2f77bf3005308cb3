//! Tests with a tmpfs-backed fake driver and a fake API server.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use axum::{Router, http::StatusCode, routing::get};
use bytes::Bytes;
use futures_util::stream;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use parking_lot::Mutex;
use prost::Message;
use serde_json::from_value;
use tokio::net::UnixListener;

use super::*;
use crate::{
    paths::Paths,
    plugins::{
        devices::dra,
        grpc::testing,
        messages::{
            csi::{NodeGetInfoResponse, NodeServiceCapability, node_service_capability::Rpc},
            plugin_registration::{PluginInfo, RegistrationStatus},
        },
        watcher::{self, PluginWatcher},
    },
};

const DEADLINE: Duration = Duration::from_secs(20);

#[derive(Clone)]
struct FakeDriver {
    calls: Arc<Mutex<Vec<String>>>,
    kubelet: KubeletDirs,
}

impl FakeDriver {
    fn listen(&self, well_known: &str) {
        let socket = self.kubelet.resolve(Path::new(well_known));
        fs::create_dir_all(socket.parent().expect("a directory")).expect("made");
        let (listener, driver) = (UnixListener::bind(socket).expect("a socket"), self.clone());
        tokio::spawn(testing::serve(listener, move |method, body| stream::iter([driver.handle(method, body)])));
    }

    fn handle(&self, method: &str, body: Bytes) -> Vec<u8> {
        self.calls.lock().push(method.to_owned());
        let path = |well_known: &str| self.kubelet.resolve(Path::new(well_known));
        match method {
            "GetInfo" => {
                let endpoint = "/var/lib/kubelet/plugins/memory/csi.sock".to_owned();
                let (r#type, name) = ("CSIPlugin".to_owned(), "memory".to_owned());
                PluginInfo { r#type, name, endpoint, supported_versions: Vec::new() }.encode_to_vec()
            }
            "NodeGetInfo" => {
                NodeGetInfoResponse { node_id: "node".to_owned(), ..NodeGetInfoResponse::default() }.encode_to_vec()
            }
            "NotifyRegistrationStatus" => {
                assert!(RegistrationStatus::decode(body).expect("a status").plugin_registered);
                Vec::new()
            }
            "NodeGetCapabilities" => {
                let rpc = Rpc { r#type: NodeCapability::StageUnstageVolume.into() };
                let capability = NodeServiceCapability { r#type: Some(node_service_capability::Type::Rpc(rpc)) };
                NodeGetCapabilitiesResponse { capabilities: vec![capability] }.encode_to_vec()
            }
            "NodePublishVolume" => {
                let publish = NodePublishVolumeRequest::decode(body).expect("a message");
                assert_eq!((&*publish.volume_id, publish.volume_context["size"].as_str()), ("h", "small"));
                assert_eq!(publish.publish_context["state"], "attached");
                let target = path(&publish.target_path);
                fs::create_dir_all(&target).expect("made");
                mount(Some("tmpfs"), &target, Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("mounted");
                Vec::new()
            }
            "NodeUnpublishVolume" => {
                let target = path(&NodeUnpublishVolumeRequest::decode(body).expect("a message").target_path);
                umount2(&target, MntFlags::MNT_DETACH).expect("unmounted");
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    fn calls(&self) -> String {
        std::mem::take(&mut *self.calls.lock()).join(" ")
    }
}

/// Serves the Node's `volumesInUse`, and a VolumeAttachment that is first detaching and then attached again.
fn client(kubelet: &KubeletDirs) -> Client {
    let (kubelet, polls) = (kubelet.clone(), Arc::new(AtomicUsize::new(0)));
    let node = move || {
        let node = json!({"status": {"volumesInUse": volumes_in_use(&kubelet)}});
        async move { node.to_string() }
    };
    let attachment = move || {
        let (metadata, marker) = match polls.fetch_add(1, Ordering::Relaxed) {
            0 => (json!({"deletionTimestamp": "2030-01-01T00:00:00Z"}), "detaching"),
            _ => (json!({}), "attached"),
        };
        let attachment = json!({"metadata": metadata, "spec": {"attacher": "memory", "nodeName": "node", "source": {}},
            "status": {"attached": true, "attachmentMetadata": {"state": marker}}});
        async move { attachment.to_string() }
    };
    let not_found = json!({"kind": "Status", "reason": "NotFound", "code": 404}).to_string();
    let not_found = || async { (StatusCode::NOT_FOUND, not_found) };
    let router = Router::new()
        .route("/api/v1/nodes/node", get(node))
        .route("/apis/storage.k8s.io/v1/volumeattachments/{name}", get(attachment));
    Client::in_process(router.fallback(not_found))
}

fn pod(uid: &str) -> Pod {
    let volumes = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "c"}}]);
    let spec = json!({"nodeName": "node", "containers": [], "volumes": volumes});
    let pod = json!({"metadata": {"name": uid, "namespace": "n", "uid": uid}, "spec": spec});
    from_value(pod).expect("a pod")
}

#[tokio::test]
async fn publishes_per_pod_and_unstages_after_last() {
    let tmp = tempfile::tempdir().expect("a directory");
    let kubelet = Paths::new(tmp.path()).kubelet();
    let fake_driver = FakeDriver { calls: Arc::default(), kubelet: kubelet.clone() };
    fake_driver.listen("/var/lib/kubelet/plugins/memory/csi.sock");
    fake_driver.listen("/var/lib/kubelet/plugins_registry/memory.sock");
    let (client, drivers) = (client(&kubelet), Arc::new(Drivers::new(kubelet.clone())));
    let heartbeat = client.watchdog().register("loop/plugins", watcher::WATCHDOG_TIMEOUT);
    let devices = Arc::new(dra::Drivers::new(Paths::new(tmp.path())));
    let storage = Arc::clone(&drivers);
    let plugins = PluginWatcher {
        client: client.clone(),
        node: "node".to_owned(),
        kubelet: kubelet.clone(),
        csi_drivers: storage,
        dra_drivers: devices,
    };
    let watcher_task = tokio::spawn(Arc::new(plugins).run(heartbeat));
    let registered = async {
        while drivers.find("memory").is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(DEADLINE, registered).await.expect("the driver is found");
    assert_eq!(fake_driver.calls(), "GetInfo NodeGetInfo NotifyRegistrationStatus");

    let csi = json!({"driver": "memory", "volumeHandle": "h", "volumeAttributes": {"size": "small"}});
    let volume = from_value(json!({"metadata": {"name": "v"}, "spec": {"csi": csi}})).expect("a volume");
    let claim = from_value(json!({"metadata": {"name": "c", "namespace": "n"}})).expect("a claim");
    let claimed = BoundClaim { claim: Arc::new(claim), volume: Arc::new(volume) };
    let sources = Sources { bound_claims: [("c".to_owned(), Ok(claimed))].into(), ..Sources::default() };
    let (stop, terminating) = watch::channel(false);
    let mount_pod = async |pod: &Pod| mount_volumes(&client, &drivers, pod, &sources, terminating.clone()).await;
    let (first, second) = (pod("first"), pod("second"));
    for (pod, expected) in [
        (&first, "NodeGetCapabilities NodeStageVolume NodePublishVolume"),
        (&first, ""),
        (&second, "NodeGetCapabilities NodeStageVolume NodePublishVolume"),
    ] {
        assert_eq!((mount_pod(pod).await, fake_driver.calls().as_str()), (Ok(()), expected));
    }
    assert!(mounts::is_mounted(&mount_point(&kubelet, &first, "v").expect("a mount point")));
    assert_eq!(volumes_in_use(&kubelet), ["kubernetes.io/csi/memory^h"]);
    for (pod, expected) in
        [("first", "NodeUnpublishVolume"), ("first", ""), ("second", "NodeUnpublishVolume NodeUnstageVolume")]
    {
        assert_eq!((release(&drivers, pod).await, fake_driver.calls().as_str()), (Ok(()), expected));
    }
    assert!(volumes_in_use(&kubelet).is_empty() && children(&kubelet.resolve(Path::new(PODS_DIR))).is_empty());
    drop(stop);
    watcher_task.abort();
}

#[tokio::test]
async fn fs_group_is_applied_once_per_mount() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};
    let tmp = tempfile::tempdir().expect("a directory");
    let kubelet = Paths::new(tmp.path()).kubelet();
    let fake_driver = FakeDriver { calls: Arc::default(), kubelet: kubelet.clone() };
    let socket = "/var/lib/kubelet/plugins/memory/csi.sock";
    fake_driver.listen(socket);
    let client = client(&kubelet);
    let csi = json!({"driver": "memory", "volumeHandle": "h", "fsType": "ext4", "volumeAttributes": {"size": "small"}});
    let volume = json!({"metadata": {"name": "v"}, "spec": {"csi": csi, "accessModes": ["ReadWriteOnce"]}});
    let claim = from_value(json!({"metadata": {"name": "c", "namespace": "n"}})).expect("a claim");
    let claimed = BoundClaim { claim: Arc::new(claim), volume: Arc::new(from_value(volume).expect("a volume")) };
    let sources = Sources { bound_claims: [("c".to_owned(), Ok(claimed))].into(), ..Sources::default() };
    let mut pod = pod("p");
    pod.spec.get_or_insert_default().security_context = from_value(json!({"fsGroup": 999})).expect("a context");
    let mount_dir = mount_point(&kubelet, &pod, "v").expect("a mount point");
    let (_stop, terminating) = watch::channel(false);
    // Each call starts with no state in memory, as a restarted agent does.
    let mount = async || {
        let drivers = Drivers::new(kubelet.clone());
        let driver = Driver::probe("memory", kubelet.resolve(Path::new(socket))).await.expect("a driver");
        drivers.set_drivers(vec![driver]);
        drivers.publish(&client, "node").await;
        mount_volumes(&client, &drivers, &pod, &sources, terminating.clone()).await.expect("mounted");
        let meta = fs::metadata(&mount_dir).expect("a directory");
        (meta.gid(), meta.mode() & 0o7777, fake_driver.calls().contains("NodePublishVolume"))
    };
    let first = mount().await;
    fs::set_permissions(&mount_dir, fs::Permissions::from_mode(0o700)).expect("changed");
    let refreshed = mount().await;
    // A record written before `fsGroupPending` existed.
    let earlier_release = json!({"driverName": "memory", "volumeHandle": "h", "stagingPath": null});
    fs::write(mount_dir.with_file_name(RECORD_FILE), earlier_release.to_string()).expect("written");
    let upgraded = mount().await;
    mounts::unmount_below(&mount_dir).expect("unmounted");
    let rebooted = mount().await;
    mounts::unmount_below(&mount_dir).expect("unmounted");
    // Each is (group, mode, whether NodePublishVolume was called). 0o3777 is tmpfs' 0o1777 plus the setgid bit.
    let (applied, untouched) = ((999, 0o3777, true), (999, 0o700, false));
    assert_eq!([first, refreshed, upgraded, rebooted], [applied, untouched, untouched, applied]);
}
