//! Runs all controllers together against the fake API server.

mod growth;
mod namespaces;
mod policy_peers;

use std::{collections::BTreeSet, time::Duration};

use api::well_known::{SERVICE_ACCOUNT_NAME_ANNOTATION, SERVICE_ACCOUNT_UID_ANNOTATION};
use client::{CacheUpdate, Client, DeleteOptions, Object, Patch, Propagation, object};
use k8s_openapi::{
    api::{
        apps::v1::{Deployment, DeploymentSpec, ReplicaSet, ReplicaSetSpec},
        coordination::v1::{Lease, LeaseSpec},
        core::v1::{
            Namespace, Node, NodeCondition, NodeStatus, PersistentVolumeClaim, Pod, Secret, Service, ServiceAccount,
            ServicePort, ServiceSpec,
        },
        storage::v1::StorageClass,
    },
    apimachinery::pkg::apis::meta::v1::{LabelSelector, MicroTime, ObjectMeta},
};
use serde_json::{Value, json};
use shared::storage::SELECTED_NODE_ANNOTATION;
use tokio::task::JoinSet;

use crate::{
    Config,
    loadbalancer::pool::Pool,
    testing::{
        at,
        fake_server::{FakeServer, State},
        labels, running, template,
    },
};

/// Short for fast tests, but long enough for a busy machine to renew a Lease.
const GRACE: Duration = Duration::from_millis(1500);

struct Harness {
    fake: FakeServer,
    client: Client,
    tasks: JoinSet<()>,
}

/// Starts the controllers and a fake kubelet that makes every pod ready.
fn harness() -> Harness {
    let fake = FakeServer::default();
    let client = fake.client();
    let mut tasks = JoinSet::new();
    let config = Config {
        controllers: crate::Selection::parse(&["*", "-helm"]).expect("known names"),
        acme: None,
        helm_job_image: crate::DEFAULT_HELM_JOB_IMAGE.to_owned(),
        cluster_cidr: "10.244.0.0/16".parse().expect("a range"),
        load_balancer_pool: Pool { ranges: vec!["10.0.0.1-10.0.0.20".parse().expect("a range")] },
        root_ca_pem: "PEM".into(),
        node_monitor_grace: GRACE,
    };
    let catalog = tokio::sync::watch::channel(kinds::catalog::built_in().clone()).1;
    tasks.spawn(crate::run(fake.client(), catalog, config));
    tasks.spawn(kubelet(fake.client()));
    Harness { fake, client, tasks }
}

#[expect(clippy::disallowed_methods, reason = "not a reconcile")]
async fn kubelet(client: Client) {
    let pods = client.cache::<Pod>();
    let mut changes = pods.subscribe();
    while let Some(update) = changes.next().await {
        let CacheUpdate::Change(change) = update else { continue };
        if let (Some(pod), None) = (&change.new, &change.old) {
            // Any address in the subnet will do: it need not be unique.
            let count = object::name(&**pod).len() * 7 + pods.len();
            let patch = json!({ "status": {
                "phase": "Running", "podIP": format!("10.244.0.{}", count % 250 + 1),
                "conditions": [{ "type": "Ready", "status": "True", "lastTransitionTime": "2026-01-01T00:00:00Z" }],
            }});
            let key = &change.key;
            // The pod may already be deleted.
            let _ = client.patch_status::<Pod>(&key.namespace, &key.name, &Patch::Merge(patch)).await;
        }
    }
}

fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.into()), namespace: Some("default".into()), ..ObjectMeta::default() }
}

fn web(replicas: i32) -> Deployment {
    Deployment {
        metadata: named("web"),
        spec: DeploymentSpec {
            replicas: Some(replicas),
            selector: LabelSelector { match_labels: Some(labels(&[("app", "web")])), match_expressions: None },
            template: template("web", "v1"),
            ..DeploymentSpec::default()
        },
        status: None,
    }
}

fn images(state: &State) -> Vec<&str> {
    let pods = state.all("pods").into_iter().filter_map(|p| p["spec"]["containers"][0]["image"].as_str());
    let mut images: Vec<&str> = pods.collect();
    images.sort_unstable();
    images
}

fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    let conditions = object["status"]["conditions"].as_array().map(Vec::as_slice).unwrap_or_default();
    conditions.iter().find(|c| c["type"] == kind).unwrap_or(&Value::Null)
}

fn endpoints(state: &State) -> usize {
    state.all("endpointslices").iter().filter_map(|s| s["endpoints"].as_array()).map(Vec::len).sum()
}

