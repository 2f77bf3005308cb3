//! LoadBalancer Services with addresses from `--load-balancer-pool`, called from a host on the nodes' subnet.

use std::time::Instant;

use anyhow::{Result, ensure};
use e2e::{Cluster, cluster::IpFamilies, wait::seconds};

const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// One pod per node. The test kills the server, after which a dead node's endpoints are never removed, so the Service
/// has `externalTrafficPolicy: Local` to make each node use only its own pod.
const WEB: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: nginx:latest}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  {type: LoadBalancer, selector: {app: web}, ipFamilyPolicy: RequireDualStack, externalTrafficPolicy: Local, ports: [{port: 80}]}
";

fn wait_for_ips(cluster: &Cluster, service: &str, expected: &str) -> Result<()> {
    cluster.wait(&format!("{service} at {expected}"), seconds(30), || {
        let actual =
            cluster.kubectl(&["get", "service", service, "-o=jsonpath={.status.loadBalancer.ingress[*].ip}"])?;
        ensure!(actual == expected, "the addresses are {actual:?}");
        Ok(Some(()))
    })
}

fn wait_for_event(cluster: &Cluster, message: &str) -> Result<()> {
    cluster.wait(message, seconds(30), || Ok(cluster.kubectl(&["get", "events"])?.contains(message).then_some(())))
}

fn wait_for_response(cluster: &Cluster, host: &str) -> Result<String> {
    let curl_args = format!("--connect-timeout 0.1 -g 'http://{host}/'");
    cluster.wait(&format!("response from {host}"), seconds(15), || cluster.client_host.curl(&curl_args).map(Some))
}

#[test]
fn pool_address_fails_over_without_a_server() -> Result<()> {
    let mut cluster = Cluster::start_with("pool", &["a", &format!("b {EXCLUDE_LABEL}=true")], IpFamilies::Both)?;
    cluster.apply(WEB)?;
    cluster.pods_ready("app=web", 2, seconds(60))?;
    // Without a pool the Service has the addresses of node a. Node b is excluded by its label.
    wait_for_ips(&cluster, "web", "10.77.0.11 fd77::11")?;

    // The pool's IPv4 range has the addresses of both nodes (.11 and .12), and two free ones.
    cluster.kill_server()?;
    cluster.server_flags = vec!["--load-balancer-pool", "10.77.0.11-10.77.0.14,fd77::100/120"];
    cluster.start_server()?;
    wait_for_ips(&cluster, "web", "10.77.0.13 fd77::100")?;
    let hosts = ["10.77.0.13", "[fd77::100]"];
    let before = [wait_for_response(&cluster, hosts[0])?, wait_for_response(&cluster, hosts[1])?];
    wait_for_event(&cluster, "Node a announces 10.77.0.13")?;

    // A restarted agent announces the address again, also to a client with an empty neighbor cache.
    cluster.kill_agent(0)?;
    let killed = Instant::now();
    cluster.client_host.sh("ip neigh flush dev eth0")?;
    cluster.start_agent(0)?;
    wait_for_response(&cluster, hosts[0])?;
    println!(
        "a new client got a response {} ms after the only announcing agent was killed",
        killed.elapsed().as_millis()
    );
    wait_for_response(&cluster, hosts[1])?;
    cluster.kubectl(&["label", "node", "b", &format!("{EXCLUDE_LABEL}-")])?;

    // Other Services can use the same port until the pool is exhausted.
    let expose = |name| cluster.kubectl(&["create", "service", "loadbalancer", name, "--tcp=80"]);
    expose("second")?;
    wait_for_ips(&cluster, "second", "10.77.0.14")?;
    expose("third")?;

    wait_for_event(&cluster, "Failed to assign an address: the pool has no free IPv4 address")?;
    cluster.kubectl(&["patch", "service", "second", "-p", r#"{"spec": {"type": "ClusterIP"}}"#])?;
    wait_for_ips(&cluster, "third", "10.77.0.14")?;
    // Before killing the server, wait until node b has seen all changes so far: it has once it can reach this Service
    // through the new selector.
    cluster.kubectl(&["patch", "service", "third", "-p", r#"{"spec": {"selector": {"app": "web"}}}"#])?;
    cluster.wait("response to node b", seconds(30), || cluster.workers[1].host.curl("http://10.77.0.14/").map(Some))?;

    cluster.kill_server()?;
    let killed_at = Instant::now();
    cluster.kill_agent(0)?;
    cluster.network.set_link("a", "down")?;
    for (host, before) in hosts.into_iter().zip(before) {
        let after = wait_for_response(&cluster, host)?;
        println!("{host} answers again {} ms after its node died", killed_at.elapsed().as_millis());
        ensure!(after != before && after.contains(" saw "), "expected a response from another pod: {before} {after}");
    }
    Ok(())
}
