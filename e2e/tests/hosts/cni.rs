//! A node whose pod network is provided by Debian's CNI plugins.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{binary, stdout_of},
    wait::seconds,
};
use serde_json::{Value, json};

const WEB: &str = "
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}, annotations: {kubernetes.io/egress-bandwidth: 10M}}
spec:
  terminationGracePeriodSeconds: 0
  containers: [{name: web, image: nginx, imagePullPolicy: IfNotPresent, ports: [{containerPort: 80, hostPort: 8080}]}]
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80, nodePort: 30080}]}
";

/// Installs the CNI configuration from a DaemonSet, as Flannel and Calico do.
const INSTALLER: &str = "
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: installer}
spec:
  selector: {matchLabels: {app: installer}}
  template:
    metadata: {labels: {app: installer}}
    spec:
      hostNetwork: true
      tolerations: [{operator: Exists, effect: NoSchedule}]
      containers:
        - name: copy
          image: nginx
          command: [sh, -c, 'cp /host/network /host/net.d/10-test.conflist; sleep 600']
          volumeMounts: [{name: host, mountPath: /host}]
      volumes: [{name: host, hostPath: {path: HOST}}]
";

const DENY_ALL_POLICY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny-all}
spec: {podSelector: {matchLabels: {app: web}}}
";

/// A CNI configuration whose subnet is outside the cluster CIDR.
fn network(cluster: &Cluster) -> Value {
    let ipam = json!({"type": "host-local", "subnet": "10.88.0.0/24", "dataDir": cluster.path("leases")});
    json!({"name": "test", "cniVersion": "1.0.0", "plugins": [
        {"type": "bridge", "isDefaultGateway": true, "ipMasq": true, "ipam": ipam},
        {"type": "portmap", "capabilities": {"portMappings": true}},
        {"type": "bandwidth", "capabilities": {"bandwidth": true}}]})
}

fn restart(cluster: &mut Cluster, flags: &[String]) -> Result<()> {
    cluster.kill_agent(0)?;
    cluster.workers[0].flags = flags.to_vec();
    cluster.start_agent(0)
}

/// Waits until a pod is Ready with an IP that starts with `prefix`, and returns the IP.
fn wait_pod_ip(cluster: &Cluster, pod: &str, prefix: &str) -> Result<String> {
    cluster.wait(&format!("{pod} at {prefix}"), seconds(60), || {
        let pod = cluster.get(&format!("pods {pod}"))?.remove(0);
        let ip = pod["status"]["podIP"].as_str().filter(|ip| ip.starts_with(prefix));
        Ok(ip.filter(|_| condition(&pod, "Ready") == "True").map(str::to_owned))
    })
}

fn wait_not_ready(cluster: &Cluster, message: &str) -> Result<()> {
    cluster.wait(message, seconds(60), || {
        let node = cluster.get("nodes a")?.remove(0);
        Ok((condition(&node, "Ready") == "False" && node["status"]["conditions"].to_string().contains(message))
            .then_some(()))
    })
}

fn curl_service(cluster: &Cluster, pod: &str) -> Result<String> {
    cluster.kubectl(&["exec", pod, "--", "curl", "-sSf", "-m", "1", "http://web.default/"])
}

/// Lists the plugins' per-pod state: leases, interfaces (`bwp*` are the bandwidth plugin's) and iptables rules.
fn plugin_state(cluster: &Cluster) -> Result<String> {
    let leases = cluster.path("leases/test");
    let commands = format!("ls {}; ip -o link; iptables-save", leases.display());
    cluster.workers[0].host.sh(&format!("({commands}) | grep -E '^10\\.88|: (veth|bwp)|10\\.88\\.0\\.' || true"))
}

