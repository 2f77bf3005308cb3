//! Runs all controllers against the real API server with a temporary store, to verify what the fake server assumes.

#![expect(clippy::disallowed_methods, reason = "tests read caches outside a reconcile")]

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use client::{CacheUpdate, Client, DeleteOptions, ListParams, Object, Patch, Propagation, RequestContent, object};
use controllers::Config;
use http::Method;
use http_body_util::Full;
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, ReplicaSet},
        coordination::v1::Lease,
        core::v1::{ConfigMap, Endpoints, Event, Namespace, Node, Pod, Secret, Service, ServiceAccount},
        discovery::v1::EndpointSlice,
        resource::v1::{DeviceClass, ResourceClaim, ResourceSlice},
        storagemigration::v1::StorageVersionMigration,
    },
    apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use shared::resource_claim::allocated_devices;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tower::ServiceExt;

/// The timeout for test conditions.
const DEADLINE: Duration = Duration::from_secs(20);

struct Harness {
    client: Client,
    /// The paths of the controllers' POST requests.
    posts: Arc<Mutex<Vec<String>>>,
    _server: apiserver::Server,
    _tasks: JoinSet<()>,
    _dir: TempDir,
}

async fn harness() -> Harness {
    let dir = tempfile::tempdir().expect("a directory");
    let store = store::Store::open(store::Config::new(dir.path().join("store"))).await.expect("a store");
    let settings = apiserver::Config {
        cluster_name: "minik8s".to_owned(),
        peers: std::sync::Arc::default(),
        disabled: Default::default(),
        is_development: false,
        settings: None,
        etcd_urls: Vec::new(),
        cluster_domain: apiserver::DEFAULT_CLUSTER_DOMAIN.to_owned(),
        node_ports: Default::default(),
        load_balancer_pool: String::new(),
        name: None,
        join: Vec::new(),
        data_dir: dir.path().to_owned(),
        bind: "127.0.0.1:0".parse().expect("an address"),
        default_address: None,
        advertise_address: Some("10.1.2.3".parse().expect("an address")),
        tls_sans: Vec::new(),
        token: None,
        cluster_cidr: "10.244.0.0/16".into(),
        service_cidr: "10.96.0.0/16".into(),
        cluster_dns: "10.96.0.10".parse().expect("an address"),
        encrypt: vec!["secrets".into()],
        history: Default::default(),
        access: apiserver::AccessControlFiles::default(),
        node_monitor_grace: controllers::NODE_MONITOR_GRACE,
    };
    let server = apiserver::Server::start(settings, store).await.expect("a server");
    let posts: Arc<Mutex<Vec<String>>> = Arc::default();
    let client = || Client::in_process(server.service(apiserver::Identity::master("tester")));
    let recording_service = {
        let (inner, posts) = (server.service(apiserver::Identity::master("tester")), Arc::clone(&posts));
        tower::service_fn(move |request: http::Request<Full<Bytes>>| {
            if request.method() == http::Method::POST {
                posts.lock().push(request.uri().path().to_owned());
            }
            inner.clone().oneshot(request)
        })
    };
    let config = Config {
        controllers: controllers::Selection::parse(&["*", "-helm"]).expect("known names"),
        acme: None,
        helm_job_image: controllers::DEFAULT_HELM_JOB_IMAGE.to_owned(),
        cluster_cidr: "10.244.0.0/16".parse().expect("a range"),
        load_balancer_pool: Default::default(),
        root_ca_pem: server.ca_pem(),
        node_monitor_grace: controllers::NODE_MONITOR_GRACE,
    };
    let mut tasks = JoinSet::new();
    let catalog = server.service(apiserver::Identity::master("tester")).catalog();
    tasks.spawn(controllers::run(Client::in_process(recording_service), catalog, config));
    tasks.spawn(kubelet(client()));
    Harness { client: client(), posts, _server: server, _tasks: tasks, _dir: dir }
}