#[tokio::test]
async fn deployment_rolls_out_scales_and_is_collected() {
    let Harness { fake, client, tasks: _tasks } = harness();
    let service = Service {
        metadata: named("web"),
        spec: Some(ServiceSpec {
            selector: Some(labels(&[("app", "web")])),
            ports: Some(vec![ServicePort { port: 80, ..ServicePort::default() }]),
            ..ServiceSpec::default()
        }),
        status: None,
    };
    client.create(&service).await.expect("a service");
    client.create(&web(3)).await.expect("a deployment");
    fake.wait("a complete rollout", |s| {
        images(s) == ["v1"; 3]
            && s.all("deployments")[0]["status"]["availableReplicas"] == 3
            && condition(s.all("deployments")[0], "Progressing")["reason"] == "NewReplicaSetAvailable"
    })
    .await;
    fake.wait("endpoints", |s| {
        endpoints(s) == 3 && s.all("endpoints")[0]["subsets"][0]["addresses"].as_array().is_some_and(|a| a.len() == 3)
    })
    .await;
    fake.state().conflicts = 5;
    let patch = json!({ "spec": { "replicas": 5, "template": { "spec": { "containers": [{ "name": "c", "image": "v2" }] } } } });
    client.patch::<Deployment>("default", "web", &Patch::Merge(patch.clone())).await.expect_err("a conflict");
    fake.state().conflicts = 3;
    while client.patch::<Deployment>("default", "web", &Patch::Merge(patch.clone())).await.is_err() {}
    fake.wait("the second rollout", |s| {
        images(s) == ["v2"; 5]
            && s.all("deployments")[0]["metadata"]["annotations"]["deployment.kubernetes.io/revision"] == "2"
            && s.all("deployments")[0]["status"]["updatedReplicas"] == 5
            && s.all("deployments")[0]["status"]["replicas"] == 5
    })
    .await;
    client.delete::<Deployment>("default", "web", &DeleteOptions::default()).await.expect("deleted");
    fake.wait("deletion of all dependents", |s| s.all("replicasets").is_empty() && s.all("pods").is_empty()).await;
    fake.wait("no endpoints", |s| endpoints(s) == 0 && s.all("endpointslices").len() == 1).await;
    let reasons: Vec<String> =
        fake.state().all("events").iter().filter_map(|e| e["reason"].as_str().map(str::to_owned)).collect();
    for reason in ["ScalingReplicaSet", "SuccessfulCreate", "SuccessfulDelete"] {
        assert!(reasons.iter().any(|r| r == reason), "{reason} in {reasons:?}");
    }
}

#[tokio::test]
async fn foreground_and_orphan_deletion() {
    let Harness { fake, client, tasks: _tasks } = harness();
    client.create(&web(2)).await.expect("a deployment");
    fake.wait("two pods", |s| images(s).len() == 2).await;
    let delete_options = |policy| DeleteOptions { propagation_policy: Some(policy), ..DeleteOptions::default() };
    let set = fake.state().all("replicasets")[0]["metadata"]["name"].as_str().expect("a name").to_owned();
    client.delete::<Deployment>("default", "web", &delete_options(Propagation::Orphan)).await.expect("deleted");
    fake.wait("an orphaned set", |s| {
        s.all("deployments").is_empty() && s.all("replicasets")[0]["metadata"]["ownerReferences"] == json!([])
    })
    .await;
    assert_eq!(images(&fake.state()).len(), 2);
    client.delete::<ReplicaSet>("default", &set, &delete_options(Propagation::Foreground)).await.expect("deleted");
    fake.wait("deletion of the ReplicaSet", |s| s.all("replicasets").is_empty()).await;
    assert!(images(&fake.state()).is_empty(), "the set waits for its pods");
}

#[tokio::test]
async fn namespace_is_populated_and_emptied() {
    let Harness { fake, client, tasks: _tasks } = harness();
    let metadata = ObjectMeta { name: Some("x".into()), ..ObjectMeta::default() };
    client.create(&Namespace { metadata, ..Namespace::default() }).await.expect("a namespace");
    fake.wait("an account and a certificate", |s| {
        s.all("serviceaccounts").len() == 1 && s.all("configmaps").first().is_some_and(|c| c["data"]["ca.crt"] == "PEM")
    })
    .await;
    let mut pod = running("p", "nowhere", None);
    pod.metadata = ObjectMeta { name: Some("p".into()), namespace: Some("x".into()), ..ObjectMeta::default() };
    client.create(&pod).await.expect("a pod");
    client.delete::<Namespace>("", "x", &DeleteOptions::default()).await.expect("deleted");
    fake.wait("deletion of the namespace", |s| {
        ["namespaces", "pods", "serviceaccounts", "configmaps"].iter().all(|kind| s.all(kind).is_empty())
    })
    .await;
}

