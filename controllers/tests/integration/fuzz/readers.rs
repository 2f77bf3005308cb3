//! Every way in which a kind is read: its struct, the reduced pod view (`Slim`), metadata only, the caches, and the
//! components that process it.

use std::{
    path::{Path, PathBuf},
    pin::Pin,
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use client::{Cache, Cached, Client, Key, ListParams, Object};
use hickory_proto::rr::{Name, RecordType};
use jiff::Timestamp;
use k8s_openapi::{
    Resource,
    api::{
        admissionregistration::v1 as admissionregistration,
        apps::v1::{self as apps, Deployment, ReplicaSet},
        autoscaling::{v1 as autoscaling, v2 as autoscalingv2},
        batch::v1 as batch,
        certificates::v1 as certificates,
        coordination::v1::{self as coordination, Lease},
        core::v1::{
            self as core, ConfigMap, Endpoints, Event, Namespace, Node, Pod, ReplicationController, Secret, Service,
            ServiceAccount,
        },
        discovery::v1 as discovery,
        events::v1 as events,
        flowcontrol::v1 as flowcontrol,
        networking::v1 as networking,
        node::v1 as node_api,
        policy::v1 as policy,
        rbac::v1 as rbac,
        resource::v1 as resource,
        scheduling::v1 as scheduling,
        storage::v1 as storage,
        storagemigration::v1 as storagemigration,
    },
    apiextensions_apiserver::pkg::apis::apiextensions::v1 as apiextensions,
    kube_aggregator::pkg::apis::apiregistration::v1 as apiregistration,
};
use kinds::kind::Kind;
use netdata::{
    Family,
    dns::resolve::Zone,
    podnet::{host_ports, routes},
    proxy::{compile, index::Index},
};
use node::{
    pod::{plan, spec, state::PodState, status},
    podenv::env::{self, Sources},
    volumes::payload,
};
use scheduler::{node_info::NodeFacts, pod_info::PodInfo};
use shared::views::{endpoint_slice::EndpointSlice, pod::Pod as Slim};

/// Reads one object in every way. An object deleted in the meantime is not an error.
pub async fn read(client: &Client, kind: &Kind, namespace: &str, name: &str) -> Result<(), String> {
    let namespace = if kind.namespaced() { namespace } else { "" };
    match client.metadata(kind, namespace, name).await {
        Ok(metadata) if metadata.name != name || metadata.uid.is_empty() => return Err(format!("{metadata:?}")),
        Ok(_) => {}
        Err(error) => return ignore_not_found::<()>(Err(error)).map(drop),
    }
    match (&*kind.group, &*kind.kind) {
        ("", "Node") => {
            let Some(node) = get::<Node>(client, namespace, name).await? else { return Ok(()) };
            let _ = (NodeFacts::new(&node), FAMILIES.map(|(family, _)| routes::peer(&node, family)));
            Ok(())
        }
        ("", "Pod") => {
            if let Some(full_pod) = get::<Pod>(client, namespace, name).await? {
                run_node_planning(&full_pod);
            }
            let Some(pod) = get::<Slim>(client, namespace, name).await? else { return Ok(()) };
            let _ = PodInfo::new(&pod.into());
            Ok(())
        }
        ("", "Service") => {
            let Some(service) = get::<Service>(client, namespace, name).await? else { return Ok(()) };
            let _ = proxy_configs("n").map(|local| compile::service(&local, None, &service.clone().into(), &[]));
            resolve(service, namespace, name);
            Ok(())
        }
        _ => match PLAIN.iter().find_map(|plain| plain(client, kind, namespace, name)) {
            Some(reading) => reading.await,
            None => Err(format!("no reader for {}: add it to PLAIN", kind.resource())),
        },
    }
}

type ReadFuture<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

/// Reads an object as `K`, if that is its kind.
fn plain<'a, K: Object>(client: &'a Client, kind: &Kind, namespace: &'a str, name: &'a str) -> Option<ReadFuture<'a>> {
    let matches_kind = kind.api_version() == K::API_VERSION && kind.kind == K::KIND;
    matches_kind.then(|| Box::pin(async move { get::<K>(client, namespace, name).await.map(drop) }) as ReadFuture<'a>)
}

type Reader = for<'a> fn(&'a Client, &Kind, &'a str, &'a str) -> Option<ReadFuture<'a>>;

