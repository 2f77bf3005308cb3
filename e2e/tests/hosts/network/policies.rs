//! Checks real connections under random NetworkPolicies against the reference model.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    cluster::IpFamilies,
    policies::{PODS, PORTS, PolicyConnection, PolicyScenario, allows, seeds},
    wait::{seconds, wait},
};
use serde_json::{Value, json};

use super::netns::{Netns, Outcome, pod};

/// The probe timeout, which grows by this much with each attempt. Blocked probes always wait all of it.
const TIMEOUT_STEP: Duration = Duration::from_millis(150);

#[test]
fn connections_match_the_network_policy_model() -> Result<()> {
    let workers = ["a --routed-clients=10.77.0.0/24,fd77::/64", "b --routed-clients=10.77.0.0/24,fd77::/64"];
    let cluster = Cluster::start_with("policies", &workers, IpFamilies::Both)?;
    let endpoints = create_endpoints(&cluster)?;
    let ips: Vec<_> = endpoints.iter().map(|endpoint| endpoint.ips).collect();
    let (mut allowed, mut forbidden) = (0, 0);
    for seed in seeds() {
        let scenario = PolicyScenario::new(seed, &ips);
        apply_round(&cluster, &scenario)?;
        let connections: Vec<(PolicyConnection, bool)> =
            scenario.connections().into_iter().map(|connection| (connection, allows(&scenario, &connection))).collect();
        let mut timeout = Duration::ZERO;
        // Require two passes in a row, to rule out a transient state.
        wait("truth table", seconds(30), || {
            timeout += TIMEOUT_STEP;
            (0..2).try_for_each(|_| check_connections(&endpoints, &scenario, &connections, timeout)).map(Some)
        })
        .with_context(|| scenario.reproduction())?;
        allowed += connections.iter().filter(|(_, is_allowed)| *is_allowed).count();
        forbidden += connections.iter().filter(|(_, is_allowed)| !*is_allowed).count();
    }
    println!("{} rounds: {allowed} connections were allowed, {forbidden} forbidden, and none differs", seeds().count());
    Ok(())
}

/// Creates the pods, followed by the external host.
fn create_endpoints(cluster: &Cluster) -> Result<Vec<Netns>> {
    for namespace in ["x", "y", "z"] {
        cluster.kubectl(&["create", "namespace", namespace])?;
        cluster
            .wait("a service account", seconds(20), || cluster.get(&format!("-n {namespace} sa default")).map(Some))?;
    }
    let pods = PODS.map(|(namespace, name, web_port, dns_port)| {
        let port = |name, protocol, port| json!({"name": name, "protocol": protocol, "containerPort": port});
        let ports = [web_port.map(|it| port("web", "TCP", it)), dns_port.map(|it| port("dns", "UDP", it))];
        let mut pod = pod(namespace, name, name);
        pod["spec"]["containers"][0]["ports"] = ports.into_iter().flatten().collect();
        pod["metadata"]["labels"].take();
        pod
    });
    // Each pod runs on the node of the same name. The external host needs a route to it through that node.
    let mut endpoints = Netns::pods(cluster, &pods)?;
    for (endpoint, worker) in endpoints
        .iter()
        .flat_map(|endpoint| Some(endpoint).zip(cluster.workers.iter().find(|it| it.name == endpoint.name)))
    {
        let ([v4, v6], host) = (endpoint.ips, &worker.host);
        cluster.client_host.sh(&format!(
            "ip route add {v4} via {}; ip route add {v6} via {}",
            host.address,
            host.address_v6()
        ))?;
    }
    endpoints.push(Netns::host("outside", &cluster.client_host)?);
    endpoints.iter().try_for_each(|endpoint| PORTS.into_iter().try_for_each(|port| endpoint.serve(port)))?;
    Ok(endpoints)
}

/// Applies a round's labels and policies, replacing those of the previous round.
fn apply_round(cluster: &Cluster, scenario: &PolicyScenario) -> Result<()> {
    let labelled = |kind: &str, metadata: Value| json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
    let namespaces = scenario.namespaces.iter().map(|(name, labels)| json!({"name": name, "labels": labels}));
    let pods = scenario.peers.iter().filter(|peer| peer.namespace.is_some());
    let pods = pods.map(|it| labelled("Pod", json!({"namespace": it.namespace, "name": it.name, "labels": it.labels})));
    let round = scenario.seed.to_string();
    let policies = scenario.policies.iter().cloned().map(|mut policy| {
        policy["metadata"]["uid"].take();
        policy["metadata"]["labels"] = json!({"round": round});
        policy
    });
    let manifests = namespaces.map(|it| labelled("Namespace", it)).chain(pods).chain(policies).map(|it| it.to_string());
    cluster.kubectl_with_input(&["apply", "--server-side", "--field-manager=round"], &String::from_iter(manifests))?;
    cluster.kubectl(&["delete", "networkpolicies", "-A", "--wait=false", "-l", &format!("round!={round}")]).map(drop)
}

/// Runs all probes concurrently, because blocked ones wait for the timeout.
fn check_connections(
    endpoints: &[Netns],
    scenario: &PolicyScenario,
    connections: &[(PolicyConnection, bool)],
    timeout: Duration,
) -> Result<()> {
    let start_probe = |(connection, _): &(PolicyConnection, bool)| {
        let to = (scenario.ip(connection.to, connection.family), connection.port).into();
        endpoints[connection.from].start_probe(connection.protocol, to, timeout)
    };
    let probes: Vec<_> = connections.iter().map(start_probe).collect();
    let mismatches = connections.iter().zip(probes).filter_map(|((connection, is_allowed), probe)| {
        let outcome = endpoints[connection.from].join(probe);
        let is_expected =
            if *is_allowed { matches!(outcome, Outcome::Responded(..)) } else { outcome == Outcome::TimedOut };
        (!is_expected).then(|| format!("{}: {outcome:?}", scenario.describe(connection)))
    });
    let mismatches: Vec<String> = mismatches.collect();
    ensure!(mismatches.is_empty(), "{}", mismatches.join("\n"));
    Ok(())
}
