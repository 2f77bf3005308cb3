//! Dual-stack and IPv6-only clusters.

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::IpFamilies, wait::seconds};
use serde_json::Value;

/// One pod per node, and a Service for both.
const WEB: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: web
          image: nginx:latest
          env: [{name: IPS, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ipFamilyPolicy: PreferDualStack, ports: [{port: 80, nodePort: 30080}]}
";

const NEIGHBOUR: &str = "
apiVersion: v1
kind: Pod
metadata: {name: neighbour, labels: {app: neighbour}}
spec:
  nodeName: NODE
  containers: [{name: web, image: nginx:latest}]
";

/// Allows ingress only from two CIDRs, one per IP family.
const ALLOW_CIDRS_POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: allow-cidrs}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{ipBlock: {cidr: FIRST}}, {ipBlock: {cidr: SECOND}}]}]
";

/// Returns a list's strings: each item's `key` field, or the item itself if it has none.
fn strings(list: &Value, key: &str) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.filter_map(|item| item.get(key).unwrap_or(item).as_str().map(str::to_owned)).collect()
}

fn url(ip: &str, port: u16) -> String {
    if ip.contains(':') { format!("http://[{ip}]:{port}/") } else { format!("http://{ip}:{port}/") }
}

/// Waits until a request from a pod succeeds or fails as expected, and returns the response.
fn wait_curl(cluster: &Cluster, pod: &str, curl_args: &str, should_succeed: bool) -> Result<String> {
    cluster.wait(&format!("{pod} calls {curl_args}: {should_succeed}"), seconds(30), || {
        let line = format!("curl -gsf -m 1 {curl_args}");
        let response = cluster.kubectl(&["exec", pod, "--", "sh", "-c", &line]).ok();
        Ok((response.is_some() == should_succeed).then(|| response.unwrap_or_default()))
    })
}

