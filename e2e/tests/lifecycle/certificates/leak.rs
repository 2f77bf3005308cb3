//! `minik8s rotate-credentials`.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

use e2e::{host::Running, objects::ingress, traffic::Traffic};

use super::*;

const TOKEN_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const BACKUP_ENV: &str = "export MINIK8S_REPOSITORY=$PWD/repository MINIK8S_PASSPHRASE_FILE=$PWD/passphrase";
/// The command is killed when it prints each of these.
const KILL_POINTS: [&str; 9] = [
    "step 1 of 5",
    "step 2 of 5",
    "step 3 of 5",
    "step 1 of 3",
    "step 2 of 3",
    "step 3 of 3",
    "step 4 of 5",
    "for the pods to read",
    "step 5 of 5",
];
const CERTIFICATES: [&str; 7] = ["admin-m", "admin-s1", "admin-s2", "user", "forged", "node", "etcd"];
const BEARER_TOKENS: [&str; 4] = ["requested", "legacy", "pod", "bootstrap"];
/// Each with the route that takes it.
const JOIN_TOKENS: [(&str, &str); 3] = [("agent", "join"), ("created", "join"), ("server", "servers")];

#[test]
fn no_credential_outlasts_a_rotation_that_is_killed_at_each_step() -> Result<()> {
    let mut cluster = Cluster::start("pki-leak", &["a"])?;
    let mut servers = add_servers(&mut cluster)?;
    start_application(&cluster)?;
    collect_credentials(&cluster)?;
    expect_credentials(&cluster, &SERVERS, true)?;
    shell(&cluster, "mkdir before after; $MINIK8S snapshot save before/snapshot --data-dir m")?;
    shell(
        &cluster,
        &format!("echo a passphrase for tests >passphrase; {BACKUP_ENV}; $MINIK8S backup create --data-dir m"),
    )?;
    shell(&cluster, "KUBECONFIG=$PWD/merged.yaml $MINIK8S kubeconfig --merge --data-dir m")?;
    let before = containers(&cluster, 1)?;

    fails_with(shell(&cluster, "$MINIK8S rotate-credentials --data-dir m </dev/null"), "--yes")?;
    servers[1].kill();
    fails_with(shell(&cluster, "$MINIK8S rotate-credentials --yes --data-dir m"), "nothing was changed")?;
    servers[1].start(&cluster)?;
    cluster.wait("a dry run", seconds(60), || {
        shell(&cluster, "$MINIK8S rotate-credentials --dry-run --data-dir m").map(Some)
    })?;
    ensure!(rotation_status(&cluster)?["rotations"] == 0);

    let worker = &cluster.workers[0].host;
    let service = format!("-m 30 http://{}", shell(&cluster, "kubectl get service web -o jsonpath={.spec.clusterIP}")?);
    let route = format!("-m 30 --connect-to ::{}: http://web.test/", worker.address);
    let mut load = Vec::new();
    for (host, url) in [(worker, service), (&cluster.client_host, route)] {
        cluster.wait(&url, seconds(90), || host.curl(&url).map(Some))?;
        load.push(Traffic::start(host, url));
    }
    // The stopped server may have failed some of their requests.
    let earlier_calls = api_calls(&cluster)?;
    let output = rotate_with_kills(&cluster, &servers);
    let counts = load.into_iter().map(Traffic::finish).collect::<Result<Vec<_>>>()?;
    let output = output.inspect_err(|_| cluster.dump())?;
    println!("{output}\nrequests sent and failed: {counts:?}");
    ensure!(counts.iter().all(|(sent, failed)| *sent > 0 && *failed == 0));
    // The old signing key is revoked by now, so a pod that still had its token would fail here.
    let calls_at_end = api_calls(&cluster)?;
    let calls = cluster.wait("further calls of the API", seconds(60), || {
        let calls = api_calls(&cluster)?;
        Ok(calls.iter().zip(&calls_at_end).all(|(now, then)| now.len() > then.len() + 1).then_some(calls))
    })?;
    for (calls, earlier) in calls.iter().zip(&earlier_calls) {
        ensure!(calls[earlier.len()..].iter().all(|line| line == "ok"), "a pod's call has failed: {calls:?}");
    }
    ensure!(containers(&cluster, 1)? == before, "a pod has restarted");
    ensure!(["server-token", "1 in default", "default/legacy", "users: "].iter().all(|it| output.contains(it)));
    let status = rotation_status(&cluster)?;
    ensure!(status["rotations"] == 1 && status["step"] == "done", "{status}");
    shell(&cluster, "kubectl --kubeconfig merged.yaml get nodes")?;
    expect_credentials(&cluster, &SERVERS, false)?;
    shell(&cluster, "$MINIK8S snapshot save after/snapshot --data-dir m; cat m/server-token >after/token")?;

    servers.iter_mut().for_each(Server::kill);
    cluster.stop_server()?;
    expect_old_keys_to_open_only_the_old_snapshot(&cluster)?;
    shell(&cluster, &format!("{BACKUP_ENV}; $MINIK8S backup restore --in-place --data-dir m"))?;
    cluster.start_server()?;
    expect_credentials(&cluster, &SERVERS[..1], false)?;
    ensure!(shell(&cluster, "kubectl get secret password -o jsonpath={.data.value} | base64 -d")? == "s3cret");
    cluster.wait_nodes_ready()?;
    let call = format!(
        "kubectl exec projected -- sh -c 'curl -sSf --cacert {TOKEN_DIR}/ca.crt \
         --oauth2-bearer $(cat {TOKEN_DIR}/token) https://$KUBERNETES_SERVICE_HOST/api'"
    );
    cluster.wait("a call with the pod's token", seconds(180), || shell(&cluster, &call).map(Some)).map(drop)
}

