//! Checks that every component can read every object that the API server accepts, by sending random objects of all
//! kinds through the real server while the controllers and scheduler run.

#![expect(clippy::disallowed_methods, reason = "tests read caches outside a reconcile")]

mod generate;
mod readers;

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use client::{Cache, Client, Object, RequestContent, object};
use controllers::Config;
use generate::Generator;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use k8s_openapi::api::{
    core::v1::{ConfigMap, Endpoints, Node, Service},
    discovery::v1::EndpointSlice,
};
use kinds::{catalog::built_in, kind::Kind};
use serde_json::{Value, json};
use store::{Op, Store, Txn};
use tempfile::TempDir;
use tokio::task::JoinSet;
use tower::ServiceExt;

/// The timeout for test conditions.
const DEADLINE: Duration = Duration::from_secs(60);

/// Enough to cover each field of a kind over a few seeds, in a few seconds.
const ROUNDS: u32 = 60;

/// Panics of any task of this process.
static PANICS: AtomicU32 = AtomicU32::new(0);

struct Harness {
    store: Store,
    server: apiserver::Server,
    client: Client,
    _tasks: JoinSet<()>,
    _dir: TempDir,
}

/// Starts the API server, the controllers and the scheduler.
async fn harness() -> Harness {
    harness_with(&[]).await
}

