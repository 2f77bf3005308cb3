//! ServiceCIDR status and finalizer. A ServiceCIDR is ready immediately, because API servers read all of them, and is
//! kept until no Service needs it. Pure.

pub mod controller;
pub mod ip_address;

use std::{net::IpAddr, sync::Arc, time::Duration};

use api::{conditions, net::cidr::Cidr};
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
/// How long a deleted ServiceCIDR is kept at least, because a Service that was just allocated one of its addresses may
/// not be in the cache yet. Also the interval between checks for remaining Services.
const DELETION_GRACE: Duration = Duration::from_secs(5);

/// `service_cidrs` are all ServiceCIDRs, including this one.
pub fn plan(
    service_cidr: &ServiceCIDR,
    service_cidrs: &[Arc<ServiceCIDR>],
    services: &[Arc<Service>],
    now: Timestamp,
) -> Plan {
    let finalizers = service_cidr.metadata.finalizers.iter().flatten().map(String::as_str);
    let others = finalizers.clone().filter(|finalizer| *finalizer != FINALIZER);
    let has_finalizer = finalizers.clone().any(|finalizer| finalizer == FINALIZER);
    let set_finalizers = |entries: Vec<&str>| {
        let patch =
            json!({"metadata": {"resourceVersion": service_cidr.metadata.resource_version, "finalizers": entries}});
        Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(service_cidr), Subresource::Main, patch)]))
    };
    let Some(Time(deleted)) = service_cidr.metadata.deletion_timestamp else {
        if !has_finalizer && object::name(service_cidr) != DEFAULT_NAME {
            return set_finalizers(others.chain([FINALIZER]).collect());
        }
        return set_ready(service_cidr, "True", "InUse", "Kubernetes Service CIDR is ready", now);
    };
    let remaining_cidrs: Vec<Cidr> = service_cidrs
        .iter()
        .filter(|candidate| !object::is_deleting(&***candidate))
        .flat_map(|candidate| networks(candidate))
        .collect();
    let contains = |entries: &[Cidr], ip: IpAddr| entries.iter().any(|network| network.contains(ip));
    let mut ips = services.iter().flat_map(|service| ip_address::names(service)).filter_map(|ip| ip.parse().ok());
    let own_cidrs = networks(service_cidr);
    if has_finalizer
        && now >= deleted + DELETION_GRACE
        && !ips.any(|ip| contains(&own_cidrs, ip) && !contains(&remaining_cidrs, ip))
    {
        return set_finalizers(others.collect());
    }
    let message = "No new addresses are allocated from this ServiceCIDR. It is deleted once no Service depends on it";
    set_ready(service_cidr, "False", "Terminating", message, now).requeue_after(has_finalizer.then_some(DELETION_GRACE))
}

fn networks(service_cidr: &ServiceCIDR) -> Vec<Cidr> {
    service_cidr
        .spec
        .iter()
        .flat_map(|spec| spec.cidrs.iter().flatten())
        .filter_map(|network| network.parse().ok())
        .collect()
}

/// Sets the `Ready` condition.
fn set_ready(service_cidr: &ServiceCIDR, status: &str, reason: &str, message: &str, now: Timestamp) -> Plan {
    let old = service_cidr.status.clone().unwrap_or_default();
    let mut new = old.clone();
    let conditions = new.conditions.get_or_insert_default();
    if !conditions.iter().any(|condition| condition.type_ == READY && condition.status == status) {
        let condition = Condition {
            type_: READY.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: None,
            last_transition_time: Time(now),
        };
        conditions::set_last(conditions, condition);
    }
    Plan::nothing().then(Step::parallel(Write::status(service_cidr, &value(&old), &value(&new)).into_iter().collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::testing::{TestCluster, at, time};

    fn range(name: &str, network: &str) -> ServiceCIDR {
        from_value(json!({"metadata": {"name": name}, "spec": {"cidrs": [network]}})).expect("a range")
    }

    /// Reconciles the ServiceCIDR `z`, so named to sort last, and returns its condition if it still exists.
    fn settled(cluster: &mut TestCluster, now: i64) -> Option<String> {
        let last =
            |cluster: &TestCluster| cluster.all::<ServiceCIDR>().pop().filter(|range| object::name(&**range) == "z");
        let plan =
            |cluster: &TestCluster| last(cluster).map(|range| plan(&range, &cluster.all(), &cluster.all(), at(now)));
        cluster.settle(|cluster| plan(cluster).unwrap_or_else(Plan::nothing));
        let ready = last(cluster)?.status.clone()?.conditions?.pop()?;
        Some(format!("{} {} since {}", ready.status, ready.reason, ready.last_transition_time.0.as_second()))
    }

    #[test]
    fn becomes_ready_immediately() {
        let mut cluster = TestCluster::with(&range("z", "10.97.0.0/28"));
        for seconds in [0, 60] {
            assert_eq!(settled(&mut cluster, seconds).as_deref(), Some("True InUse since 0"));
        }
    }

    #[test]
    fn finalizer_waits_for_uncovered_addresses() {
        for (ip, other, is_retained) in [
            ("10.97.0.7", "10.96.0.0/16", true),
            ("10.97.0.7", "10.97.0.0/16", false),
            ("10.98.0.7", "10.96.0.0/16", false),
        ] {
            let service = json!({"metadata": {"name": "web"}, "spec": {"clusterIP": ip, "clusterIPs": [ip]}});
            let mut cluster = TestCluster::with(&range("z", "10.97.0.0/28"));
            cluster.add(&range("other", other));
            cluster.add(&from_value::<Service>(service).expect("a service"));
            settled(&mut cluster, 0);
            cluster.change::<ServiceCIDR>("z", &json!({"metadata": {"deletionTimestamp": time(10)}}));
            assert_eq!(settled(&mut cluster, 11).as_deref(), Some("False Terminating since 11"));
            assert_eq!(settled(&mut cluster, 15).is_some(), is_retained, "{ip} with the other ServiceCIDR {other}");
        }
    }
}
