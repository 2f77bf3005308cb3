//! The shared informer caches, one per kind, and the indexes that keep a reconcile cheap.

use std::{
    ops::Deref,
    sync::{Arc, LazyLock},
};

use api::{meta::selector::Selector, well_known::SERVICE_NAME_LABEL};
use client::{Cache, CheckedCache, Client, Informer, Key, ListParams, NotSynced, Object, object};
use k8s_openapi::api::{
    admissionregistration::v1::ValidatingAdmissionPolicy,
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::{CronJob, Job},
    coordination::v1::Lease,
    core::v1::{
        ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, ReplicationController,
        ResourceQuota, Service, ServiceAccount,
    },
    discovery::v1::EndpointSlice,
    flowcontrol::v1::{FlowSchema, PriorityLevelConfiguration},
    networking::v1::{IPAddress, Ingress, IngressClass, NetworkPolicy, ServiceCIDR},
    policy::v1::PodDisruptionBudget,
    rbac::v1::ClusterRole,
    resource::v1::{DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice},
    storage::v1::{CSIDriver, StorageClass, VolumeAttachment, VolumeAttributesClass},
    storagemigration::v1::StorageVersionMigration,
};
use kinds::catalog::Catalog;
use parking_lot::Mutex;
use shared::{storage, views::pod::Pod};
use tokio::sync::watch;

use crate::{
    crd::Crd,
    endpoints,
    framework::plan::{ObjectRef, Resource},
    serviceaccount,
    servicecidr::ip_address,
};

const BY_OWNER: &str = "owner";
const BY_LABEL: &str = "label";
const BY_NODE: &str = "node";
const BY_CLAIM: &str = "claim";
const BY_VOLUME: &str = "volume";
const BY_SELECTOR: &str = "selector";
const BY_SERVICE: &str = "service";
const BY_MIRRORED: &str = "mirrored";
const BY_POOL: &str = "pool";
const BY_ADDRESS: &str = "address";
const BY_GROUP: &str = "group";

/// The caches of all controllers. Every read goes through [`CheckedCache::read`], which fails until the cache has
/// synced, so no controller mistakes an unsynced cache for an empty one.
#[derive(Clone)]
pub struct Caches {
    pub pods: LazyCache<Pod>,
    pub replica_sets: LazyCache<ReplicaSet>,
    pub replication_controllers: LazyCache<ReplicationController>,
    pub deployments: LazyCache<Deployment>,
    pub stateful_sets: LazyCache<StatefulSet>,
    pub daemon_sets: LazyCache<DaemonSet>,
    pub revisions: LazyCache<ControllerRevision>,
    pub jobs: LazyCache<Job>,
    pub cron_jobs: LazyCache<CronJob>,
    pub claims: LazyCache<PersistentVolumeClaim>,
    pub volumes: LazyCache<PersistentVolume>,
    pub storage_classes: LazyCache<StorageClass>,
    pub volume_attributes_classes: LazyCache<VolumeAttributesClass>,
    pub drivers: LazyCache<CSIDriver>,
    pub attachments: LazyCache<VolumeAttachment>,
    pub resource_claims: LazyCache<ResourceClaim>,
    pub resource_claim_templates: LazyCache<ResourceClaimTemplate>,
    pub device_taint_rules: LazyCache<DeviceTaintRule>,
    pub resource_slices: LazyCache<ResourceSlice>,
    pub autoscalers: LazyCache<HorizontalPodAutoscaler>,
    pub ingresses: LazyCache<Ingress>,
    pub ingress_classes: LazyCache<IngressClass>,
    pub network_policies: LazyCache<NetworkPolicy>,
    pub service_cidrs: LazyCache<ServiceCIDR>,
    pub addresses: LazyCache<IPAddress>,
    pub services: LazyCache<Service>,
    pub endpoints: LazyCache<Endpoints>,
    pub slices: LazyCache<EndpointSlice>,
    pub nodes: LazyCache<Node>,
    pub leases: LazyCache<Lease>,
    pub namespaces: LazyCache<Namespace>,
    /// Only the default ServiceAccounts.
    pub accounts: LazyCache<ServiceAccount>,
    /// Only the `kube-root-ca.crt` ConfigMaps.
    pub root_cas: LazyCache<ConfigMap>,
    pub crds: LazyCache<Crd>,
    pub migrations: LazyCache<StorageVersionMigration>,
    pub quotas: LazyCache<ResourceQuota>,
    pub budgets: LazyCache<PodDisruptionBudget>,
    pub cluster_roles: LazyCache<ClusterRole>,
    pub flow_schemas: LazyCache<FlowSchema>,
    pub priority_levels: LazyCache<PriorityLevelConfiguration>,
    pub admission_policies: LazyCache<ValidatingAdmissionPolicy>,
    catalog: watch::Receiver<Arc<Catalog>>,
    /// The caches that have started.
    tracked: Arc<Mutex<Vec<TrackedCache>>>,
}