/// A fake kubelet that makes every pod ready.
async fn kubelet(client: Client) {
    let pods = client.cache::<Pod>();
    let mut changes = pods.subscribe();
    let mut addresses = 1..;
    while let Some(update) = changes.next().await {
        let CacheUpdate::Change(change) = update else { continue };
        if let (Some(_), None) = (&change.new, &change.old) {
            let ip = format!("10.244.0.{}", addresses.next().unwrap_or(1));
            let patch = json!({ "status": {
                "phase": "Running", "podIP": ip, "podIPs": [{ "ip": ip }],
                "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z" }],
            }});
            let key = &change.key;
            // The pod may already be deleted.
            let _ = client.patch_status::<Pod>(&key.namespace, &key.name, &Patch::Merge(patch)).await;
        }
    }
}

impl Harness {
    fn creates(&self) -> Vec<String> {
        self.posts.lock().clone()
    }

    async fn create<K: Object>(&self, object: Value) -> K {
        let object: K = serde_json::from_value(object).expect("an object");
        self.client.create(&object).await.expect("created")
    }

    /// Waits until the objects of a kind in a namespace satisfy a condition.
    async fn wait<K: Object>(&self, description: &str, namespace: &str, condition: impl Fn(&[K]) -> bool) {
        let cache = self.client.cache::<K>();
        let mut changes = cache.subscribe();
        cache.synced().await;
        let list_objects = || -> Vec<K> {
            let objects =
                cache.list().into_iter().filter(|o| namespace.is_empty() || object::namespace(&**o) == namespace);
            objects.map(|o| (*o).clone()).collect()
        };
        let reached = async {
            while !condition(&list_objects()) {
                changes.next().await.expect("the cache is running");
            }
        };
        if tokio::time::timeout(DEADLINE, reached).await.is_err() {
            let now = self.client.list::<K>(namespace, &ListParams::default()).await.expect("a list").items;
            panic!("timed out waiting for {description}: {}", serde_json::to_string_pretty(&now).expect("JSON"));
        }
    }
}

fn images(pods: &[Pod]) -> Vec<String> {
    pods.iter().filter_map(|p| p.spec.as_ref()?.containers[0].image.clone()).collect()
}

fn deployment(replicas: i32, image: &str) -> Value {
    json!({
        "metadata": { "name": "web", "namespace": "default" },
        "spec": {
            "replicas": replicas,
            "selector": { "matchLabels": { "app": "web" } },
            "template": {
                "metadata": { "labels": { "app": "web" } },
                "spec": { "containers": [{ "name": "c", "image": image }] },
            },
        },
    })
}

#[tokio::test]
async fn deployment_rolls_out_and_is_deleted() {
    let harness = harness().await;
    harness.wait::<ServiceAccount>("the default account", "default", |objects| objects.len() == 1).await;
    harness
        .create::<Service>(json!({
            "metadata": { "name": "web", "namespace": "default" },
            "spec": { "selector": { "app": "web" }, "ports": [{ "port": 80 }] },
        }))
        .await;
    harness.create::<Deployment>(deployment(3, "v1")).await;
    let complete = |replicas: i32, revision: &'static str| {
        move |objects: &[Deployment]| {
            let status = objects[0].status.clone().unwrap_or_default();
            let progressing = status.conditions.iter().flatten().find(|c| c.type_.as_deref() == Some("Progressing"));
            let reason = progressing.and_then(|c| c.reason.as_deref());
            status.available_replicas == Some(replicas)
                && status.updated_replicas == Some(replicas)
                && status.replicas == Some(replicas)
                && status.observed_generation == objects[0].metadata.generation
                && reason == Some("NewReplicaSetAvailable")
                && object::annotation(&objects[0], "deployment.kubernetes.io/revision") == Some(revision)
        }
    };
    harness.wait::<Deployment>("the first rollout", "default", complete(3, "1")).await;
    harness
        .wait::<EndpointSlice>("three endpoints", "default", |objects| {
            objects
                .iter()
                .filter(|s| object::label(*s, "kubernetes.io/service-name") == Some("web"))
                .any(|s| s.endpoints.as_ref().is_some_and(|e| e.len() == 3))
        })
        .await;
    let second = json!({ "spec": { "replicas": 5, "template": { "spec": { "containers": [{ "name": "c", "image": "v2" }] } } } });
    harness.client.patch::<Deployment>("default", "web", &Patch::Strategic(second)).await.expect("patched");
    harness.wait::<Deployment>("the second rollout", "default", complete(5, "2")).await;
    harness.wait::<Pod>("only new pods", "default", |objects| images(objects) == ["v2"; 5]).await;
    let sets = harness.client.list::<ReplicaSet>("default", &ListParams::default()).await.expect("a list").items;
    assert_eq!(sets.len(), 2, "the old one is kept for a rollback");
    let foreground = DeleteOptions { propagation_policy: Some(Propagation::Foreground), ..DeleteOptions::default() };
    harness.client.delete::<Deployment>("default", "web", &foreground).await.expect("deleted");
    harness.wait::<Deployment>("deletion of the Deployment", "default", <[Deployment]>::is_empty).await;
    let remaining = harness.client.list::<Pod>("default", &ListParams::default()).await.expect("a list").items;
    assert_eq!(images(&remaining), Vec::<String>::new(), "it waited for its pods");
}

