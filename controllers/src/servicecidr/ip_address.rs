//! Mirrors each cluster IP as an IPAddress that references its Service. Allocation happens in the transaction that
//! writes the Service, so these objects are informational, and are re-created if deleted or wrong. Pure.

use std::net::IpAddr;

use client::{DeleteOptions, object};
use k8s_openapi::{
    api::{
        core::v1::Service,
        networking::v1::{IPAddress, IPAddressSpec, ParentReference},
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};

use crate::framework::plan::{ObjectRef, Plan, Step, Write};

const MANAGED_BY: (&str, &str) = ("ipaddress.kubernetes.io/managed-by", "ipallocator.k8s.io");
const IP_FAMILY_LABEL: &str = "ipaddress.kubernetes.io/ip-family";

/// The names of a service's IPAddresses.
pub fn names(service: &Service) -> Vec<String> {
    let cluster_ips = service.spec.iter().flat_map(|spec| spec.cluster_ips.iter().flatten());
    cluster_ips.filter_map(|ip| Some(ip.parse::<IpAddr>().ok()?.to_string())).collect()
}

/// `holder` is the Service with the address `name`, and `existing` the IPAddress of that name.
pub fn plan(name: &str, holder: Option<&Service>, existing: Option<&IPAddress>) -> Plan {
    let desired = holder.map(|service| address(name, service));
    let write = match (existing, desired) {
        (None, desired) => desired.map(|desired| Write::create(&desired)),
        (Some(existing), _) if object::label(existing, MANAGED_BY.0) != Some(MANAGED_BY.1) => None,
        (Some(existing), Some(desired)) if existing.spec == desired.spec => None,
        (Some(existing), _) if existing.metadata.deletion_timestamp.is_some() => None,
        // Unused, or it references the wrong Service. `parentRef` is immutable, so delete the IPAddress in both cases;
        // the next reconcile re-creates it if it is needed.
        (Some(existing), _) => Some(Write::delete(ObjectRef::of(existing), DeleteOptions::uid(object::uid(existing)))),
    };
    Plan::nothing().then(Step::parallel(write.into_iter().collect()))
}

fn address(name: &str, service: &Service) -> IPAddress {
    let family = if name.contains(':') { "IPv6" } else { "IPv4" };
    let labels = [MANAGED_BY, (IP_FAMILY_LABEL, family)].map(|(key, value)| (key.to_owned(), value.to_owned()));
    let parent_ref = ParentReference {
        group: None,
        resource: "services".to_owned(),
        namespace: service.metadata.namespace.clone(),
        name: object::name(service).to_owned(),
    };
    IPAddress {
        metadata: ObjectMeta { name: Some(name.to_owned()), labels: Some(labels.into()), ..ObjectMeta::default() },
        spec: IPAddressSpec { parent_ref },
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ip_address_follows_its_service() {
        let service = |name: &str| {
            let service =
                json!({"metadata": {"namespace": "n", "name": name}, "spec": {"clusterIPs": ["FD00::1", "None"]}});
            serde_json::from_value::<Service>(service).expect("a service")
        };
        let (a, b, name) = (service("a"), service("b"), "fd00::1");
        assert_eq!(names(&a), [name]);
        let address_a = address(name, &a);
        let foreign = IPAddress { metadata: ObjectMeta::default(), ..address_a.clone() };
        let delete = || vec![Write::delete(ObjectRef::of(&address_a), DeleteOptions::uid(""))];
        for (holder, existing, expected) in [
            (Some(&a), None, vec![Write::create(&address_a)]),
            (Some(&a), Some(&address_a), vec![]),
            (Some(&b), Some(&address_a), delete()),
            (None, Some(&address_a), delete()),
            (None, Some(&foreign), vec![]),
            (None, None, vec![]),
        ] {
            assert_eq!(plan(name, holder, existing), Plan::nothing().then(Step::parallel(expected)));
        }
    }
}
