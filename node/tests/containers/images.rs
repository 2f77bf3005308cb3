//! Tests of pulling images from a real registry (Debian's docker-registry), importing and running them. Needs root.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::archive::{busybox_layer, digest, docker_archive};
use harness::{host::Running, registry};
use image::*;
use runtime::*;
use serde_json::json;
use tokio::net::TcpSocket;

use crate::common::{DEADLINE, config};

const INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

struct Registry {
    _process: Running,
    dir: tempfile::TempDir,
    scheme: &'static str,
    host: String,
    http: reqwest::Client,
    /// The registry that this one mirrors. A pull falls back to it, so it must not be a real one.
    upstream: TcpSocket,
    unreachable_mirror: TcpSocket,
}

impl Registry {
    fn start() -> Registry {
        Registry::start_with(None)
    }

    /// Serves HTTPS if `tls_dir` is set, with its `server.crt` and `server.key`.
    fn start_with(tls_dir: Option<&Path>) -> Registry {
        utils::tls::install_provider();
        let dir = tempfile::tempdir().unwrap();
        // Keeps the kernel from giving the port to another test, but lets the registry bind it.
        let reservation = closed_port();
        reservation.set_reuseaddr(true).unwrap();
        let port = reservation.local_addr().unwrap().port();
        let (host, scheme) = (format!("127.0.0.1:{port}"), if tls_dir.is_some() { "https" } else { "http" });
        let mut config = json!({"http": {"addr": host}});
        if let Some(dir) = tls_dir {
            config["http"]["tls"] = json!({"certificate": dir.join("server.crt"), "key": dir.join("server.key")});
        }
        let _process = registry::serve(None, dir.path(), "registry", config).unwrap();
        let mut tls = tls_verify::Verifier::insecure().into_config().with_no_client_auth();
        tls.alpn_protocols = vec![b"http/1.1".to_vec()];
        let http = reqwest::Client::builder().tls_backend_preconfigured(tls).build().unwrap();
        Registry { _process, dir, scheme, host, http, upstream: closed_port(), unreachable_mirror: closed_port() }
    }

    fn url(&self, path: &str) -> String {
        format!("{}://{}/v2/{path}", self.scheme, self.host)
    }

    /// Returns the name of an image in the registry that this one mirrors.
    fn mirrored(&self, repository: &str) -> String {
        format!("{}/{repository}", self.upstream.local_addr().unwrap())
    }

    /// Returns a configuration with two mirrors: an unreachable one, then this registry.
    fn registries(&self) -> Registries {
        let [upstream, unreachable] = [&self.upstream, &self.unreachable_mirror].map(|it| it.local_addr().unwrap());
        let endpoints = format!("['http://{unreachable}', 'http://{}']", self.host);
        Registries::parse(&format!("mirrors: {{'{upstream}': {{endpoint: {endpoints}}}}}")).unwrap()
    }

    async fn push_blob(&self, repository: &str, bytes: &[u8]) -> String {
        let name = digest(bytes);
        let response = self.http.post(self.url(&format!("{repository}/blobs/uploads/"))).send().await.unwrap();
        let location = response.headers()["location"].to_str().unwrap().to_owned();
        let separator = if location.contains('?') { '&' } else { '?' };
        let response =
            self.http.put(format!("{location}{separator}digest={name}")).body(bytes.to_vec()).send().await.unwrap();
        assert_eq!(response.status(), 201);
        name
    }

    async fn push_manifest(&self, repository: &str, tag: &str, kind: &str, manifest: &serde_json::Value) -> String {
        let body = manifest.to_string();
        let url = self.url(&format!("{repository}/manifests/{tag}"));
        let response = self.http.put(url).header("content-type", kind).body(body.clone()).send().await.unwrap();
        assert_eq!(response.status(), 201, "{}", response.text().await.unwrap());
        digest(body.as_bytes())
    }