#[tokio::test]
async fn endpoints_are_mirrored_after_selector_removal() {
    let harness = harness().await;
    harness.wait::<ServiceAccount>("the default account", "default", |objects| objects.len() == 1).await;
    let pod = json!({ "name": "a", "namespace": "default", "labels": { "app": "a" } });
    harness.create::<Pod>(json!({ "metadata": pod, "spec": { "containers": [{ "name": "c", "image": "i" }] } })).await;
    let spec = json!({ "selector": { "app": "a" }, "ports": [{ "port": 80 }] });
    harness.create::<Service>(json!({ "metadata": { "name": "a", "namespace": "default" }, "spec": spec })).await;
    let points_to = |ip: &'static str, manager: &'static str| {
        move |objects: &[EndpointSlice]| {
            let slices =
                objects.iter().filter(|slice| object::label(*slice, "kubernetes.io/service-name") == Some("a"));
            let has_manager = |slice: &&EndpointSlice| {
                object::label(*slice, "endpointslice.kubernetes.io/managed-by")
                    .is_some_and(|label| label.starts_with(manager))
            };
            let mut found = slices.filter(has_manager).flat_map(|slice| slice.endpoints.iter().flatten());
            found.any(|endpoint| endpoint.addresses == [ip])
        }
    };
    harness.wait("the pod", "default", points_to("10.244.0.1", "endpointslice-controller")).await;
    let no_selector = Patch::Merge(json!({ "spec": { "selector": null } }));
    harness.client.patch::<Service>("default", "a", &no_selector).await.expect("patched");
    harness.wait("a copy", "default", points_to("10.244.0.1", "endpointslicemirroring")).await;
    let elsewhere = json!({ "subsets": [{ "addresses": [{ "ip": "192.0.2.7" }], "ports": [{ "port": 80 }] }] });
    harness.client.patch::<Endpoints>("default", "a", &Patch::Merge(elsewhere)).await.expect("patched");
    harness.wait("the new address", "default", points_to("192.0.2.7", "endpointslicemirroring")).await;
}

#[tokio::test]
async fn namespace_is_populated_and_deleted() {
    let harness = harness().await;
    harness.create::<Namespace>(json!({ "metadata": { "name": "x" } })).await;
    harness.wait::<ConfigMap>("the root certificate", "x", |objects| objects.len() == 1).await;
    let pod = json!({
        "metadata": { "name": "p", "namespace": "x" },
        "spec": { "containers": [{ "name": "c", "image": "i" }] },
    });
    harness.create::<Pod>(pod).await;
    harness.client.delete::<Namespace>("", "x", &DeleteOptions::default()).await.expect("deleted");
    harness
        .wait::<Namespace>("deletion of the namespace", "", |objects| objects.iter().all(|n| object::name(n) != "x"))
        .await;
    let remaining = harness.client.list::<ConfigMap>("x", &ListParams::default()).await.expect("a list").items;
    assert!(remaining.is_empty());
}

