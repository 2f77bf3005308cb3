//! A single machine comes back after a power failure, whatever is left of its network.

use std::fs;

use anyhow::{Result, ensure};
use e2e::{
    Cluster,
    cluster::remove_node,
    host::{Host, Running},
    images::layout,
    objects::ingress,
    wait::{seconds, wait},
};
use serde_json::{Value, json};

const TEST: &str = "reboot";
const ADDRESS: &str = "10.77.0.11";
const OFFLINE_ADDRESS: &str = "192.0.0.8";

/// A `server --node` called `pi`. `cluster` only provides the registry and the network.
struct Machine {
    server: Option<Running>,
    host: Host,
    cluster: Cluster,
}

impl Machine {
    fn boot(&mut self) -> Result<()> {
        let dir = self.cluster.dir.path().display();
        let line = format!(
            "server --node --node-name pi --data-dir {dir}/pi/data --run-dir {dir}/pi/run \
             --registries {dir}/registries.yaml --resolv-conf /dev/null"
        );
        let args: Vec<&str> = line.split(' ').collect();
        self.server = Some(Running(self.cluster.spawn(&self.host, "pi", &args)?));
        Ok(())
    }

    /// Ends all processes, and removes their cgroups and mounts.
    fn power_off(&mut self) {
        self.server = None;
        let cgroup = fs::read_to_string(self.cluster.path("pi/data/agent/id")).unwrap_or_default();
        remove_node(cgroup.trim(), &self.cluster.path("pi"));
    }

    /// Boots in a new network namespace, which has none of the old links, routes and rules.
    fn reboot_without_link(&mut self) -> Result<()> {
        self.power_off();
        self.sh("rm -r pi/run; ip link del eth0")?;
        self.host = self.cluster.network.host(TEST, "rebooted", ADDRESS)?;
        self.sh("ip addr flush eth0; ip link set eth0 down")?;
        self.boot()
    }

    fn sh(&self, line: &str) -> Result<String> {
        let dir = self.cluster.dir.path().display();
        self.host.sh(&format!("set -e; cd {dir}; export HOME=$PWD KUBECONFIG=pi/data/kubeconfig.yaml; {line}"))
    }

    fn wait_for_output(&self, line: &str, expected: &str) -> Result<()> {
        let printed = wait(&format!("{expected:?} from {line}"), seconds(60), || {
            let output = self.sh(line)?;
            ensure!(output.trim() == expected, "got {output:?}");
            Ok(Some(()))
        });
        let dump = "tail -60 pi.log; kubectl describe nodes,pods,endpointslices || true";
        printed.inspect_err(|_| eprintln!("{}", self.sh(dump).unwrap_or_default()))
    }

    /// `page` has a dot for each start of the application.
    fn wait_until_serving(&self, node_ip: &str, page: &str) -> Result<()> {
        let internal_ip = r#"kubectl get node pi -o jsonpath='{.status.addresses[?(@.type=="InternalIP")].address}'"#;
        self.wait_for_output(internal_ip, node_ip)?;
        self.wait_for_output("curl -sS -m 2 -H 'Host: web.test' 127.0.0.1", page)?;
        let requests = "cd /var/run/secrets/kubernetes.io/serviceaccount; \
            curl -sS -m 2 --cacert ca.crt --oauth2-bearer $(cat token) https://kubernetes.default.svc/livez; \
            curl -sS -m 2 web on-host pi:8081";
        for pod in ["web", "on-host"] {
            self.wait_for_output(&format!("kubectl exec {pod} -- sh -c '{requests}'"), &format!("ok{page}hosthost"))?;
        }
        Ok(())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.power_off();
    }
}

/// `web` has a `latest` image and a volume. `on-host` has an imported image, and is in the host's network.
fn application() -> Value {
    let pod = |name: &str, spec: Value| {
        let metadata = json!({"name": name, "labels": {"app": name}});
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    };
    let service = |name: &str, port: u16| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": {"app": name}, "ports": [{"port": 80, "targetPort": port}]}})
    };
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    let web = json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "containers": [{"name": "c", "image": "nginx:latest", "volumeMounts": [{"name": "data", "mountPath": "/data"}],
            "command": ["sh", "-c", "printf . >>/data/index.html; exec httpd -f -h /data"]}]});
    let on_host = json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet",
        "containers": [{"name": "c", "image": "example.test/imported:1",
            "command": ["sh", "-c", "printf host >/tmp/index.html; exec httpd -f -p 8081 -h /tmp"]}]});
    json!({"apiVersion": "v1", "kind": "List", "items": [claim, pod("web", web), pod("on-host", on_host),
        service("web", 80), service("on-host", 8081), ingress("web", "/", json!({}))]})
}

#[test]
fn single_node_serves_its_application_after_a_reboot_without_a_link() -> Result<()> {
    let mut cluster = Cluster::start(TEST, &[])?;
    cluster.kill_server()?;
    fs::write(cluster.path("application.json"), application().to_string())?;
    let host = cluster.network.host(TEST, "pi", ADDRESS)?;
    let mut machine = Machine { server: None, host, cluster };

    // A static address without a default route.
    machine.sh("ip route del default; mkdir pi")?;
    machine.boot()?;
    machine.wait_for_output("kubectl get nodes | grep -c ' Ready'", "1")?;
    machine.sh(&format!(
        "skopeo --insecure-policy copy -q oci:{}:nginx2 docker-archive:image.tar:example.test/imported:1
         {} image import --data-dir pi/data image.tar; kubectl create -f application.json",
        layout()?.display(),
        machine.cluster.binary.display()
    ))?;
    machine.wait_until_serving(ADDRESS, ".")?;

    machine.reboot_without_link()?;
    machine.wait_until_serving(OFFLINE_ADDRESS, "..")?;

    // A static address on a link that is still down, and then the cable, with a default route from another address.
    machine.sh("ip addr add 10.79.0.11/24 dev eth0")?;
    machine.wait_until_serving("10.79.0.11", "..")?;
    machine
        .sh(&format!("ip link set eth0 up; ip addr add {ADDRESS}/24 dev eth0; ip route add default via 10.77.0.254"))?;
    machine.wait_until_serving(ADDRESS, "..")?;
    ensure!(machine.cluster.client_host.curl(&format!("-H 'Host: web.test' {ADDRESS}"))? == "..");

    // The cable is pulled, and the network manager removes the addresses.
    machine.sh("ip addr flush eth0; ip link set eth0 down")?;
    machine.wait_until_serving(OFFLINE_ADDRESS, "..")?;

    // A node whose data directory lacks these files was never reachable without a default route.
    machine.server = None;
    machine.sh("rm pi/data/agent/ingress-all-addresses pi/data/agent/detected-ip.json; ip link set eth0 up")?;
    machine.sh(&format!("ip addr add {ADDRESS}/24 dev eth0"))?;
    machine.boot()?;
    machine.wait_until_serving(OFFLINE_ADDRESS, "..")?;
    let request = format!("curl -so /dev/null -m 2 {ADDRESS} || echo refused");
    machine.wait_for_output(&request, "refused")
}
