//! Tests with a fake DRA driver, whose devices `one` and `two` are allocated to every claim.

use std::{sync::atomic::Ordering, time::Duration};

use axum::routing;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use nix::mount::{MsFlags, mount, umount};
use parking_lot::Mutex;
use prost::Message;
use serde_json::{from_value, json};
use tokio::{
    net::UnixListener,
    time::{Instant, sleep, timeout},
};

use super::*;
use crate::plugins::{
    devices::Devices,
    grpc::testing::{self, FaultyServer, seeds},
    messages::dra_health::{DeviceHealth, DeviceIdentifier, HealthStatus, NodeWatchResourcesResponse},
};

const METHODS: &[&str] = &[
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
    "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
];
const PODS: [&str; 3] = ["1", "2", "3"];
const DEADLINE: Duration = Duration::from_secs(20);

struct Fixture {
    devices: Devices,
    server: FaultyServer,
    /// The UIDs of the claims that the driver has prepared.
    prepared: Arc<Mutex<BTreeSet<String>>>,
    dir: tempfile::TempDir,
}

impl Fixture {
    fn new() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture = Fixture {
            devices: Devices::new(Paths::new(dir.path())),
            server: FaultyServer::default(),
            prepared: Arc::default(),
            dir,
        };
        fixture.start_driver();
        fixture.restart_agent();
        fixture
    }

    fn start_driver(&mut self) {
        let prepared = Arc::clone(&self.prepared);
        self.server.start(&self.dir.path().join("live"), METHODS, move |method, body| {
            handle(&mut prepared.lock(), method, body)
        });
    }

    fn instance(&self, socket: &str) -> Arc<Instance> {
        Instance::negotiate(
            "v.com",
            &["v1.DRAPlugin", "v1.DRAResourceHealth"].map(str::to_owned),
            self.dir.path().join(socket),
        )
        .unwrap()
    }

    fn restart_agent(&mut self) {
        self.devices = Devices::new(Paths::new(self.dir.path()));
        self.devices
            .dra
            .drivers
            .set_instances(["killed", "live", "crashed"].map(|socket| self.instance(socket)).into());
    }

    async fn prepare(&self, pod: &Pod, claim_name: &str, claim_uid: &str) -> Result<(), String> {
        let results =
            ["one", "two"].map(|name| json!({"request": name, "driver": "v.com", "pool": "p", "device": name}));
        let users = PODS.map(|uid| json!({"resource": "pods", "name": uid, "uid": uid}));
        let status = json!({"allocation": {"devices": {"results": results}}, "reservedFor": users});
        let claim = json!({"metadata": {"name": claim_name, "uid": claim_uid}, "status": status}).to_string();
        self.devices.dra.prepare(&Client::in_process(axum::Router::new().fallback(async move || claim)), pod).await
    }

    fn cdi_names(&self, pod: &Pod) -> Vec<String> {
        self.devices.dra.cdi_names(pod, &pod.spec.as_ref().unwrap().containers[0]).unwrap().into_iter().collect()
    }
}

fn handle(prepared: &mut BTreeSet<String>, method: &str, body: Bytes) -> Vec<u8> {
    // Both requests have the same fields.
    let uid = NodePrepareResourcesRequest::decode(body).unwrap().claims.remove(0).uid;
    if method == UNPREPARE {
        prepared.remove(&uid);
        return NodeUnprepareResourcesResponse { claims: [(uid, Default::default())].into() }.encode_to_vec();
    }
    prepared.insert(uid.clone());
    let device = |name: &str| messages::Device {
        request_names: vec![name.to_owned()],
        device_name: name.to_owned(),
        cdi_device_ids: vec![format!("v.com/gpu={name}")],
        ..messages::Device::default()
    };
    let result =
        messages::NodePrepareResourceResponse { devices: ["one", "two"].map(device).into(), error: String::new() };
    NodePrepareResourcesResponse { claims: [(uid, result)].into() }.encode_to_vec()
}

fn pod(uid: &str) -> Pod {
    let containers = json!([{"name": "c", "resources": {"claims": [{"name": "gpu", "request": "two"}]}}]);
    let spec = json!({"containers": containers, "resourceClaims": [{"name": "gpu", "resourceClaimName": "c"}]});
    from_value(json!({"metadata": {"namespace": "n", "uid": uid}, "spec": spec})).unwrap()
}

#[tokio::test]
async fn unprepares_claim_after_last_pod() {
    let mut node = Fixture::new();
    for uid in ["1", "2"] {
        node.prepare(&pod(uid), "c", "u").await.unwrap();
        assert_eq!(node.server.take_calls(), PREPARE);
    }
    assert_eq!(node.prepare(&pod("4"), "c", "u").await.unwrap_err(), "resource claim c is not reserved for the pod");
    assert!(node.prepare(&pod("3"), "c", "new").await.unwrap_err().contains("different UID u still exists"));
    node.devices.dra.drivers.set_instances(Vec::new());
    assert_eq!(node.prepare(&pod("3"), "c", "u").await.unwrap_err(), "DRA driver v.com is not registered");
    node.restart_agent();
    assert_eq!(node.cdi_names(&pod("1")), ["v.com/gpu=two"]);
    for (uid, expected) in [("1", ""), ("2", UNPREPARE)] {
        node.devices.release(uid).await.unwrap();
        assert_eq!(node.server.take_calls(), expected);
    }
}

