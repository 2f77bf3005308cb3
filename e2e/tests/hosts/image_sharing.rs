//! Imports on all nodes, layers from other nodes, and the machine-wide image cache.

use std::{fs, os::unix::fs::MetadataExt};

use anyhow::{Context, Result};
use e2e::{
    Cluster,
    host::{Host, Running},
    images::layout,
    registry,
    wait::seconds,
};
use serde_json::{Value, json};

const PUBLIC: &str = "10.77.0.9:5000";
/// The same images behind a password.
const PRIVATE: &str = "10.77.0.9:5001";
/// The user `u` with the password `p`.
const HTPASSWD: &str = "u:$2b$04$abcdefghijklmnopqrstuudMegMbPN37MbpdEfAtP66w1z0RBCtLG";
/// A name that no registry has.
const APP: &str = "localhost:1/app:1";

#[test]
fn import_reaches_every_node_and_needs_an_administrator() -> Result<()> {
    let mut cluster = Cluster::start("imgimp", &["a", "b"])?;
    let first = archive(&cluster, "busybox", APP, "first.tar")?;
    let second = archive(&cluster, "demo", APP, "second.tar")?;
    let (server, client) = (cluster.server_host.clone(), cluster.client_host.clone());
    let stdout = sh(&cluster, &server, "$M image import --data-dir m first.tar 2>stderr")?;
    assert_eq!(stdout.trim(), APP);
    assert_contains(&fs::read_to_string(cluster.path("stderr"))?, "node a: imported\nnode b: imported\n");
    assert!(!cluster.path("m/images").exists());
    assert_contains(&run(&cluster, "first", "b", APP, "Never")?, &first);

    // Neither a node, nor a user of the node proxy, nor an anonymous client may import.
    cluster.kubectl(&["create", "clusterrole", "proxy", "--verb=*", "--resource=nodes/proxy"])?;
    cluster.kubectl(&["create", "clusterrolebinding", "proxy", "--clusterrole=proxy", "--user=ann"])?;
    let proxy = "/api/v1/nodes/b/proxy/images/import";
    let denied = cluster.kubectl_with_input(&["--as=ann", "create", "--raw", proxy], "").unwrap_err();
    assert_contains(&denied.to_string(), "requires cluster-admin");
    let (node, kubelet) = (node_certificate(&cluster, "a")?, "https://10.77.0.12:10250/images/import");
    let records = "/api/v1/namespaces/kube-system/configmaps/minik8s-imported-images";
    for request in [
        format!("-X POST {kubelet}"),
        format!("{node} -X POST {kubelet}"),
        format!("{node} -X POST https://10.77.0.1:6443{proxy}"),
        format!("{node} -X PATCH https://10.77.0.1:6443{records}"),
    ] {
        assert_eq!(status(&cluster, &request)?, "403", "{request}");
    }

    // A node that was down replaces its image when a pod needs it, and fetches one that it lacks.
    cluster.stop_agent(1)?;
    let report =
        sh(&cluster, &client, "cat second.tar | $M image import --data-dir x --kubeconfig m/kubeconfig.yaml - 2>&1")?;
    assert_contains(&report, "node a: imported\nnode b: not reached");
    archive(&cluster, "busybox", "localhost:1/new:1", "new.tar")?;
    let terminal = sh(&cluster, &server, "TERM=xterm script -qec \"$M image import --data-dir m new.tar\" /dev/null")?;
    assert_contains(&terminal, "\r\x1b[K\x1b[?7luploading and unpacking: ");
    cluster.start_agent(1)?;
    archive(&cluster, "busybox", "localhost:1/preloaded:1", "preloaded.tar")?;
    sh(&cluster, &client, "mkdir -p a/agent/images && mv preloaded.tar a/agent/images")?;
    assert_contains(&run(&cluster, "second", "b", APP, "Never")?, &second);
    assert_contains(&run(&cluster, "new", "b", "localhost:1/new:1", "Never")?, &first);
    assert_eq!(fs::read_dir(cluster.path("a/images/shared/archives"))?.count(), 2);

    // A worker's own import changes only that worker, and is not undone.
    assert_contains(&sh(&cluster, &client, "$M image import --data-dir b first.tar 2>&1")?, "on this node only");
    assert_contains(&run(&cluster, "local", "b", APP, "Never")?, &first);
    let list = || sh(&cluster, &client, "$M image ls --data-dir a");
    assert_contains(&list()?, &format!("{APP}\t{second}"));
    for flags in ["--data-dir m", "--data-dir b --local"] {
        let error = sh(&cluster, &server, &format!("! $M image import {flags} m/kubeconfig.yaml 2>&1"))?;
        assert_contains(&error, "not a tar archive");
    }
    cluster.wait("the preloaded image", seconds(30), || Ok(list()?.contains("preloaded").then_some(())))?;
    assert_contains(&sh(&cluster, &client, "$M image gc --data-dir a")?, "kept: localhost:1/app:1, imported");
    sh(&cluster, &client, "$M image gc --all --data-dir a")?;
    assert_eq!(fs::read_dir(cluster.path("a/images/shared/archives"))?.count(), 1);
    Ok(())
}