/// The kinds that are only deserialized.
const PLAIN: &[Reader] = &[
    plain::<admissionregistration::MutatingAdmissionPolicy>,
    plain::<admissionregistration::MutatingAdmissionPolicyBinding>,
    plain::<admissionregistration::MutatingWebhookConfiguration>,
    plain::<admissionregistration::ValidatingAdmissionPolicy>,
    plain::<admissionregistration::ValidatingAdmissionPolicyBinding>,
    plain::<admissionregistration::ValidatingWebhookConfiguration>,
    plain::<apiextensions::CustomResourceDefinition>,
    plain::<apiregistration::APIService>,
    plain::<apps::ControllerRevision>,
    plain::<apps::DaemonSet>,
    plain::<apps::Deployment>,
    plain::<apps::ReplicaSet>,
    plain::<apps::StatefulSet>,
    plain::<autoscaling::HorizontalPodAutoscaler>,
    plain::<autoscalingv2::HorizontalPodAutoscaler>,
    plain::<batch::CronJob>,
    plain::<batch::Job>,
    plain::<certificates::CertificateSigningRequest>,
    plain::<certificates::ClusterTrustBundle>,
    plain::<certificates::PodCertificateRequest>,
    plain::<coordination::Lease>,
    plain::<core::ConfigMap>,
    plain::<core::Endpoints>,
    plain::<core::Event>,
    plain::<core::LimitRange>,
    plain::<core::Namespace>,
    plain::<core::PersistentVolume>,
    plain::<core::PersistentVolumeClaim>,
    plain::<core::PodTemplate>,
    plain::<core::ReplicationController>,
    plain::<core::ResourceQuota>,
    plain::<core::Secret>,
    plain::<core::ServiceAccount>,
    plain::<discovery::EndpointSlice>,
    plain::<events::Event>,
    plain::<flowcontrol::FlowSchema>,
    plain::<flowcontrol::PriorityLevelConfiguration>,
    plain::<networking::IPAddress>,
    plain::<networking::Ingress>,
    plain::<networking::IngressClass>,
    plain::<networking::NetworkPolicy>,
    plain::<networking::ServiceCIDR>,
    plain::<node_api::RuntimeClass>,
    plain::<policy::PodDisruptionBudget>,
    plain::<rbac::ClusterRole>,
    plain::<rbac::ClusterRoleBinding>,
    plain::<rbac::Role>,
    plain::<rbac::RoleBinding>,
    plain::<resource::DeviceClass>,
    plain::<resource::DeviceTaintRule>,
    plain::<resource::ResourceClaim>,
    plain::<resource::ResourceClaimTemplate>,
    plain::<resource::ResourceSlice>,
    plain::<scheduling::PriorityClass>,
    plain::<storage::CSIDriver>,
    plain::<storage::CSINode>,
    plain::<storage::CSIStorageCapacity>,
    plain::<storage::StorageClass>,
    plain::<storage::VolumeAttachment>,
    plain::<storage::VolumeAttributesClass>,
    plain::<storagemigration::StorageVersionMigration>,
];

/// Each IP family with its pod CIDR.
const FAMILIES: [(Family, &str); 2] = [(Family::V4, "10.244.0.0/16"), (Family::V6, "fd00:10:244::/56")];

/// Returns a node's service proxy configuration for each IP family. The pod CIDR doubles as the Service CIDR.
fn proxy_configs(node: &str) -> [compile::ProxyConfig; 2] {
    FAMILIES.map(|(_, pod_cidr)| compile::ProxyConfig {
        service_cidr: pod_cidr.parse().expect("a range"),
        node_name: node.into(),
        cluster_cidr: pod_cidr.parse().expect("a range"),
        cluster_dns: Some([10, 96, 0, 10].into()),
        avoided: Default::default(),
        is_node_ip_excluded: false,
    })
}

/// Runs a pod through the node agent's pure functions.
fn run_node_planning(pod: &Pod) {
    let (state, sources, now) = (PodState::default(), Sources::default(), Timestamp::UNIX_EPOCH);
    let _ = plan::plan(pod, &state, now);
    let _ = status::status(pod, &state, &[], &pod.status.clone().unwrap_or_default(), now);
    let _ = spec::sandbox(pod, PathBuf::new(), "cluster.local");
    let Some(pod_spec) = &pod.spec else { return };
    let _ = proxy_configs(pod_spec.node_name.as_deref().unwrap_or_default())
        .map(|local| host_ports::pod_rules(&local, pod));
    for volume in pod_spec.volumes.iter().flatten() {
        let _ = payload::build(pod, volume, &sources, &mut payload::Budget::new(&sources));
    }
    for container in pod_spec.init_containers.iter().flatten().chain(&pod_spec.containers) {
        let env = env::environment(pod, container, &sources, &[]).unwrap_or_default();
        let inputs = spec::ContainerInputs {
            attempt: 0,
            image: Default::default(),
            env,
            mounts: Vec::new(),
            devices: Default::default(),
            log_path: PathBuf::new(),
            node_memory_bytes: 1 << 30,
            paths: host::paths::Paths::new(Path::new("/data")),
        };
        let _ = (spec::container(pod, container, inputs), spec::stop_signal(container, None));
    }
}

