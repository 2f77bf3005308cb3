//! Image stores as earlier releases wrote them: without layer records.

use std::fs;

use serde_json::{Value, json};

use super::*;
use crate::{
    GcScope, LeaseHolder, PullPolicy, Registries,
    import::bytes_digest,
    testing::{config_of, content_of, layer_with, manifest_of, serve_image},
    unpack::tests::gzip,
};

struct EarlierStore {
    dir: tempfile::TempDir,
    records: Vec<Value>,
    /// Whether the node kept the layers' blobs for its peers.
    keeps_blobs: bool,
}

/// Returns the ID of the image that holds `content`.
fn id_of(content: &str) -> String {
    bytes_digest(config_of(&[&layer_with(content)]).as_bytes())
}

impl EarlierStore {
    fn new(keeps_blobs: bool) -> EarlierStore {
        EarlierStore { dir: tempfile::tempdir().unwrap(), records: Vec::new(), keeps_blobs }
    }

    fn write(&self, path: &str, bytes: impl AsRef<[u8]>) {
        let path = self.dir.path().join("images").join(path.replace("sha256:", ""));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    /// Adds an image whose layer holds `content`, with the configuration of the image that holds `claimed`.
    fn add(&mut self, reference: &str, claimed: &str, content: &str) -> &mut Value {
        let blob = gzip(layer_with(content).as_bytes());
        let layer = bytes_digest(&blob);
        self.write(&format!("layers/{}/file", short_digest(&layer)), content);
        self.write(&format!("implied/{}", short_digest(&layer)), "[]");
        if self.keeps_blobs {
            self.write(&format!("shared/layers/{layer}"), &blob);
        }
        let config = config_of(&[&layer_with(claimed)]);
        let manifest = manifest_of(&config, &[]).replace("[]", &json!([{"digest": layer, "size": 1}]).to_string());
        for document in [&config, &manifest] {
            self.write(&format!("blobs/sha256/{}", bytes_digest(document.as_bytes())), document);
        }
        self.records.push(json!({
            "id": id_of(claimed), "digest": bytes_digest(manifest.as_bytes()), "reference": reference,
            "config": {"volumes": []}, "layers": [layer], "size": blob.len(), "access": "Anybody",
        }));
        self.records.last_mut().unwrap()
    }

    fn open(&self) -> ImageStore {
        self.write("index.json", json!({"config_version": 1, "images": self.records}).to_string());
        ImageStore::open(self.dir.path(), Registries::default()).unwrap()
    }

    fn upgrade(&self) -> ImageStore {
        let store = self.open();
        store.repair_index().unwrap();
        store
    }
}

fn content(store: &ImageStore, name: &str) -> Option<String> {
    store.get(name).map(|image| content_of(store, &image))
}

fn repeated_digest(digit: &str) -> String {
    format!("sha256:{}", digit.repeat(64))
}

#[test]
fn image_of_unknown_origin_counts_as_imported_unless_a_pull_is_evident() {
    let [id, manifest, index] = ["1", "2", "3"].map(repeated_digest);
    let mut earlier = EarlierStore::new(false);
    earlier.write(&format!("blobs/sha256/{manifest}"), r#"{"config": {}}"#);
    earlier.write(&format!("blobs/sha256/{index}"), r#"{"manifests": []}"#);
    for origin in [Origin::Unknown, Origin::Import] {
        for (digest, access, expected) in [
            (&id, Access::Public, true),
            (&manifest, Access::Public, true),
            (&manifest, Access::nobody(), false),
            (&index, Access::Public, false),
        ] {
            let reference = "app:1".to_owned();
            let image = Image { id: id.clone(), digest: digest.clone(), reference, access, ..Image::default() };
            let pulled = Record::pulled(image);
            earlier.records = vec![serde_json::to_value(Record { origin, ..pulled.clone() }).unwrap()];
            let store = earlier.open();
            assert_eq!(store.imported_ids().unwrap().contains(&id), expected, "{origin:?} {digest}");
            store.record_with_documents(&[], pulled).unwrap();
            assert!(store.imported_ids().unwrap().is_empty());
        }
    }
}

#[test]
fn configurations_are_parsed_again_and_stored() {
    let [id, id_without_blob] = ["1", "2"].map(repeated_digest);
    let earlier = EarlierStore::new(false);
    earlier.write(&format!("blobs/sha256/{id}"), r#"{"config": {"Volumes": {"/data": {}}, "user": "1000"}}"#);
    let config = json!({"user": "7", "artifact": true});
    let image = |id: &str| json!({"id": id, "digest": id, "reference": "", "config": config, "layers": [], "size": 1});
    earlier.write("index.json", json!({"images": [image(&id), image(&id_without_blob)]}).to_string());

    let stored = ImageStore::open(earlier.dir.path(), Registries::default()).unwrap().read_stored_index().unwrap();
    assert_eq!(stored.version, INDEX_VERSION);
    let configs = stored.records.into_iter().map(|record| record.image.config);
    let configs: Vec<_> = configs.map(|config| (config.user, config.volumes, config.artifact)).collect();
    assert_eq!(configs, [("1000".to_owned(), Some(vec!["/data".to_owned()]), true), ("7".to_owned(), None, true)]);
}

#[test]
fn removes_forged_record_and_keeps_its_running_containers() {
    let mut earlier = EarlierStore::new(true);
    earlier.add("tenant.example/forged:1", "victim", "tenant");
    earlier.add("victim.example/app:1", "victim", "victim");
    let store = earlier.open();
    let forged = store.get("tenant.example/forged:1").unwrap();
    store.acquire_lease(LeaseHolder { pod_uid: "u", container: "c_0" }, "victim/web".to_owned(), &forged).unwrap();
    store.repair_index().unwrap();
    assert_eq!(store.get("tenant.example/forged:1"), None);
    for name in ["victim.example/app:1", &id_of("victim")] {
        assert_eq!(content(&store, name).as_deref(), Some("victim"), "{name}");
    }
    store.gc(&BTreeSet::new(), GcScope::Unreferenced).unwrap();
    assert_eq!(content_of(&store, &forged), "tenant");
    assert_eq!(store.pods_running(&[forged]).unwrap(), "victim/web");
}

#[test]
fn removes_forged_record_without_layers() {
    let mut earlier = EarlierStore::new(false);
    earlier.add("tenant.example/forged:1", "victim", "tenant")["layers"] = json!([]);
    assert!(earlier.upgrade().list().unwrap().is_empty());
}

#[test]
fn false_claims_harm_no_honest_image() {
    for keeps_blobs in [true, false] {
        let mut earlier = EarlierStore::new(keeps_blobs);
        earlier.add("tenant.example/forged:1", "pulled", "imported");
        earlier.add("tenant.example/forged:2", "imported", "pulled");
        let manifest_digest = earlier.add("victim.example/pulled:1", "pulled", "pulled")["digest"].clone();
        // From `docker save`, and without a tag.
        earlier.add("", "imported", "imported")["digest"] = json!(id_of("imported"));
        let store = earlier.upgrade();
        for name in ["victim.example/pulled:1", manifest_digest.as_str().unwrap()] {
            assert_eq!(content(&store, name).as_deref(), Some("pulled"), "{name}");
        }
        assert_eq!(content(&store, &id_of("imported")).as_deref(), Some("imported"));
        assert_eq!(content(&store, &id_of("pulled")).as_deref(), keeps_blobs.then_some("pulled"));
        assert_eq!(store.list().unwrap().len(), if keeps_blobs { 2 } else { 4 });
    }
}

#[tokio::test]
async fn forged_record_that_is_alone_never_stands_for_its_id() {
    for keeps_blobs in [true, false] {
        let mut earlier = EarlierStore::new(keeps_blobs);
        earlier.add("tenant.example/forged:1", "victim", "tenant");
        let store = earlier.upgrade();
        assert_eq!(store.list().unwrap().is_empty(), keeps_blobs);
        assert_eq!(store.get(&id_of("victim")), None);
        let layer = layer_with("victim");
        let config = config_of(&[&layer]);
        let name = serve_image(&manifest_of(&config, &[&layer]), &[&config, &layer]).await;
        store.pull(&name, None, PullPolicy::IfNotPresent).await.unwrap();
        assert_eq!(content(&store, &id_of("victim")).as_deref(), Some("victim"));
    }
}

#[tokio::test]
async fn layer_without_record_is_verified_before_a_pull_reuses_it() {
    let earlier = EarlierStore::new(false);
    let layer = layer_with("tenant");
    earlier.write(&format!("layers/{}/file", short_digest(&bytes_digest(layer.as_bytes()))), "tenant");
    let store = earlier.upgrade();
    for (claimed, is_honest) in [("victim", false), ("tenant", true)] {
        let config = config_of(&[&layer_with(claimed)]);
        let name = serve_image(&manifest_of(&config, &[&layer]), &[&config, &layer]).await;
        let result = store.pull(&name, None, PullPolicy::Always).await;
        assert_eq!(result.is_ok(), is_honest, "{result:?}");
    }
}

#[test]
fn damaged_blob_proves_nothing() {
    let mut earlier = EarlierStore::new(true);
    let layer = earlier.add("victim.example/app:1", "victim", "victim")["layers"][0].clone();
    earlier.write(&format!("shared/layers/{}", layer.as_str().unwrap()), gzip(b"other"));
    assert_eq!(content(&earlier.upgrade(), "victim.example/app:1").as_deref(), Some("victim"));
}

#[test]
fn hashing_is_bounded() {
    let mut remaining = 10;
    assert_eq!(bounded_digest(&b"four"[..], &mut remaining).unwrap(), bytes_digest(b"four"));
    assert!(bounded_digest(io::repeat(0), &mut remaining).is_err());
    assert_eq!(remaining, 0);
}