/// Namespace deletion needs only metadata, so no conversion.
#[tokio::test]
async fn namespace_deletion_needs_no_conversion_webhook() {
    let harness = harness().await;
    let version = |name: &str| {
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        json!({ "name": name, "served": true, "storage": name == "v1", "schema": { "openAPIV3Schema": schema } })
    };
    let webhook = json!({ "conversionReviewVersions": ["v1"], "clientConfig": { "url": "https://127.0.0.1:1/" } });
    let crd = json!({ "metadata": { "name": "widgets.example.org" }, "spec": {
        "group": "example.org", "scope": "Namespaced", "versions": [version("v2"), version("v1")],
        "names": { "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" },
        "conversion": { "strategy": "Webhook", "webhook": webhook },
    }});
    harness.create::<CustomResourceDefinition>(crd).await;
    let established = |objects: &[CustomResourceDefinition]| {
        objects.iter().any(|it| condition_of(it, "Established").starts_with("True"))
    };
    harness.wait("an established kind", "", established).await;
    harness.create::<Namespace>(json!({ "metadata": { "name": "x" } })).await;
    let widget = json!({ "apiVersion": "example.org/v1", "kind": "Widget", "metadata": { "name": "a" } });
    let (url, content) = ("/apis/example.org/v1/namespaces/x/widgets", RequestContent::json(&widget).expect("JSON"));
    harness.client.call::<Value>(Method::POST, url.to_owned(), Some(content)).await.expect("a widget");
    harness.client.delete::<Namespace>("", "x", &DeleteOptions::default()).await.expect("deleted");
    harness
        .wait::<Namespace>("deletion of the namespace", "", |objects| objects.iter().all(|it| object::name(it) != "x"))
        .await;
}

#[tokio::test]
async fn nodes_get_cidrs_and_orphans_are_collected() {
    let harness = harness().await;
    for name in ["a", "b"] {
        harness.create::<Node>(json!({ "metadata": { "name": name } })).await;
        harness
            .create::<Lease>(json!({ "metadata": { "name": name, "namespace": "kube-node-lease" }, "spec": {} }))
            .await;
    }
    harness
        .wait::<Node>("two ranges", "", |objects| {
            let mut ranges: Vec<_> = objects.iter().filter_map(|n| n.spec.as_ref()?.pod_cidr.clone()).collect();
            ranges.sort();
            ranges == ["10.244.0.0/24", "10.244.1.0/24"]
        })
        .await;
    harness
        .create::<ConfigMap>(json!({ "metadata": {
            "name": "orphan", "namespace": "default",
            "ownerReferences": [{ "apiVersion": "v1", "kind": "ConfigMap", "name": "missing", "uid": "none" }],
        }}))
        .await;
    harness
        .wait::<ConfigMap>("deletion of the orphan", "default", |objects| {
            objects.iter().all(|c| object::name(c) != "orphan")
        })
        .await;
}

