//! Tests with a fake device plugin (three devices, one unhealthy).

use futures_util::{StreamExt, stream};
use parking_lot::Mutex as Shared;
use serde_json::{from_value, json};

use super::*;
use crate::plugins::{
    grpc::testing,
    messages::device_plugin::{ContainerPreferredAllocationResponse, Device, NumaNode},
};

const DEADLINE: Duration = Duration::from_secs(20);
const RESOURCE: &str = "v.com/gpu";

/// The calls that the plugin received.
type CallLog = Arc<Shared<Vec<String>>>;

fn listen(socket: &Path, calls: CallLog) -> JoinSet<()> {
    let _ = fs::remove_file(socket);
    let listener = UnixListener::bind(socket).expect("a socket");
    let mut plugin = JoinSet::new();
    plugin.spawn(testing::serve(listener, move |method, body| {
        let (reply, arguments) = respond(method, body);
        calls.lock().push(format!("{method} {arguments}").trim_end().to_owned());
        // Keep the `ListAndWatch` stream open.
        let rest = stream::pending().take(usize::from(method == "ListAndWatch"));
        stream::iter([reply]).chain(rest)
    }));
    plugin
}

/// The topology of device `b`.
fn numa_topology() -> TopologyInfo {
    TopologyInfo { nodes: vec![NumaNode { id: 1 }] }
}

/// Returns the encoded response, and the call's arguments for the [`CallLog`].
fn respond(method: &str, body: Bytes) -> (Vec<u8>, String) {
    let device = |(id, health): (&str, &str)| {
        let topology = (id == "b").then(numa_topology);
        Device { id: id.to_owned(), health: health.to_owned(), topology }
    };
    match method {
        "ListAndWatch" => {
            let devices = [("a", "Healthy"), ("b", "Healthy"), ("c", "Unhealthy")].map(device).into();
            (ListAndWatchResponse { devices }.encode_to_vec(), String::new())
        }
        "GetPreferredAllocation" => {
            let request = PreferredAllocationRequest::decode(body).expect("a request").container_requests.remove(0);
            let container = ContainerPreferredAllocationResponse { device_ids: vec!["b".to_owned()] };
            let response = PreferredAllocationResponse { container_responses: vec![container] };
            (
                response.encode_to_vec(),
                format!("{} of {}", request.allocation_size, request.available_device_ids.join(",")),
            )
        }
        "Allocate" => {
            let ids =
                AllocateRequest::decode(body).expect("devices").container_requests.remove(0).devices_ids.join(",");
            let text = |text: &str| text.to_owned();
            let container = ContainerAllocateResponse {
                envs: [(text("GPU"), ids.clone())].into(),
                mounts: vec![Mount {
                    container_path: text("/gpu"),
                    host_path: text("/var/lib/kubelet/plugins/gpu"),
                    read_only: true,
                }],
                devices: vec![DeviceSpec {
                    container_path: text("/dev/gpu"),
                    host_path: text("/dev/null"),
                    permissions: text("rw"),
                }],
                annotations: [(text("v.com/note"), text("x"))].into(),
                cdi_devices: Vec::new(),
            };
            (AllocateResponse { container_responses: vec![container] }.encode_to_vec(), ids)
        }
        "PreStartContainer" => {
            (Vec::new(), PreStartContainerRequest::decode(body).expect("devices").devices_ids.join(","))
        }
        _ => (Vec::new(), String::new()),
    }
}

async fn register(kubelet_socket: &Path, resource: &str) -> Result<Empty, grpc::Error> {
    let plugin = RegisterRequest {
        version: VERSION.to_owned(),
        endpoint: "gpu.sock".to_owned(),
        resource_name: resource.to_owned(),
        options: Some(DevicePluginOptions { pre_start_required: true, get_preferred_allocation_available: true }),
    };
    GrpcClient::connect_unix(kubelet_socket).await?.call("/v1beta1.Registration/Register", &plugin).await
}

async fn wait_for_counts(devices: &Devices, expected: (usize, usize)) {
    let mut changes = devices.changes();
    let wait = async {
        while devices.resource_counts().get(RESOURCE) != Some(&expected) {
            changes.changed().await.expect("a change");
        }
    };
    let in_time = tokio::time::timeout(DEADLINE, wait).await;
    in_time.unwrap_or_else(|_| panic!("not {expected:?}, but {:?}", devices.resource_counts()));
}

fn pod(uid: &str) -> Pod {
    let containers = json!([{"name": "c", "resources": {"limits": {RESOURCE: "1", "v.com/other": "1"}}}]);
    from_value(json!({"metadata": {"name": uid, "uid": uid}, "spec": {"containers": containers}})).expect("a pod")
}