#[test]
fn cni_plugins_replace_the_built_in_network() -> Result<()> {
    let mut cluster = Cluster::start("cni", &["a"])?;
    let host = cluster.workers[0].host.clone();
    // The node must set up the plugin's bridge for Services, whatever the host-wide default is.
    host.sh("sysctl -qw net.bridge.bridge-nf-call-iptables=0")?;
    cluster.apply(WEB)?;
    cluster.kubectl(&["run", "caller", "--image=nginx"])?;
    for pod in ["web", "caller"] {
        wait_pod_ip(&cluster, pod, "10.244.")?;
    }

    let conf = cluster.path("cni/net.d");
    fs::create_dir_all(&conf)?;
    fs::write(cluster.path("cni/network"), network(&cluster).to_string())?;
    let flags = [format!("--cni-conf={}", conf.display()), "--cni-bin=/usr/lib/cni".to_owned()];
    restart(&mut cluster, &flags)?;
    wait_not_ready(&cluster, "there is no network configuration in")?;
    cluster.apply(&INSTALLER.replace("HOST", &cluster.path("cni").display().to_string()))?;
    cluster.wait_nodes_ready()?;
    let (web, caller) = (wait_pod_ip(&cluster, "web", "10.88.")?, wait_pod_ip(&cluster, "caller", "10.88.")?);
    let uid = cluster.kubectl(&["get", "pod", "web", "-o", "jsonpath={.metadata.uid}"])?;
    let netns = host.sh(&format!("ls /var/run/netns/minik8s-*-{}", uid.trim()))?;
    ensure!(host.sh(&format!("nsenter --net={} ip address", netns.trim()))?.contains(&web));
    // Nothing is left of the built-in network, whose interface names start with `mk8`.
    let host_network = host.sh("ip -o link; ip route; nft list tables bridge")?;
    ensure!(!host_network.contains("mk8") && !host_network.contains("table bridge minik8s"), "{host_network}");

    // Reach the Service by name from the same bridge and from its own pod (hairpin), then from outside.
    for (pod, source_ip) in [("caller", &*caller), ("web", "10.88.0.1")] {
        let response =
            cluster.wait("response from the Service", seconds(30), || curl_service(&cluster, pod).map(Some))?;
        ensure!(response.trim() == format!("web saw {source_ip}"), "{response}");
    }
    for port in [8080, 30080] {
        let response = cluster.client_host.curl(&format!("http://{}:{port}/", host.address))?;
        ensure!(response.trim() == format!("web saw {}", cluster.client_host.address), "{response}");
    }
    let rules = host.sh("nft list ruleset 2>&1 | sed -n '/^table ip minik8s/,/^}/p'")?;
    ensure!(rules.contains("30080") && !rules.contains("8080"), "portmap should handle host ports: {rules}");
    ensure!(host.sh("tc qdisc show")?.contains("rate 10Mbit"), "the pod has no bandwidth limit");

    // A restarted agent leaves the pods alone and enforces NetworkPolicies.
    let before = plugin_state(&cluster)?.lines().count();
    restart(&mut cluster, &flags)?;
    cluster.apply(DENY_ALL_POLICY)?;
    cluster.wait("the policy", seconds(30), || {
        Ok(curl_service(&cluster, "caller").err().filter(|error| error.to_string().contains("timed out")))
    })?;
    ensure!(wait_pod_ip(&cluster, "web", "10.88.")? == web && plugin_state(&cluster)?.lines().count() == before);
    cluster.kubectl(&["delete", "pod", "web"])?;
    cluster.wait("cleanup of the pod's network", seconds(30), || {
        let leftovers = plugin_state(&cluster)?;
        ensure!(!leftovers.contains(&web) && !leftovers.contains("bwp"), "{leftovers}");
        ensure!(!fs::exists(netns.trim())?, "{netns} is left");
        Ok(Some(()))
    })?;

    // Switch back to the built-in network. It waits for the removal of the plugins' bridge, which is given an address
    // in the node's pod CIDR here to make it conflict.
    host.sh("ip addr add 10.244.0.1/24 dev cni0")?;
    restart(&mut cluster, &[])?;
    wait_not_ready(&cluster, "ip link delete cni0")?;
    ensure!(plugin_state(&cluster)?.is_empty(), "{}", plugin_state(&cluster)?);
    host.sh("ip link delete cni0")?;
    wait_pod_ip(&cluster, "caller", "10.244.")?;

    restart(&mut cluster, &flags)?;
    wait_pod_ip(&cluster, "caller", "10.88.")?;
    cluster.stop_agent(0)?;
    let mut uninstall = host.command(&binary()?.display().to_string());
    stdout_of(uninstall.args(["uninstall", "--yes", "--data-dir"]).arg(cluster.path("a")).output()?, "uninstall")?;
    ensure!(plugin_state(&cluster)?.is_empty(), "{}", plugin_state(&cluster)?);
    Ok(())
}