#[tokio::test]
async fn pod_gets_another_device_after_binding_failure() {
    let (harness, mut tasks) = (harness().await, JoinSet::new());
    harness.wait::<ServiceAccount>("the default account", "default", |objects| objects.len() == 1).await;
    let status = json!({ "allocatable": { "pods": "9" }, "conditions": [{ "type": "Ready", "status": "True" }] });
    harness.create::<Node>(json!({ "metadata": { "name": "a" } })).await;
    harness.client.patch_status::<Node>("", "a", &Patch::Merge(json!({ "status": status }))).await.expect("patched");
    let (success_conditions, failure_conditions) = (["v.com/attached"], ["v.com/broken"]);
    let device = |name: &str| json!({ "name": name, "bindingConditions": success_conditions, "bindingFailureConditions": failure_conditions });
    let pool = json!({ "name": "a", "generation": 1, "resourceSliceCount": 1 });
    let slice = json!({ "driver": "v.com", "nodeName": "a", "pool": pool, "devices": [device("0"), device("1")] });
    harness.create::<ResourceSlice>(json!({ "metadata": { "name": "a" }, "spec": slice })).await;
    harness.create::<DeviceClass>(json!({ "metadata": { "name": "any" }, "spec": {} })).await;
    let metadata = json!({ "name": "c", "namespace": "default" });
    let requests = json!([{ "name": "r", "exactly": { "deviceClassName": "any" } }]);
    let claim = json!({ "metadata": metadata, "spec": { "devices": { "requests": requests } } });
    harness.create::<ResourceClaim>(claim).await;
    let claims = json!([{ "name": "c", "resourceClaimName": "c" }]);
    let pod = json!({ "resourceClaims": claims, "containers": [{ "name": "c", "image": "i" }] });
    harness.create::<Pod>(json!({ "metadata": metadata, "spec": pod })).await;
    tasks.spawn(scheduler::run(harness.client.clone(), Default::default()));
    for (device, kind) in [("0", "v.com/broken"), ("1", "v.com/attached")] {
        let has_device = |objects: &[ResourceClaim]| {
            objects.iter().any(|claim| allocated_devices(claim).any(|it| it.device == device))
        };
        harness.wait(&format!("device {device}"), "default", has_device).await;
        let condition = json!({ "type": kind, "status": "True", "reason": "Tried", "message": "",
            "lastTransitionTime": "2026-01-01T00:00:00Z" });
        let device_status = json!({ "driver": "v.com", "pool": "a", "device": device, "conditions": [condition] });
        let patch = Patch::Merge(json!({ "status": { "devices": [device_status] } }));
        harness.client.patch_status::<ResourceClaim>("default", "c", &patch).await.expect("patched");
    }
    let is_placed = |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.as_deref() == Some("a"));
    harness.wait::<Pod>("its node", "default", |objects| objects.iter().any(is_placed)).await;
}

fn owner(kind: &str, name: &str, uid: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": kind, "name": name, "uid": uid, "blockOwnerDeletion": true })
}

fn owned(name: &str, namespace: &str, owner: &Value) -> Value {
    json!({ "metadata": { "name": name, "namespace": namespace, "ownerReferences": [owner] } })
}

#[tokio::test]
async fn owner_references_must_match_exactly() {
    let harness = harness().await;
    for name in ["x", "y"] {
        harness.create::<Namespace>(json!({ "metadata": { "name": name } })).await;
    }
    let live_owner: ConfigMap = harness.create(json!({ "metadata": { "name": "live-owner", "namespace": "x" } })).await;
    let uid = object::uid(&live_owner);
    // `child` has a valid reference and the two `odd-kind*` objects have owners of an unserved kind, so these three
    // stay. The other ConfigMaps are collected. No namespace is.
    let unserved_owner = json!({ "apiVersion": "example.org/v1", "kind": "Odd", "name": "live-owner", "uid": uid });
    for (name, namespace, owner) in [
        ("child", "x", owner("ConfigMap", "live-owner", uid)),
        ("across", "y", owner("ConfigMap", "live-owner", uid)),
        ("other-name", "x", owner("ConfigMap", "wrong-name", uid)),
        ("other-kind", "x", owner("Secret", "live-owner", uid)),
        ("odd-kind", "x", unserved_owner.clone()),
        ("odd-kind-missing", "x", json!({ "apiVersion": "example.org/v1", "kind": "Odd", "name": "o", "uid": "none" })),
    ] {
        harness.create::<ConfigMap>(owned(name, namespace, &owner)).await;
    }
    harness.create::<Namespace>(owned("owner-missing", "", &owner("ConfigMap", "missing", "none"))).await;
    harness.create::<Namespace>(owned("owner-namespaced", "", &owner("ConfigMap", "live-owner", uid))).await;
    let has_events = |names: &'static [&'static str]| {
        move |objects: &[Event]| {
            let is_invalid_owner = |e: &&Event| e.reason.as_deref() == Some("OwnerRefInvalidNamespace");
            let involved: Vec<_> =
                objects.iter().filter(is_invalid_owner).filter_map(|e| e.involved_object.name.as_deref()).collect();
            names.iter().all(|name| involved.contains(name))
        }
    };
    harness
        .wait::<Event>(
            "an event for each cross-namespace owner reference",
            "",
            has_events(&["across", "owner-missing", "owner-namespaced"]),
        )
        .await;
    let names = |objects: &[ConfigMap]| -> Vec<String> {
        let mut names: Vec<String> = objects.iter().map(|c| object::name(c).to_owned()).collect();
        names.retain(|name| name != "kube-root-ca.crt");
        names.sort();
        names
    };
    harness
        .wait::<ConfigMap>("deletion of the cross-namespace dependent", "y", move |objects| names(objects).is_empty())
        .await;
    let remaining = ["child", "live-owner", "odd-kind", "odd-kind-missing"];
    harness
        .wait::<ConfigMap>("deletion of dependents with mismatched references", "x", move |objects| {
            names(objects) == remaining
        })
        .await;
    let namespaces = harness.client.list::<Namespace>("", &ListParams::default()).await.expect("a list").items;
    for name in ["owner-missing", "owner-namespaced"] {
        let listed_namespace =
            namespaces.iter().find(|n| object::name(*n) == name).expect("the namespace is not garbage collected");
        assert!(!object::is_deleting(listed_namespace), "{name}");
    }
}