    /// Pushes an image of these layers, each given as (uncompressed, as stored). Returns the manifest's digest and
    /// size.
    async fn push(&self, repository: &str, tag: &str, layers: &[(Vec<u8>, Vec<u8>)]) -> (String, u64) {
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
        let ids: Vec<String> = layers.iter().map(|(uncompressed, _)| digest(uncompressed)).collect();
        let config = json!({"architecture": architecture, "os": "linux", "config": {"Cmd": ["/bin/sh"], "User": "web"},
            "rootfs": {"type": "layers", "diff_ids": ids}})
        .to_string();
        let id = self.push_blob(repository, config.as_bytes()).await;
        let mut descriptors = Vec::new();
        for (_, stored) in layers {
            let name = self.push_blob(repository, stored).await;
            descriptors.push(json!({"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": name, "size": stored.len()}));
        }
        let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST,
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": id, "size": config.len()}, "layers": descriptors});
        let name = self.push_manifest(repository, tag, MANIFEST, &manifest).await;
        (name, manifest.to_string().len() as u64)
    }

    fn blob_file(&self, name: &str) -> PathBuf {
        let hex = name.strip_prefix("sha256:").unwrap();
        self.dir.path().join("registry/docker/registry/v2/blobs/sha256").join(&hex[..2]).join(hex).join("data")
    }
}

/// Returns a socket that refuses connections.
fn closed_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket
}

fn gzip(uncompressed: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(uncompressed).unwrap();
    encoder.finish().unwrap()
}

fn zstd(uncompressed: &[u8]) -> Vec<u8> {
    ::zstd::encode_all(uncompressed, 1).expect("compressed")
}

fn small_layer(path: &str, text: &str) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut header = tar::Header::new_gnu();
    header.set_size(text.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    tar.append_data(&mut header, path, text.as_bytes()).unwrap();
    tar.into_inner().unwrap()
}

fn store(dir: &Path, registries: Registries) -> ImageStore {
    ImageStore::open(dir, registries).unwrap()
}

fn layers_in(dir: &Path) -> usize {
    fs::read_dir(dir.join("images/layers")).unwrap().count()
}