/// A cache that controllers wait on to observe their own writes.
struct TrackedCache {
    resource: Resource,
    /// Set if the cache holds only objects with this name.
    name: Option<&'static str>,
    cache: Arc<Informer>,
}

/// A cache whose informer starts on first use, so that disabled controllers cost no watch and no memory.
#[derive(Clone)]
pub struct LazyCache<K>(Arc<LazyLock<CheckedCache<K>, StartCache<K>>>);

type StartCache<K> = Box<dyn FnOnce() -> CheckedCache<K> + Send>;

impl<K> Deref for LazyCache<K> {
    type Target = CheckedCache<K>;

    fn deref(&self) -> &CheckedCache<K> {
        &self.0
    }
}

/// Creates caches and registers each for [`Caches::wait_for_write`], so that none can be missed there.
struct CacheFactory<'a> {
    client: &'a Client,
    tracked: Arc<Mutex<Vec<TrackedCache>>>,
}

impl CacheFactory<'_> {
    fn all<K: Object>(&self) -> LazyCache<K> {
        self.track(None, |_| {})
    }

    fn indexed<K: Object>(&self, add_indexes: fn(&CheckedCache<K>)) -> LazyCache<K> {
        self.track(None, add_indexes)
    }

    fn named<K: Object>(&self, name: &'static str) -> LazyCache<K> {
        self.track(Some(name), |_| {})
    }

    fn track<K: Object>(&self, name: Option<&'static str>, add_indexes: fn(&CheckedCache<K>)) -> LazyCache<K> {
        let (client, tracked) = (self.client.clone(), Arc::clone(&self.tracked));
        let start: StartCache<K> = Box::new(move || {
            // Locked first, so that every write is either in the informer's first list or waited for.
            let mut tracked = tracked.lock();
            let cache: CheckedCache<K> = match name {
                Some(name) => client.checked_cache_with_selectors(ListParams::fields(format!("metadata.name={name}"))),
                None => client.checked_cache(),
            };
            add_indexes(&cache);
            tracked.push(TrackedCache { resource: Resource::of::<K>(), name, cache: Arc::clone(cache.informer()) });
            cache
        });
        LazyCache(Arc::new(LazyLock::new(start)))
    }
}