#[tokio::test]
async fn token_secret_follows_its_account() {
    let harness = harness().await;
    let annotations = json!({ "kubernetes.io/service-account.name": "bot" });
    let metadata = json!({ "name": "bot-token", "namespace": "default", "annotations": annotations });
    harness.create::<Secret>(json!({ "metadata": metadata, "type": "kubernetes.io/service-account-token" })).await;
    harness.create::<ServiceAccount>(json!({ "metadata": { "name": "bot", "namespace": "default" } })).await;
    let has_token = |secret: &Secret| secret.data.as_ref().is_some_and(|data| data.contains_key("token"));
    harness.wait::<Secret>("the token", "default", |objects| objects.iter().any(has_token)).await;
    harness.client.delete::<ServiceAccount>("default", "bot", &DeleteOptions::default()).await.expect("deleted");
    harness.wait::<Secret>("deletion of the token", "default", |objects| !objects.iter().any(has_token)).await;
}

#[tokio::test]
async fn ownership_cycle_is_deleted() {
    let harness = harness().await;
    let names = ["a", "b", "c"];
    let mut uids = Vec::new();
    for name in names {
        let map: ConfigMap = harness.create(json!({ "metadata": { "name": name, "namespace": "default" } })).await;
        uids.push(object::uid(&map).to_owned());
    }
    for (index, name) in names.iter().enumerate() {
        let previous = (index + 2) % 3;
        let owners =
            json!({ "metadata": { "ownerReferences": [owner("ConfigMap", names[previous], &uids[previous])] } });
        harness.client.patch::<ConfigMap>("default", name, &Patch::Merge(owners)).await.expect("patched");
    }
    let foreground = DeleteOptions { propagation_policy: Some(Propagation::Foreground), ..DeleteOptions::default() };
    harness.client.delete::<ConfigMap>("default", "a", &foreground).await.expect("deleted");
    let gone = move |objects: &[ConfigMap]| objects.iter().all(|c| !names.contains(&object::name(c)));
    harness.wait::<ConfigMap>("deletion of the cycle", "default", gone).await;
}

