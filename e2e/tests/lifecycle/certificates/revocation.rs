//! Revoking client certificates.

use e2e::host::Running;

use super::*;

/// A gRPC message that starts a watch on the key `a`.
const ETCD_WATCH: &[u8] = b"\0\0\0\0\x05\x0a\x03\x0a\x01a";
const CURL: &str = "curl -sSfkN --cert old.pem";

#[test]
fn revocation_ends_open_connections_on_every_listener() -> Result<()> {
    let mut cluster = Cluster::start("pki-revoke", &["a"])?;
    let [_second, mut third] = add_servers(&mut cluster)?;
    start_pods(&cluster, &["a"])?;
    save_credentials(&cluster)?;
    shell(&cluster, "kubectl exec web-a -- sh -c 'echo started >/proc/1/fd/1'")?;
    fs::write(cluster.path("watch.bin"), ETCD_WATCH)?;
    let kubelet = format!("{CURL} https://10.77.0.11:10250/containerLogs/default/web-a/c");
    let etcd = format!(
        "{CURL} -H content-type:application/grpc --data-binary @watch.bin \
         https://127.0.0.1:2379/etcdserverpb.Watch/Watch"
    );
    let mut lines = SERVERS.map(|server| format!("{CURL} {server}/api/v1/namespaces?watch=1")).to_vec();
    lines.push(format!("kubectl --kubeconfig old.yaml -s {} exec web-a -- sh -c 'echo in; sleep 900'", SERVERS[1]));
    lines.extend([format!("{kubelet}?follow=true"), etcd.clone()]);
    let mut streams = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        streams.push((line, open_stream(&cluster, line, &format!("stream-{index}"))?));
    }
    let other_admin = "kubectl --kubeconfig s1/kubeconfig.yaml get --raw /api/v1/namespaces?watch=1";
    let mut unaffected = open_stream(&cluster, other_admin, "unaffected")?;

    fails_with(certificate(&cluster, "revoke --file old.yaml --kubeconfig old.yaml"), "on a server")?;
    ensure!(certificate(&cluster, "revoke --file old.pem --dry-run")?.contains("would revoke"));
    for (line, stream) in &mut streams {
        ensure!(stream.0.try_wait()?.is_none(), "ended before the revocation: {line}");
    }
    println!("{}", certificate(&cluster, "revoke --file old.yaml")?);

    SERVERS.iter().try_for_each(|server| fails_with(use_old_kubeconfig(&cluster, server), "logged in"))?;
    fails_with(shell(&cluster, &kubelet), "error: 403")?;
    let _ = shell(&cluster, &format!("{etcd} -m 10 >refused"));
    ensure!(fs::read(cluster.path("refused"))?.is_empty(), "the etcd API accepted a revoked certificate");
    for (line, stream) in &mut streams {
        cluster.wait(&format!("end of {line}"), seconds(20), || Ok(stream.0.try_wait()?))?;
    }
    ensure!(unaffected.0.try_wait()?.is_none(), "another certificate's watch ended");
    shell(&cluster, "kubectl exec web-a -- true").context("the owner has a new kubeconfig")?;

    // Machines that are down apply a revocation when they return.
    save_credentials(&cluster)?;
    third.kill();
    cluster.kill_agent(0)?;
    fails_with(certificate(&cluster, "revoke --user minik8s-admin --timeout 2s"), &format!("{}, node a", SERVERS[2]))?;
    third.start(&cluster)?;
    cluster.start_agent(0)?;
    cluster.wait("confirmations", seconds(60), || {
        Ok((!certificate(&cluster, "ls")?.contains("not up to date")).then_some(()))
    })?;
    fails_with(use_old_kubeconfig(&cluster, SERVERS[2]), "logged in")?;
    fails_with(shell(&cluster, &kubelet), "error: 403")?;
    shell(&cluster, "kubectl --kubeconfig s2/kubeconfig.yaml get nodes").map(drop)
}

#[test]
fn revokes_certificates_of_any_origin_and_rejects_bad_input() -> Result<()> {
    let mut cluster = Cluster::start("pki-users", &["a"])?;
    // Ann's is from a CertificateSigningRequest. The others have no record, like those that another tool issued.
    shell(
        &cluster,
        r#"for user in ann used unused; do
             openssl req -new -newkey ed25519 -nodes -keyout $user.key -subj /CN=$user -out $user.csr
           done
           echo extendedKeyUsage=clientAuth >extensions
           for user in used unused; do
             openssl x509 -req -in $user.csr -CA m/tls/ca.crt -CAkey m/tls/ca.key -extfile extensions -out $user.crt
           done
           openssl req -x509 -key ann.key -subj /CN=ann -out foreign.crt"#,
    )?;
    let spec = json!({"request": shell(&cluster, "base64 -w0 ann.csr")?, "usages": ["client auth"],
        "signerName": "kubernetes.io/kube-apiserver-client"});
    cluster.create(&[json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "ann"}, "spec": spec})])?;
    shell(&cluster, "kubectl certificate approve ann")?;
    shell(
        &cluster,
        "kubectl get csr ann -o jsonpath={.status.certificate} | base64 -d >ann.crt; kubectl delete csr ann",
    )?;
    let request = |cluster: &Cluster, user: &str, path: &str| {
        shell(cluster, &format!("curl -sSfk --cert {user}.crt --key {user}.key {}{path}", SERVERS[0]))
    };
    request(&cluster, "used", "/api")?;
    for path in ["certificates", "certificates -d {}", "ca -d {}", "trust -d {}"] {
        fails_with(request(&cluster, "used", &format!("/minik8s/v1/{path}")), "403")?;
    }
    for (args, message) in [
        ("revoke", "required"),
        ("revoke 0123", "no known certificate"),
        ("revoke --user unused", "no known certificate"),
        ("revoke --user minik8s-apiserver", "rotate-ca"),
        ("revoke --file m/tls/ca.crt", "not a client certificate"),
        ("revoke --file foreign.crt", "not signed by"),
        ("revoke --file ann.key", "contains no certificate"),
        ("rotate-ca --abort", "no CA rotation"),
    ] {
        fails_with(certificate(&cluster, args), message)?;
    }
    ensure!(listing(&cluster)?["ca"]["version"] == 0, "a rejected command changed the cluster");

    certificate(&cluster, "revoke --user ann")?;
    certificate(&cluster, "revoke $(openssl x509 -in used.crt -noout -serial)")?;
    certificate(&cluster, "revoke --file unused.crt")?;
    certificate(&cluster, "revoke --user system:node:a")?;
    cluster.kill_server()?;
    cluster.start_server()?;
    ["ann", "used", "unused"].iter().try_for_each(|user| fails_with(request(&cluster, user, "/api"), "401"))?;
    let table = certificate(&cluster, "ls")?;
    println!("{table}");
    ensure!(table.matches("Revoked").count() == 4 && table.contains("not up to date: node a"));

    cluster.stop_agent(0)?;
    fs::remove_file(cluster.path("a/agent/identity.json"))?;
    cluster.start_agent(0)?;
    start_pods(&cluster, &["a"]).map(drop)
}

/// Starts a command, and waits for its first output.
fn open_stream(cluster: &Cluster, line: &str, file: &str) -> Result<Running> {
    let stream = Running(command(cluster, &cluster.server_host, &format!("exec {line} >{file}")).spawn()?);
    cluster.wait(line, seconds(30), || Ok((fs::metadata(cluster.path(file))?.len() > 0).then_some(())))?;
    Ok(stream)
}