fn assert_tmp_empty(dir: &Path) {
    let leftovers: Vec<_> = fs::read_dir(dir.join("images/tmp")).unwrap().flatten().map(|e| e.path()).collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_image_through_mirror_and_runs_it() {
    let registry = Registry::start();
    let (base, top) = (busybox_layer(), small_layer("etc/message", "from the top layer"));
    let (manifest, length) =
        registry.push("library/web", "v1", &[(base.clone(), gzip(&base)), (top.clone(), zstd(&top))]).await;
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let foreign_platform = json!({"mediaType": MANIFEST, "digest": manifest, "size": length, "platform": {"os": "linux", "architecture": "mips"}});
    let native_platform = json!({"mediaType": MANIFEST, "digest": manifest, "size": length, "platform": {"os": "linux", "architecture": architecture}});
    let platforms = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [foreign_platform, native_platform]});
    let inner_index = registry.push_manifest("library/web", "platforms", INDEX, &platforms).await;
    // Some tools put an index into an index.
    let platforms = json!({"mediaType": INDEX, "digest": inner_index, "size": platforms.to_string().len()});
    let list = json!({"schemaVersion": 2, "mediaType": INDEX, "manifests": [platforms]});
    let index = registry.push_manifest("library/web", "latest", INDEX, &list).await;
    let dir = tempfile::tempdir().unwrap();
    let name = format!("test-pull-{}", std::process::id());
    let runtime =
        Runtime::open(RuntimeConfig { registries: registry.registries(), ..config(dir.path(), &name) }).unwrap();
    let web = registry.mirrored("library/web");
    // Concurrent pulls are shared.
    let pulls = (0..10).map(|_| {
        let (images, web) = (runtime.images().clone(), web.clone());
        tokio::spawn(async move { images.pull(&web, None, PullPolicy::IfNotPresent).await })
    });
    let mut images = BTreeSet::new();
    for pull in pulls.collect::<Vec<_>>() {
        images.insert(pull.await.unwrap().unwrap().id);
    }
    assert_eq!(images.len(), 1);
    let image = runtime.images().get(&format!("{web}:latest")).unwrap();
    assert_eq!((image.digest.as_str(), image.layers.len()), (index.as_str(), 2));
    assert_eq!(image.repo_digest(), format!("{web}@{index}"));
    assert_eq!(runtime.images().get(&format!("{web}@{index}")).unwrap().id, image.id);
    assert_tmp_empty(&dir.path().join("data"));
    let by_digest = runtime.images().pull(&format!("{web}@{manifest}"), None, PullPolicy::Always).await.unwrap();
    assert_eq!(by_digest.id, image.id);
    // The pulled image runs as its configured user.
    let uid = "pulled";
    let sandbox = SandboxSpec {
        uid: uid.into(),
        name: "pod".into(),
        namespace: "default".into(),
        hostname: "h".into(),
        log_dir: dir.path().join("logs"),
        ..Default::default()
    };
    runtime.create_sandbox(&sandbox).await.unwrap();
    let log_path = dir.path().join("logs/0.log");
    let command = ["/bin/sh", "-c", "cat /etc/message; id -u"].map(str::to_owned).to_vec();
    let spec = ContainerSpec {
        pod_uid: uid.into(),
        name: "c".into(),
        image: image.clone().into(),
        command,
        log_path: log_path.clone(),
        ..Default::default()
    };
    let mut events = runtime.events();
    let id = runtime.create_container(&spec).await.unwrap();
    runtime.start(&id).await.unwrap();
    tokio::time::timeout(DEADLINE, events.recv()).await.unwrap().unwrap();
    let log = fs::read_to_string(&log_path).unwrap();
    // The message has no trailing newline, so the UID of user `web`, 101, follows on the same line.
    assert!(log.contains("from the top layer101"), "{log}");
    // An image in use survives removal and garbage collection.
    let refused = runtime.images().remove(&image.id).unwrap_err();
    assert_eq!(refused, ImageError::InUse { image: image.id.clone(), pods: vec!["default/pod".into()] });
    runtime.images().gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_in(&dir.path().join("data")), 2);
    runtime.remove_sandbox(uid).await.unwrap();
    let collected = runtime.images().gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert!(!collected.images.is_empty() && collected.bytes > 0, "{collected:?}");
    assert_eq!(layers_in(&dir.path().join("data")), 0);
    runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_pull_reports_cause_and_keeps_nothing() {
    let registry = Registry::start();
    let uncompressed = small_layer("a", &"something to compress ".repeat(200));
    let dir = tempfile::tempdir().unwrap();
    let images = store(dir.path(), registry.registries());
    let image_name = |name: &str| format!("{}/{name}", registry.host);
    let plain_http =
        Registries::parse(&format!("mirrors: {{'{0}': {{endpoint: ['http://{0}']}}}}", registry.host)).unwrap();
    let direct_dir = tempfile::tempdir().unwrap();
    let direct = store(direct_dir.path(), plain_http);

    let web = registry.mirrored("web");
    assert_eq!(images.pull(&web, None, PullPolicy::Never).await, Err(ImageError::NeverPull(web.clone())));
    assert!(matches!(
        images.pull(&registry.mirrored("WEB"), None, PullPolicy::Always).await,
        Err(ImageError::InvalidName { .. })
    ));
    let missing = direct.pull(&image_name("no/such:v1"), None, PullPolicy::IfNotPresent).await.unwrap_err().to_string();
    assert!(missing.contains("not found") && missing.contains("no/such:v1"), "{missing}");

    // One byte of a layer is corrupt.
    registry.push("web", "v1", &[(uncompressed.clone(), gzip(&uncompressed))]).await;
    let layer = digest(&gzip(&uncompressed));
    let file = registry.blob_file(&layer);
    let good = fs::read(&file).unwrap();
    let mut bad = good.clone();
    let middle = bad.len() / 2;
    bad[middle] ^= 1;
    fs::write(&file, &bad).unwrap();
    let error = direct.pull(&image_name("web:v1"), None, PullPolicy::IfNotPresent).await.unwrap_err();
    let want = ImageError::Corrupt {
        image: image_name("web:v1"),
        blob: layer.clone(),
        expected: layer.clone(),
        got: digest(&bad),
    };
    assert_eq!(error, want);
    // The layer is truncated.
    fs::write(&file, &good[..middle]).unwrap();
    let error = direct.pull(&image_name("web:v1"), None, PullPolicy::IfNotPresent).await.unwrap_err();
    assert!(error.to_string().contains(&layer), "{error}");
    assert_eq!(layers_in(direct_dir.path()), 0);
    assert_tmp_empty(direct_dir.path());
    assert!(direct.list().unwrap().is_empty());
    // Once repaired, the same store pulls it.
    fs::write(&file, &good).unwrap();
    assert_eq!(direct.pull(&image_name("web:v1"), None, PullPolicy::IfNotPresent).await.unwrap().layers, [layer]);

    // The blob's digest matches, but its diff ID does not.
    let mismatched_layer = small_layer("a", "another text");
    registry.push("wrong-diff-id", "v1", &[(uncompressed.clone(), gzip(&mismatched_layer))]).await;
    let error = direct.pull(&image_name("wrong-diff-id:v1"), None, PullPolicy::IfNotPresent).await.unwrap_err();
    assert!(matches!(error, ImageError::Corrupt { .. }), "{error}");
    // The layer is not a tar archive.
    let noise = vec![b'x'; 5000];
    registry.push("noise", "v1", &[(noise.clone(), noise)]).await;
    let error = direct.pull(&image_name("noise:v1"), None, PullPolicy::IfNotPresent).await.unwrap_err();
    assert!(matches!(error, ImageError::Unpack { .. }), "{error}");
    assert_eq!(layers_in(direct_dir.path()), 1);
    assert_tmp_empty(direct_dir.path());
}