#[tokio::test]
async fn controllers_create_nothing_in_terminating_namespace() {
    let harness = harness().await;
    harness.create::<Namespace>(json!({ "metadata": { "name": "x" } })).await;
    harness.wait::<ServiceAccount>("the default account", "x", |objects| objects.len() == 1).await;
    // The finalizer keeps the namespace terminating for a while.
    harness
        .create::<Service>(json!({
            "metadata": { "name": "web", "namespace": "x", "finalizers": ["example.org/hold"] },
            "spec": { "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": "http" }] },
        }))
        .await;
    let mut web = deployment(3, "v1");
    web["metadata"]["namespace"] = "x".into();
    harness.create::<Deployment>(web).await;
    harness
        .wait::<EndpointSlice>("three endpoints", "x", |objects| {
            objects.iter().any(|s| s.endpoints.as_ref().is_some_and(|e| e.len() == 3))
        })
        .await;
    harness.client.delete::<Namespace>("", "x", &DeleteOptions::default()).await.expect("deleted");
    harness.wait::<Namespace>("a terminating namespace", "", |objects| objects.iter().any(object::is_deleting)).await;
    let before = harness.creates();
    harness.wait::<Pod>("deletion of the pods", "x", <[Pod]>::is_empty).await;
    harness.wait::<EndpointSlice>("deletion of the slices", "x", <[EndpointSlice]>::is_empty).await;
    harness.wait::<Service>("a terminating Service", "x", |objects| objects.iter().any(object::is_deleting)).await;
    let release = json!({ "metadata": { "finalizers": null } });
    harness.client.patch::<Service>("x", "web", &Patch::Merge(release)).await.expect("patched");
    harness
        .wait::<Namespace>("deletion of the namespace", "", |objects| objects.iter().all(|n| object::name(n) != "x"))
        .await;
    let posts: Vec<String> = harness.creates().split_off(before.len());
    let posts: Vec<&String> =
        posts.iter().filter(|p| p.contains("/namespaces/x/") && !p.ends_with("/events")).collect();
    assert!(posts.is_empty(), "controllers created objects in a terminating namespace: {posts:?}");
}

/// Formats a CRD condition as `status reason: message`.
fn condition_of(crd: &CustomResourceDefinition, type_: &str) -> String {
    let conditions = crd.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let mut found = conditions.filter(|condition| condition.type_ == type_);
    found.next().map_or_else(String::new, |it| format!("{} {}: {}", it.status, text(&it.reason), text(&it.message)))
}

#[tokio::test]
async fn crd_deletion_removes_its_objects() {
    const WIDGETS_PATH: &str = "/apis/example.org/v1/widgets";
    let harness = harness().await;
    let crd = |plural: &str| {
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        json!({ "metadata": { "name": format!("{plural}.example.org") }, "spec": {
            "group": "example.org", "scope": "Namespaced",
            "names": { "plural": plural, "singular": plural, "kind": "Widget", "listKind": "WidgetList" },
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } }],
        }})
    };
    let established = |objects: &[CustomResourceDefinition]| {
        objects
            .iter()
            .any(|it| object::name(it) == "widgets.example.org" && condition_of(it, "Established").starts_with("True"))
    };
    harness.create::<CustomResourceDefinition>(crd("widgets")).await;
    harness.wait("an established kind", "", established).await;
    let before = harness.client.list::<CustomResourceDefinition>("", &ListParams::default()).await.expect("a list");
    harness.create::<CustomResourceDefinition>(crd("others")).await;
    let has_name_conflict = |objects: &[CustomResourceDefinition]| {
        objects.iter().any(|it| condition_of(it, "NamesAccepted").starts_with("False ListKindConflict"))
    };
    harness.wait("a conflict", "", has_name_conflict).await;

    harness.create::<Namespace>(json!({ "metadata": { "name": "x" } })).await;
    for (namespace, finalizers) in [("default", json!([])), ("x", json!(["example.org/hold"]))] {
        let widget = json!({ "apiVersion": "example.org/v1", "kind": "Widget", "metadata": { "name": "a", "finalizers": finalizers } });
        let url = format!("/apis/example.org/v1/namespaces/{namespace}/widgets");
        let content = RequestContent::json(&widget).expect("JSON");
        harness.client.call::<Value>(Method::POST, url, Some(content)).await.expect("a widget");
    }
    let widgets =
        harness.client.get::<CustomResourceDefinition>("", "widgets.example.org").await.expect("a definition");
    assert_eq!(object::revision(&widgets), object::revision(&before.items[0]), "the CRD was written unnecessarily");

    let delete_options = DeleteOptions::default();
    harness
        .client
        .delete::<CustomResourceDefinition>("", "widgets.example.org", &delete_options)
        .await
        .expect("deleted");
    let is_blocked = |objects: &[CustomResourceDefinition]| {
        let expected = "True InstanceDeletionInProgress: 1 object is left, held by example.org/hold";
        objects.iter().any(|it| condition_of(it, "Terminating") == expected)
    };
    harness.wait("one held object", "", is_blocked).await;
    let release = RequestContent::patch(&Patch::Merge(json!({ "metadata": { "finalizers": null } }))).expect("JSON");
    let held = "/apis/example.org/v1/namespaces/x/widgets/a".to_owned();
    harness.client.call::<Value>(Method::PATCH, held, Some(release)).await.expect("patched");
    // The names are free now, so the other CRD gets them.
    let replaced = |objects: &[CustomResourceDefinition]| {
        objects.len() == 1 && condition_of(&objects[0], "Established").starts_with("True")
    };
    harness.wait("deletion of the first CRD", "", replaced).await;
    harness
        .client
        .delete::<CustomResourceDefinition>("", "others.example.org", &delete_options)
        .await
        .expect("deleted");
    harness.wait("deletion of the second CRD", "", <[CustomResourceDefinition]>::is_empty).await;

    harness.create::<CustomResourceDefinition>(crd("widgets")).await;
    harness.wait("the kind again", "", established).await;
    let remaining = harness.client.call::<Value>(Method::GET, WIDGETS_PATH.to_owned(), None).await.expect("a list");
    assert_eq!(remaining["items"], json!([]), "old objects must not return with the CRD");
}

