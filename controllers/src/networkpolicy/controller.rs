//! The controller that publishes the pods that each NetworkPolicy names as peers.

use std::{collections::BTreeSet, sync::Arc};

use api::{components::Component, net::ip_family::Family};
use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::{core::v1::Namespace, discovery::v1::EndpointSlice, networking::v1::NetworkPolicy};
use shared::{components, network_policy, views::pod::Pod};

use crate::{
    Config,
    endpoints::{self, slices},
    framework::{
        builder::ControllerBuilder,
        caches::{Caches, matching, owned_by},
        mappers::all_keys,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    networkpolicy,
};

pub fn start(builder: &mut ControllerBuilder<'_>, config: &Config) {
    let caches = builder.caches().clone();
    let (for_pods, for_namespaces) = (caches.clone(), caches.clone());
    let policies = caches.network_policies.clone();
    let triggers = Triggers::new()
        .on(&caches.network_policies, "the policy changed", |change| vec![change.key.clone()])
        .on(&caches.slices, "a slice changed", |change| {
            let slices = change.old.iter().chain(&change.new);
            slices.filter_map(|slice| policy_of(slice)).collect::<BTreeSet<Key>>().into_iter().collect()
        })
        .try_on(&caches.nodes, "a node started or stopped enforcing policies", move |change| {
            let [old, new] = [&change.old, &change.new].map(|node| node.as_deref().map(components::stopped_on));
            if old == new { Ok(Vec::new()) } else { all_keys(&policies) }
        })
        .try_on(&caches.pods, "a pod changed", move |change| policies_selecting(&for_pods, change))
        .try_on(&caches.namespaces, "a namespace changed", move |change| {
            let labels =
                |namespace: &Option<Arc<Namespace>>| namespace.as_ref().and_then(|item| item.metadata.labels.clone());
            Ok(if labels(&change.old) == labels(&change.new) {
                Vec::new()
            } else {
                all_keys(&for_namespaces.network_policies)?
            })
        });
    let families = config.cluster_cidr.families().collect();
    builder.run(Arc::new(NetworkPolicyController { caches, families }), triggers);
}

/// Whether any node needs the peers. An agent of an earlier release does so even while enforcement is disabled.
fn is_enforced(caches: &Caches) -> Result<bool, NotSynced> {
    if !components::disabled(caches.namespaces.read()?).contains(Component::NetworkPolicy) {
        return Ok(true);
    }
    Ok(caches.nodes.read()?.list().iter().any(|node| !components::stopped_on(node).contains(Component::NetworkPolicy)))
}

/// Returns the NetworkPolicy that owns a peer slice.
fn policy_of(slice: &EndpointSlice) -> Option<Key> {
    let is_managed = object::label(slice, slices::MANAGED_BY) == Some(network_policy::MANAGER);
    let owner = object::controller(slice).filter(|_| is_managed)?;
    Some(Key::new(object::namespace(slice), &owner.name))
}

/// Returns the policies that select a pod as a peer, before or after the change.
fn policies_selecting(caches: &Caches, change: &Change<Pod>) -> Result<Vec<Key>, NotSynced> {
    if let (Some(old), Some(new)) = (&change.old, &change.new)
        && !endpoints::affects_endpoints(old, new)
    {
        return Ok(Vec::new());
    }
    let namespace = caches.namespaces.read()?.get("", &change.key.namespace);
    let namespace_labels = namespace.as_ref().and_then(|namespace| namespace.metadata.labels.as_ref());
    let selects_pod = |policy: &Arc<NetworkPolicy>| {
        let selectors = network_policy::peer_selectors(policy);
        let mut pods = change.old.iter().chain(&change.new);
        pods.any(|pod| {
            selectors.iter().any(|selector| {
                selector.matches(
                    object::namespace(&**policy),
                    &change.key.namespace,
                    namespace_labels,
                    pod.metadata.labels.as_ref(),
                )
            })
        })
    };
    let policies = caches.network_policies.read()?.list();
    Ok(policies.iter().filter(|policy| selects_pod(policy)).map(|policy| Key::of(&**policy)).collect())
}

/// Publishes the addresses of NetworkPolicy peers for the nodes.
struct NetworkPolicyController {
    caches: Caches,
    /// The pod IP families, primary first.
    families: Vec<Family>,
}

impl Controller for NetworkPolicyController {
    const NAME: &'static str = "network-policy-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.caches.network_policies)
    }

    async fn plan(&self, item: &WorkItem, _: Timestamp) -> Result<Plan, ReconcileError> {
        let found = self.caches.network_policies.read()?.by_key(&item.key);
        // The slices of a deleted policy are garbage-collected.
        let Some(policy) = found.filter(|policy| !object::is_deleting(&**policy)) else { return Ok(Plan::nothing()) };
        let mut peers = Vec::new();
        let selectors = if is_enforced(&self.caches)? { network_policy::peer_selectors(&policy) } else { Vec::new() };
        for peer in selectors {
            let cache = self.caches.pods.read()?;
            let pods = match &peer.namespaces {
                None => matching(cache, &item.key.namespace, &peer.pods),
                Some(selector) => {
                    let namespaces = self.caches.namespaces.read()?.list();
                    let selected =
                        namespaces.iter().filter(|namespace| selector.matches(namespace.metadata.labels.as_ref()));
                    selected.flat_map(|namespace| matching(cache, object::name(&**namespace), &peer.pods)).collect()
                }
            };
            peers.push((peer, pods));
        }
        let slices = owned_by(self.caches.slices.read()?, &*policy);
        let families = &self.families;
        Ok(networkpolicy::plan(&networkpolicy::Input { policy: &policy, peers: &peers, slices: &slices, families }))
    }
}