#[test]
fn nodes_share_public_layers_but_not_private_ones() -> Result<()> {
    let cache = tempfile::tempdir()?;
    let cached = format!("a --image-cache-dir={}", cache.path().display());
    let cluster = Cluster::start("imgpeer", &[&cached, "b"])?;
    configure_registries(&cluster)?;
    let _registry = start_private_registry(&cluster)?;
    let [base, web, top] = layers()?;
    let nginx = format!("{PUBLIC}/library/nginx");
    assert_contains(&run(&cluster, "a", "a", &nginx, "Always")?, "@sha256:");
    // The registry replaces the layer that the peer has damaged.
    fs::write(cluster.path("a/images/shared/layers").join(&base), "damaged")?;
    assert_contains(&run(&cluster, "b", "b", &nginx, "Always")?, "@sha256:");
    assert_eq!((downloads(&cluster, &base)?, downloads(&cluster, &web)?), (2, 1));

    let (private, server) = (format!("{PRIVATE}/library/nginx:2"), format!("--docker-server={PRIVATE}"));
    cluster.kubectl(&[
        "create",
        "secret",
        "docker-registry",
        "login",
        &server,
        "--docker-username=u",
        "--docker-password=p",
    ])?;
    let mut owner = pod("owner", "a", &private, "IfNotPresent");
    owner["spec"]["imagePullSecrets"] = json!([{"name": "login"}]);
    assert_contains(&run_pod(&cluster, owner)?, "@sha256:");
    assert!(!cache.path().join("sha256").join(&top).exists());
    // From now on, the public registry has a manifest that names the private layer, but not the layer.
    fs::remove_dir_all(
        cluster.path("registry/docker/registry/v2/repositories/library/nginx/_layers/sha256").join(&top),
    )?;
    for node in ["a", "b"] {
        assert_contains(&run(&cluster, &format!("denied-{node}"), node, &private, "IfNotPresent")?, "access denied");
        let by_manifest = run(&cluster, &format!("manifest-{node}"), node, &format!("{nginx}:2"), "IfNotPresent")?;
        assert_contains(&by_manifest, &format!("{top}: not found"));
    }
    let (node, shared) = (node_certificate(&cluster, "b")?, "/images/shared/layers/sha256");
    for (certificate, layer, expected) in [(node, &web, "200"), (node, &top, "404"), ("", &web, "403")] {
        assert_eq!(status(&cluster, &format!("{certificate} https://10.77.0.11:10250{shared}:{layer}"))?, expected);
    }
    let proxied = cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/a/proxy{shared}:{web}")]).unwrap_err();
    assert_contains(&proxied.to_string(), "Forbidden");

    cluster.kubectl(&["delete", "pod", "b", "--wait=false"])?;
    cluster.wait("garbage collection of shared layers", seconds(30), || {
        sh(&cluster, &cluster.client_host, "$M image gc --data-dir b")?;
        Ok((fs::read_dir(cluster.path("b/images/shared/layers"))?.count() == 0).then_some(()))
    })
}