async fn allocate_first_container(devices: &Devices, pod: &Pod) -> Result<DeviceEdits, String> {
    devices.allocate_for_container(pod, &pod.spec.as_ref().expect("a spec").containers[0]).await
}

/// Starts a device manager, as a fresh agent does.
async fn start_manager(paths: &Paths) -> (Arc<Devices>, JoinSet<()>) {
    let (devices, mut running) = (Arc::new(Devices::new(paths.clone())), JoinSet::new());
    let heartbeat = client::Watchdog::default().register("loop/devices", WATCHDOG_TIMEOUT);
    let (manager, socket) = (Arc::clone(&devices), paths.kubelet().resolve(Path::new(PLUGIN_DIR)).join(SOCKET));
    let _ = fs::remove_file(&socket);
    running.spawn(async move { manager.run(heartbeat).await });
    let listening = async {
        while GrpcClient::connect_unix(&socket).await.is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, listening).await.expect("the node listens");
    (devices, running)
}

#[tokio::test]
async fn allocations_survive_agent_restart() {
    let tmp = tempfile::tempdir().expect("a directory");
    let paths = Paths::new(tmp.path());
    let plugin_dir = paths.kubelet().resolve(Path::new(PLUGIN_DIR));
    let (devices, manager_task) = start_manager(&paths).await;
    let calls = CallLog::default();
    let take_calls = || std::mem::take(&mut *calls.lock()).join("; ");
    let plugin = listen(&plugin_dir.join("gpu.sock"), Arc::clone(&calls));
    let error = register(&plugin_dir.join(SOCKET), "gpu").await.expect_err("the registration is rejected").to_string();
    assert!(error.starts_with("gRPC status 3: the ResourceName \"gpu\" is invalid"), "{error}");
    register(&plugin_dir.join(SOCKET), RESOURCE).await.expect("registered");
    wait_for_counts(&devices, (3, 2)).await;
    assert_eq!(take_calls(), "ListAndWatch");

    let (first, second, third) = (pod("1"), pod("2"), pod("3"));
    let device_edits = allocate_first_container(&devices, &first).await.expect("a device");
    assert_eq!(take_calls(), "GetPreferredAllocation 1 of a,b; Allocate b; PreStartContainer b");
    let edits = Edits {
        device_nodes: vec![DeviceNode {
            path: "/dev/gpu".into(),
            host_path: Some("/dev/null".into()),
            permissions: Some("rw".to_owned()),
            ..DeviceNode::default()
        }],
        mounts: vec![CdiMount {
            host_path: paths.kubelet().resolve(Path::new("/var/lib/kubelet/plugins/gpu")),
            container_path: "/gpu".into(),
            options: ["rbind", "rprivate", "ro"].map(str::to_owned).into(),
            kind: None,
        }],
        annotations: [("v.com/note".to_owned(), "x".to_owned())].into(),
        ..Edits::default()
    };
    assert!(edits.mounts[0].host_path.is_dir(), "a missing host path is created");
    assert_eq!(device_edits, DeviceEdits { env: vec![("GPU".to_owned(), "b".to_owned())], edits });
    assert_eq!(allocate_first_container(&devices, &second).await.expect("a device").env[0].1, "a");
    take_calls();
    let describe = |id: &str, topology| ContainerDevices {
        resource_name: RESOURCE.to_owned(),
        device_ids: vec![id.to_owned()],
        topology,
    };
    let topology = pod_resources::TopologyInfo { nodes: vec![pod_resources::NumaNode { id: 1 }] };
    let (a, b) = (describe("a", None), describe("b", Some(topology)));
    assert_eq!(devices.allocated_to("1"), [("c".to_owned(), vec![b.clone()])].into());
    assert_eq!(devices.allocatable(), [a, b]);

    // A restarted agent keeps its allocations and waits for the plugin.
    drop((devices, manager_task));
    let (devices, _manager_task) = start_manager(&paths).await;
    assert_eq!(devices.resource_counts(), [(RESOURCE.to_owned(), (0, 0))].into());
    drop(plugin);
    let plugin = listen(&plugin_dir.join("gpu.sock"), Arc::clone(&calls));
    register(&plugin_dir.join(SOCKET), RESOURCE).await.expect("registered");
    wait_for_counts(&devices, (3, 2)).await;
    assert_eq!(allocate_first_container(&devices, &first).await, Ok(device_edits));
    assert_eq!(take_calls(), "ListAndWatch; PreStartContainer b");

    // Both healthy devices are taken, so the third pod waits until another has ended.
    let waiting = allocate_first_container(&devices, &third);
    let release = async { devices.release("1").await.expect("released") };
    let (allocated, ()) = tokio::join!(waiting, release);
    assert_eq!(allocated.expect("a device").env[0].1, "b");

    drop(plugin);
    wait_for_counts(&devices, (3, 0)).await;
}
