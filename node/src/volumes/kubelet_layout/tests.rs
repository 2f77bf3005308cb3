use std::sync::Arc;

use host::paths::Paths;
use nix::mount::{MsFlags, mount};
use serde_json::{Value, from_value, json};
use tempfile::TempDir;

use super::*;
use crate::{
    podenv::env::BoundClaim,
    uninstall,
    volumes::{self, mount_filesystem},
};

const CLAIM_FILE: &str = "owner/volumes/kubernetes.io~local-volume/pv/file";

/// A node on a shared mount, as under systemd. Its pod `owner` has a claim in `disk`, outside the data directory.
struct Node {
    root: PathBuf,
    sources: Sources,
    _dir: TempDir,
}

impl Node {
    fn new() -> Node {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("canonical path");
        mount_filesystem("tmpfs", &root, "").expect("mounted");
        mount(None::<&str>, &root, None::<&str>, MsFlags::MS_SHARED, None::<&str>).expect("shared");
        fs::create_dir_all(root.join("disk/nested")).expect("created");
        fs::write(root.join("disk/file"), "data").expect("written");
        let volume = json!({"metadata": {"name": "pv"}, "spec": {"local": {"path": root.join("disk")}}});
        let bound = BoundClaim { claim: Arc::default(), volume: Arc::new(from_value(volume).expect("a volume")) };
        let sources = Sources { bound_claims: [("claim".to_owned(), Ok(bound))].into(), ..Sources::default() };
        let mut node = Node { root, sources, _dir: dir };
        node.restart();
        let volumes = json!([
            {"name": "data", "persistentVolumeClaim": {"claimName": "claim"}},
            {"name": "scratch", "emptyDir": {}},
            {"name": "about", "downwardAPI": {}},
        ]);
        node.prepare("owner", &volumes);
        node
    }

    fn restart(&mut self) {
        self.sources.node.kubelet = Paths::new(&self.root.join("data")).kubelet();
    }