/// Like `harness`, with values written to the store before the controllers start.
async fn harness_with(stored: &[(&'static str, String)]) -> Harness {
    let dir = tempfile::tempdir().expect("a directory");
    let store = Store::in_memory(store::Config::new(dir.path().join("store"))).await.expect("a store");
    let settings = apiserver::Config {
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
        cluster_name: "minik8s".to_owned(),
    };
    let server = apiserver::Server::start(settings, store.clone()).await.expect("a server");
    for (key, value) in stored {
        put(&store, key, value).await;
    }
    let client = Client::in_process(server.service(apiserver::Identity::master("tester")));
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
    let catalog = tokio::sync::watch::channel(kinds::catalog::built_in().clone()).1;
    tasks.spawn(controllers::run(client.clone(), catalog, config));
    tasks.spawn(scheduler::run(client.clone(), Default::default()));
    Harness { store, server, client, _tasks: tasks, _dir: dir }
}

/// Writes directly to the store and returns the revision.
async fn put(store: &Store, key: &str, value: &str) -> u64 {
    let put = Op::Put { key: key.to_owned().into(), value: value.to_owned().into(), lease: None };
    store.txn(Txn { then: vec![put], ..Txn::default() }).await.expect("written").revision as u64
}

impl Harness {
    async fn send(&self, method: Method, uri: &str, body: &Value) -> (StatusCode, Value) {
        let content_type = if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
        let request = Request::builder().method(method).uri(uri).header("content-type", content_type);
        let request = request.body(Full::new(Bytes::from(body.to_string()))).expect("a request");
        let service = self.server.service(apiserver::Identity::master("fuzz"));
        let (parts, body) = service.oneshot(request).await.expect("a response").into_parts();
        let bytes = body.collect().await.expect("a body").to_bytes();
        (parts.status, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    /// Checks end to end that a new Service gets endpoints.
    async fn assert_services_work(&self, name: &str) {
        let service = json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"selector": {"app": name}, "ports": [{"port": 80}]}});
        let pod = json!({"metadata": {"name": name, "namespace": "default", "labels": {"app": name}},
            "spec": {"nodeName": "unregistered-node", "containers": [{"name": "c", "image": "i"}]}});
        let status = json!({"status": {"phase": "Running", "podIP": "10.244.9.9", "podIPs": [{"ip": "10.244.9.9"}],
            "conditions": [{"type": "Ready", "status": "True"}]}});
        for (method, uri, body) in [
            (Method::POST, "/api/v1/namespaces/default/services".to_owned(), &service),
            (Method::POST, "/api/v1/namespaces/default/pods".to_owned(), &pod),
            (Method::PATCH, format!("/api/v1/namespaces/default/pods/{name}/status"), &status),
        ] {
            let (code, response) = self.send(method, &uri, body).await;
            assert!(code.is_success(), "{uri}: {response}");
        }
        let endpoints = self.client.cache::<Endpoints>();
        let served = async {
            let mut changes = endpoints.subscribe();
            while endpoints.get("default", name).is_none_or(|e| e.subsets.iter().flatten().next().is_none()) {
                changes.next().await;
            }
        };
        if tokio::time::timeout(DEADLINE, served).await.is_err() {
            let (_, current) = self.send(Method::GET, "/api/v1/endpoints", &Value::Null).await;
            panic!("no endpoints for {name}: {current}");
        }
    }

    /// Waits until a kind's cache satisfies a condition.
    async fn wait_until<K: Object>(&self, description: &str, condition: impl Fn(&Cache<K>) -> bool) {
        let cache = self.client.cache::<K>();
        let mut changes = cache.subscribe();
        cache.synced().await;
        let reached = async {
            while !condition(&cache) {
                changes.next().await;
            }
        };
        tokio::time::timeout(DEADLINE, reached).await.unwrap_or_else(|_| panic!("timed out waiting for {description}"));
    }

    async fn wait_deleted<K: Object>(&self, name: &str) {
        self.wait_until::<K>(&format!("deletion of {name}"), |cache| cache.get("default", name).is_none()).await;
    }
}

fn url(kind: &Kind, namespace: &str, rest: &str) -> String {
    let group = if kind.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", kind.group) };
    let namespace = if kind.namespaced() { format!("/namespaces/{namespace}") } else { String::new() };
    format!("{group}/{}{namespace}/{}{rest}", kind.version, kind.plural)
}

/// A condition without `lastTransitionTime` is stored with a null there, as in Kubernetes. That must break no reader.
#[tokio::test(flavor = "multi_thread")]
async fn condition_with_null_time_is_readable() {
    let harness = harness().await;
    // `pa` gets the null condition; `pb` is created afterwards and must still get endpoints.
    let service = json!({"metadata": {"name": "pa", "namespace": "default"}, "spec": {"ports": [{"port": 80}]}});
    let (code, response) = harness.send(Method::POST, "/api/v1/namespaces/default/services", &service).await;
    assert!(code.is_success(), "{response}");
    let patch = json!({"status": {"conditions": [{"type": "A", "status": "True", "reason": "R", "message": "m"}]}});
    let (code, response) = harness.send(Method::PATCH, "/api/v1/namespaces/default/services/pa/status", &patch).await;
    assert!(code.is_success(), "{response}");
    let stored = json!([{"lastTransitionTime": null, "message": "m", "reason": "R", "status": "True", "type": "A"}]);
    assert_eq!(response["status"]["conditions"], stored, "as Kubernetes stores it");
    harness.assert_services_work("pb").await;
    let services = harness.client.cache::<Service>();
    assert!(services.get("default", "pa").is_some() && services.undecodable().is_empty());
    // A typed client's read and write-back preserves it.
    let read: Service = harness.client.get("default", "pa").await.expect("a service");
    harness.client.update_status(&read).await.expect("written back");
    let (_, response) = harness.send(Method::GET, "/api/v1/namespaces/default/services/pa", &Value::Null).await;
    assert_eq!(response["status"]["conditions"], stored);
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_lists_all_pages() {
    // More than one page of a list.
    const COUNT: usize = 1_100;
    let harness = harness().await;
    let writes = (0..COUNT).map(|index| {
        let map = json!({"metadata": {"name": format!("m{index}"), "namespace": "many", "uid": index.to_string()}});
        let store = &harness.store;
        async move { put(store, &format!("/registry/configmaps/many/m{index}"), &map.to_string()).await }
    });
    futures_util::future::join_all(writes).await;
    let fresh = Client::in_process(harness.server.service(apiserver::Identity::master("fresh")));
    let maps = fresh.cache::<ConfigMap>();
    tokio::time::timeout(DEADLINE, maps.synced()).await.expect("listed");
    assert_eq!(maps.list_in("many").len(), COUNT);
}

/// An undecodable stored object, from a manual edit or another version, affects only itself and gets an event.
#[tokio::test(flavor = "multi_thread")]
async fn undecodable_object_affects_only_itself() {
    let harness = harness().await;
    let services = harness.client.cache::<Service>();
    services.synced().await;
    let undecodable =
        json!({"metadata": {"name": "undecodable", "namespace": "default", "uid": "u-1"}, "spec": {"ports": "many"}});
    let revision = put(&harness.store, "/registry/services/default/undecodable", &undecodable.to_string()).await;
    tokio::time::timeout(DEADLINE, services.wait_for(revision)).await.expect("the cache advances");
    let found = services.undecodable();
    assert_eq!(found.iter().map(|f| f.key.to_string()).collect::<Vec<_>>(), ["default/undecodable"]);
    harness.assert_services_work("healthy").await;
    // A fresh list behaves the same.
    let fresh = Client::in_process(harness.server.service(apiserver::Identity::master("fresh")));
    let relisted = fresh.cache::<Service>();
    tokio::time::timeout(DEADLINE, relisted.synced()).await.expect("listed");
    assert!(
        relisted.get("default", "healthy").is_some()
            && relisted.exists(&found[0].key)
            && relisted.by_key(&found[0].key).is_none()
    );
    let recorded = async {
        loop {
            let uri = "/api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dundecodable";
            let (_, events) = harness.send(Method::GET, uri, &Value::Null).await;
            if events["items"].as_array().is_some_and(|e| e.iter().any(|e| e["reason"] == "Unreadable")) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, recorded).await.expect("an event on the object");
    assert!(client::decode_errors::undecodable_count() > 0);
    let url = "/api/v1/namespaces/default/services/undecodable".to_owned();
    harness.client.call::<Value>(Method::DELETE, url, None::<RequestContent>).await.expect("deleted");
    let gone = async {
        let mut reached = services.revision();
        while services.exists(&found[0].key) {
            services.wait_for(reached + 1).await;
            reached = services.revision();
        }
    };
    tokio::time::timeout(DEADLINE, gone).await.expect("the deletion is observed without decoding the object");
}

/// A controller that never saw a readable version must not treat the Service as deleted.
#[tokio::test(flavor = "multi_thread")]
async fn endpoints_of_undecodable_service_are_kept() {
    let metadata = json!({"name": "broken", "namespace": "default", "uid": "u-1"});
    let service = json!({"metadata": metadata, "spec": {"ports": "many"}});
    let subsets = json!([{"addresses": [{"ip": "10.244.9.8"}], "ports": [{"port": 80}]}]);
    let endpoints = json!({"metadata": {"name": "broken", "namespace": "default", "uid": "u-2",
        "labels": {"endpoints.kubernetes.io/managed-by": "endpoint-controller"}}, "subsets": subsets});
    let slice = |name: &str, manager: &str| {
        let labels = json!({"kubernetes.io/service-name": "broken", "endpointslice.kubernetes.io/managed-by": manager});
        let metadata = json!({"name": name, "namespace": "default", "uid": name, "labels": labels});
        // Stored objects start with their metadata.
        format!(r#"{{"metadata":{metadata},"addressType":"IPv4","endpoints":[],"ports":[]}}"#)
    };
    let harness = harness_with(&[
        ("/registry/services/default/broken", service.to_string()),
        ("/registry/endpoints/default/broken", endpoints.to_string()),
        (
            "/registry/endpointslices.discovery.k8s.io/default/broken-a",
            slice("broken-a", "endpointslice-controller.k8s.io"),
        ),
        (
            "/registry/endpointslices.discovery.k8s.io/default/broken-b",
            slice("broken-b", "endpointslicemirroring-controller.k8s.io"),
        ),
    ])
    .await;
    // Keys from startup are reconciled before later ones, so once a new Service has endpoints, `broken` has been
    // reconciled too.
    harness.assert_services_work("healthy").await;
    let is_for_new_service = |s: &EndpointSlice| object::label(s, "kubernetes.io/service-name") == Some("healthy");
    harness.wait_until::<EndpointSlice>("a slice", |slices| slices.list().iter().any(|s| is_for_new_service(s))).await;
    for uri in [
        "/api/v1/namespaces/default/endpoints/broken",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/broken-a",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/broken-b",
    ] {
        let (code, response) = harness.send(Method::GET, uri, &Value::Null).await;
        assert!(code.is_success(), "{uri}: {response}");
    }
    // Its deletion is still noticed.
    let url = "/api/v1/namespaces/default/services/broken".to_owned();
    harness.client.call::<Value>(Method::DELETE, url, None::<RequestContent>).await.expect("deleted");
    harness.wait_deleted::<Endpoints>("broken").await;
    harness.wait_deleted::<EndpointSlice>("broken-a").await;
    harness.wait_deleted::<EndpointSlice>("broken-b").await;
}

/// No CIDR is allocated twice, even though the cache shows a node's CIDR only some time after the write has returned.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_nodes_get_distinct_cidrs() {
    const NODES: usize = 60;
    let harness = harness().await;
    for (uri, extra_fields) in [
        ("/api/v1/nodes", json!({})),
        ("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", json!({"leaseDurationSeconds": 40})),
    ] {
        for i in 0..NODES {
            let object = json!({"metadata": {"name": format!("n{i}")}, "spec": extra_fields});
            let (code, response) = harness.send(Method::POST, uri, &object).await;
            assert!(code.is_success(), "{response}");
        }
    }
    let range = |node: &Node| node.spec.as_ref().and_then(|spec| spec.pod_cidr.clone());
    let has_range = |node: &Arc<Node>| range(node).is_some();
    harness
        .wait_until::<Node>("a pod CIDR for each node", |nodes| {
            nodes.list().iter().filter(|n| has_range(n)).count() == NODES
        })
        .await;
    let (_, nodes) = harness.send(Method::GET, "/api/v1/nodes", &Value::Null).await;
    let nodes = nodes["items"].as_array().expect("nodes");
    let ranges: HashSet<String> = nodes.iter().map(|node| node["spec"]["podCIDR"].to_string()).collect();
    assert_eq!(ranges.len(), NODES);
}

/// One undecryptable Secret fails the whole list. Other kinds are still collected, and deletions that may involve a
/// Secret wait until Secrets can be listed.
#[tokio::test(flavor = "multi_thread")]
async fn unlistable_kind_blocks_only_related_deletions() {
    // A stored value with the prefix of an encrypted one, which no key decrypts.
    let harness = harness_with(&[("/registry/secrets/default/undecryptable", "m8s:aesgcm:2:x".to_owned())]).await;
    let (maps, secrets) = ("/api/v1/namespaces/default/configmaps", "/api/v1/namespaces/default/secrets");
    let owned = |name: &str, owner: &str, uid: &Value| {
        let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid});
        json!({"metadata": {"name": name, "ownerReferences": [owner]}})
    };
    let (code, owner) = harness.send(Method::POST, maps, &json!({"metadata": {"name": "owner"}})).await;
    assert!(code.is_success(), "{owner}");
    let uid = &owner["metadata"]["uid"];
    for (uri, body) in
        [(secrets, owned("kept", "owner", uid)), (maps, owned("orphan", "missing-owner", &json!("missing-uid")))]
    {
        let (code, response) = harness.send(Method::POST, uri, &body).await;
        assert!(code.is_success(), "{response}");
    }
    let orphan = json!({"propagationPolicy": "Orphan"});
    let (code, response) = harness.send(Method::DELETE, &format!("{maps}/owner"), &orphan).await;
    assert!(code.is_success(), "{response}");
    harness.wait_deleted::<ConfigMap>("orphan").await;
    let (code, response) = harness.send(Method::GET, &format!("{maps}/owner"), &Value::Null).await;
    assert!(code.is_success(), "the owner must wait while its dependents are unknown: {response}");
    let (code, response) = harness.send(Method::DELETE, &format!("{secrets}/undecryptable"), &json!({})).await;
    assert!(code.is_success(), "{response}");
    harness.wait_deleted::<ConfigMap>("owner").await;
    let (code, kept) = harness.send(Method::GET, &format!("{secrets}/kept"), &Value::Null).await;
    assert!(code.is_success() && kept["metadata"]["ownerReferences"].as_array().is_none_or(Vec::is_empty), "{kept}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_accepted_object_is_readable() {
    let previous_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        previous_hook(info);
    }));
    let harness = harness().await;
    let seed: u64 = std::env::var("FUZZ_SEED").ok().and_then(|s| s.parse().ok()).unwrap_or(12);
    let caches = readers::Caches::new(&harness.client);
    for kind in built_in().iter().filter(|kind| kind.verbs.contains(&"get")) {
        let mut generator = Generator::new(seed);
        let (mut accepted, mut statuses) = (0, 0);
        for round in 0..ROUNDS {
            let name = generate::name(kind, round);
            // Kinds that require a valid certificate accept no random object.
            let needs_fallback = accepted == 0 && round + 1 == ROUNDS;
            let object =
                if needs_fallback { generate::valid_object(kind, &name) } else { generator.object(kind, &name) };
            let (code, response) = harness.send(Method::POST, &url(kind, "default", ""), &object).await;
            assert!(code.as_u16() < 500, "seed {seed}: {object}: {response}");
            let created = code.is_success();
            accepted += u32::from(created);
            // If the create was rejected, fuzz the status of a valid object.
            if !created && kind.has_status() {
                let plain = generate::valid_object(kind, &name);
                let (code, response) = harness.send(Method::POST, &url(kind, "default", ""), &plain).await;
                assert!(code.is_success(), "{plain}: {response}");
            }
            if kind.has_status() {
                let status = json!({"status": generator.status(kind)});
                let uri = url(kind, "default", &format!("/{name}/status"));
                let (code, response) = harness.send(Method::PATCH, &uri, &status).await;
                assert!(code.as_u16() < 500, "seed {seed}: {status}: {response}");
                statuses += u32::from(code.is_success());
            }
            if let Err(error) = readers::read(&harness.client, kind, "default", &name).await {
                let (_, stored) =
                    harness.send(Method::GET, &url(kind, "default", &format!("/{name}")), &Value::Null).await;
                panic!("seed {seed}: {error}: {stored}");
            }
        }
        // Remove these, so that they do not restrict later kinds.
        if ["LimitRange", "ResourceQuota"].contains(&&*kind.kind) {
            let (code, response) = harness.send(Method::DELETE, &url(kind, "default", ""), &json!({})).await;
            assert!(code.is_success(), "{response}");
        }
        println!("{}: {accepted} of {ROUNDS} taken, {statuses} statuses", kind.kind);
        assert!(accepted > 0, "no {} was accepted, so nothing was tested", kind.kind);
    }
    caches.assert_current(&harness.client, DEADLINE).await;
    harness.assert_services_work("after").await;
    assert_eq!(PANICS.load(Ordering::Relaxed), 0, "seed {seed}: a component panicked");
}
