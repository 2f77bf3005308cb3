//! Components that the servers disable and enable while the node runs.

use super::*;

#[test]
fn disabled_components_leave_no_rules_ports_or_addresses() {
    let mut lan = Lan::new();
    lan.api.put(SERVICES, service("web", json!({"clusterIP": "10.96.1.1"})));
    let metadata = json!({"name": "a", "namespace": "default", "uid": "a"});
    let pod = json!({"metadata": metadata, "spec": {"containers": []}, "status": {"podIPs": [{"ip": "10.244.1.9"}]}});
    lan.api.put("/api/v1/pods", pod);
    let policy = json!({"metadata": metadata, "spec": {"podSelector": {}, "policyTypes": ["Ingress"]}});
    lan.api.put("/apis/networking.k8s.io/v1/networkpolicies", policy);
    let policy_table = lan.a.config().names.policy_table();
    let traces = [
        ("kube-proxy", "10.96.1.1"),
        ("kube-proxy", "10.96.0.0/16 meta l4proto vmap"),
        ("kube-proxy", ":10256"),
        ("network-policy", policy_table.as_str()),
        ("dns", DNS),
    ];
    for (list, restarts) in [("", false), ("kube-proxy", false), ("network-policy,dns", true), ("", false)] {
        let annotations = json!({"minik8s.io/disabled-components": list});
        lan.api.put("/api/v1/namespaces", json!({"metadata": {"name": "kube-system", "annotations": annotations}}));
        eventually(&format!("only {list:?} is disabled"), || {
            let commands = [("nft", "list ruleset"), ("ss", "-Hltun"), ("ip", "address")];
            let state = commands.map(|(program, args)| lan.a.host.netns.exec(program, args).text).concat();
            let wrong = traces.iter().find(|(component, trace)| list.contains(component) == state.contains(trace));
            wrong.map_or(Ok(()), |wrong| Err(format!("{wrong:?}: {state}")))
        });
        if restarts {
            lan.a.stop_agent();
            lan.a.start(&lan.api);
        }
    }
}