/// Runs a Service through the cluster DNS.
fn resolve(service: Service, namespace: &str, name: &str) {
    let zone = Zone { domain: "cluster.local".into(), networks: Vec::new(), server: [10, 96, 0, 10].into() };
    let mut index = Index::default();
    index.set_service(&Key::new(namespace, name), Some(Arc::new(service.into())));
    let query_name = Name::from_str(&format!("{name}.{namespace}.svc.cluster.local.")).expect("a name");
    for kind in [RecordType::A, RecordType::SRV, RecordType::CNAME] {
        let _ = zone.resolve(Some(&index), &query_name, kind);
    }
}

async fn get<K: Object>(client: &Client, namespace: &str, name: &str) -> Result<Option<K>, String> {
    ignore_not_found(client.get::<K>(namespace, name).await)
}

fn ignore_not_found<T>(response: client::Result<T>) -> Result<Option<T>, String> {
    match response {
        Ok(object) => Ok(Some(object)),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(format!("{error}: {:?}", std::error::Error::source(&error).map(ToString::to_string))),
    }
}

/// Caches started before any write.
pub struct Caches {
    pods: Arc<Cache<Slim>>,
    whole_pods: Arc<Cache<Pod>>,
    services: Arc<Cache<shared::views::service::Service>>,
    nodes: Arc<Cache<Node>>,
    slices: Arc<Cache<EndpointSlice>>,
    endpoints: Arc<Cache<Endpoints>>,
    events: Arc<Cache<Event>>,
    deployments: Arc<Cache<Deployment>>,
    sets: Arc<Cache<ReplicaSet>>,
    controllers: Arc<Cache<ReplicationController>>,
    leases: Arc<Cache<Lease>>,
    maps: Arc<Cache<ConfigMap>>,
    secrets: Arc<Cache<Secret>>,
    accounts: Arc<Cache<ServiceAccount>>,
    namespaces: Arc<Cache<Namespace>>,
}

impl Caches {
    pub fn new(client: &Client) -> Caches {
        Caches {
            pods: client.cache(),
            whole_pods: client.cache(),
            services: client.cache(),
            nodes: client.cache(),
            slices: client.cache(),
            endpoints: client.cache(),
            events: client.cache(),
            deployments: client.cache(),
            sets: client.cache(),
            controllers: client.cache(),
            leases: client.cache(),
            maps: client.cache(),
            secrets: client.cache(),
            accounts: client.cache(),
            namespaces: client.cache(),
        }
    }

    /// Checks that each cache has caught up and could decode every object.
    pub async fn assert_current(&self, client: &Client, deadline: Duration) {
        assert_cache_current(client, &self.pods, deadline).await;
        assert_cache_current(client, &self.whole_pods, deadline).await;
        assert_cache_current(client, &self.services, deadline).await;
        assert_cache_current(client, &self.nodes, deadline).await;
        assert_cache_current(client, &self.slices, deadline).await;
        assert_cache_current(client, &self.endpoints, deadline).await;
        assert_cache_current(client, &self.events, deadline).await;
        assert_cache_current(client, &self.deployments, deadline).await;
        assert_cache_current(client, &self.sets, deadline).await;
        assert_cache_current(client, &self.controllers, deadline).await;
        assert_cache_current(client, &self.leases, deadline).await;
        assert_cache_current(client, &self.maps, deadline).await;
        assert_cache_current(client, &self.secrets, deadline).await;
        assert_cache_current(client, &self.accounts, deadline).await;
        assert_cache_current(client, &self.namespaces, deadline).await;
    }
}

async fn assert_cache_current<K: Cached>(client: &Client, cache: &Cache<K>, deadline: Duration) {
    let list = client.list::<K::ApiType>("", &ListParams::default()).await.expect("a list");
    let kind = K::ApiType::KIND;
    let newest = list.items.iter().map(client::object::revision).max().unwrap_or(0);
    let reached = tokio::time::timeout(deadline, cache.wait_for(newest)).await;
    assert!(reached.is_ok(), "the cache of {kind} is at revision {}, not {newest}", cache.revision());
    assert_eq!(cache.undecodable(), [], "{kind}");
}