/// Starts a web server behind an Ingress, and two pods that call the API as client-go does: each reads its CA once, and
/// its token once a minute.
fn start_application(cluster: &Cluster) -> Result<()> {
    start_pods(cluster, &["a"])?;
    shell(cluster, "kubectl create secret generic password --from-literal value=s3cret")?;
    let client = |name: &str, dir: &str| {
        let script = format!(
            r#"cp {dir}/ca.crt /tmp/ca.crt
               while true; do
                 token=`cat {dir}/token`; end=`date +%s`; let end=end+60
                 while [ `date +%s` -lt $end ]; do
                   nslookup -type=a kubernetes.default.svc.cluster.local >/dev/null &&
                     curl -sSf -m 30 -o /dev/null --cacert /tmp/ca.crt --oauth2-bearer $token \
                       https://$KUBERNETES_SERVICE_HOST/api && echo ok || echo failed
                   sleep 1
                 done
               done"#
        );
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "client"}},
            "spec": {"volumes": [{"name": "legacy", "secret": {"secretName": "legacy"}}],
                "containers": [{"name": "c", "image": "nginx:latest", "command": ["sh", "-c", script],
                    "volumeMounts": [{"name": "legacy", "mountPath": "/legacy"}]}]}})
    };
    cluster.create(&[
        ingress("web", "/", json!({})),
        json!({"apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
            "metadata": {"name": "legacy", "annotations": {"kubernetes.io/service-account.name": "default"}}}),
        client("projected", TOKEN_DIR),
        client("mounted", "/legacy"),
    ])?;
    cluster.pods_ready("app=client", 2, seconds(120))?;
    cluster.wait("successful calls of the API", seconds(60), || {
        Ok(api_calls(cluster)?.iter().all(|calls| calls.last().is_some_and(|line| line == "ok")).then_some(()))
    })
}

/// The lines that each of the two pods has logged.
fn api_calls(cluster: &Cluster) -> Result<Vec<Vec<String>>> {
    let lines = |pod: &str| -> Result<Vec<String>> {
        Ok(cluster.kubectl(&["logs", pod])?.lines().map(str::to_owned).collect())
    };
    ["projected", "mounted"].into_iter().map(lines).collect()
}

/// Puts a copy of each credential into the directory `old`.
fn collect_credentials(cluster: &Cluster) -> Result<()> {
    let script = format!(
        r#"mkdir old
           for server in m s1 s2; do
             for field in client-certificate-data client-key-data; do
               kubectl --kubeconfig $server/kubeconfig.yaml config view --raw \
                 -o jsonpath={{.users[0].user.$field}} | base64 -d
             done >old/admin-$server.pem
           done
           cat m/tls/etcd-client.crt m/tls/etcd-client.key >old/etcd.pem
           cp m/tls/ca.crt m/tls/ca.key m/tls/encryption.key old
           cat m/token >old/agent; cat m/server-token >old/server
           kubectl create token default --duration 8760h >old/requested
           kubectl get secret legacy -o jsonpath={{.data.token}} | base64 -d >old/legacy
           kubectl exec projected -- cat {TOKEN_DIR}/token >old/pod
           kubectl -n kube-system create secret generic bootstrap-token-abcdef --type bootstrap.kubernetes.io/token \
             --from-literal token-id=abcdef --from-literal token-secret=0123456789abcdef \
             --from-literal usage-bootstrap-authentication=true
           echo abcdef.0123456789abcdef >old/bootstrap
           openssl req -new -newkey ed25519 -nodes -keyout old/user.key -subj /CN=ann -out old/user.csr"#
    );
    shell(cluster, &script)?;
    let spec = json!({"request": shell(cluster, "base64 -w0 old/user.csr")?, "usages": ["client auth"],
        "signerName": "kubernetes.io/kube-apiserver-client"});
    cluster.create(&[json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest",
        "metadata": {"name": "ann"}, "spec": spec})])?;
    shell(
        cluster,
        "kubectl certificate approve ann
         kubectl get csr ann -o jsonpath={.status.certificate} | base64 -d | cat - old/user.key >old/user.pem",
    )?;
    let field = |json: &str, key: &str| -> Result<String> {
        let object: Value = serde_json::from_str(json)?;
        Ok(object[key].as_str().with_context(|| format!("no {key}"))?.to_owned())
    };
    let identity = read(cluster, "a/agent/identity.json")?;
    fs::write(cluster.path("old/node.pem"), field(&identity, "certificate")? + &field(&identity, "key")?)?;
    let created = shell(cluster, "$MINIK8S token create --ttl 1h -o json --data-dir m")?;
    Ok(fs::write(cluster.path("old/created"), field(&created, "token")?)?)
}

