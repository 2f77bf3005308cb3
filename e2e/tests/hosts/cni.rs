//! A node whose pods are connected by Debian's CNI plugins.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    cluster::condition,
    host::{binary, text},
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

/// As Flannel and Calico bring their configuration.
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

const SHY: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: shy}
spec: {podSelector: {matchLabels: {app: web}}}
";

/// Its addresses are none of the cluster's.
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

/// The address of a pod, once it is Ready at one that begins so.
fn address(cluster: &Cluster, pod: &str, beginning: &str) -> Result<String> {
    cluster.wait(&format!("{pod} at {beginning}"), seconds(60), || {
        let pod = cluster.get(&format!("pods {pod}"))?.remove(0);
        let ip = pod["status"]["podIP"].as_str().filter(|ip| ip.starts_with(beginning));
        Ok(ip.filter(|_| condition(&pod, "Ready") == "True").map(str::to_owned))
    })
}

fn not_ready(cluster: &Cluster, why: &str) -> Result<()> {
    cluster.wait(why, seconds(60), || {
        let node = cluster.get("nodes a")?.remove(0);
        Ok((condition(&node, "Ready") == "False" && node["status"]["conditions"].to_string().contains(why))
            .then_some(()))
    })
}

fn call(cluster: &Cluster, pod: &str) -> Result<String> {
    cluster.kubectl(&["exec", pod, "--", "curl", "-sSf", "-m", "1", "http://web.default/"])
}

/// What the plugins have for pods: leases, interfaces and rules.
fn traces(cluster: &Cluster) -> Result<String> {
    let leases = cluster.path("leases/test");
    let all = format!("ls {}; ip -o link; iptables-save", leases.display());
    cluster.workers[0].host.sh(&format!("({all}) | grep -E '^10\\.88|: (veth|bwp)|10\\.88\\.0\\.' || true"))
}

#[test]
fn plugins_connect_pods_in_place_of_the_node() -> Result<()> {
    let mut cluster = Cluster::start("cni", &["a"])?;
    let host = cluster.workers[0].host.clone();
    // The plugin's bridge has to be set up for services, whatever the host says of all bridges.
    host.sh("sysctl -qw net.bridge.bridge-nf-call-iptables=0")?;
    cluster.apply(WEB)?;
    cluster.kubectl(&["run", "caller", "--image=nginx"])?;
    for pod in ["web", "caller"] {
        address(&cluster, pod, "10.244.")?;
    }

    let conf = cluster.path("cni/net.d");
    fs::create_dir_all(&conf)?;
    fs::write(cluster.path("cni/network"), network(&cluster).to_string())?;
    let flags = [format!("--cni-conf={}", conf.display()), "--cni-bin=/usr/lib/cni".to_owned()];
    restart(&mut cluster, &flags)?;
    not_ready(&cluster, "there is no network configuration in")?;
    cluster.apply(&INSTALLER.replace("HOST", &cluster.path("cni").display().to_string()))?;
    cluster.wait_nodes_ready()?;
    let (web, caller) = (address(&cluster, "web", "10.88.")?, address(&cluster, "caller", "10.88.")?);
    let own = host.sh("ip -o link; ip route; nft list tables bridge")?;
    ensure!(!own.contains("mk8") && !own.contains("minik8s"), "{own}");

    // By its name, from the same bridge and from itself; and from outside.
    for (pod, seen) in [("caller", &*caller), ("web", "10.88.0.1")] {
        let answer = cluster.wait("an answer of the service", seconds(30), || call(&cluster, pod).map(Some))?;
        ensure!(answer.trim() == format!("web saw {seen}"), "{answer}");
    }
    for port in [8080, 30080] {
        let answer = cluster.x.curl(&format!("http://{}:{port}/", host.address))?;
        ensure!(answer.trim() == format!("web saw {}", cluster.x.address), "{answer}");
    }
    let rules = host.sh("nft list ruleset 2>&1 | sed -n '/^table ip minik8s/,/^}/p'")?;
    ensure!(rules.contains("30080") && !rules.contains("8080"), "host ports are portmap's: {rules}");
    ensure!(host.sh("tc qdisc show")?.contains("rate 10Mbit"), "the pod has no limit");

    // The next agent leaves the pods as they are, and has policies hold.
    let before = traces(&cluster)?.lines().count();
    restart(&mut cluster, &flags)?;
    cluster.apply(SHY)?;
    cluster.wait("the policy", seconds(30), || {
        Ok(call(&cluster, "caller").err().filter(|error| error.to_string().contains("timed out")))
    })?;
    ensure!(address(&cluster, "web", "10.88.")? == web && traces(&cluster)?.lines().count() == before);
    cluster.kubectl(&["delete", "pod", "web"])?;
    cluster.wait("nothing of the pod", seconds(30), || {
        let left = traces(&cluster)?;
        ensure!(!left.contains(&web) && !left.contains("bwp"), "{left}");
        Ok(Some(()))
    })?;

    // Back to the node's own network, once nothing of the plugins is in its way.
    host.sh("ip addr add 10.244.0.1/24 dev cni0")?;
    restart(&mut cluster, &[])?;
    not_ready(&cluster, "ip link delete cni0")?;
    ensure!(traces(&cluster)?.is_empty(), "{}", traces(&cluster)?);
    host.sh("ip link delete cni0")?;
    address(&cluster, "caller", "10.244.")?;

    restart(&mut cluster, &flags)?;
    address(&cluster, "caller", "10.88.")?;
    cluster.stop_agent(0)?;
    let mut uninstall = host.command(&binary()?.display().to_string());
    text(uninstall.args(["uninstall", "--yes", "--data-dir"]).arg(cluster.path("a")).output()?, "uninstall")?;
    ensure!(traces(&cluster)?.is_empty(), "{}", traces(&cluster)?);
    Ok(())
}