#[test]
fn cache_serves_another_cluster_even_without_the_registry() -> Result<()> {
    let cache = tempfile::tempdir()?;
    let blobs = cache.path().join("sha256");
    let flags = format!("--disable-image-sharing --image-cache-dir={}", cache.path().display());
    let workers = ["a", "b"].map(|name| format!("{name} {flags}"));
    let workers = workers.each_ref().map(String::as_str);
    let first = Cluster::start("imgcache1", &workers)?;
    let ([base, web, top], image) = (layers()?, format!("{PUBLIC}/library/nginx:2"));
    configure_registries(&first)?;
    first.create(&["a", "b"].map(|node| pod(node, node, &image, "Always")))?;
    first.pods_ready("test", 2, seconds(60))?;
    assert_eq!(downloads(&first, &web)?, 1);
    assert!(!first.path("a/images/shared").exists());
    drop(first);
    assert_eq!(blobs.metadata()?.mode() & 0o777, 0o700);
    fs::write(blobs.join(&top), "damaged")?;
    let mut second = Cluster::start("imgcache2", &workers)?;
    configure_registries(&second)?;
    assert_contains(&run(&second, "online", "a", &image, "Always")?, "@sha256:");
    assert_eq!([downloads(&second, &base)?, downloads(&second, &web)?, downloads(&second, &top)?], [0, 0, 1]);
    second.workers[1].host.sh("ip route add unreachable 10.77.0.9/32")?;
    assert_contains(&run(&second, "always", "b", &image, "Always")?, "cannot be reached");
    assert_contains(&run(&second, "offline", "b", &image, "IfNotPresent")?, "@sha256:");

    second.stop_agent(0)?;
    second.workers[0].flags.push("--image-cache-size=1Mi".to_owned());
    second.start_agent(0)?;
    second.wait("a smaller cache", seconds(30), || Ok((!blobs.join(&web).exists()).then_some(())))
}

#[test]
fn nodes_pull_with_the_registries_of_the_cluster() -> Result<()> {
    let cluster = Cluster::start("imgconf", &["a", "b"])?;
    let _registry = start_private_registry(&cluster)?;
    let mirror = |host: &str| json!({"endpoint": [format!("http://{host}")]});
    let config = json!({"mirrors": {"images.test": mirror(PRIVATE), "docker.io": mirror("localhost:1")},
        "configs": {PRIVATE: {"auth": {"username": "u", "password": "p"}}}});
    fs::write(cluster.path("cluster-registries.yaml"), config.to_string())?;
    sh(&cluster, &cluster.server_host, "$M settings set --data-dir m registries=cluster-registries.yaml")?;

    assert_contains(&run(&cluster, "private", "a", "images.test/library/nginx", "Always")?, "@sha256:");
    let [_, web, _] = layers()?;
    assert!(!cluster.path("a/images/shared/layers").join(web).exists());
    // The node's own file names another mirror for Docker Hub.
    assert_contains(&run(&cluster, "public", "b", "busybox", "Always")?, "@sha256:");

    for (node, has_password) in [("a", true), ("b", false)] {
        let certificate = node_certificate(&cluster, node)?;
        let request = r#"-H 'Content-Type: application/json' -d '{"registry": "images.test"}'"#;
        let curl =
            format!("curl -fsk --noproxy '*' {certificate} {request} https://10.77.0.1:6443/minik8s/v1/registries");
        let response: Value = serde_json::from_str(&sh(&cluster, &cluster.client_host, &curl)?)?;
        assert_eq!(response["config"]["configs"][PRIVATE]["auth"]["password"] == "p", has_password, "{node}");
    }
    Ok(())
}

#[track_caller]
fn assert_contains(text: &str, expected: &str) {
    assert!(text.contains(expected), "{expected:?} is not in {text:?}");
}

/// Runs a shell command in the cluster's directory, with the binary in `$M`.
fn sh(cluster: &Cluster, host: &Host, line: &str) -> Result<String> {
    host.sh(&format!("cd {} && M={} && {line}", cluster.dir.path().display(), cluster.binary.display()))
}