#[test]
fn dual_stack_cluster_serves_both_families() -> Result<()> {
    let cluster = Cluster::start_with("dual", &["a", "b"], IpFamilies::Both)?;
    for (node, worker) in cluster.get("nodes")?.iter().zip(&cluster.workers) {
        let addresses = strings(&node["status"]["addresses"], "address");
        ensure!(addresses == [worker.host.address.clone(), worker.host.address_v6(), worker.name.clone()], "{node}");
        ensure!(strings(&node["spec"]["podCIDRs"], "").len() == 2, "{node}");
    }
    cluster.apply(WEB)?;
    let pods = cluster.pods_ready("app=web", 2, seconds(60))?;
    let name = |pod: &Value| pod["metadata"]["name"].as_str().unwrap_or_default().to_owned();
    let (caller, ips) = (name(&pods[0]), strings(&pods[0]["status"]["podIPs"], "ip"));
    ensure!(ips.len() == 2 && ips[1].starts_with("fd00:10:244:"), "{ips:?}");
    let pod_view = cluster.kubectl(&["exec", &caller, "--", "sh", "-c", "echo $IPS; cat /etc/hosts"])?;
    ensure!(
        pod_view.starts_with(&ips.join(",")) && pod_view.contains(&format!("\n{}\t{caller}", ips[1])),
        "{pod_view}"
    );

    // The other pod is reachable at both addresses, and sees the client's own.
    for (client_ip, ip) in ips.iter().zip(strings(&pods[1]["status"]["podIPs"], "ip")) {
        let response = wait_curl(&cluster, &caller, &format!("'{}'", url(&ip, 80)), true)?;
        ensure!(response.trim() == format!("{} saw {client_ip}", name(&pods[1])), "{response}");
    }
    // The Service is reachable by cluster IP and by name in both families.
    let service = || -> Result<Value> { Ok(cluster.get("services web")?.remove(0)) };
    let addresses = strings(&service()?["spec"]["clusterIPs"], "");
    ensure!(addresses.len() == 2, "{addresses:?}");
    for address in &addresses {
        wait_curl(&cluster, &caller, &format!("'{}'", url(address, 80)), true)?;
    }
    for family in ["-4", "-6"] {
        wait_curl(&cluster, &caller, &format!("{family} http://web/"), true)?;
    }
    // The NodePort is reachable from outside on every node.
    for host in cluster.workers.iter().map(|worker| &worker.host) {
        for ip in [host.address.clone(), host.address_v6()] {
            cluster.wait("response to an external client", seconds(20), || {
                Ok(cluster.client_host.curl(&format!("-g '{}'", url(&ip, 30080))).ok())
            })?;
        }
    }

    cluster.kubectl(&["create", "ingress", "web", "--rule=/*=web:80"])?;
    for ip in [cluster.workers[0].host.address.clone(), cluster.workers[1].host.address_v6()] {
        cluster.wait("response through the Ingress", seconds(20), || {
            Ok(cluster.client_host.curl(&format!("-g '{}'", url(&ip, 80))).ok())
        })?;
    }

    // NetworkPolicies apply to both families.
    let allow_only =
        |cidrs: [&str; 2]| cluster.apply(&ALLOW_CIDRS_POLICY.replace("FIRST", cidrs[0]).replace("SECOND", cidrs[1]));
    allow_only(["192.0.2.0/24", "2001:db8::/32"])?;
    let peer_ips = strings(&pods[1]["status"]["podIPs"], "ip");
    for ip in &peer_ips {
        wait_curl(&cluster, &caller, &format!("'{}'", url(ip, 80)), false)?;
    }
    allow_only(["192.0.2.0/24", "fd00:10:244::/56"])?;
    wait_curl(&cluster, &caller, &format!("'{}'", url(&peer_ips[1], 80)), true)?;
    wait_curl(&cluster, &caller, &format!("'{}'", url(&peer_ips[0], 80)), false)?;
    cluster.kubectl(&["delete", "networkpolicy", "allow-cidrs"])?;

    // Switching to single-stack releases the second cluster IP, and switching back allocates one.
    let policy = |policy: &str| -> Result<Vec<String>> {
        let patch = format!("{{\"spec\": {{\"ipFamilyPolicy\": \"{policy}\"}}}}");
        cluster.kubectl(&["patch", "service", "web", "-p", &patch])?;
        Ok(strings(&service()?["spec"]["clusterIPs"], ""))
    };
    ensure!(policy("SingleStack")? == addresses[..1]);
    wait_curl(&cluster, &caller, &format!("'{}'", url(&addresses[1], 80)), false)?;
    let reallocated = policy("RequireDualStack")?;
    ensure!(reallocated.len() == 2 && reallocated[0] == addresses[0], "{reallocated:?}");
    wait_curl(&cluster, &caller, &format!("'{}'", url(&reallocated[1], 80)), true).map(drop)
}

#[test]
fn ipv6_only_cluster_works() -> Result<()> {
    let cluster = Cluster::start_with("six", &["a", "b"], IpFamilies::V6)?;
    cluster.apply(WEB)?;
    let pods = cluster.pods_ready("app=web", 2, seconds(60))?;
    let caller = pods[0]["metadata"]["name"].as_str().context("a name")?;
    ensure!(strings(&pods[0]["status"]["podIPs"], "ip").len() == 1, "{}", pods[0]);
    wait_curl(&cluster, caller, "http://web/", true)?;
    wait_curl(&cluster, caller, "-k https://kubernetes/version", true)?;
    // A pod on the same node is reachable too, repeatedly.
    let node = pods[0]["spec"]["nodeName"].as_str().context("a node")?;
    cluster.apply(&NEIGHBOUR.replace("NODE", node))?;
    let neighbour = cluster.pods_ready("app=neighbour", 1, seconds(60))?;
    let neighbour_url = url(neighbour[0]["status"]["podIP"].as_str().context("an address")?, 80);
    let repeat_script = format!("for i in 1 2 3 4 5 6; do curl -gsf -m 5 '{neighbour_url}' || exit 1; done");
    cluster.kubectl(&["exec", caller, "--", "sh", "-c", &repeat_script])?;
    let node = cluster.workers[1].host.address_v6();
    cluster.wait("response to an external client", seconds(20), || {
        Ok(cluster.client_host.curl(&format!("-g '{}'", url(&node, 30080))).ok())
    })?;
    ensure!(cluster.kubectl(&["logs", "-l", "app=web"])?.contains("GET / HTTP"), "no pod logged a request");
    Ok(())
}
