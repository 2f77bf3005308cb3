//! The Service proxy's control loop: syncs the nftables rules and the DNS index with Services, EndpointSlices and
//! Namespaces.

mod events;
mod tables;
mod trace;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use api::{
    components::{Component, Disabled},
    metrics::MetricsPage,
    net::{
        cidr::Cidr,
        ip_family::{Dual, Family, HasIpFamily},
    },
    well_known::ZONE_LABEL,
};
use client::{Cache, Client, Heartbeat, Key, ListParams, object, state_file::StateFile, watchdog};
use k8s_openapi::{
    api::core::v1::{Namespace, Node, Pod},
    jiff::Timestamp,
};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use shared::{
    avoided_nodes::AvoidedNodes,
    components,
    last_known::SERVER_GRACE,
    port_grant::{self, SYSTEM_NAMESPACE},
    views::{endpoint_slice::EndpointSlice, service::Service},
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use utils::Backoff;

use crate::{
    dns::{self, SharedIndex},
    error::Result,
    host::sysctl,
    names::Names,
    nft::{
        self,
        batch::{Batch, Table},
    },
    podnet::{Network, allowed_sources::AllowedSource, cni::Attachments, host_ports, node_addresses},
    proxy::{
        base_chains::BaseChains,
        compile::{self, ProxyConfig},
        conntrack,
        healthcheck::HealthCheckServer,
        healthz::ProxyHealth,
        index::Index,
        local_inputs::LocalInputs,
        metrics::{Counts, SyncMetrics},
        routed_clients::{self, Ranges},
        ruleset::{CHUNK_SIZE, EndpointsByFrontend, Owner, Rules, Ruleset},
    },
    status::{NetworkComponent, NetworkHealth},
};

/// Batches a Service with its slices. Longer bursts accumulate anyway while nft runs (about 15 ms).
const DEBOUNCE: Duration = Duration::from_millis(3);

/// Exponential backoff after a failure.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The kernel reports the deletion of our tables, but host firewall changes must be polled.
const TABLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The proxy configuration of one IP family.
pub struct FamilyConfig {
    pub proxy: ProxyConfig,
    pub base: BaseChains,
}

impl FamilyConfig {
    fn without(&self, disabled: Disabled) -> FamilyConfig {
        let base = BaseChains { disabled, ..self.base.clone() };
        FamilyConfig { proxy: ProxyConfig { cluster_dns: base.served_dns(), ..self.proxy.clone() }, base }
    }
}

pub struct ProxySettings {
    pub node_name: String,
    pub names: Names,
    /// One per IP family.
    pub configs: Vec<FamilyConfig>,
    /// Holds the [`LocalInputs`] until a reboot.
    pub local_inputs: StateFile,
    pub allowed_sources: Vec<AllowedSource>,
    pub index: SharedIndex,
    pub network: watch::Receiver<Option<Network>>,
    pub avoided: watch::Receiver<AvoidedNodes>,
    pub network_health: NetworkHealth,
    /// Set with CNI plugins, which may handle host ports themselves.
    pub attachments: Option<Attachments>,
}

/// The Service proxy controller.
pub struct ServiceProxy {
    settings: ProxySettings,
    services: Arc<Cache<Service>>,
    slices: Arc<Cache<EndpointSlice>>,
    namespaces: Arc<Cache<Namespace>>,
    nodes: Arc<Cache<Node>>,
    heartbeat: Arc<Heartbeat>,
    /// Pods on this node.
    pods: Arc<Cache<Pod>>,
    /// The desired rules per IP family. Only the loop writes them. Invariant: all have the same owners.
    rulesets: RwLock<Vec<Ruleset>>,
    syncs: SyncMetrics,
    /// When the rules were last known to be current.
    last_synced: Mutex<Option<Timestamp>>,
    /// The disabled components that the kernel's rules reflect. `None` before the first sync.
    applied: watch::Sender<Option<Disabled>>,
    cni_changed: Notify,
}

/// The loop's state between syncs.
struct SyncState {
    /// The Services, and local pods with host ports, whose rules must be recompiled at the next sync.
    dirty: HashSet<Owner>,
    /// By slice, the last-change trigger time of its oldest change not yet applied. Only metrics use it.
    trigger_times: HashMap<Key, Timestamp>,
    /// Whether the kernel's tables are known to match `rulesets`.
    table_state: TableState,
    backoff: Backoff,
    /// Set after a failure. No rules are applied until then.
    retry_at: Option<Instant>,
    /// When to check the tables next; `None` if due. Other events do not postpone it.
    next_table_check: Option<Instant>,
    /// Conntrack cleanup pending since the last successful sync. It accumulates because a rejected change is not
    /// planned again. Bounded by the number of frontends.
    flows: EndpointsByFrontend,
    /// The avoided nodes, as last seen.
    avoided: AvoidedNodes,
    /// The endpoint IPs on newly avoided nodes, whose unanswered connections have yet to be deleted from conntrack.
    avoided_ips: BTreeSet<IpAddr>,
    /// This node's topology zone, as last seen.
    zone: Option<String>,
    /// The previous agent's inputs. Empty once the caches have synced.
    saved: LocalInputs,
    /// The podCIDRs that the tables were last written for.
    pod_cidrs: Option<Dual<Cidr>>,
    /// What the sets of ranges were last filled with.
    ranges: Ranges,
    disabled: Disabled,
    health: HealthCheckServer,
}

impl SyncState {
    fn initial(configs: &[FamilyConfig]) -> SyncState {
        let families = configs.iter().map(|config| config.proxy.cluster_cidr.family());
        SyncState {
            dirty: HashSet::new(),
            trigger_times: HashMap::new(),
            table_state: TableState::Unknown,
            backoff: Backoff::new(INITIAL_BACKOFF, MAX_BACKOFF),
            retry_at: None,
            next_table_check: None,
            flows: EndpointsByFrontend::new(),
            avoided: AvoidedNodes::default(),
            avoided_ips: BTreeSet::new(),
            zone: None,
            saved: LocalInputs::default(),
            pod_cidrs: None,
            ranges: Ranges::default(),
            disabled: Disabled::default(),
            // Listen on the IPv6 wildcard address if the cluster has IPv6 (`V6` sorts after `V4`), since it serves both
            // families.
            health: HealthCheckServer::new(families.max().unwrap_or(Family::V4).unspecified()),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TableState {
    Known,
    Unknown,
}

impl ServiceProxy {
    pub fn new(client: &Client, settings: ProxySettings) -> ServiceProxy {
        let heartbeat = client.watchdog().register("loop/services", watchdog::CONTROLLER_STALL_TIMEOUT);
        // The same selector as the kubelet's, so the informer is shared.
        let on_node = ListParams::fields(format!("spec.nodeName={}", settings.node_name));
        ServiceProxy {
            settings,
            services: client.cache(),
            slices: client.cache(),
            namespaces: client.cache(),
            nodes: client.cache(),
            pods: client.cache_with_selectors(on_node),
            heartbeat,
            rulesets: RwLock::default(),
            syncs: SyncMetrics::default(),
            last_synced: Mutex::default(),
            applied: watch::Sender::new(None),
            cni_changed: Notify::new(),
        }
    }

    /// Runs until dropped. Existing rules stay until the caches have synced, and are then replaced atomically.
    pub async fn run(self: Arc<ServiceProxy>) {
        client::supervise(&self.heartbeat, || self.run_loop()).await;
    }

    async fn synced(&self) {
        let services_synced = async { tokio::join!(self.services.synced(), self.slices.synced()) };
        tokio::join!(services_synced, self.namespaces.synced(), self.nodes.synced(), self.pods.synced());
    }

    /// Clears the rulesets, and marks everything in the caches as changed.
    fn reset(&self) -> SyncState {
        let mut state = SyncState::initial(&self.settings.configs);
        state.avoided = self.settings.avoided.borrow().clone();
        let empty = self.settings.configs.iter().map(|_| Ruleset::default()).collect();
        *self.rulesets.write() = empty;
        self.relist(&mut state);
        state
    }

    /// Serves DNS from the preloaded caches until they have synced. If no server responds, it also rebuilds the
    /// kernel's rules: after a reboot, and whenever the avoided nodes change.
    async fn serve_last_known(&self) {
        let mut state = self.reset();
        if timeout(SERVER_GRACE, self.synced()).await.is_ok() {
            return;
        }
        let mut can_rebuild = self.nodes.is_preloaded();
        if can_rebuild {
            self.sync(&mut state).await;
        } else if let Some(saved) = self.settings.local_inputs.load::<LocalInputs>().await {
            state.zone.clone_from(&saved.zone);
            state.dirty.extend(saved.pods.iter().map(|pod| Owner::Pod(Key::of(&**pod))));
            state.saved = saved;
            can_rebuild = true;
        }
        let mut avoided = self.settings.avoided.clone();
        loop {
            self.heartbeat.beat();
            tokio::select! {
                () = self.heartbeat.while_waiting(self.synced()) => return,
                Ok(()) = avoided.changed() => {}
                () = sleep_until_opt(state.retry_at) => state.retry_at = None,
            }
            if can_rebuild {
                self.sync(&mut state).await;
            } else {
                self.update_avoided(&mut state);
            }
        }
    }

    /// Runs the loop. Every restart relists the caches and replaces all rules.
    async fn run_loop(&self) {
        if self.services.is_preloaded() {
            self.serve_last_known().await;
        }
        self.heartbeat.while_waiting(self.synced()).await;
        // Subscribe only now, or the initial lists would be compiled twice.
        let mut changes = self.subscribe();
        let mut state = self.reset();
        let mut saved_zone = None;
        loop {
            self.heartbeat.beat();
            let has_new_inputs = state.dirty.iter().any(|owner| matches!(owner, Owner::Pod(_) | Owner::Clients));
            self.sync(&mut state).await;
            if has_new_inputs || saved_zone.as_ref() != Some(&state.zone) {
                saved_zone = Some(state.zone.clone());
                let inputs =
                    LocalInputs::new(state.zone.clone(), &self.pods.list(), &self.nodes.list(), state.ranges.clone());
                self.settings.local_inputs.save(inputs).await;
            }
            self.heartbeat.beat();
            if !self.next_event(&mut state, &mut changes).await {
                return;
            }
            let debounce = sleep(DEBOUNCE);
            tokio::pin!(debounce);
            loop {
                tokio::select! {
                    () = &mut debounce => break,
                    is_open = self.next_event(&mut state, &mut changes) => if !is_open { return },
                }
            }
        }
    }

    fn rulesets(&self) -> RwLockReadGuard<'_, Vec<Ruleset>> {
        self.rulesets.read()
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        self.syncs.write(page);
        let tables: Vec<Table<'_>> = self.settings.configs.iter().map(|config| config.base.table()).collect();
        let counts = Counts::read(&tables);
        counts.write(page, &self.rulesets());
    }

    /// Must be called after CNI plugins have added or deleted a pod, whose IP may be outside the cluster CIDR.
    pub fn note_cni_change(&self) {
        self.cni_changed.notify_one();
    }

    pub fn watch_applied(&self) -> watch::Receiver<Option<Disabled>> {
        self.applied.subscribe()
    }

    pub fn disabled(&self) -> Disabled {
        components::disabled(&self.namespaces).on_nodes()
    }

    fn configs(&self, disabled: Disabled) -> Vec<FamilyConfig> {
        self.settings.configs.iter().map(|config| config.without(disabled)).collect()
    }

    pub fn sync_metrics(&self) -> &SyncMetrics {
        &self.syncs
    }

    pub fn health(&self) -> ProxyHealth {
        ProxyHealth {
            last_synced: *self.last_synced.lock(),
            is_failing: self.settings.network_health.not_ready_message().is_some(),
            node: self.nodes.get("", &self.settings.node_name),
        }
    }

    fn pod_cidrs(&self) -> Option<Dual<Cidr>> {
        self.settings.network.borrow().map(|network| network.pod_cidrs)
    }

    /// Returns this node's zone, if any. The outer `None` means that the Node is missing and the zone is kept.
    fn zone(&self) -> Option<Option<String>> {
        let node = self.nodes.get("", &self.settings.node_name)?;
        Some(object::label(&*node, ZONE_LABEL).filter(|zone| !zone.is_empty()).map(str::to_owned))
    }

    /// Rebuilds the index from the caches and marks all past and present owners dirty.
    fn relist(&self, state: &mut SyncState) {
        state.zone = self.zone().unwrap_or_else(|| state.zone.take());
        let mut fresh = Index::new(
            self.services.list().into_iter(),
            self.slices.list().into_iter(),
            self.namespaces.list().iter().map(|namespace| &**namespace),
            self.nodes.list().iter().map(|node| &**node),
        );
        fresh.avoided = state.avoided.clone();
        fresh.requires_grants =
            self.namespaces.get("", SYSTEM_NAMESPACE).is_some_and(|it| port_grant::is_required(&it));
        fresh.is_load_balancer_disabled = components::disabled(&self.namespaces).contains(Component::LoadBalancer);
        state.dirty.insert(Owner::Clients);
        state.dirty.extend(fresh.services().cloned().map(Owner::Service));
        state.dirty.extend(self.pods.list().iter().map(|pod| Owner::Pod(Key::of(&**pod))));
        state.dirty.extend(self.rulesets().iter().flat_map(Ruleset::owners).cloned());
        *self.settings.index.write() = Some(fresh);
    }

    /// Takes over the failure detector's verdicts, and marks the Services that they affect as dirty.
    fn update_avoided(&self, state: &mut SyncState) {
        let new = self.settings.avoided.borrow().clone();
        if new == state.avoided {
            return;
        }
        let old = std::mem::replace(&mut state.avoided, new.clone());
        self.with_index(|index| index.avoided = new.clone());
        let index = self.settings.index.read();
        for (service, endpoint) in index.iter().flat_map(Index::endpoints) {
            let Some(node) = endpoint.node().filter(|node| old.contains(node) != new.contains(node)) else { continue };
            state.dirty.insert(Owner::Service(service.clone()));
            if new.contains(node) {
                state.avoided_ips.insert(endpoint.ip);
            }
        }
    }

    fn with_index<T>(&self, change: impl FnOnce(&mut Index) -> T) -> T {
        let mut index = self.settings.index.write();
        change(index.get_or_insert_default())
    }

    /// Syncs the kernel with the caches.
    #[expect(clippy::disallowed_methods, reason = "the shell reads the clock")]
    async fn sync(&self, state: &mut SyncState) {
        self.update_avoided(state);
        let disabled = self.disabled();
        if state.disabled != disabled {
            state.disabled = disabled;
            state.table_state = TableState::Unknown;
            state.next_table_check = None;
            self.relist(state);
        }
        let is_check_due = state.next_table_check.is_none();
        if is_check_due {
            self.check_tables(state).await;
            state.next_table_check = Some(Instant::now() + TABLE_CHECK_INTERVAL);
        }
        if state.retry_at.is_some() {
            return;
        }
        let pod_cidrs = self.pod_cidrs();
        if std::mem::replace(&mut state.pod_cidrs, pod_cidrs) != pod_cidrs {
            state.table_state = TableState::Unknown;
        }
        let (table_state, started) = (state.table_state, Instant::now());
        let has_changes = table_state == TableState::Unknown || !state.dirty.is_empty();
        let mut result = self.apply(state).await;
        if let (Err(error), TableState::Known) = (&result, table_state) {
            tracing::warn!(%error, "failed to update Service rules; replacing the whole table");
            self.invalidate(state);
            self.syncs.record_failure();
            result = self.apply(state).await;
        }
        if table_state == TableState::Unknown && result.is_ok() {
            sysctl::tune_conntrack();
        }
        let has_v4 = self.settings.configs.iter().any(|config| config.proxy.cluster_cidr.family() == Family::V4);
        // Not for every pod event: the lookup of a sysctl gets slower with each network namespace.
        let sets_sysctl = has_v4 && (has_changes || is_check_due);
        let result = result.and_then(|()| if sets_sysctl { sysctl::enable_route_localnet() } else { Ok(()) });
        self.settings.network_health.record(NetworkComponent::Rules, &result);
        if result.is_ok() {
            state.backoff.reset();
            self.applied.send_if_modified(|applied| applied.replace(disabled) != Some(disabled));
            *self.last_synced.lock() = Some(Timestamp::now());
            if has_changes {
                let (elapsed, now) = (started.elapsed(), Timestamp::now());
                // With clock skew, a future trigger time counts as now.
                let age = |(_, trigger_time)| Duration::try_from(now.duration_since(trigger_time)).unwrap_or_default();
                self.syncs.record_success(elapsed, state.trigger_times.drain().map(age));
            }
            return;
        }
        self.syncs.record_failure();
        // The kernel's state is unknown, so the next attempt replaces everything.
        state.table_state = TableState::Unknown;
        state.retry_at = Some(Instant::now() + state.backoff.next_delay());
    }

    #[tracing::instrument(name = "sync", level = "debug", skip_all, fields(services = state.dirty.len()))]
    async fn apply(&self, state: &mut SyncState) -> Result<()> {
        let ranges = state.dirty.contains(&Owner::Clients).then(|| self.ranges(state));
        let changes = self.plan(state);
        if let Some(ranges) = ranges.filter(|ranges| *ranges != state.ranges) {
            state.ranges = ranges;
            if state.table_state == TableState::Known {
                let script: String =
                    self.settings.configs.iter().map(|it| state.ranges.fill(it.base.table())).collect();
                nft::apply_text(&script).await?;
            }
        }
        match state.table_state {
            TableState::Unknown => {
                self.replace(state).await?;
                if let Some(config) = self.settings.configs.first()
                    && !state.disabled.contains(Component::Dns)
                {
                    state.flows.extend(dns::redirect::flows(config.base.cluster_dns, config.base.dns_redirect));
                }
            }
            TableState::Known if changes.is_empty() => {}
            TableState::Known => nft::apply(&changes).await?,
        }
        state.table_state = TableState::Known;
        state.health.set(self.rulesets().iter().flat_map(Ruleset::health));
        let avoided_ips = std::mem::take(&mut state.avoided_ips);
        if !avoided_ips.is_empty() && !state.disabled.contains(Component::KubeProxy) {
            conntrack::delete_unanswered_in_background(avoided_ips).await;
        }
        if !state.flows.is_empty() {
            conntrack::delete_stale_in_background(std::mem::take(&mut state.flows)).await;
        }
        Ok(())
    }

    /// Recompiles the dirty owners. Returns the incremental batches, or none if a full replacement is due.
    fn plan(&self, state: &mut SyncState) -> Vec<(Table<'_>, Batch)> {
        let dirty: Vec<Owner> = BTreeSet::from_iter(std::mem::take(&mut state.dirty)).into_iter().collect();
        let is_incremental = state.table_state == TableState::Known;
        let mut changes = Vec::new();
        let mut rulesets = self.rulesets.write();
        for (config, ruleset) in self.settings.configs.iter().zip(&mut *rulesets) {
            let index = self.settings.index.read();
            let mut effective = config.without(state.disabled);
            effective.proxy.avoided = state.avoided.clone();
            for owners in dirty.chunks(if is_incremental { usize::MAX } else { CHUNK_SIZE }) {
                let compiled =
                    owners.iter().map(|owner| (owner.clone(), self.rules(&effective, state, index.as_ref(), owner)));
                let change = ruleset.apply(compiled);
                state.flows.extend(change.flows);
                changes.extend(is_incremental.then(|| (config.base.table(), change.batch)));
            }
        }
        changes.retain(|(_, batch)| !batch.is_empty());
        changes
    }

    fn ranges(&self, state: &SyncState) -> Ranges {
        let cluster_cidrs = || self.settings.configs.iter().map(|config| config.proxy.cluster_cidr);
        let (nodes, node_name) = (self.nodes.list(), &self.settings.node_name);
        match &self.settings.attachments {
            _ if nodes.is_empty() => state.saved.ranges.clone().unwrap_or_else(|| Ranges::of_any_pod(cluster_cidrs())),
            None => Ranges::of_nodes(&nodes, node_name),
            Some(attachments) => {
                let outside =
                    |cidr: Cidr| attachments.pod_ips(cidr.family()).into_iter().filter(move |ip| !cidr.contains(*ip));
                Ranges::of_plugins(self.nodes.get("", node_name).as_deref(), cluster_cidrs().flat_map(outside))
            }
        }
    }

    fn rules(&self, config: &FamilyConfig, state: &SyncState, index: Option<&Index>, owner: &Owner) -> Option<Rules> {
        match owner {
            Owner::Service(key) if config.base.disabled.contains(Component::KubeProxy) => {
                let index = index?;
                let mut rules = compile::service_of_other_proxy(&config.proxy, index.service(key)?, &index.slices(key));
                if !routed_clients::may_have_untracked_nat(&config.base) {
                    rules.published_endpoints.clear();
                }
                Some(rules)
            }
            Owner::Service(key) => {
                let index = index?;
                Some(compile::service(&config.proxy, state.zone.as_deref(), &*index.served(key)?, &index.slices(key)))
            }
            Owner::Pod(key) => {
                let pod = self.pods.by_key(key).or_else(|| state.saved.pod(key))?;
                let handled_by_cni = || {
                    self.settings
                        .attachments
                        .as_ref()
                        .is_some_and(|attachments| attachments.handles_host_ports(object::uid(&*pod)))
                };
                let rules = host_ports::pod_rules(&config.proxy, &pod)?;
                let published_endpoints = routed_clients::published_by(&config.base, &rules);
                Some(Rules { published_endpoints, ..if handled_by_cni() { Rules::default() } else { rules } })
            }
            Owner::Clients => {
                let (cluster_cidr, nodes) = (config.proxy.cluster_cidr, self.nodes.list());
                let node_ips = nodes.iter().flat_map(|node| node_addresses::all(node));
                let pod_ips = self.settings.attachments.iter().flat_map(|it| it.pod_ips(cluster_cidr.family()));
                let ips = node_ips.chain(state.saved.node_addresses.iter().copied()).chain(pod_ips);
                Some(routed_clients::known_clients(cluster_cidr, ips))
            }
        }
    }
}

async fn sleep_until_opt(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use client::{Transport, transport::ResponseFuture};

    use super::*;

    /// An API server that never responds.
    struct UnresponsiveServer;

    impl Transport for UnresponsiveServer {
        fn send(&self, _: http::Request<bytes::Bytes>) -> ResponseFuture {
            Box::pin(std::future::pending())
        }
    }

    fn names() -> Names {
        Names::new("0000000a")
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test measures real time")]
    async fn other_events_do_not_postpone_table_check() {
        let cidr = |text: &str| text.parse().unwrap();
        let (cluster_cidr, cluster_dns) = (cidr("10.244.0.0/16"), "10.96.0.10".parse().unwrap());
        let settings = ProxySettings {
            allowed_sources: Vec::new(),
            node_name: "a".to_owned(),
            names: names(),
            configs: vec![FamilyConfig {
                proxy: ProxyConfig {
                    node_name: "a".to_owned(),
                    cluster_cidr,
                    service_cidr: cidr("10.96.0.0/16"),
                    cluster_dns: Some(cluster_dns),
                    avoided: AvoidedNodes::default(),
                    is_node_ip_excluded: false,
                },
                base: BaseChains {
                    names: names(),
                    cluster_cidr,
                    service_cidr: cidr("10.96.0.0/16"),
                    cluster_dns,
                    dns_redirect: dns::RedirectMode::Stateless,
                    network_mode: crate::podnet::cni::NetworkMode::Bridge,
                    disabled: Default::default(),
                    node_port_addresses: Default::default(),
                    routed_clients: Vec::new(),
                    local_only: None,
                },
            }],
            local_inputs: StateFile::new(PathBuf::new()),
            index: SharedIndex::default(),
            network: watch::channel(None).1,
            avoided: watch::channel(AvoidedNodes::default()).1,
            network_health: NetworkHealth::default(),
            attachments: None,
        };
        let initial = SyncState::initial(&settings.configs);
        let services = ServiceProxy::new(&Client::new(UnresponsiveServer), settings);
        let mut changes = services.subscribe();
        // The check is due, although other events kept restarting the wait.
        let mut state = SyncState { next_table_check: Some(Instant::now()), ..initial };
        let waited = timeout(TABLE_CHECK_INTERVAL / 3, services.next_event(&mut state, &mut changes)).await;
        assert_eq!((waited, state.next_table_check), (Ok(true), None));
    }
}
