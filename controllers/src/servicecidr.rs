//! ServiceCIDR status and finalizer. A ServiceCIDR is ready immediately, because API servers read all of them, and is
//! kept until no Service needs it. Pure.

pub mod controller;
pub mod ip_address;

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::net::cidr::Cidr;
use client::object;
use jiff::Timestamp;
use k8s_openapi::{
    api::{core::v1::Service, networking::v1::ServiceCIDR},
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::json;

use crate::framework::plan::{ObjectRef, Plan, Step, Subresource, Write, value};

const READY: &str = "Ready";
const FINALIZER: &str = "networking.k8s.io/service-cidr-finalizer";
/// The default ServiceCIDR mirrors the server flags, so it needs no finalizer.
const DEFAULT_NAME: &str = "kubernetes";
/// How long after deletion a Service that was just allocated an address may still appear. Also the recheck interval.
const DELETION_GRACE: Duration = Duration::from_secs(5);

/// `ranges` are all ServiceCIDRs.
pub fn plan(range: &ServiceCIDR, ranges: &[Arc<ServiceCIDR>], services: &[Arc<Service>], now: Timestamp) -> Plan {
    let finalizers = range.metadata.finalizers.iter().flatten().map(String::as_str);
    let others = finalizers.clone().filter(|finalizer| *finalizer != FINALIZER);
    let is_held = finalizers.clone().any(|finalizer| finalizer == FINALIZER);
    let with = |all: Vec<&str>| {
        let patch = json!({"metadata": {"resourceVersion": range.metadata.resource_version, "finalizers": all}});
        Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(range), Subresource::Main, patch)]))
    };
    let Some(Time(deleted)) = range.metadata.deletion_timestamp else {
        if !is_held && object::name(range) != DEFAULT_NAME {
            return with(others.chain([FINALIZER]).collect());
        }
        return set_ready(range, "True", "InUse", "Kubernetes Service CIDR is ready", now);
    };
    let staying: Vec<Cidr> =
        ranges.iter().filter(|it| !object::is_deleting(&***it)).flat_map(|it| networks(it)).collect();
    let is_in = |all: &[Cidr], ip: IpAddr| all.iter().any(|network| network.contains(ip));
    let mut ips = services.iter().flat_map(|service| ip_address::names(service)).filter_map(|ip| ip.parse().ok());
    let own = networks(range);
    if is_held && now >= deleted + DELETION_GRACE && !ips.any(|ip| is_in(&own, ip) && !is_in(&staying, ip)) {
        return with(others.collect());
    }
    let message = "No new addresses are allocated from this ServiceCIDR. It is deleted once no Service depends on it";
    set_ready(range, "False", "Terminating", message, now).requeue_after(is_held.then_some(DELETION_GRACE))
}

fn networks(range: &ServiceCIDR) -> Vec<Cidr> {
    range.spec.iter().flat_map(|spec| spec.cidrs.iter().flatten()).filter_map(|network| network.parse().ok()).collect()
}

/// Sets the `Ready` condition.
fn set_ready(range: &ServiceCIDR, status: &str, reason: &str, message: &str, now: Timestamp) -> Plan {
    let old = range.status.clone().unwrap_or_default();
    let mut new = old.clone();
    let all = new.conditions.get_or_insert_default();
    if !all.iter().any(|condition| condition.type_ == READY && condition.status == status) {
        all.retain(|condition| condition.type_ != READY);
        all.push(Condition {
            type_: READY.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: None,
            last_transition_time: Time(now),
        });
    }
    Plan::nothing().then(Step::parallel(Write::status(range, &value(&old), &value(&new)).into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::testing::{TestCluster, at, time};

    fn range(name: &str, network: &str) -> ServiceCIDR {
        from_value(json!({"metadata": {"name": name}, "spec": {"cidrs": [network]}})).expect("a range")
    }

    /// Reconciles the ServiceCIDR `z` and returns its condition, if it still exists.
    fn settled(stage: &mut TestCluster, now: i64) -> Option<String> {
        let last = |stage: &TestCluster| stage.all::<ServiceCIDR>().pop().filter(|range| object::name(&**range) == "z");
        let plan = |stage: &TestCluster| last(stage).map(|range| plan(&range, &stage.all(), &stage.all(), at(now)));
        stage.settle(|stage| plan(stage).unwrap_or_else(Plan::nothing));
        let ready = last(stage)?.status.clone()?.conditions?.pop()?;
        Some(format!("{} {} since {}", ready.status, ready.reason, ready.last_transition_time.0.as_second()))
    }

    #[test]
    fn becomes_ready_immediately() {
        let mut stage = TestCluster::with(&range("z", "10.97.0.0/28"));
        for later in [0, 60] {
            assert_eq!(settled(&mut stage, later).as_deref(), Some("True InUse since 0"));
        }
    }

    #[test]
    fn finalizer_waits_for_uncovered_addresses() {
        for (ip, other, stays) in [
            ("10.97.0.7", "10.96.0.0/16", true),
            ("10.97.0.7", "10.97.0.0/16", false),
            ("10.98.0.7", "10.96.0.0/16", false),
        ] {
            let service = json!({"metadata": {"name": "web"}, "spec": {"clusterIP": ip, "clusterIPs": [ip]}});
            let mut stage = TestCluster::with(&range("z", "10.97.0.0/28"));
            stage.add(&range("other", other));
            stage.add(&from_value::<Service>(service).expect("a service"));
            settled(&mut stage, 0);
            stage.change::<ServiceCIDR>("z", &json!({"metadata": {"deletionTimestamp": time(10)}}));
            assert_eq!(settled(&mut stage, 11).as_deref(), Some("False Terminating since 11"));
            assert_eq!(settled(&mut stage, 15).is_some(), stays, "{ip} beside {other}");
        }
    }
}