/// Checks that each of the servers accepts all credentials in `old`, or none.
fn expect_credentials(cluster: &Cluster, servers: &[&str], are_accepted: bool) -> Result<()> {
    // With a new serial number, so that no revocation covers it.
    shell(
        cluster,
        "cd old; echo extendedKeyUsage=clientAuth >extensions
         openssl x509 -req -in user.csr -CA ca.crt -CAkey ca.key -extfile extensions -out forged.crt
         cat forged.crt user.key >forged.pem",
    )?;
    let mut requests = Vec::new();
    requests.extend(CERTIFICATES.map(|name| (format!("--cert old/{name}.pem"), "/api".to_owned())));
    requests.extend(BEARER_TOKENS.map(|name| (format!("--oauth2-bearer $(cat old/{name})"), "/api".to_owned())));
    // With the hash of the current CA, which is public. A request without a body is a 400 once it is authenticated.
    requests.extend(JOIN_TOKENS.map(|(name, route)| {
        let token = format!("$(cut -d. -f1,2 m/token).$(cut -d. -f3- old/{name})");
        (format!("-X POST --oauth2-bearer {token}"), format!("/minik8s/v1/{route}"))
    }));
    for server in servers {
        shell(cluster, &format!("kubectl --server {server} get --raw /api"))?;
        for (arguments, path) in &requests {
            let line = format!("curl -sk -m 30 -o /dev/null -w '%{{http_code}}' {arguments} {server}{path} || true");
            let code = shell(cluster, &line)?;
            // A refused handshake has no code.
            let expected = if are_accepted { ["200", "400"] } else { ["401", "000"] };
            ensure!(expected.contains(&code.trim()), "{line}: {code}");
        }
    }
    Ok(())
}

/// Runs the command on one server after another, and kills it at each step. Returns the output of the last run.
fn rotate_with_kills(cluster: &Cluster, others: &[Server; 2]) -> Result<String> {
    let machines = [(&cluster.server_host, "m"), (&others[0].host, "s1"), (&others[1].host, "s2")];
    let line = |name: &str| {
        format!("export KUBECONFIG=$PWD/merged.yaml; exec $MINIK8S rotate-credentials --yes --data-dir {name}")
    };
    let mut remaining = &KILL_POINTS[..];
    for (host, name) in machines.into_iter().cycle() {
        if remaining.is_empty() {
            break;
        }
        let mut running = Running(command(cluster, host, &line(name)).stdout(Stdio::piped()).spawn()?);
        let mut lines = BufReader::new(running.0.stdout.take().context("no output")?).lines();
        // A request that was under way at the last kill may have completed a step.
        let reached = loop {
            let text = lines.next().with_context(|| format!("the command has ended before {}", remaining[0]))??;
            if let Some(index) = remaining.iter().position(|point| text.contains(point)) {
                break index;
            }
        };
        running.0.kill()?;
        println!("killed the command on {name} at {:?}", remaining[reached]);
        remaining = &remaining[reached + 1..];
    }
    cluster.wait("the doctor's finding", seconds(60), || {
        Ok(shell(cluster, "$MINIK8S doctor --data-dir m || true")?.contains("rotate-credentials").then_some(()))
    })?;
    shell(cluster, &line("m"))
}

fn rotation_status(cluster: &Cluster) -> Result<Value> {
    Ok(serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/minik8s/v1/credentials"])?)?)
}

/// The servers must be stopped, or a restore would refuse.
fn expect_old_keys_to_open_only_the_old_snapshot(cluster: &Cluster) -> Result<()> {
    let run = |line: &str| stdout_of(command(cluster, &cluster.client_host, line).output()?, line);
    let restore = |dir: &str, token: &str| {
        run(&format!("$MINIK8S snapshot restore {dir}/snapshot --token-file {token} --data-dir {dir}/data </dev/null"))
    };
    restore("before", "old/server")?;
    run("cmp old/encryption.key before/data/tls/encryption.key")?;
    fails_with(restore("after", "old/server"), "token")?;
    restore("after", "after/token")?;
    let start = "cp old/encryption.key after/data/tls/encryption.key
                 timeout 60 $MINIK8S server --data-dir after/data --advertise-address 10.77.0.200 >&2";
    fails_with(run(start), "is not the key")
}
