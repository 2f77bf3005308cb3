//! Tests that leased layers survive removal and garbage collection.

use super::*;
use crate::{Access, GcScope, ImageConfig, Registries, index::Record, layer_records::LayerRecord};

const WEB: LeaseHolder<'static> = LeaseHolder { pod_uid: "u1", container: "main_0" };

fn open(dir: &Path) -> ImageStore {
    ImageStore::open(dir, Registries::default()).unwrap()
}

fn digest(content: &str) -> String {
    use sha2::Digest;
    format!("sha256:{}", hex::encode(sha2::Sha256::digest(content)))
}

/// Records an image with the named layers, as a pull would.
fn image(store: &ImageStore, reference: &str, id: &str, layers: &[&str]) -> Image {
    let layers: Vec<String> = layers.iter().map(|l| digest(l)).collect();
    for layer in &layers {
        fs::create_dir_all(store.layer_dir(layer)).unwrap();
    }
    let image = Image {
        id: digest(id),
        digest: digest(id),
        reference: format!("docker.io/library/{reference}:latest"),
        config: ImageConfig::default(),
        layers,
        size: 1,
        access: Access::Public,
    };
    store.record_with_documents(&[(digest(id), id.as_bytes().to_vec())], Record::pulled(image.clone())).unwrap();
    image
}

fn layers_exist(store: &ImageStore, layers: &[&str]) -> Vec<bool> {
    layers.iter().map(|l| store.layer_dir(&digest(l)).exists()).collect()
}

#[test]
fn keeps_layers_leased_by_a_container() {
    let tmp = tempfile::tempdir().unwrap();
    let agent = open(tmp.path());
    let web = image(&agent, "web", "1", &["a", "b"]);
    agent.acquire_lease(WEB, "default/web".to_owned(), &web).unwrap();
    // Another process, which knows of no container.
    let other = open(tmp.path());
    for name in ["web", web.id.as_str()] {
        let error = other.remove(name).unwrap_err();
        assert_eq!(error, ImageError::InUse { image: name.to_owned(), pods: vec!["default/web".to_owned()] });
        assert!(error.to_string().contains("in use by default/web: delete these pods first"), "{error}");
    }
    other.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_exist(&other, &["a", "b"]), [true, true]);
    assert_eq!(other.get("web"), Some(web.clone()));
    // An alias can be removed, the last name cannot.
    image(&other, "alias", "1", &["a", "b"]);
    assert!(other.remove("alias").unwrap());
    // The tag moves to another image.
    image(&other, "web", "2", &["c"]);
    other.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_exist(&other, &["a", "b", "c"]), [true, true, false]);
    // The same image returns with other layers, as from an uncompressed archive.
    image(&other, "web", "1", &["d"]);
    other.gc(&BTreeSet::new(), GcScope::Unreferenced).unwrap();
    assert_eq!(layers_exist(&other, &["a", "b", "d"]), [true, true, true]);
    // A restarted agent that has not seen any pod yet.
    let restarted = open(tmp.path());
    restarted.retain_leases(|holder| holder.pod_uid == "u1").unwrap();
    restarted.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_exist(&restarted, &["a", "b"]), [true, true]);
    // Collected once the lease is released.
    restarted.release_lease(WEB).unwrap();
    restarted.release_lease(WEB).unwrap();
    restarted.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_exist(&restarted, &["a", "b", "d"]), [false, false, false]);
    assert!(restarted.list().unwrap().is_empty());
}

#[test]
fn leases_end_with_pod_and_boot() {
    let tmp = tempfile::tempdir().unwrap();
    let store = open(tmp.path());
    let web = image(&store, "web", "1", &["a"]);
    store.acquire_lease(WEB, "default/web".to_owned(), &web).unwrap();
    store.acquire_lease(LeaseHolder { container: "side_0", ..WEB }, "default/web".to_owned(), &web).unwrap();
    assert_eq!(store.in_use().unwrap(), BTreeSet::from([web.id.clone()]));
    store.release_pod_leases("u1").unwrap();
    store.release_pod_leases("u1").unwrap();
    assert_eq!(store.in_use().unwrap(), BTreeSet::new());
    // Killed between unmount and release.
    store.acquire_lease(WEB, "default/web".to_owned(), &web).unwrap();
    store.retain_leases(|_| false).unwrap();
    assert!(store.in_use().unwrap().is_empty() && store.remove("web").unwrap());
    let stale_dir = tmp.path().join("images/uses/another-boot/u1");
    fs::create_dir_all(&stale_dir).unwrap();
    fs::write(stale_dir.join("main_0"), "torn").unwrap();
    open(tmp.path());
    assert!(!stale_dir.exists());
}

#[test]
fn corrupt_lease_blocks_removal() {
    let tmp = tempfile::tempdir().unwrap();
    let store = open(tmp.path());
    let web = image(&store, "web", "1", &["a"]);
    store.acquire_lease(WEB, "default/web".to_owned(), &web).unwrap();
    let record = store.boot_leases_dir().unwrap().join("u1/main_0");
    fs::write(&record, "torn").unwrap();
    let error = store.gc(&BTreeSet::new(), GcScope::Unused).unwrap_err().to_string();
    assert!(error.contains("u1/main_0"), "{error}");
    assert!(store.remove("web").is_err());
    assert_eq!(layers_exist(&store, &["a"]), [true]);
}