#[tokio::test]
async fn storage_version_migration_rewrites_objects() {
    const WIDGET_PATH: &str = "/apis/example.org/v1/namespaces/default/widgets/a";
    let harness = harness().await;
    let versions = |stored: &str| {
        let schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
        let schema = json!({ "openAPIV3Schema": schema });
        json!(
            ["v1", "v2"]
                .map(|name| json!({ "name": name, "served": true, "storage": name == stored, "schema": schema }))
        )
    };
    let names = json!({ "plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList" });
    let spec = json!({ "group": "example.org", "scope": "Namespaced", "names": names, "versions": versions("v1") });
    let crd = json!({ "metadata": { "name": "widgets.example.org" }, "spec": spec });
    harness.create::<CustomResourceDefinition>(crd).await;
    let established =
        |objects: &[CustomResourceDefinition]| condition_of(&objects[0], "Established").starts_with("True");
    harness.wait("an established kind", "", |objects| !objects.is_empty() && established(objects)).await;
    let widget = json!({ "apiVersion": "example.org/v1", "kind": "Widget", "metadata": { "name": "a" } });
    let (url, content) = (WIDGET_PATH.trim_end_matches("/a").to_owned(), RequestContent::json(&widget).expect("JSON"));
    let old = harness.client.call::<Value>(Method::POST, url, Some(content)).await.expect("a widget");

    let change = Patch::Merge(json!({ "spec": { "versions": versions("v2") } }));
    harness.client.patch::<CustomResourceDefinition>("", "widgets.example.org", &change).await.expect("patched");
    let resource = json!({ "group": "example.org", "resource": "widgets" });
    let migration = json!({ "metadata": { "name": "m" }, "spec": { "resource": resource } });
    harness.create::<StorageVersionMigration>(migration).await;
    let succeeded = |objects: &[StorageVersionMigration]| {
        let mut conditions =
            objects.iter().flat_map(|it| it.status.iter()).flat_map(|it| it.conditions.iter().flatten());
        conditions.any(|it| it.type_ == "Succeeded" && it.status == "True")
    };
    harness.wait("completion of the migration", "", succeeded).await;
    let crd = harness.client.get::<CustomResourceDefinition>("", "widgets.example.org").await.expect("it");
    assert_eq!(crd.status.and_then(|status| status.stored_versions), Some(vec!["v2".to_owned()]));
    let new = harness.client.call::<Value>(Method::GET, WIDGET_PATH.to_owned(), None).await.expect("a widget");
    assert_ne!(new["metadata"]["resourceVersion"], old["metadata"]["resourceVersion"]);
}