#[tokio::test]
async fn unprepares_shared_claim_on_a_read_only_disk() {
    let node = Fixture::new();
    let pods = node.devices.dra.paths.pods();
    let none = None::<&str>;
    std::fs::create_dir_all(&pods).unwrap();
    mount(Some("tmpfs"), &pods, Some("tmpfs"), MsFlags::empty(), none).unwrap();
    for uid in ["1", "2"] {
        node.prepare(&pod(uid), "c", "u").await.unwrap();
    }
    mount(none, &pods, none, MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY, none).unwrap();
    let released = [node.devices.dra.release("1").await, node.devices.dra.release("2").await];
    umount(&pods).unwrap();
    assert_eq!(released, [Ok(()), Ok(())]);
    assert!(node.prepared.lock().is_empty());
}

#[tokio::test]
async fn status_adds_extended_resources_and_removes_unneeded_claims() {
    let node = Fixture::new();
    let mut pod = json!(pod("1"));
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    pod["status"]["resourceClaimStatuses"] = json!([{"name": "gpu"}]);
    let mappings = json!([{"containerName": "c", "resourceName": "v.com/gpu", "requestName": "one"}]);
    pod["status"]["extendedResourceClaimStatus"] = json!({"resourceClaimName": "c", "requestMappings": mappings});
    let pod = from_value(pod).unwrap();
    node.prepare(&pod, "c", "u").await.unwrap();
    assert_eq!(node.cdi_names(&pod), ["v.com/gpu=one"]);
}

#[tokio::test]
async fn killed_driver_loses_its_health_reports_and_its_slices() {
    let node = Fixture::new();
    node.prepare(&pod("1"), "c", "u").await.unwrap();
    let device = Some(DeviceIdentifier { device_name: "two".to_owned(), ..Default::default() });
    let report = DeviceHealth {
        device,
        health: HealthStatus::Unhealthy.into(),
        message: "hot".to_owned(),
        ..Default::default()
    };
    let response = NodeWatchResourcesResponse { devices: vec![report] }.encode_to_vec();
    let instance = node.instance("health");
    let listener = UnixListener::bind(&instance.endpoint).unwrap();
    let server =
        tokio::spawn(testing::serve(listener, move |_, _| stream::iter([response.clone()]).chain(stream::pending())));
    let drivers = &node.devices.dra.drivers;
    drivers.set_instances(vec![Arc::clone(&instance)]);
    tokio::spawn(monitor(Arc::clone(drivers), Arc::clone(&instance)));
    let mut health = drivers.health.subscribe();
    timeout(DEADLINE, health.wait_for(|all| all.values().flatten().count() == 1)).await.unwrap().unwrap();
    let status = || json!(node.devices.resource_statuses(&pod("1"))["c"][0]);
    let resources = json!([{"resourceID": "v.com/gpu=two", "health": "Unhealthy", "message": "hot"}]);
    assert_eq!(status(), json!({"name": "claim:gpu/two", "resources": resources}));
    let last_seen = Instant::now();
    assert!(drivers.lost_drivers(last_seen).is_empty());

    server.abort();
    let disconnected = async {
        while instance.is_connected.load(Ordering::Acquire) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, disconnected).await.unwrap();
    assert_eq!(status()["resources"][0]["health"], "Unknown");
    assert_eq!([29, 31].map(|seconds| drivers.lost_drivers(last_seen + Duration::from_secs(seconds)).len()), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn deletes_the_slices_of_a_driver_that_does_not_return() {
    let slice = |driver| json!({"metadata": {"name": driver}, "spec": {"driver": driver, "pool": {"name": "p"}}});
    let list = json!({"metadata": {}, "items": [slice("gone.com"), slice("v.com")]}).to_string();
    let deleted = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&deleted);
    let delete = async move |axum::extract::Path(name): axum::extract::Path<String>| {
        log.lock().push(name);
        "{}"
    };
    let router = axum::Router::new().route("/apis/resource.k8s.io/v1/resourceslices/{name}", routing::delete(delete));
    let client = Client::in_process(router.fallback(async move || list));
    let node = Fixture::new();
    let drivers = &node.devices.dra.drivers;
    let instance = node.instance("live");
    instance.is_connected.store(true, Ordering::Release);
    drivers.set_instances(vec![instance]);
    for expected in [&[][..], &["gone.com"], &["gone.com"]] {
        drivers.clean_up_slices(&client, "node").await.unwrap();
        assert_eq!(*deleted.lock(), expected);
        sleep(Duration::from_secs(31)).await;
    }
}

#[tokio::test]
async fn faulty_driver_leaks_nothing_and_loses_nothing_in_use() {
    let claim_of = |pod| if pod == "3" { "other" } else { "shared" };
    for mut rng in seeds() {
        let mut node = Fixture::new();
        node.server.faults.lock().random = Some(rng.fork());
        let mut running = BTreeSet::new();
        for _ in 0..40 {
            let uid = rng.choice(PODS).unwrap();
            match rng.u8(..12) {
                0 => node.restart_agent(),
                1 => node.server.kill().await,
                2..=4 => node.start_driver(),
                5..=8 => running.extend(node.prepare(&pod(uid), claim_of(uid), claim_of(uid)).await.ok().map(|()| uid)),
                _ => {
                    running.remove(uid);
                    let _ = node.devices.release(uid).await;
                }
            }
            let prepared = node.prepared.lock();
            assert!(prepared.len() <= 1, "two claims have the same devices");
            assert!(running.iter().all(|uid| prepared.contains(claim_of(uid))));
        }
        node.server.faults.lock().random = None;
        node.start_driver();
        for uid in PODS {
            node.devices.release(uid).await.unwrap();
        }
        assert!(node.prepared.lock().is_empty());
    }
}