#[test]
fn pin_protects_layers_without_blocking_gc() {
    let tmp = tempfile::tempdir().unwrap();
    let (agent, other) = (open(tmp.path()), open(tmp.path()));
    let mut pin = agent.pin().unwrap();
    other.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    pin.add_layers(&agent, vec![digest("a"), digest("b")]).unwrap();
    for layer in ["a", "b", "c"] {
        fs::create_dir_all(agent.layer_dir(&digest(layer))).unwrap();
    }
    other.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_exist(&other, &["a", "b", "c"]), [true, true, false]);
    // Its process dies: the lock is released, the file remains.
    let lease_path = pin.path.clone();
    let text = fs::read(&lease_path).unwrap();
    drop(pin);
    fs::write(&lease_path, text).unwrap();
    // A pull that has not locked its file yet looks the same, so only garbage collection may remove it.
    assert_eq!((other.in_use().unwrap(), lease_path.exists()), (BTreeSet::new(), true));
    other.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    assert_eq!(layers_exist(&other, &["a", "b"]), [false, false]);
    assert!(!lease_path.exists());
}

/// Serves one image whose layer of `size` bytes trickles in and never completes.
async fn slow_registry(size: u64) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let layer = digest("never");
    let config = serde_json::json!({"rootfs": {"diff_ids": [layer]}}).to_string();
    let manifest = serde_json::json!({"config": {"digest": digest(&config), "size": config.len()},
        "layers": [{"digest": layer, "size": size}]})
    .to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let (layer, config, manifest) = (layer.clone(), config.clone(), manifest.clone());
            tokio::spawn(async move {
                let mut request = Vec::new();
                while !request.ends_with(b"\r\n\r\n") {
                    request.push(stream.read_u8().await?);
                }
                let request = String::from_utf8_lossy(&request).into_owned();
                let body = if request.contains("manifests") { manifest } else { config };
                if !request.contains(&layer) {
                    let response =
                        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                    return stream.write_all(response.as_bytes()).await;
                }
                stream.write_all(format!("HTTP/1.1 200 OK\r\ncontent-length: {size}\r\n\r\n").as_bytes()).await?;
                loop {
                    stream.write_all(b" ").await?;
                    tokio::time::sleep(std::time::Duration::from_millis(10)).await;
                }
            });
        }
    });
    host
}

/// Returns a store configured for that registry, and the image's name.
async fn slow_store(tmp: &Path, size: u64) -> (ImageStore, String) {
    utils::tls::install_provider();
    let host = slow_registry(size).await;
    let registries = Registries::parse(&format!("mirrors: {{'{host}': {{endpoint: ['http://{host}']}}}}")).unwrap();
    (ImageStore::open(tmp, registries).unwrap(), format!("{host}/slow:1"))
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_layers_need_no_free_space() {
    let tmp = tempfile::tempdir().unwrap();
    // More than any disk has.
    let (store, name) = slow_store(tmp.path(), 1 << 60).await;
    let pull = || store.pull(&name, None, super::super::PullPolicy::Always);
    let error = pull().await.unwrap_err().to_string();
    assert!(error.contains("stopped before the disk"), "{error}");
    fs::create_dir(store.layer_dir(&digest("never"))).unwrap();
    let record = LayerRecord { diff_id: Some(digest("never")), access: Access::Public };
    store.write_layer_record(&digest("never"), &record).unwrap();
    assert_eq!(pull().await.unwrap().size, 1 << 60);
}

#[tokio::test(flavor = "multi_thread")]
async fn cancels_pull_without_waiters() {
    use std::time::Duration;
    let tmp = tempfile::tempdir().unwrap();
    let (store, name) = slow_store(tmp.path(), 100_000).await;
    let pull = |store: &ImageStore| {
        let (store, name) = (store.clone(), name.clone());
        tokio::spawn(async move { store.pull(&name, None, super::super::PullPolicy::Always).await })
    };
    let wait_until = async |condition: &dyn Fn() -> bool| {
        tokio::time::timeout(Duration::from_secs(20), async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        })
        .await
        .expect("in time");
    };
    let (first, second) = (pull(&store), pull(&store));
    wait_until(&|| store.progress(&name).is_some_and(|p| p.done > 3 && p.total == 100_000)).await;
    // A pull does not block garbage collection.
    let other = open(tmp.path());
    utils::spawn_blocking(move || other.gc(&BTreeSet::new(), GcScope::Unused)).await.unwrap().unwrap();
    // The pull continues while one waiter remains.
    first.abort();
    let done = store.progress(&name).unwrap().done;
    wait_until(&|| store.progress(&name).is_some_and(|p| p.done > done)).await;
    second.abort();
    wait_until(&|| store.progress(&name).is_none()).await;
    let entry_count = |dir: &str| fs::read_dir(tmp.path().join("images").join(dir)).unwrap().count();
    wait_until(&|| entry_count("tmp") == 0 && entry_count("uses/pulls") == 0).await;
    assert_eq!(entry_count("layers"), 0);
}
