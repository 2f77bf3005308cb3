//! One namespace's images do not change, reveal or delay those of another.

use std::time::Duration;

use super::*;
use crate::{
    Sharing,
    sharing::CacheSettings,
    testing::{config_of, content_of, layer_with, manifest_of, serve_image},
};

/// Serves an image with one layer that holds `content`.
async fn honest_image(content: &str) -> String {
    let layer = layer_with(content);
    let config = config_of(&[&layer]);
    serve_image(&manifest_of(&config, &[&layer]), &[&config, &layer]).await
}

fn secret(uid: &str) -> Option<PullSecret> {
    Some(PullSecret { uid: Some(uid.to_owned()), auth: Auth::Bearer(uid.to_owned()) })
}

fn enable_cache(store: &ImageStore, dir: &Path) {
    let cache = ImageCache::open(&CacheSettings { dir: dir.join("cache"), max_bytes: 1 << 20 }).unwrap();
    store.enable_sharing(Sharing { cache: Some(cache), peers: None });
}

#[tokio::test]
async fn stored_layer_cannot_take_another_images_id() {
    let (_dir, store) = open("");
    pull_always(&store, &honest_image("tenant").await).await.unwrap();
    let layer = layer_with("tenant");
    let config = config_of(&[&layer_with("victim")]);
    let manifest = manifest_of(&config, &[&layer]);
    // Any digest with the same prefix names the same directory.
    let same_prefix = format!("sha256:{:0<64}", short_digest(&digest(&layer)));
    for manifest in [manifest.replace(&digest(&layer), &same_prefix), manifest] {
        let result = pull_always(&store, &serve_image(&manifest, &[&config, &layer]).await).await;
        assert!(matches!(result, Err(ImageError::Corrupt { .. })), "{result:?}");
    }
    let victim = pull_always(&store, &honest_image("victim").await).await.unwrap();
    assert_eq!(content_of(&store, &store.get(&victim.id).unwrap()), "victim");
}

#[tokio::test]
async fn cached_layer_cannot_take_another_images_id() {
    let (first_dir, first) = open("");
    let (_second_dir, second) = open("");
    [&first, &second].into_iter().for_each(|store| enable_cache(store, first_dir.path()));
    pull_always(&first, &honest_image("tenant").await).await.unwrap();
    let config = config_of(&[&layer_with("victim")]);
    let forged = serve_image(&manifest_of(&config, &[&layer_with("tenant")]), &[&config]).await;
    let result = pull_always(&second, &forged).await;
    assert!(matches!(result, Err(ImageError::Corrupt { .. })), "{result:?}");
}

#[tokio::test]
async fn imported_layer_cannot_take_another_images_id() {
    let (dir, store) = open("");
    pull_always(&store, &honest_image("tenant").await).await.unwrap();
    let entries = json!([{"Config": "config", "RepoTags": ["forged:1"], "Layers": ["layer"]}]).to_string();
    let config = config_of(&[&layer_with("victim")]);
    let mut tar = tar::Builder::new(Vec::new());
    for (path, text) in [("manifest.json", entries), ("config", config), ("layer", layer_with("tenant"))] {
        std::fs::write(dir.path().join(path), text).unwrap();
        tar.append_path_with_name(dir.path().join(path), path).unwrap();
    }
    let archive = dir.path().join("forged.tar");
    std::fs::write(&archive, tar.into_inner().unwrap()).unwrap();
    let result = store.import(&archive).await;
    assert!(matches!(result, Err(ImageError::Corrupt { .. })), "{result:?}");
}

#[tokio::test]
async fn manifest_without_layers_cannot_take_another_images_id_or_digest() {
    let (_dir, store) = open("");
    let layer = layer_with("victim");
    let config = config_of(&[&layer]);
    let manifest = manifest_of(&config, &[&layer]);
    let unfetched_config = json!({"config": {"mediaType": "text/plain", "digest": digest(&config), "size": 1}});
    for forged in [unfetched_config.to_string(), manifest_of(&manifest, &[])] {
        let error = pull_always(&store, &serve_image(&forged, &[&manifest]).await).await.unwrap_err();
        assert!(error.to_string().contains("not a container image"), "{error}");
    }
}

