//! The device taint eviction controller, keyed by pod, and the DeviceTaintRule status controller.

use std::sync::Arc;

use client::{Change, Key, NotSynced, object};
use jiff::Timestamp;
use k8s_openapi::api::resource::v1::{DeviceTaint, DeviceTaintRule, ResourceClaim, ResourceSlice};
use shared::{
    resource_claim::{allocated_devices, consumers, eviction_time, is_allocated, rule_selects},
    views::pod::Pod,
};

use crate::{
    devicetaint::{AppliedTaint, RuleInput, plan, plan_rule, published_taints},
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        mappers::all_keys,
        plan::Plan,
        runner::{self, Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
    node::NO_EXECUTE,
    resourceclaim::claims,
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let evictions = Arc::new(DeviceTaintEvictionController { caches: caches.clone(), started: runner::now() });
    let (for_rules, for_devices) = (Arc::clone(&evictions), Arc::clone(&evictions));
    let triggers = Triggers::new()
        .on(&caches.resource_claims, "its claim changed", |change| {
            let claims = change.old.iter().chain(&change.new);
            claims
                .flat_map(|claim| consumers(claim))
                .map(|consumer| Key::new(&change.key.namespace, &consumer.name))
                .collect()
        })
        .on(&caches.pods, "the pod was scheduled", scheduled_with_devices)
        .try_on(&caches.device_taint_rules, "a rule changed", move |change| {
            let never_evicts = change.new.as_ref().is_none_or(|rule| rule.spec.taint.effect != NO_EXECUTE);
            Ok(if never_evicts { Vec::new() } else { for_rules.keys()? })
        })
        .try_on(&caches.resource_slices, "a driver taints devices", move |change| {
            let taints = change.new.as_ref().map(no_execute_taints).unwrap_or_default();
            let changed =
                !taints.is_empty() && change.old.as_ref().map(no_execute_taints).unwrap_or_default() != taints;
            Ok(if changed { for_devices.keys()? } else { Vec::new() })
        });
    builder.run(evictions, triggers);
    let rules = Arc::new(TaintRuleController(caches.clone()));
    let for_pods = Arc::clone(&rules);
    let triggers = Triggers::new()
        .on(&caches.device_taint_rules, "the rule changed", |change| vec![change.key.clone()])
        .try_on(&caches.pods, "a pod with devices terminated", move |change: &Change<Pod>| {
            let is_inactive = change.new.as_ref().is_none_or(|pod| !crate::framework::pod_util::is_active(pod));
            let had_devices = change.old.as_ref().is_some_and(|pod| claims(pod).next().is_some());
            Ok(if is_inactive && had_devices { for_pods.keys()? } else { Vec::new() })
        });
    builder.run(rules, triggers);
}

fn scheduled_with_devices(change: &Change<Pod>) -> Vec<Key> {
    let is_scheduled =
        |pod: &Option<Arc<Pod>>| pod.as_ref().is_some_and(|pod| !crate::framework::pod_util::node(pod).is_empty());
    let has_devices = change.new.as_ref().is_some_and(|pod| claims(pod).next().is_some());
    if has_devices && is_scheduled(&change.new) && !is_scheduled(&change.old) {
        vec![change.key.clone()]
    } else {
        Vec::new()
    }
}

/// Returns a slice's `NoExecute` taints with their device names.
fn no_execute_taints(slice: &Arc<ResourceSlice>) -> Vec<(String, DeviceTaint)> {
    let devices = slice.spec.devices.iter().flatten();
    let entries = devices
        .flat_map(|device| device.taints.iter().flatten().map(move |taint| (device.name.clone(), taint.clone())));
    entries.filter(|(_, taint)| taint.effect == NO_EXECUTE).collect()
}

struct DeviceTaintEvictionController {
    caches: Caches,
    started: Timestamp,
}

impl Controller for DeviceTaintEvictionController {
    const NAME: &'static str = "device-taint-eviction-controller";
    const WORKERS: usize = 4;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        let resource_claims = self.caches.resource_claims.read()?.list();
        let keys = |claim: &Arc<ResourceClaim>| -> Vec<Key> {
            consumers(claim).iter().map(|consumer| Key::new(object::namespace(&**claim), &consumer.name)).collect()
        };
        Ok(resource_claims.iter().filter(|claim| is_allocated(claim)).flat_map(keys).collect())
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(pod) = self.caches.pods.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let (node, rules) = (crate::framework::pod_util::node(&pod), self.caches.device_taint_rules.read()?.list());
        let mut taints = Vec::new();
        for name in claims(&pod) {
            let Some(claim) = self.caches.resource_claims.read()?.get(&item.key.namespace, name) else { continue };
            for device in allocated_devices(&claim) {
                let slices = self.caches.pool_slices(&device.driver, &device.pool)?;
                let selects_device =
                    |rule: &&Arc<DeviceTaintRule>| rule_selects(rule, [&device.driver, &device.pool, &device.device]);
                let rule_taints = rules.iter().filter(selects_device).map(|rule| rule.spec.taint.clone());
                let entries = published_taints(&slices, node, &device.device).into_iter().chain(rule_taints);
                let tolerations = device.tolerations.clone().unwrap_or_default();
                taints.extend(entries.map(|taint| AppliedTaint { taint, tolerations: tolerations.clone() }));
            }
        }
        Ok(plan(&pod, &taints, self.started, now))
    }
}

struct TaintRuleController(Caches);

impl Controller for TaintRuleController {
    const NAME: &'static str = "device-taint-rules";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        all_keys(&self.0.device_taint_rules)
    }

    async fn plan(&self, item: &WorkItem, now: Timestamp) -> Result<Plan, ReconcileError> {
        let Some(rule) = self.0.device_taint_rules.read()?.by_key(&item.key) else { return Ok(Plan::nothing()) };
        let rule = &*rule;
        // For other effects, the status reports how many pods `NoExecute` would evict.
        let taint = DeviceTaint { effect: NO_EXECUTE.to_owned(), ..rule.spec.taint.clone() };
        let (mut pods, mut allocated) = (Vec::new(), 0);
        for claim in self.0.resource_claims.read()?.list() {
            let selected = allocated_devices(&claim)
                .filter(|result| rule_selects(rule, [&result.driver, &result.pool, &result.device]));
            let mut evicts = false;
            for device in selected {
                allocated += 1;
                evicts |= eviction_time(&taint, device.tolerations.as_deref().unwrap_or_default(), now).is_some();
            }
            if evicts {
                for consumer in consumers(&claim) {
                    pods.extend(self.0.pods.read()?.get(object::namespace(&*claim), &consumer.name));
                }
            }
        }
        pods.sort_by_cached_key(|pod| object::uid(&**pod).to_owned());
        pods.dedup_by(|left, right| object::uid(&**left) == object::uid(&**right));
        let slices = self.0.resource_slices.read()?.list();
        let published = slices.iter().flat_map(|slice| {
            let (driver, pool) = (&slice.spec.driver, &slice.spec.pool.name);
            slice.spec.devices.iter().flatten().filter(move |it| rule_selects(rule, [driver, pool, &it.name]))
        });
        Ok(plan_rule(&RuleInput { rule, pods: &pods, published: published.count(), allocated, now }))
    }
}