/// Returns the HTTP status of a request, given as curl's arguments.
fn status(cluster: &Cluster, request: &str) -> Result<String> {
    sh(cluster, &cluster.client_host, &format!("curl -sk --noproxy '*' -o /dev/null -w '%{{http_code}}' {request}"))
}

/// Returns curl's arguments for a worker's client certificate.
fn node_certificate(cluster: &Cluster, worker: &str) -> Result<&'static str> {
    let identity: Value = serde_json::from_slice(&fs::read(cluster.path(worker).join("agent/identity.json"))?)?;
    let pem = ["certificate", "key"].map(|field| identity[field].as_str().unwrap_or_default()).concat();
    fs::write(cluster.path("node.pem"), pem)?;
    Ok("--cert node.pem")
}

/// Saves a test image under another name, and returns its digest.
fn archive(cluster: &Cluster, image: &str, name: &str, file: &str) -> Result<String> {
    let source = format!("oci:{}:{image}", layout()?.display());
    let copy = format!("skopeo --insecure-policy copy -q --digestfile digest {source} oci-archive:{file}:{name}");
    sh(cluster, &cluster.client_host, &format!("{copy} && cat digest"))
}

/// Returns the hexadecimal digests of the layers of `nginx:2`. `nginx` has the first two.
fn layers() -> Result<[String; 3]> {
    let source = format!("oci:{}:nginx2", layout()?.display());
    let output = std::process::Command::new("skopeo").args(["inspect", "--raw", &source]).output()?;
    let manifest: Value = serde_json::from_slice(&output.stdout)?;
    Ok([0, 1, 2].map(|index| manifest["layers"][index]["digest"].as_str().unwrap_or_default().replace("sha256:", "")))
}

/// Counts the downloads of a layer from the public registry.
fn downloads(cluster: &Cluster, layer: &str) -> Result<usize> {
    let log = fs::read_to_string(cluster.path("registry.log"))?;
    Ok(log.lines().filter(|line| line.contains("\"GET /v2/") && line.contains(layer)).count())
}

fn configure_registries(cluster: &Cluster) -> Result<()> {
    let plain = |host: &str| json!({"endpoint": [format!("http://{host}")]});
    let config = json!({"mirrors": {PUBLIC: plain(PUBLIC), PRIVATE: plain(PRIVATE)}});
    Ok(fs::write(cluster.path("registries.yaml"), config.to_string())?)
}

fn start_private_registry(cluster: &Cluster) -> Result<Running> {
    fs::write(cluster.path("htpasswd"), HTPASSWD)?;
    let auth = json!({"htpasswd": {"realm": "test", "path": cluster.path("htpasswd")}});
    let config = json!({"http": {"addr": PRIVATE}, "auth": auth});
    registry::serve(Some(cluster.registry.host()), cluster.dir.path(), "private", config)
}

fn pod(name: &str, node: &str, image: &str, policy: &str) -> Value {
    let container = json!({"name": "c", "image": image, "imagePullPolicy": policy, "command": ["sleep", "600"]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"test": "images"}},
        "spec": {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}})
}

fn run(cluster: &Cluster, name: &str, node: &str, image: &str, policy: &str) -> Result<String> {
    run_pod(cluster, pod(name, node, image, policy))
}

/// Creates a pod, and returns its running container's `imageID` or the message of its failed pull.
fn run_pod(cluster: &Cluster, pod: Value) -> Result<String> {
    let query = format!("pod {}", pod["metadata"]["name"].as_str().context("the pod's name")?);
    cluster.create(&[pod])?;
    cluster.wait(&query, seconds(60), || {
        let status = cluster.get(&query)?[0]["status"]["containerStatuses"][0].clone();
        let waiting = &status["state"]["waiting"];
        let error = waiting["message"].as_str().filter(|_| waiting["reason"].to_string().contains("Image"));
        Ok(status["imageID"].as_str().filter(|_| status["ready"] == true).or(error).map(str::to_owned))
    })
}