#[tokio::test]
async fn ephemeral_claim_is_created_once_name_is_free() {
    let Harness { fake, client, tasks: _tasks } = harness();
    // This takes the name that volume `c` of pod `a-b` needs for its claim.
    let foreign = PersistentVolumeClaim { metadata: named("a-b-c"), ..PersistentVolumeClaim::default() };
    client.create(&foreign).await.expect("a claim");
    let volume = json!({ "name": "c", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } });
    let spec = serde_json::from_value(json!({ "containers": [], "volumes": [volume] })).expect("a spec");
    client.create(&Pod { metadata: named("a-b"), spec: Some(spec), status: None }).await.expect("a pod");
    fake.wait("a pod that runs", |s| s.all("pods")[0]["status"]["phase"] == "Running").await;
    client.delete::<PersistentVolumeClaim>("default", "a-b-c", &DeleteOptions::default()).await.expect("deleted");
    fake.wait("a claim owned by the pod", |s| {
        s.all("persistentvolumeclaims").iter().any(|claim| claim["metadata"]["ownerReferences"][0]["name"] == "a-b")
    })
    .await;
}

#[tokio::test]
async fn token_secret_is_deleted_with_account() {
    let Harness { fake, client, tasks: _tasks } = harness();
    let account = ServiceAccount { metadata: named("robot"), ..ServiceAccount::default() };
    let account = client.create(&account).await.expect("an account");
    let annotations =
        [(SERVICE_ACCOUNT_NAME_ANNOTATION, "robot"), (SERVICE_ACCOUNT_UID_ANNOTATION, object::uid(&account))];
    let annotations = annotations.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let metadata = ObjectMeta { annotations: Some(annotations.into()), ..named("token") };
    client.create(&Secret { metadata, ..Secret::default() }).await.expect("a secret");
    client.delete::<ServiceAccount>("default", "robot", &DeleteOptions::default()).await.expect("deleted");
    fake.wait("deletion of the token", |s| s.all("secrets").is_empty()).await;
}

#[tokio::test]
async fn unresponsive_node_is_evicted_and_recovers() {
    let Harness { fake, client, mut tasks } = harness();
    for name in ["a", "b"] {
        let ready = NodeCondition { type_: "Ready".into(), status: "True".into(), ..NodeCondition::default() };
        let node = Node {
            metadata: ObjectMeta { name: Some(name.into()), ..ObjectMeta::default() },
            spec: None,
            status: Some(NodeStatus { conditions: Some(vec![ready]), ..NodeStatus::default() }),
        };
        client.create(&node).await.expect("a node");
        let metadata = ObjectMeta { namespace: Some("kube-node-lease".into()), ..named(name) };
        client.create(&Lease { metadata, spec: Some(LeaseSpec::default()) }).await.expect("a lease");
    }
    fake.wait("ranges", |s| {
        let ranges: Vec<&Value> = s.all("nodes").iter().map(|n| &n["spec"]["podCIDR"]).collect();
        ranges.iter().all(|r| r.is_string()) && ranges[0] != ranges[1]
    })
    .await;
    let mut pod = running("evicted", "b", Some(1));
    pod.metadata = named("evicted");
    client.create(&pod).await.expect("a pod");
    let lease_client = client.clone();
    tasks.spawn(async move {
        for beat in 0..i64::MAX {
            let spec = json!({ "spec": { "renewTime": MicroTime(at(beat)) } });
            let _ = lease_client.patch::<Lease>("kube-node-lease", "a", &Patch::Merge(spec)).await;
            tokio::time::sleep(GRACE / 10).await;
        }
    });
    fake.wait("node b tainted and its pod evicted", |s| {
        let b = s.all("nodes")[1];
        let effects: Vec<&Value> = b["spec"]["taints"].as_array().into_iter().flatten().map(|t| &t["effect"]).collect();
        condition(b, "Ready")["status"] == "Unknown"
            && effects == ["NoSchedule", "NoExecute"]
            && s.all("pods").is_empty()
    })
    .await;
    assert_eq!(condition(fake.state().all("nodes")[0], "Ready")["status"], "True");
    let ready_status = json!({ "status": { "conditions": [{ "type": "Ready", "status": "True" }] } });
    client.patch_status::<Node>("", "b", &Patch::Merge(ready_status)).await.expect("a status");
    fake.wait("node b untainted", |s| s.all("nodes")[1]["spec"]["taints"].is_null()).await;
}