/// Creates `NAME.crt` and `NAME.key` for 127.0.0.1. Without further `arguments`, OpenSSL marks the certificate as a CA.
fn openssl_certificate(dir: &Path, name: &str, curve: &str, arguments: &str) {
    let line = format!(
        "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:{curve} -keyout {name}.key -out {name}.crt \
         -subj /CN={name} -addext subjectAltName=IP:127.0.0.1 {arguments}"
    );
    let output = Command::new("openssl").args(line.split_whitespace()).current_dir(dir).output().expect("openssl");
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn trusts_self_signed_and_p521_certificates_from_ca_file() {
    let issued = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE";
    for (curve, arguments, trusted) in [("P-256", "", "server"), ("P-521", "", "server"), ("P-521", issued, "ca")] {
        let certificates = tempfile::tempdir().unwrap();
        let certificates = certificates.path();
        openssl_certificate(certificates, "ca", "P-521", "");
        openssl_certificate(certificates, "server", curve, arguments);
        // An authority with the same name and another key.
        fs::create_dir(certificates.join("other")).unwrap();
        openssl_certificate(&certificates.join("other"), trusted, curve, "");
        let registry = Registry::start_with(Some(certificates));
        registry.push("web", "v1", &[(small_layer("a", "b"), small_layer("a", "b"))]).await;
        let pull = async |ca_file: String| {
            let (host, ca_file) = (&registry.host, certificates.join(ca_file));
            let text = format!("configs: {{'{host}': {{tls: {{ca_file: '{}'}}}}}}", ca_file.display());
            let dir = tempfile::tempdir().unwrap();
            let images = store(dir.path(), Registries::parse(&text).unwrap());
            images.pull(&format!("{host}/web:v1"), None, PullPolicy::Always).await
        };
        pull(format!("{trusted}.crt")).await.expect(curve);
        let error = pull(format!("other/{trusted}.crt")).await.unwrap_err().to_string();
        assert!(error.contains("certificate"), "{curve} {trusted}: {error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn loopback_registry_without_tls_works_despite_tls_settings() {
    let registry = Registry::start();
    registry.push("web", "v1", &[(small_layer("a", "b"), small_layer("a", "b"))]).await;
    let (dir, host) = (tempfile::tempdir().unwrap(), &registry.host);
    let text = format!("configs: {{'{host}': {{tls: {{insecure_skip_verify: true}}}}}}");
    let images = store(dir.path(), Registries::parse(&text).unwrap());
    images.pull(&format!("{host}/web:v1"), None, PullPolicy::Always).await.unwrap();
    let error = images.pull(&format!("{host}/web:v2"), None, PullPolicy::Always).await.unwrap_err().to_string();
    assert_eq!(error, format!("pull image \"{host}/web:v2\": {host}: not found"));
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_oci_artifact_files() {
    let registry = Registry::start();
    let empty = registry.push_blob("notes", b"{}").await;
    let (text, archive) = (b"by its name".as_slice(), gzip(&small_layer("dir/b", "packed")));
    let layers = [
        json!({"mediaType": "text/plain", "digest": registry.push_blob("notes", text).await, "size": text.len(),
            "annotations": {"org.opencontainers.image.title": "docs/a.txt"}}),
        json!({"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "size": archive.len(),
            "digest": registry.push_blob("notes", &archive).await,
            "annotations": {"org.opencontainers.image.title": "dir", "io.deis.oras.content.unpack": "true"}}),
    ];
    let config = json!({"mediaType": "application/vnd.oci.empty.v1+json", "digest": empty, "size": 2});
    let manifest = json!({"schemaVersion": 2, "mediaType": MANIFEST, "artifactType": "text/x-notes", "config": config,
        "layers": layers});
    let digest = registry.push_manifest("notes", "v1", MANIFEST, &manifest).await;
    let dir = tempfile::tempdir().unwrap();
    let images = store(dir.path(), Registries::default());
    let image = images.pull(&format!("{}/notes:v1", registry.host), None, PullPolicy::Always).await.unwrap();
    assert_eq!((&image.id, &image.digest, image.config.artifact), (&digest, &digest, true));
    let read = |path: &str| images.layer_dirs(&image).iter().find_map(|dir| fs::read_to_string(dir.join(path)).ok());
    assert_eq!((read("docs/a.txt").as_deref(), read("dir/b").as_deref()), (Some("by its name"), Some("packed")));
    assert_tmp_empty(dir.path());
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_authorization_persists() {
    let registry = Registry::start();
    let layer = small_layer("v", "1");
    registry.push("own", "v1", &[(layer.clone(), gzip(&layer))]).await;
    let name = format!("{}/own:v1", registry.host);
    let dir = tempfile::tempdir().unwrap();
    let secret = |uid: &str| PullSecret { uid: Some(uid.to_owned()), auth: Auth::Bearer(uid.to_owned()) };
    // Each row pulls with a Secret, or anonymously, and says which of the Secrets a, b and c may then use the image
    // without a pull of their own.
    for (pulled_by, admitted) in
        [(Some("a"), [true, false, false]), (Some("b"), [true, true, false]), (None, [true, true, true])]
    {
        let images = store(dir.path(), Registries::default());
        images.pull(&name, pulled_by.map(secret), PullPolicy::Always).await.unwrap();
        let reopened = store(dir.path(), Registries::default());
        for (uid, is_admitted) in ["a", "b", "c"].into_iter().zip(admitted) {
            let found = reopened.pull(&name, Some(secret(uid)), PullPolicy::Never).await;
            assert_eq!(found.is_ok(), is_admitted, "{uid} after {pulled_by:?}: {found:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pull_always_follows_moved_tag() {
    let registry = Registry::start();
    let (old, new) = (small_layer("v", "1"), small_layer("v", "2"));
    registry.push("library/app", "latest", &[(old.clone(), gzip(&old))]).await;
    let dir = tempfile::tempdir().unwrap();
    let images = store(dir.path(), registry.registries());
    let app = registry.mirrored("library/app");
    let first = images.pull(&app, None, PullPolicy::Always).await.unwrap();
    registry.push("library/app", "latest", &[(new.clone(), gzip(&new))]).await;
    assert_eq!(images.pull(&app, None, PullPolicy::IfNotPresent).await.unwrap().id, first.id);
    let second = images.pull(&app, None, PullPolicy::Always).await.unwrap();
    assert_ne!(second.id, first.id);
    // The old image loses its tag but stays while in use.
    assert_eq!(images.get(&first.id).unwrap().reference, "");
    images.gc(&BTreeSet::from([first.id.clone()]), GcScope::Unreferenced).unwrap();
    assert_eq!(layers_in(dir.path()), 2);
    let collected = images.gc(&BTreeSet::new(), GcScope::Unreferenced).unwrap();
    assert_eq!(collected.images, [first.id]);
    assert_eq!(layers_in(dir.path()), 1);
    // A deleted layer is fetched again.
    let layer = fs::read_dir(dir.path().join("images/layers")).unwrap().next().unwrap().unwrap().path();
    fs::remove_dir_all(&layer).unwrap();
    assert_eq!(images.pull(&app, None, PullPolicy::IfNotPresent).await.unwrap().id, second.id);
    assert!(layer.join("v").exists());
    // Changes that another process makes to the directory are visible.
    let other = store(dir.path(), Registries::default());
    assert!(other.remove(&app).unwrap() && !other.remove(&app).unwrap());
    assert!(images.get(&app).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn imports_docker_and_oci_archives() {
    let dir = tempfile::tempdir().unwrap();
    let images = store(dir.path(), Registries::default());
    let layer = small_layer("a", "b");
    let file = dir.path().join("saved.tar");
    fs::write(&file, docker_archive("tool:v1", &[&layer], "web")).unwrap();
    let saved = images.import(&file).await.unwrap();
    assert_eq!((saved[0].reference.as_str(), saved[0].config.user.as_str()), ("docker.io/library/tool:v1", "web"));
    check_preload(&file).await;
    // A pipe, such as standard input, has no known length.
    let pipe = dir.path().join("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let writer = {
        let (file, pipe) = (file.clone(), pipe.clone());
        std::thread::spawn(move || fs::write(pipe, fs::read(file).unwrap()).unwrap())
    };
    assert_eq!(images.import(&pipe).await.unwrap(), saved);
    writer.join().unwrap();

    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let config = json!({"architecture": architecture, "os": "linux", "rootfs": {"type": "layers", "diff_ids": [digest(&layer)]}}).to_string();
    let stored = gzip(&layer);
    let manifest = json!({"schemaVersion": 2, "config": {"digest": digest(config.as_bytes()), "size": config.len()},
        "layers": [{"digest": digest(&stored), "size": stored.len()}]})
    .to_string();
    let index =
        json!({"schemaVersion": 2, "manifests": [{"digest": digest(manifest.as_bytes()), "size": manifest.len(),
        "annotations": {"io.containerd.image.name": "quay.io/team/tool:v2"}}]})
        .to_string();
    // Builds an OCI layout in which `layer` is the content stored under the real layer's digest.
    let archive = |layer: &[u8]| {
        let mut tar = tar::Builder::new(Vec::new());
        let mut add = |path: &str, data: &[u8]| {
            let mut header = tar::Header::new_gnu();
            header.set_size(data.len() as u64);
            header.set_mode(0o644);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(1);
            tar.append_data(&mut header, path, data).unwrap();
        };
        add("oci-layout", b"{\"imageLayoutVersion\":\"1.0.0\"}");
        add("index.json", index.as_bytes());
        for blob in [config.as_bytes(), manifest.as_bytes()] {
            add(&format!("blobs/{}", digest(blob).replace(':', "/")), blob);
        }
        add(&format!("blobs/{}", digest(&stored).replace(':', "/")), layer);
        tar.into_inner().unwrap()
    };
    let file = dir.path().join("layout.tar");
    fs::write(&file, archive(b"not the layer")).unwrap();
    assert!(matches!(images.import(&file).await, Err(ImageError::Corrupt { .. })));
    fs::write(&file, archive(&stored)).unwrap();
    let from_oci_layout = images.import(&file).await.unwrap();
    assert_eq!(from_oci_layout[0].reference, "quay.io/team/tool:v2");
    assert_eq!(from_oci_layout[0].digest, digest(manifest.as_bytes()));
    assert_eq!(images.list().unwrap().len(), 2);
    fs::write(&file, "not an archive").unwrap();
    assert!(images.import(&file).await.is_err());
    assert!(images.import(Path::new("/no/such/file")).await.unwrap_err().to_string().contains("/no/such/file"));
    assert_tmp_empty(dir.path());
}

/// Checks preloading from an archive directory.
async fn check_preload(archive: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let (images, preload_dir) = (store(dir.path(), Registries::default()), dir.path().join("preload"));
    images.preload_archives(&preload_dir).await;
    fs::create_dir(&preload_dir).unwrap();
    fs::copy(archive, preload_dir.join("tool.tar")).unwrap();
    fs::write(preload_dir.join("notes.txt"), "no archive").unwrap();
    fs::write(preload_dir.join(".tool2.tar"), "partial download").unwrap();
    images.preload_archives(&preload_dir).await;
    let preloaded = images.get("tool:v1").expect("the image of the archive");
    assert_eq!(images.preloaded_ids(), BTreeSet::from([preloaded.id.clone()]));
    assert_eq!(images.gc(&images.preloaded_ids(), GcScope::Unused).unwrap().images.len(), 0);
    let index = || fs::metadata(images.root().join("index.json")).unwrap().modified().unwrap();
    let before = index();
    images.preload_archives(&preload_dir).await;
    assert_eq!(index(), before, "the archive was imported again");
    // A removed image is imported again while its archive exists.
    assert!(images.remove("tool:v1").unwrap() && images.get("tool:v1").is_none());
    images.preload_archives(&preload_dir).await;
    assert!(images.get("tool:v1").is_some());
    fs::remove_file(preload_dir.join("tool.tar")).unwrap();
    images.preload_archives(&preload_dir).await;
    assert!(images.preloaded_ids().is_empty());
}