impl Caches {
    /// Returns the kinds that the API server serves, and their updates.
    pub fn catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.clone()
    }

    pub fn new(client: &Client, catalog: watch::Receiver<Arc<Catalog>>) -> Caches {
        let factory = CacheFactory { client, tracked: Arc::default() };
        Caches {
            catalog,
            pods: factory.indexed::<Pod>(|cache| {
                cache.add_index(BY_OWNER, owner_term);
                cache.add_index(BY_LABEL, label_terms);
                cache.add_index(BY_NODE, |pod| vec![crate::framework::pod_util::node(pod).to_owned()]);
                cache.add_index(BY_CLAIM, claim_terms);
            }),
            replica_sets: factory.indexed::<ReplicaSet>(|cache| {
                cache.add_index(BY_OWNER, owner_term);
                cache.add_index(BY_LABEL, label_terms);
            }),
            replication_controllers: factory.all(),
            deployments: factory.all(),
            stateful_sets: factory.all(),
            daemon_sets: factory.all(),
            revisions: factory.indexed::<ControllerRevision>(|cache| {
                cache.add_index(BY_OWNER, owner_term);
                cache.add_index(BY_LABEL, label_terms);
            }),
            jobs: factory.indexed::<Job>(|cache| cache.add_index(BY_OWNER, owner_term)),
            cron_jobs: factory.all(),
            claims: factory.indexed::<PersistentVolumeClaim>(|cache| {
                cache.add_index(BY_VOLUME, |claim| vec![storage::volume_name(claim).unwrap_or_default().to_owned()]);
            }),
            volumes: factory.indexed(storage::add_volume_index),
            storage_classes: factory.all(),
            volume_attributes_classes: factory.all(),
            drivers: factory.all(),
            attachments: factory.all(),
            resource_claims: factory.indexed::<ResourceClaim>(|cache| cache.add_index(BY_OWNER, owner_term)),
            resource_claim_templates: factory.all(),
            device_taint_rules: factory.all(),
            resource_slices: factory.indexed::<ResourceSlice>(|cache| {
                cache.add_index(BY_POOL, |slice| vec![pool_term(&slice.spec.driver, &slice.spec.pool.name)]);
            }),
            autoscalers: factory.all(),
            ingresses: factory.all(),
            ingress_classes: factory.all(),
            network_policies: factory.all(),
            service_cidrs: factory.all(),
            addresses: factory.all(),
            services: factory.indexed::<Service>(|cache| {
                cache.add_index(BY_SELECTOR, selector_term);
                cache.add_index(BY_ADDRESS, ip_address::names);
            }),
            endpoints: factory.all(),
            slices: factory.indexed::<EndpointSlice>(|cache| {
                cache.add_index(BY_OWNER, owner_term);
                cache.add_index(BY_SERVICE, |slice| slice_service(slice).map(|k| k.to_string()).into_iter().collect());
                cache.add_index(BY_MIRRORED, |slice| {
                    mirrored_service(slice).map(|k| k.to_string()).into_iter().collect()
                });
            }),
            nodes: factory.all(),
            leases: factory.all(),
            namespaces: factory.all(),
            accounts: factory.named(serviceaccount::DEFAULT_ACCOUNT_NAME),
            root_cas: factory.named(serviceaccount::ROOT_CA_CONFIG_MAP),
            crds: factory.indexed::<Crd>(|cache| {
                cache.add_index(BY_GROUP, |crd| vec![crd.spec.group.clone()]);
            }),
            migrations: factory.all(),
            quotas: factory.all(),
            budgets: factory.all(),
            cluster_roles: factory.all(),
            flow_schemas: factory.all(),
            priority_levels: factory.all(),
            admission_policies: factory.all(),
            tracked: factory.tracked,
        }
    }

    /// Returns the CRDs of an API group.
    pub fn crds_in(&self, group: &str) -> Result<Vec<Arc<Crd>>, NotSynced> {
        Ok(self.crds.read()?.by_index(BY_GROUP, group))
    }

    /// Returns the Service with this cluster IP.
    pub fn service_at(&self, address: &str) -> Result<Option<Arc<Service>>, NotSynced> {
        Ok(self.services.read()?.by_index(BY_ADDRESS, address).pop())
    }

    /// Returns the keys of the ResourceQuotas in a namespace.
    pub fn quotas_in(&self, namespace: &str) -> Result<Vec<Key>, NotSynced> {
        Ok(self.quotas.read()?.list_in(namespace).iter().map(|quota| Key::of(&**quota)).collect())
    }

    pub fn pods_on(&self, node: &str) -> Result<Vec<Arc<Pod>>, NotSynced> {
        Ok(self.pods.read()?.by_index(BY_NODE, node))
    }

    /// Returns the pods that reference a PersistentVolumeClaim.
    pub fn pods_using_claim(&self, claim: &Key) -> Result<Vec<Arc<Pod>>, NotSynced> {
        Ok(self.pods.read()?.by_index(BY_CLAIM, &claim.to_string()))
    }

    /// Returns the claims that name a volume; for an empty name, those that name none.
    pub fn claims_for_volume(&self, volume: &str) -> Result<Vec<Arc<PersistentVolumeClaim>>, NotSynced> {
        Ok(self.claims.read()?.by_index(BY_VOLUME, volume))
    }

    /// Returns the ResourceSlices of a pool.
    pub fn pool_slices(&self, driver: &str, pool: &str) -> Result<Vec<Arc<ResourceSlice>>, NotSynced> {
        Ok(self.resource_slices.read()?.by_index(BY_POOL, &pool_term(driver, pool)))
    }

    /// Returns the Service's slices that the EndpointSlice controller manages.
    pub fn slices_of(&self, service: &Key) -> Result<Vec<Arc<EndpointSlice>>, NotSynced> {
        Ok(self.slices.read()?.by_index(BY_SERVICE, &service.to_string()))
    }

    /// Returns the Service's slices that are mirrored from its `Endpoints`.
    pub fn mirrored_slices_of(&self, service: &Key) -> Result<Vec<Arc<EndpointSlice>>, NotSynced> {
        Ok(self.slices.read()?.by_index(BY_MIRRORED, &service.to_string()))
    }

    /// Returns the Services that select the pod.
    pub fn services_selecting(&self, pod: &Pod) -> Result<Vec<Arc<Service>>, NotSynced> {
        let cache = self.services.read()?;
        let mut services: Vec<_> = label_terms(pod).iter().flat_map(|term| cache.by_index(BY_SELECTOR, term)).collect();
        services.retain(|s| endpoints::selector(s).is_some_and(|sel| sel.matches(pod.metadata.labels.as_ref())));
        Ok(services)
    }

    /// Waits, without a timeout, until the cache reflects a write. A plan based on older state might undo it.
    pub async fn wait_for_write(&self, written: &Written) {
        let ObjectRef { resource, namespace, name } = &written.target;
        let holds_target = |tracked: &&TrackedCache| {
            tracked.resource == *resource && tracked.name.is_none_or(|cached_name| cached_name == name)
        };
        let cache = self.tracked.lock().iter().find(holds_target).map(|tracked| Arc::clone(&tracked.cache));
        let Some(cache) = cache else { return };
        match &written.expectation {
            Expectation::At(revision) => cache.wait_for(*revision).await,
            Expectation::Deleted(uid) => cache.wait_for_deletion(&Key::new(namespace, name), uid).await,
        }
    }
}