#[tokio::test]
async fn unlistable_kind_blocks_only_its_readers() {
    let Harness { fake, client, tasks: _tasks } = harness();
    fake.state().undecodable_resource = "pods";
    let metadata = ObjectMeta { labels: Some(labels(&[("app", "web")])), ..named("orphan") };
    client.create(&Pod { metadata, ..Pod::default() }).await.expect("a pod");
    let DeploymentSpec { selector, template, .. } = web(1).spec;
    let spec = ReplicaSetSpec { replicas: Some(1), selector, template: Some(template), ..ReplicaSetSpec::default() };
    client.create(&ReplicaSet { metadata: named("web"), spec, status: None }).await.expect("a set");
    let metadata = ObjectMeta { name: Some("x".into()), ..ObjectMeta::default() };
    client.create(&Namespace { metadata, ..Namespace::default() }).await.expect("a namespace");
    fake.wait("an account", |s| s.all("serviceaccounts").len() == 1).await;
    fake.state().undecodable_resource = "";
    fake.wait("a set with its pod", |s| s.all("replicasets")[0]["status"]["readyReplicas"] == 1).await;
    let created = fake.state().log.iter().filter(|(_, kind, event, _)| kind == "pods" && *event == "ADDED").count();
    assert_eq!(created, 1, "an unsynced cache must not be treated as empty");
}

#[tokio::test]
async fn unlistable_kind_does_not_block_garbage_collection() {
    let Harness { fake, client, tasks: _tasks } = harness();
    fake.state().undecodable_resource = "leases";
    client.create(&web(1)).await.expect("a deployment");
    fake.wait("a pod", |s| images(s).len() == 1).await;
    client.delete::<Deployment>("default", "web", &DeleteOptions::default()).await.expect("deleted");
    fake.wait("deletion of all dependents", |s| s.all("replicasets").is_empty() && s.all("pods").is_empty()).await;
}

async fn create<K: Object>(client: &Client, object: Value) {
    client.create(&serde_json::from_value::<K>(object).expect("an object")).await.expect("created");
}

#[tokio::test]
async fn unlistable_volumes_block_only_pods_with_claims() {
    let (fake, mut tasks) = (FakeServer::default(), JoinSet::new());
    fake.state().undecodable_resource = "persistentvolumes";
    let client = fake.client();
    let status = json!({ "allocatable": { "pods": "9" }, "conditions": [{ "type": "Ready", "status": "True" }] });
    create::<Node>(&client, json!({ "metadata": { "name": "n" }, "status": status })).await;
    let class = json!({ "metadata": { "name": "c" }, "provisioner": "p", "volumeBindingMode": "WaitForFirstConsumer" });
    create::<StorageClass>(&client, class).await;
    create::<PersistentVolumeClaim>(&client, json!({ "metadata": named("c"), "spec": { "storageClassName": "c" } }))
        .await;
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "c" } });
    create::<Pod>(&client, json!({ "metadata": named("a"), "spec": { "containers": [], "volumes": [volume] } })).await;
    create::<Pod>(&client, json!({ "metadata": named("b"), "spec": { "containers": [] } })).await;
    tasks.spawn(scheduler::run(fake.client(), Default::default()));
    fake.wait("scheduling of the pod without a claim", |s| s.all("pods")[1]["spec"]["nodeName"] == "n").await;
    let has_selected_node =
        |s: &State| s.all("persistentvolumeclaims")[0]["metadata"]["annotations"][SELECTED_NODE_ANNOTATION] == "n";
    assert!(!has_selected_node(&fake.state()), "no node may be selected while volumes cannot be listed");
    fake.state().undecodable_resource = "";
    fake.wait("a selected node for the claim", has_selected_node).await;
}

#[tokio::test]
async fn pool_addresses_are_unique() {
    let Harness { fake, client, tasks: _tasks } = harness();
    fn address(service: &Value) -> Option<&str> {
        service["status"]["loadBalancer"]["ingress"][0]["ip"].as_str()
    }
    // The pool has 20 addresses for 30 Services.
    let is_allocated = |state: &State| {
        let addresses: Vec<&str> = state.all("services").into_iter().filter_map(address).collect();
        addresses.len() == 20 && BTreeSet::from_iter(addresses).len() == 20
    };
    for number in 0..30 {
        let spec = ServiceSpec { type_: Some("LoadBalancer".into()), ..ServiceSpec::default() };
        let service = Service { metadata: named(&format!("s{number}")), spec: Some(spec), status: None };
        client.create(&service).await.expect("a service");
    }
    fake.wait("twenty services with addresses", is_allocated).await;
    // A late write by a former leader.
    let stale_write = Patch::Merge(json!({"status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.7"}]}}}));
    client.patch_status::<Service>("default", "s29", &stale_write).await.expect("a status");
    fake.wait("one service at each address", is_allocated).await;
    for number in 0..10 {
        client.delete::<Service>("default", &format!("s{number}"), &DeleteOptions::default()).await.expect("deleted");
    }
    fake.wait("addresses for the pending Services", is_allocated).await;
}
