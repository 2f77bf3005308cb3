//! Rotating the cluster CA.

use std::time::Instant;

use e2e::{host::Running, traffic::Traffic};

use super::*;

#[test]
fn rotates_three_servers_and_two_agents_under_load() -> Result<()> {
    let mut cluster = Cluster::start("pki-rotate", &["a", "b"])?;
    let _servers = add_servers(&mut cluster)?;
    let before = start_pods(&cluster, &["a", "b"])?;
    save_credentials(&cluster)?;
    cluster.create(&[json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": {"name": "legacy", "annotations": {"kubernetes.io/service-account.name": "default"}}})])?;
    shell(&cluster, "kubectl create rolebinding load --clusterrole edit --serviceaccount default:default")?;
    let token = shell(&cluster, "kubectl create token default")?.trim().to_owned();

    // Like a pod that read its CA at startup, each writer knows only the old one.
    let write = |server: &str| {
        format!(
            r#"-f -m 30 --cacert {} --oauth2-bearer {token} -H content-type:application/json \
               -d '{{"metadata": {{"generateName": "load-"}}}}' {server}/api/v1/namespaces/default/configmaps"#,
            cluster.path("old-ca.crt").display()
        )
    };
    let service = format!("-m 30 http://{}", shell(&cluster, "kubectl get service web -o jsonpath={.spec.clusterIP}")?);
    cluster.wait("response of the Service", seconds(60), || cluster.workers[0].host.curl(&service).map(Some))?;
    let mut load = vec![Traffic::start(&cluster.workers[0].host, service)];
    load.extend(SERVERS.map(|server| Traffic::start(&cluster.client_host, write(server))));
    let started = Instant::now();
    let output = certificate(&cluster, "rotate-ca");
    let counts = load.into_iter().map(Traffic::finish).collect::<Result<Vec<_>>>()?;
    let output = output.inspect_err(|_| cluster.dump())?;
    println!("{output}\nin {:.1?}; requests sent and failed: {counts:?}", started.elapsed());
    ensure!(counts.iter().all(|(sent, failed)| *sent > 0 && *failed == 0));

    let ca = read(&cluster, "m/tls/ca.crt")?;
    ensure!(ca != read(&cluster, "old-ca.crt")?);
    for (server, name) in SERVERS.iter().zip(["m", "s1", "s2"]) {
        ensure!(use_old_kubeconfig(&cluster, server).is_err(), "{name} accepts the old kubeconfig");
        let as_pod = format!("--kubeconfig /dev/null --certificate-authority old-ca.crt --token {token}");
        shell(&cluster, &format!("kubectl {as_pod} -s {server} get pods"))?;
        for pod in ["web-a", "web-b"] {
            let file = "/var/run/secrets/kubernetes.io/serviceaccount/ca.crt";
            let line = format!("kubectl --kubeconfig {name}/kubeconfig.yaml exec {pod} -- cat {file}");
            cluster.wait(&line, seconds(60), || Ok((shell(&cluster, &line)?.trim() == ca).then_some(())))?;
        }
    }
    for query in [
        r"secret legacy -o 'jsonpath={.data.ca\.crt}' | base64 -d",
        "configmap -n kube-system extension-apiserver-authentication -o jsonpath={.data.client-ca-file}",
    ] {
        ensure!(shell(&cluster, &format!("kubectl get {query}"))?.trim() == ca, "{query}");
    }
    ensure!(shell(&cluster, "curl -sSfk --cert old.pem https://10.77.0.11:10250/pods").is_err());
    ensure!(shell(&cluster, "grep current-context old.yaml")? == shell(&cluster, "grep current-context $KUBECONFIG")?);
    ensure!(containers(&cluster, 2)? == before, "a pod has restarted");
    cluster.wait_nodes_ready()
}

#[test]
fn resumes_after_crashes_and_takes_back_a_node_that_was_off() -> Result<()> {
    let mut cluster = Cluster::start("pki-resume", &["a", "b"])?;
    let [mut second, mut third] = add_servers(&mut cluster)?;
    let before = start_pods(&cluster, &["a", "b"])?;
    save_credentials(&cluster)?;
    shell(&cluster, "cp m/token old-token; cp m/server-token old-server-token")?;

    cluster.kill_agent(1)?;
    third.kill();
    fails_with(certificate(&cluster, "rotate-ca --skip-node b --timeout 2s"), SERVERS[2])?;
    third.start(&cluster)?;
    fails_with(certificate(&cluster, "rotate-ca --timeout 2s"), "node b")?;
    certificate(&cluster, "rotate-ca --skip-node b --until trust")?;

    // The third server and the first node miss the switch to the new CA. Then the command and its server crash.
    third.kill();
    cluster.kill_agent(0)?;
    let line = "exec $MINIK8S certificate rotate-ca --skip-node b --data-dir m";
    let rotation = Running(command(&cluster, &cluster.server_host, line).spawn()?);
    cluster.wait("second step", seconds(60), || Ok((listing(&cluster)?["ca"]["step"] == "sign").then_some(())))?;
    use_old_kubeconfig(&cluster, SERVERS[0])?;
    drop(rotation);
    cluster.kill_server()?;
    // Machines restart with the tokens in their configuration.
    let restart = |cluster: &Cluster, host: &Host, name: &str, args: &str| {
        let line = format!("exec $MINIK8S {args} --join {} --data-dir $PWD/{name} >>{name}.log 2>&1", SERVERS[0]);
        command(cluster, host, &line).spawn().map(Running)
    };
    let server = |host: &Host| format!("server --token $(cat old-server-token) --advertise-address {}", host.address);
    let agent = "agent --token $(cat old-token) --run-dir $PWD/a-run --registries registries.yaml";
    let _third = restart(&cluster, &third.host, "s2", &server(&third.host))?;
    let first_agent = restart(&cluster, &cluster.workers[0].host, "a", agent)?;
    cluster.start_server()?;
    fails_with(certificate(&cluster, "rotate-ca --abort"), "only before")?;
    let output = certificate(&cluster, "rotate-ca --skip-node b").inspect_err(|_| cluster.dump())?;
    ensure!(output.starts_with("step 2") && output.contains("node b was skipped"), "{output}");
    ensure!(SERVERS.iter().all(|server| use_old_kubeconfig(&cluster, server).is_err()));

    second.kill();
    drop(first_agent);
    let _second = restart(&cluster, &second.host, "s1", &server(&second.host))?;
    let _first_agent = restart(&cluster, &cluster.workers[0].host, "a", agent)?;
    // The way back: this start reads the new token.
    cluster.start_agent(1)?;
    for pod in ["web-a", "web-b"] {
        let line = format!("kubectl -s {} exec {pod} -- true", SERVERS[1]);
        cluster.wait(&line, seconds(90), || shell(&cluster, &line).map(Some))?;
    }
    ensure!(containers(&cluster, 2)? == before, "a pod has restarted");

    for (file, path) in [("token", "join"), ("server-token", "servers")] {
        let token = format!("$(cut -d. -f1,2 m/{file}).$(cut -d. -f3- old-{file})");
        // No body: curl can report a stream error if an HTTP/2 response comes before it has sent one.
        let line = format!("curl -sSfk --oauth2-bearer {token} -X POST {}/minik8s/v1/{path}", SERVERS[0]);
        fails_with(shell(&cluster, &line), "error: 401").context("an old secret with the new CA's hash")?;
    }
    Server::join(&mut cluster, "s3", "10.77.0.103").map(drop)
}

#[test]
fn restores_snapshots_from_before_and_during_a_rotation() -> Result<()> {
    let mut cluster = Cluster::start("pki-restore", &["a"])?;
    save_credentials(&cluster)?;
    shell(&cluster, "$MINIK8S snapshot save before.tar --data-dir m; cp m/server-token before-token")?;
    certificate(&cluster, "rotate-ca --until sign")?;
    shell(&cluster, "$MINIK8S snapshot save during.tar --data-dir m")?;

    cluster.stop_server()?;
    shell(&cluster, "mv m lost; $MINIK8S snapshot restore during.tar --data-dir m --token-file lost/server-token")?;
    cluster.start_server()?;
    ensure!(certificate(&cluster, "rotate-ca")?.starts_with("step 2"));
    // A client that knows only the first CA survives a second rotation too.
    certificate(&cluster, "rotate-ca")?;
    shell(&cluster, &format!("curl -sSf --cacert old-ca.crt {}/readyz", SERVERS[0]))?;

    cluster.stop_server()?;
    shell(&cluster, "$MINIK8S snapshot restore before.tar --in-place --data-dir m --token-file before-token")?;
    cluster.start_server()?;
    ensure!(use_old_kubeconfig(&cluster, SERVERS[0]).is_err(), "the restore revived the old CA");
    start_pods(&cluster, &["a"])?;
    certificate(&cluster, "revoke --user minik8s-admin").map(drop)
}

#[test]
fn asks_about_running_pods_if_the_old_ca_cannot_cross_sign() -> Result<()> {
    let mut cluster = Cluster::start("pki-legacy", &[])?;
    cluster.stop_server()?;
    // A stored CA may have a path length of zero.
    shell(
        &cluster,
        "rm m/tls/*.crt; openssl req -x509 -config /dev/null -key m/tls/ca.key -subj /CN=minik8s-ca -out m/tls/ca.crt \
         -addext basicConstraints=critical,CA:true,pathlen:0",
    )?;
    cluster.start_server()?;
    let host = cluster.network.host("pki-legacy", "a", "10.77.0.11")?;
    cluster.join("a", host)?;
    cluster.wait_nodes_ready()?;
    let before = start_pods(&cluster, &["a"])?;
    save_credentials(&cluster)?;

    fails_with(certificate(&cluster, "rotate-ca"), "pod default/web-a")?;
    certificate(&cluster, "rotate-ca --abort")?;
    ensure!(listing(&cluster)?["ca"]["authorities"].as_array().map(Vec::len) == Some(1));
    use_old_kubeconfig(&cluster, SERVERS[0])?;
    certificate(&cluster, "rotate-ca --ignore-pods")?;
    fails_with(use_old_kubeconfig(&cluster, SERVERS[0]), "path length")?;
    shell(&cluster, "kubectl exec web-a -- true")?;
    ensure!(containers(&cluster, 1)? == before, "a pod has restarted");
    Ok(())
}
