//! `minik8s dev --nodes`, `--detach`, `ls`, `stop`, `rm`, `save` and `--from`, its registry, and its ports at
//! localhost.

use std::fs;

use anyhow::{Context, Result, ensure};
use e2e::{
    dev_machine::Machine,
    host::{Running, sh},
    wait::{seconds, wait},
};
use serde_json::{Value, json};

fn pod(name: &str, node: &str, image: &str, script: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"name": name}},
        "spec": {"nodeSelector": {"kubernetes.io/hostname": node}, "terminationGracePeriodSeconds": 0,
            "containers": [{"name": "c", "image": image, "command": ["sh", "-c", script]}]}})
}

const NODES: [&str; 3] = ["trio", "trio-2", "trio-3"];

#[test]
fn three_nodes_run_on_one_machine() -> Result<()> {
    let mut machine = Machine::new("trio")?;
    let outside = machine.network.host("trio", "x", "10.77.0.200")?;
    fs::write(machine.dir.path().join("index.html"), "no pod")?;
    let _outside = Running(outside.command("busybox").args(["httpd", "-f"]).current_dir(&machine.dir).spawn()?);
    // As on a host with Docker and systemd-resolved.
    machine.sh("nft 'table ip filter { chain FORWARD { type filter hook forward priority 0; policy drop; }; }'
        echo 'nameserver 127.0.0.53' >resolv.conf")?;
    let before = machine.state()?;
    let resolver = machine
        .spawn("dnsmasq -k -C /dev/null -R -z -a 127.0.0.53 --pid-file= --local=/test/ -A /x.test/10.77.0.200")?;

    // The variables would make a worker fail.
    let start = "MINIK8S_TOKEN_FILE=/none MINIK8S_HOLLOW=x $M dev --detach --resolv-conf resolv.conf --node-label a=b";
    machine.prints(&format!("{start} --nodes 3 --node-name trio"), "registry: localhost:5001")?;
    machine.prints("kubectl get nodes -l a=b | grep -c ' Ready'", "3")?;
    machine.prints("kubectl -n kube-public get cm local-registry-hosting -o yaml", "host: \"localhost:5001\"")?;
    imported_and_pushed_images_run_on_all_nodes(&machine)?;
    localhost_reaches_a_worker(&machine)?;
    for node in NODES {
        let script = "wget -qO- web:8080 && wget -qO- x.test";
        machine
            .soon_prints(&format!("kubectl exec imported-{node} -- timeout 5 sh -c '{script}'"), "trio-3\nno pod")?;
    }
    clone_has_the_data_and_other_credentials(&machine)?;

    // A killed agent is restarted.
    let pid = machine.clusters()?[0]["pid"].as_u64().context("no PID")?;
    sh(&format!("kill -KILL $(pgrep -P {pid} -f 'agent --node-name trio-3')"))?;
    machine.soon_prints("grep -c 'node trio-3 is Ready' data/dev.log", "2")?;
    // After a crash, the next start has the same nodes and adopts their pods.
    machine.sh("kubectl exec pushed-trio-3 -- sh -c 'echo adopted >/www/index.html'")?;
    sh(&format!("kill -KILL {pid}"))?;
    machine.soon_prints("$M dev ls", "Stopped")?;
    machine.fails("$M dev --detach --nodes 1", "would delete node 2 and its volumes (default/data)")?;
    machine.prints(start, "3 nodes are Ready")?;
    machine.soon_prints("curl -sS -m 2 localhost:8080", "adopted")?;

    drop(resolver);
    machine.sh("$M dev stop")?;
    ensure!(machine.state()? == before, "stop has left:\n{}", machine.state()?);
    machine.fails("$M dev save saved.tar", "is stopped")?;
    machine.fails("$M dev --detach --from saved.tar", "nothing was changed")?;
    machine.fails("$M doctor", "sudo minik8s dev --detach --data-dir")?;
    machine.prints("$M dev --detach --resolv-conf resolv.conf --nodes 2 --keep", "running without --node-label,")?;
    machine.prints("kubectl get nodes -o name | wc -l", "2")?;
    machine.fails("kubectl get pod pushed-trio-3", "NotFound")?;
    machine.soon_prints("kubectl exec writer -- cat /data/starts", "start\nstart\n")?;
    machine.prints("$M dev rm && test ! -e data", "default/data")?;
    ensure!(machine.state()? == before, "rm has left:\n{}", machine.state()?);
    Ok(())
}

fn imported_and_pushed_images_run_on_all_nodes(machine: &Machine) -> Result<()> {
    machine.sh("mkdir -p root/bin root/www; cp \"$(command -v busybox)\" root/bin
        for name in sh cat sleep httpd wget timeout; do ln -s busybox root/bin/$name; done
        copy='skopeo --insecure-policy copy -q --dest-tls-verify=false tarball:layer.tar'
        tar -C root -cf layer.tar .; $copy docker-archive:image.tar:example.test/imported:1; $M image import image.tar
        touch root/pushed; tar -C root -cf layer.tar .; $copy docker://localhost:5001/pushed:1")?;
    let mut objects = Vec::new();
    for node in NODES {
        let serve = format!("echo {node} >/www/index.html; echo serving; exec httpd -f -h /www");
        objects.push(pod(&format!("pushed-{node}"), node, "localhost:5001/pushed:1", &serve));
        objects.push(pod(&format!("imported-{node}"), node, "example.test/imported:1", "exec sleep 999"));
    }
    let mut writer = pod("writer", "trio-2", "localhost:5001/pushed:1", "echo start >>/data/starts; exec sleep 999");
    writer["spec"]["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    writer["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}});
    objects.extend([claim, writer]);
    machine.create(&objects)?;
    machine.sh("kubectl wait --for=condition=Ready pods --all --timeout=60s || { kubectl get events; false; }")?;
    machine.soon_prints("kubectl logs pushed-trio-3", "serving")
}