    fn prepare(&self, uid: &str, volumes: &Value) {
        let containers = json!([{"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]);
        let spec = json!({"containers": containers, "volumes": volumes});
        let pod = from_value(json!({"metadata": {"uid": uid}, "spec": spec})).expect("a pod");
        let dir = self.root.join("data/agent/pods").join(uid);
        fs::create_dir_all(&dir).expect("created");
        volumes::prepare(&dir, &pod, &self.sources).expect("prepared");
    }

    fn prepare_reader(&self) {
        self.prepare("reader", &json!([{"name": "pods", "hostPath": {"path": PODS_DIR}}]));
    }

    fn shown(&self, path: &str) -> PathBuf {
        self.root.join("data/agent/kubelet/pods").join(path)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = mounts::unmount_below(&self.root);
    }
}

#[test]
fn links_become_mounts_once_a_pod_mounts_the_directory() {
    let node = Node::new();
    let claim = node.shown("owner/volumes/kubernetes.io~local-volume/pv");
    assert!(claim.is_symlink() && node.shown(CLAIM_FILE).is_file());
    node.prepare_reader();
    assert!(mounts::is_mounted(&claim));
    node.prepare("later", &json!([]));
    assert!(node.shown("later/volumes").is_dir());
    assert_eq!(fs::read_to_string(node.shown(CLAIM_FILE)).expect("read"), "data");
    let written = fs::write(node.shown("owner/volumes/kubernetes.io~downward-api/about/file"), "");
    assert_eq!(written.map_err(|error| error.kind()), Err(io::ErrorKind::ReadOnlyFilesystem));
    let disk = node.shown("owner/volumes/kubernetes.io~empty-dir/scratch/disk");
    fs::create_dir(&disk).expect("created");
    mount_filesystem("tmpfs", &disk, "").expect("mounted");
    assert!(mounts::is_mounted(&node.root.join("data/agent/pods/owner/volumes/scratch/disk")));
}

#[test]
fn no_cleanup_reaches_the_claim() {
    let cleanups: [fn(&Node); 3] = [
        |node| remove(&node.sources.node.kubelet, "owner").expect("removed"),
        |node| uninstall::remove_files(&node.root.join("data"), uninstall::Retained::Delete).expect("uninstalled"),
        |node| {
            // Only the pod's own directory is removed.
            volumes::remove(&node.root.join("data/agent/pods/owner")).expect("removed");
            node.prepare_reader();
        },
    ];
    for (index, cleanup) in cleanups.into_iter().enumerate() {
        let mut node = Node::new();
        node.prepare_reader();
        assert!(node.shown(CLAIM_FILE).exists());
        mount_filesystem("tmpfs", &node.root.join("disk/nested"), "").expect("mounted");
        node.restart();
        cleanup(&node);
        assert!(!node.shown("owner").exists(), "{index}");
        assert!(node.root.join("disk/file").exists() && mounts::is_mounted(&node.root.join("disk/nested")), "{index}");
    }
}

#[test]
fn removes_the_links_to_volumes_and_devices() {
    let node = Node::new();
    let kubelet = &node.sources.node.kubelet;
    let source = node.root.join("disk/file");
    show(kubelet, "owner", &[Entry { plugin: CSI, name: "raw".into(), source, is_read_only: false, is_device: true }]);
    assert!(node.shown("owner/volumeDevices/kubernetes.io~csi/raw").exists());
    remove(kubelet, "owner").expect("removed");
    assert!(!node.shown("owner").exists() && node.root.join("disk/file").exists());
}

#[test]
fn config_hash_names_the_directory_of_a_static_pod() {
    let node = Node::new();
    let hash = "0f".repeat(16);
    for (uid, annotation) in [("old", &*hash), ("new", &*hash), ("forged", "../outside")] {
        let metadata = json!({"uid": uid, "annotations": {"kubernetes.io/config.mirror": annotation}});
        let pod = json!({"metadata": metadata, "spec": {"volumes": [{"name": uid, "emptyDir": {}}]}});
        let dir = node.root.join("data/agent/pods").join(uid);
        volumes::prepare(&dir, &from_value(pod).expect("a pod"), &node.sources).expect("prepared");
    }
    let alias = node.shown(&hash);
    assert!(!alias.is_symlink() && !node.shown("../outside").exists());
    for uid in ["old", "new"] {
        assert!(alias.join("volumes/kubernetes.io~empty-dir").join(uid).is_dir(), "{uid}");
        remove(&node.sources.node.kubelet, uid).expect("removed");
    }
    assert!(!alias.exists());
}

#[test]
fn leaves_the_mount_of_a_csi_driver() {
    let node = Node::new();
    let target = node.shown("owner/volumes/kubernetes.io~csi/other/mount");
    fs::create_dir_all(&target).expect("created");
    fs::write(target.with_file_name("vol_data.json"), "").expect("written");
    mount_filesystem("tmpfs", &target, "").expect("mounted");
    remove(&node.sources.node.kubelet, "owner").expect("removed");
    assert!(mounts::is_mounted(&target));
}

#[test]
fn read_only_view_has_the_volumes_of_earlier_and_later_pods() {
    let node = Node::new();
    node.prepare_reader();
    read_only::ensure(&node.root.join("data/agent/kubelet")).expect("a view");
    node.prepare("later", &json!([{"name": "scratch", "emptyDir": {}}]));
    for uid in ["owner", "later"] {
        let file = node.shown(uid).join("volumes/kubernetes.io~empty-dir/scratch/file");
        fs::write(&file, uid).expect("written");
        let in_view = read_only::counterpart(&file).expect("a view");
        assert_eq!(fs::read_to_string(&in_view).expect("read"), uid);
        assert_eq!(fs::write(&in_view, "").map_err(|error| error.kind()), Err(io::ErrorKind::ReadOnlyFilesystem));
        remove(&node.sources.node.kubelet, uid).expect("removed");
        assert!(!node.shown(uid).exists());
    }
    uninstall::remove_files(&node.root.join("data"), uninstall::Retained::Delete).expect("uninstalled");
    assert!(node.root.join("disk/file").exists());
}

#[test]
fn no_mount_of_a_csi_driver_is_writable_in_the_read_only_view() {
    let node = Node::new();
    let (kubelet, kubelet_dir) = (&node.sources.node.kubelet, node.root.join("data/agent/kubelet"));
    let in_view = |path: &Path| read_only::counterpart(path).expect("a view");
    let mount_as_driver = |path: &Path| {
        fs::create_dir_all(path).expect("created");
        mount_filesystem("tmpfs", path, "").expect("mounted");
        fs::write(path.join("file"), "data").expect("written");
    };
    let write_error = |path: &Path| fs::write(in_view(path).join("file"), "").map_err(|error| error.kind());
    let [earlier, later] = ["earlier", "later"].map(|name| kubelet_dir.join("plugins").join(name).join("globalmount"));
    let target = node.shown("owner/volumes/kubernetes.io~csi/other/mount");
    node.prepare_reader();
    mount_as_driver(&earlier);
    read_only::ensure(&kubelet_dir).expect("a view");
    mount_as_driver(&later);
    mount_as_driver(&target);
    for path in [&earlier, &later, &target] {
        assert!(!mounts::is_mounted(&in_view(path)), "{path:?}");
    }

    read_only::show_csi_volume(kubelet, &target).expect("shown");
    assert_eq!(fs::read_to_string(in_view(&target).join("file")).expect("read"), "data");
    assert_eq!(write_error(&target), Err(io::ErrorKind::ReadOnlyFilesystem));
    read_only::hide_csi_volume(kubelet, &target).expect("hidden");
    assert!(!mounts::is_mounted(&in_view(&target)) && mounts::is_mounted(&target));
}
