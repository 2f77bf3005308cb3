use serde_json::Value;

use super::*;
use crate::{
    framework::plan::Action,
    loadbalancer::{
        Input, plan,
        pool::{Pool, PoolState, allocate},
    },
    testing::{at, merge},
};

/// Services in a cluster with a pool. Those with an earlier name count as older.
struct Services(Vec<Value>);

impl Services {
    /// Starts with a holder of TCP/53 at 10.0.0.5, and adds an older Service for UDP/53 with this patch.
    fn with_second(patch: &Value) -> Services {
        let service = |name: &str, annotation: &str, protocol: &str| {
            json!({"metadata": {"namespace": "n", "name": name, "annotations": {annotation: "dns"}},
                "spec": {"type": "LoadBalancer", "ipFamilies": ["IPv4"], "loadBalancerIP": "10.0.0.5",
                    "selector": {"app": "dns"}, "ports": [{"port": 53, "protocol": protocol}]}})
        };
        let mut services = Services(vec![service("z", KEY_ANNOTATIONS[0], "TCP")]);
        services.reconcile(0);
        services.0.push(service("a", KEY_ANNOTATIONS[1], "UDP"));
        merge(&mut services.0[1], patch);
        services
    }

    /// Writes a Service's status. Returns its grant and its events.
    fn reconcile(&mut self, index: usize) -> String {
        let services: Vec<Arc<Service>> = serde_json::from_value(json!(self.0)).expect("Services");
        let service = &*services[index];
        let state = PoolState {
            pool: &Pool { ranges: vec!["10.0.0.1-10.0.0.9".parse().expect("a range")] },
            services: &services,
            host_addresses: &BTreeSet::new(),
            server_addresses: &BTreeSet::new(),
            may_share_ports: object::namespace(service) == "annotated",
        };
        let allocations = allocate(service, &state);
        let mut review = Review::default();
        grant_ports(&mut review, service, &allocations, &services);
        let mut lines = Vec::from_iter(review.grant.as_ref().map(Grant::to_string));
        let foreign_ips = BTreeSet::new();
        let plan =
            plan(&Input { service, owns_addresses: true, nodes: &[], foreign_ips, review, allocations, now: at(0) });
        for write in plan.writes() {
            let Action::Merge { patch, .. } = &write.action else { panic!("a patch: {write:?}") };
            merge(&mut self.0[index], patch);
        }
        lines.extend(plan.events.iter().map(|event| format!("{event:?}")));
        lines.join("; ")
    }

    /// Checks the second Service's result, and that the first is never disturbed.
    fn assert_second(&mut self, expected: &str) {
        for _ in 0..2 {
            assert_eq!(self.reconcile(0), "TCP/53 at 10.0.0.5", "{}", self.0[1]);
            let result = self.reconcile(1);
            assert!(result.contains(expected), "{result}\n{}", self.0[1]);
        }
    }
}

fn with_key(key: Option<&str>) -> Value {
    json!({"metadata": {"annotations": {KEY_ANNOTATIONS[1]: key}}})
}

#[test]
fn services_share_address_by_metallb_rules() {
    let shared = "UDP/53 at 10.0.0.5";
    for (patch, expected) in [
        (json!({}), shared),
        (json!({"spec": {"loadBalancerIP": null}}), shared),
        (json!({"spec": {"selector": {"app": "web"}}}), shared),
        (json!({"spec": {"externalTrafficPolicy": "Local"}}), shared),
        (json!({"spec": {"externalTrafficPolicy": "Local", "selector": {"app": "web"}}}), "the same pods"),
        (json!({"spec": {"ports": [{"port": 53}]}}), "Service n/z, which has the port TCP/53"),
        (json!({"spec": {"ports": [{"port": 53}], "loadBalancerIP": null}}), "TCP/53 at 10.0.0.1"),
        (with_key(Some("web")), "the same allow-shared-ip key"),
        (with_key(None), "10.0.0.5 is in use by Service n/z"),
    ] {
        Services::with_second(&patch).assert_second(expected);
    }
}

#[test]
fn sharing_key_opens_no_address_of_another_namespace() {
    for (namespace, spec, expected) in [
        ("guest", json!({}), "a Service of another namespace; to share it, an administrator"),
        ("guest", json!({"loadBalancerIP": null}), "UDP/53 at 10.0.0.1"),
        ("annotated", json!({}), "UDP/53 at 10.0.0.5"),
        ("annotated", json!({"externalTrafficPolicy": "Local"}), "the same pods"),
    ] {
        Services::with_second(&json!({"metadata": {"namespace": namespace}, "spec": spec})).assert_second(expected);
    }
}

#[test]
fn edited_sharer_takes_nothing_from_the_others() {
    let ports = json!({"spec": {"ports": [{"port": 53, "protocol": "UDP"}, {"port": 53}, {"port": 80}]}});
    for (patch, expected) in [
        (ports.clone(), "TCP/80,UDP/53 at 10.0.0.5"),
        (ports, "do not serve the port TCP/53"),
        (with_key(Some("web")), "the same allow-shared-ip key"),
        (with_key(None), "10.0.0.5 is in use by Service n/z"),
        (json!({"spec": {"externalTrafficPolicy": "Local", "selector": {"app": "web"}}}), "the same pods"),
    ] {
        let mut services = Services::with_second(&json!({}));
        services.reconcile(1);
        merge(&mut services.0[1], &patch);
        services.assert_second(expected);
    }
}