/// A completed write, and how to recognize it in the cache.
#[derive(Clone, Debug)]
pub struct Written {
    pub target: ObjectRef,
    pub expectation: Expectation,
}

#[derive(Clone, Debug)]
pub enum Expectation {
    /// The object is at this revision or later.
    At(u64),
    /// The object with this UID is deleted or terminating.
    Deleted(String),
}

/// Returns the objects that an owner controls and the orphans that its selector matches.
pub fn owned_or_matching<K: Object>(cache: &Cache<K>, namespace: &str, uid: &str, selector: &Selector) -> Vec<Arc<K>> {
    let mut found = owned_in(cache, namespace, uid);
    let candidates = match selector.required_label() {
        Some((key, value)) => cache.by_index(BY_LABEL, &label_term(namespace, key, value)),
        None => cache.list_in(namespace),
    };
    // Controlled objects are either included already or belong to another owner.
    let is_orphan = |o: &Arc<K>| object::controller(&**o).is_none() && selector.matches(o.meta().labels.as_ref());
    found.extend(candidates.into_iter().filter(is_orphan));
    found
}

/// Returns the objects that a namespaced owner controls.
pub fn owned_by<K: Object>(cache: &Cache<K>, owner: &impl Object) -> Vec<Arc<K>> {
    owned_in(cache, object::namespace(owner), object::uid(owner))
}

/// Returns the objects of a namespace whose controller has this UID. An owner reference ends at its namespace: any user
/// can write any UID into one.
pub fn owned_in<K: Object>(cache: &Cache<K>, namespace: &str, uid: &str) -> Vec<Arc<K>> {
    let mut found = cache.by_index(BY_OWNER, uid);
    found.retain(|dependent| object::namespace(&**dependent) == namespace);
    found
}

/// Returns the objects in a namespace that the selector matches. The cache must have the label index.
pub fn matching<K: Object>(cache: &Cache<K>, namespace: &str, selector: &Selector) -> Vec<Arc<K>> {
    let candidates = match selector.required_label() {
        Some((key, value)) => cache.by_index(BY_LABEL, &label_term(namespace, key, value)),
        None => cache.list_in(namespace),
    };
    candidates.into_iter().filter(|o| selector.matches(o.meta().labels.as_ref())).collect()
}

/// Returns the Service of a slice that the EndpointSlice controller manages.
pub fn slice_service(slice: &EndpointSlice) -> Option<Key> {
    service_if_managed_by(slice, endpoints::slices::MANAGER)
}

/// Returns the Service of a slice that the mirroring controller manages.
pub fn mirrored_service(slice: &EndpointSlice) -> Option<Key> {
    service_if_managed_by(slice, endpoints::mirror::MANAGER)
}

fn service_if_managed_by(slice: &EndpointSlice, manager: &str) -> Option<Key> {
    let is_managed = object::label(slice, endpoints::slices::MANAGED_BY) == Some(manager);
    let name = object::label(slice, SERVICE_NAME_LABEL).filter(|_| is_managed)?;
    Some(Key::new(object::namespace(slice), name))
}

fn owner_term<K: Object>(object: &K) -> Vec<String> {
    object::controller(object).map(|o| o.uid.clone()).into_iter().collect()
}

fn claim_terms(pod: &Pod) -> Vec<String> {
    pod.claims().map(|name| Key::new(object::namespace(pod), name).to_string()).collect()
}

/// Unambiguous, because a driver name cannot contain a slash.
fn pool_term(driver: &str, pool: &str) -> String {
    format!("{driver}/{pool}")
}

fn label_terms<K: Object>(object: &K) -> Vec<String> {
    let labels = object.meta().labels.iter().flatten();
    labels.map(|(k, v)| label_term(object::namespace(object), k, v)).collect()
}

/// Unambiguous, because a namespace cannot contain `/` and a label key cannot contain `=`.
fn label_term(namespace: &str, key: &str, value: &str) -> String {
    [namespace, "/", key, "=", value].concat()
}

/// Indexes a Service by one label that all its pods must have, which is enough to find it from a pod.
fn selector_term(service: &Service) -> Vec<String> {
    let term = |s: Selector| s.required_label().map(|(k, v)| label_term(object::namespace(service), k, v));
    endpoints::selector(service).and_then(term).into_iter().collect()
}