#[tokio::test]
async fn digests_give_no_access_to_a_private_image() {
    let layer = layer_with("private");
    let config = config_of(&[&layer]);
    let manifest = manifest_of(&config, &[&layer]);
    for state in ["stored", "removed", "partly pulled"] {
        let (dir, store) = open("");
        enable_cache(&store, dir.path());
        let name = serve_image(&manifest, &[&config, &layer]).await;
        if state == "partly pulled" {
            let file = dir.path().join("layer");
            std::fs::write(&file, &layer).unwrap();
            let described =
                Layer { digest: digest(&layer), size: 0, diff_id: None, content: manifest::Content::Archive };
            let access = Access::pulled_with(secret("owner").as_ref());
            store.unpack_layer(&name, &described, &file, &Budget::of_image(0, dir.path()), access).unwrap();
        } else {
            store.pull(&name, secret("owner"), PullPolicy::Always).await.unwrap();
        }
        if state == "removed" {
            store.remove(&name).unwrap();
        }
        for by_digest in [digest(&config), digest(&manifest)] {
            assert!(store.get(&by_digest).is_none_or(|image| !image.access.allows(secret("other").as_slice())));
        }
        let artifact = json!({
            "config": {"mediaType": "application/vnd.oci.empty.v1+json", "digest": digest("{}"), "size": 2},
            "layers": [{"mediaType": "application/tar", "digest": digest(&layer), "size": layer.len()}],
        });
        let without_layer = serve_image(&manifest, &[&config]).await;
        let without_config = serve_image(&manifest, &[&layer]).await;
        for copy in [&without_layer, &without_config, &serve_image(&artifact.to_string(), &[]).await] {
            for credentials in [None, secret("other")] {
                let result = store.pull(copy, credentials, PullPolicy::Always).await;
                assert!(matches!(result, Err(ImageError::HttpStatus { .. })), "{state}: {result:?}");
            }
        }
        // The owner need not download the layer again.
        store.pull(&without_layer, secret("owner"), PullPolicy::Always).await.expect(state);
    }
}

#[tokio::test]
async fn name_with_tag_and_digest_does_not_move_the_tag() {
    let registry = Mock::start(|_| None).await;
    let (_dir, store) = open("");
    let name = format!("{}/a:latest", registry.host);
    let old = pull_always(&store, &name).await.unwrap();
    *registry.version.lock() = 1;
    let current = pull_always(&store, &name).await.unwrap();
    *registry.version.lock() = 0;
    assert_eq!(pull_always(&store, &format!("{name}@{}", old.digest)).await.unwrap().id, old.id);
    assert_eq!(store.get(&name), Some(current));
}

#[tokio::test]
async fn stalled_registry_does_not_hold_up_a_layer_for_other_registries() {
    let layer = layer_with("base");
    let config = config_of(&[&layer]);
    let manifest = manifest_of(&config, &[&layer]);
    // Accepts connections, and never responds.
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let redirect = response(307, &format!("location: http://{}/\r\n", silent.local_addr().unwrap()), "");
    let stalling = Mock::start(move |head| {
        let document = if head.contains("/manifests/") { &manifest } else { &config };
        Some(if head.contains(&digest(&layer)) { redirect.clone() } else { response(200, "", document) })
    })
    .await;
    let (_dir, store) = open("");
    let stalled_name = format!("{}/a", stalling.host);
    let other_pull = async {
        let _connection = silent.accept().await.unwrap();
        // Less than the registry client's timeout for a response.
        tokio::time::timeout(Duration::from_secs(20), pull_always(&store, &honest_image("base").await)).await
    };
    tokio::select! {
        result = pull_always(&store, &stalled_name) => panic!("the stalled pull ended: {result:?}"),
        result = other_pull => drop(result.expect("in time").unwrap()),
    }
}

#[tokio::test]
async fn rejects_configuration_that_would_bloat_the_index() {
    let (_dir, store) = open("");
    let config = json!({"config": {"Env": ["x".repeat(MAX_CONFIG_BYTES)]}, "rootfs": {}}).to_string();
    let error = pull_always(&store, &serve_image(&manifest_of(&config, &[]), &[&config]).await).await.unwrap_err();
    assert!(error.to_string().contains("environment and volumes are longer than"), "{error}");
}