fn clone_has_the_data_and_other_credentials(machine: &Machine) -> Result<()> {
    machine.prints("$M dev save saved.tar 2>&1", "Secrets")?;
    machine.prints("stat -c %a saved.tar", "600")?;
    machine.sh("$M dev --name b --from saved.tar --detach --no-registry --no-localhost")?;
    let clone = "kubectl --kubeconfig data-b/kubeconfig.yaml";
    machine.sh(&format!("{clone} wait --for=condition=Ready pods --all --timeout=60s"))?;
    machine.soon_prints(&format!("{clone} exec writer -- cat /data/starts"), "start\nstart\n")?;
    ensure!(machine.sh("kubectl exec writer -- cat /data/starts")? == "start\n");
    let server = format!("$({clone} config view -o 'jsonpath={{..server}}')");
    let request = |issuer: &str| {
        format!(r#"curl -sSk --noproxy '*' --oauth2-bearer "$({issuer} create token default)" "{server}/api""#)
    };
    machine.prints(&request(clone), "APIVersions")?;
    machine.prints(&request("kubectl"), "Unauthorized")?;
    machine.sh("for file in tls/ca.key tls/encryption.key token server-token agent/secret nodes/2/agent/secret; do
            test \"$(cat data/$file)\" != \"$(cat data-b/$file)\"
        done")?;
    machine.sh("$M dev rm b; test ! -e data-b").map(drop)
}

fn localhost_reaches_a_worker(machine: &Machine) -> Result<()> {
    let host_program = machine.spawn("busybox httpd -f -p 127.0.0.1:8081")?;
    machine.soon_prints("curl -sS -m 2 localhost:8081", "no pod")?;
    let ports = [8080, 8081].map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": 80}));
    machine.create(&[json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": "LoadBalancer", "selector": {"name": "pushed-trio-3"}, "ports": ports}})])?;
    machine.sh("kubectl create ingress web --rule='web.localhost/*=web:8080'")?;
    for url in ["web.localhost", "127.0.0.1:8080"] {
        machine.soon_prints(&format!("curl -sS -m 2 --noproxy '*' {url}"), "trio-3")?;
    }
    machine.prints("curl -sS -m 2 localhost:8081", "no pod")?;
    drop(host_program);
    machine.soon_prints("curl -sS -m 2 localhost:8081", "trio-3")
}

#[test]
fn other_machines_and_users_reach_only_what_is_opened() -> Result<()> {
    let mut machine = Machine::new("devlo")?;
    let neighbor = machine.network.host("devlo", "x", "10.77.0.200")?;
    let curl = "curl -sk -m 2 --noproxy '*' -o /dev/null";
    let is_open = |url: &str| neighbor.sh(&format!("{curl} {url}")).is_ok();
    let _host_program = machine.spawn("busybox httpd -f -p 2222")?;
    machine.sh("SUDO_UID=1234 $M dev --detach --node-name devlo --port 127.0.0.1:30080:30080,0.0.0.0:30081:30081
        mkdir -p root/bin; cp \"$(command -v busybox)\" root/bin; ln -s busybox root/bin/sh; tar -C root -cf layer.tar .
        skopeo --insecure-policy copy -q --dest-tls-verify=false tarball:layer.tar docker://localhost:5001/web:1")?;
    let mut web = pod("web", "devlo", "localhost:5001/web:1", "exec busybox httpd -f");
    web["spec"]["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 9000}]);
    let ports = [8080, 8081]
        .map(|port| json!({"name": format!("p{port}"), "port": port, "targetPort": 80, "nodePort": port + 22_000}));
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"},
        "spec": {"type": "LoadBalancer", "selector": {"name": "web"}, "ports": ports}});
    machine.create(&[web, service])?;
    machine.sh("kubectl create ingress web --rule='/*=web:8080'")?;
    for (scheme, port, expected) in [
        ("http", 2222, true),
        ("http", 30081, true),
        ("http", 30080, false),
        ("http", 8080, false),
        ("http", 9000, false),
        ("http", 80, false),
        ("https", 6443, false),
        ("https", 10250, false),
    ] {
        let url = format!("{scheme}://10.77.0.50:{port}");
        machine.soon_prints(&format!("{curl} {url}"), "")?;
        ensure!(is_open(&url) == expected, "{url}");
    }
    machine.sh("kubectl exec web -- busybox nc -w 5 10.96.0.1 443 </dev/null")?;
    for (uid, expected) in [(1234, true), (65534, false)] {
        let line = format!("setpriv --reuid {uid} --regid {uid} --clear-groups {curl} localhost:5001/v2/");
        ensure!(machine.sh(&line).is_ok() == expected, "user {uid}");
    }

    machine.sh("$M dev stop; $M dev --detach --node-name devlo --bind 0.0.0.0:6443")?;
    ensure!(is_open("https://10.77.0.50:6443") && !is_open("https://10.77.0.50:10250"));
    Ok(())
}

#[test]
fn clusters_are_managed_by_name_without_a_default_route() -> Result<()> {
    let machine = Machine::new("devls")?;
    machine.sh("ip route del default")?;
    let before = machine.state()?;
    machine.fails("$M dev --detach --nodes 2 --kubelet-port 6443", "6443")?;
    machine.sh("test ! -e data")?;
    machine.sh("$M dev --detach --node-name devls --no-registry")?;
    machine.fails("$M dev --detach", "this cluster is already running")?;
    let mut foreground = machine.spawn("$M dev --name b --nodes 2 --node-name devls")?;
    machine.soon_prints("kubectl --kubeconfig data-b/kubeconfig.yaml get nodes | grep -c ' Ready'", "2")?;
    sh(&format!("kill -INT {}", foreground.0.id()))?;
    ensure!(wait("exit after SIGINT", seconds(60), || Ok(foreground.0.try_wait()?))?.success());
    let clusters = machine.clusters()?;
    let rows = [0, 1].map(|row| ["name", "status", "nodes", "registry"].map(|key| &clusters[row][key]));
    ensure!(
        json!(rows) == json!([["default", "Running", 1, null], ["b", "Stopped", 2, "localhost:5002"]]),
        "{clusters}"
    );
    machine.sh("$M dev delete b; test ! -e data-b; $M dev stop default")?;
    machine.fails("$M dev rm b", "no development cluster")?;

    // A directory that a server has taken over is no development cluster any more.
    let server = machine.spawn("$M server --config /dev/null >server.log")?;
    machine.soon_prints("cat server.log", "kubeconfig: ")?;
    drop(server);
    machine.fails("$M dev rm", "may hold a server")?;
    ensure!(machine.clusters()? == json!([]));
    ensure!(machine.state()? == before, "host state was left behind:\n{}", machine.state()?);
    Ok(())
}
