use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
};

use files::{Entry, tree::Inode, walk::Walk};
use serde_json::json;

use super::*;
use crate::{
    Auth, GcScope, Image, ImageStore, PullPolicy, PullSecret, Registries,
    import::bytes_digest,
    size_limits::Budget,
    testing::{closed_port, config_of, content_of, layer_with, manifest_of, serve_image},
    unpack::{tests::Tar, unpack},
};

#[derive(Clone)]
struct SavedFile {
    catalog: Catalog,
    blobs: BTreeMap<String, Vec<u8>>,
}

impl BlobSource for SavedFile {
    fn read_blob(&self, digest: &str, read: impl FnOnce(&mut dyn Read) -> io::Result<()>) -> io::Result<()> {
        read(&mut self.blobs.get(digest).ok_or(io::ErrorKind::NotFound)?.as_slice())
    }
}

impl SavedFile {
    /// Also returns the names of the skipped images.
    fn of(stores: &[ImageStore]) -> (SavedFile, Vec<String>) {
        let mut blobs = BTreeMap::new();
        let mut sink = |digest: &str, blob: &mut dyn Read| {
            let mut bytes = Vec::new();
            blob.read_to_end(&mut bytes)?;
            blobs.insert(digest.to_owned(), bytes);
            Ok(())
        };
        let Outcome { catalog, skipped } = save(stores, &BTreeSet::new(), stores[0].root(), &mut sink).unwrap();
        (SavedFile { catalog, blobs }, skipped.into_keys().collect())
    }

    /// Returns a file in the first format, with one image that claims the same digests whatever its content.
    fn with(reference: &str, content: &str) -> SavedFile {
        let (original, layer) = (layer_with("original"), layer_with(content));
        let config = config_of(&[&original]);
        let [id, digest, blob] = [&config, &original, &layer].map(|text| bytes_digest(text.as_bytes()));
        let catalog = json!({
            "images": [{"reference": reference, "id": id, "digest": id, "digests": [id], "layers": [digest], "size": 1,
                "access": "Anybody", "isArtifact": false}],
            "layers": {&digest: {"blob": blob, "size": 1, "diffId": digest, "implicitDirs": []}},
            "documents": [id],
            "imports": {},
        });
        let blobs = BTreeMap::from([(id, config.into_bytes()), (blob, layer.into_bytes())]);
        SavedFile { catalog: serde_json::from_value(catalog).unwrap(), blobs }
    }

    /// Loads the clone `dir/name`, with the cache `dir/cache`.
    fn load(&self, dir: &Path, name: &str) -> Result<ImageStore, ImageError> {
        load(self.catalog.clone(), self, &dir.join(name), &[dir.join(name)], Some(&dir.join("cache")))?;
        Ok(open(&dir.join(name)))
    }
}

fn open(dir: &Path) -> ImageStore {
    ImageStore::open(dir, Registries::default()).unwrap()
}

async fn pull(store: &ImageStore, content: &str, secret: Option<PullSecret>) -> Image {
    let layer = layer_with(content);
    let config = config_of(&[&layer]);
    let name = serve_image(&manifest_of(&config, &[&layer]), &[&config, &layer]).await;
    store.pull(&name, secret, PullPolicy::Always).await.unwrap()
}

#[tokio::test]
async fn every_node_of_a_clone_of_a_clone_has_the_images_of_all_nodes() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path();
    let stores = ["1", "2"].map(|name| open(&dir.join(name)));
    let secret = PullSecret { uid: Some("uid".to_owned()), auth: Auth::Bearer("token".to_owned()) };
    let public = pull(&stores[0], "public", None).await;
    let private = pull(&stores[1], "private", Some(secret)).await;
    let broken = pull(&stores[1], "broken", None).await;
    fs::remove_dir_all(&stores[1].layer_dirs(&broken)[0]).unwrap();

    let (file, skipped) = SavedFile::of(&stores);
    assert_eq!(skipped, [broken.reference]);
    let clone = file.load(dir, "first").unwrap();
    assert_eq!(fs::read_dir(dir.join("cache/unpacked")).unwrap().count(), 1, "a private layer is not cached");
    let first_node = SavedFile::of(&[clone]).0.load(dir, "second").unwrap();
    add_to_node(&dir.join("second"), &dir.join("second/nodes/2")).unwrap();
    fs::remove_dir_all(dir.join("cache")).unwrap();
    for store in [first_node, open(&dir.join("second/nodes/2"))] {
        store.gc(&store.imported_ids().unwrap(), GcScope::Unused).unwrap();
        for (image, content) in [(&public, "public"), (&private, "private")] {
            for name in [&image.reference, &image.repo_digest(), &image.id] {
                assert_eq!(store.get(name).as_ref(), Some(image), "{name}");
            }
            assert_eq!(content_of(&store, image), content);
        }
        // This must not affect the next node.
        store.gc(&BTreeSet::new(), GcScope::Unused).unwrap();
    }
}

#[test]
fn image_that_loses_its_tag_is_named_by_its_digest() {
    let mut catalog = SavedFile::with("example.test/app:1", "").catalog;
    let newer = catalog.images[0].clone();
    let older = catalog::SavedImage { id: bytes_digest(b"id"), digest: bytes_digest(b"older"), ..newer.clone() };
    for image in [&older, &newer, &older] {
        catalog.add(image.clone());
    }
    let names: Vec<&str> = catalog.images.iter().map(|image| image.name_or_id()).collect();
    assert_eq!(names, ["example.test/app:1", &format!("example.test/app@{}", older.digest)]);
}

#[test]
fn cache_supplies_only_the_intact_content_of_a_blob() {
    const NAME: &str = "example.test/app:1";
    let tmp = tempfile::tempdir().unwrap();
    let file_in = |store: &ImageStore| store.layer_dirs(&store.get(NAME).unwrap())[0].join("file");
    let load = |file: &SavedFile, name: &str| file.load(tmp.path(), name).map(|store| file_in(&store));
    let honest = SavedFile::with(NAME, "original");
    let mut corrupt = honest.clone();
    corrupt.blobs.insert(bytes_digest(layer_with("original").as_bytes()), layer_with("forged").into_bytes());

    assert!(matches!(load(&corrupt, "corrupt"), Err(ImageError::Unpack { .. })));
    load(&SavedFile::with(NAME, "forged"), "forged").unwrap();
    let [first, second] = ["first", "second"].map(|name| load(&honest, name).unwrap());
    assert_eq!(fs::read_to_string(&first).unwrap(), "original");
    assert_eq!(first.metadata().unwrap().ino(), second.metadata().unwrap().ino());
    // As after a power failure.
    fs::write(first, "").unwrap();
    assert_eq!(fs::read_to_string(load(&honest, "third").unwrap()).unwrap(), "original");
}

#[test]
fn rejects_invalid_catalogs() {
    let edits: [fn(&mut Catalog); 5] = [
        |catalog| catalog.layers.clear(),
        |catalog| catalog.documents.extend(["sha256:../x".to_owned()]),
        |catalog| catalog.images[0].digest = "sha256:../x".to_owned(),
        |catalog| catalog.layers.values_mut().for_each(|layer| layer.blob = "../x".to_owned()),
        |catalog| catalog.layers.values_mut().for_each(|layer| layer.implicit_dirs = ["/x".into()].into()),
    ];
    for edit in edits {
        let mut catalog = SavedFile::with("app", "").catalog;
        edit(&mut catalog);
        assert!(catalog.validate().is_err(), "{catalog:?}");
    }
}

#[tokio::test]
async fn only_a_saved_image_replaces_a_registry_that_is_down() {
    let tmp = tempfile::tempdir().unwrap();
    let (_socket, host) = closed_port();
    let (down, up) = (format!("{host}/app:latest"), serve_image("{}", &[]).await);
    let online = SavedFile::with(&up, "").load(tmp.path(), "online").unwrap();
    assert_eq!(online.saved_image_if_offline(&up).await, Ok(None));
    let offline = SavedFile::with(&down, "").load(tmp.path(), "offline").unwrap();
    assert!(offline.saved_image_if_offline(&down).await.unwrap().is_some());
    offline.update_index(|index| index.records[0].origin = crate::index::Origin::Pull).unwrap();
    assert_eq!(offline.saved_image_if_offline(&down).await, Ok(None));
}

#[test]
fn packed_and_cached_layers_equal_the_original() {
    let long_name = "long".repeat(50);
    let layer = Tar::default()
        .pax(&[("uid", b"999"), ("SCHILY.xattr.user.a", b"\0\n")])
        .file("etc/file", "content")
        .add("hard", b'1', "etc/file", b"")
        .add("symbolic", b'2', "./etc//file/", b"")
        .add("fifo", b'6', "", b"")
        .pax(&[("path", long_name.as_bytes())])
        .file("long", "")
        .file("etc/.wh.deleted", "")
        .file("opaque/.wh..wh..opq", "");
    let tmp = tempfile::tempdir().unwrap();
    let [original, packed, cached] = ["original", "packed", "cached"].map(|name| tmp.path().join(name));
    let unpack_to = |dest: &Path, archive: Vec<u8>| {
        fs::create_dir(dest)?;
        unpack(&archive[..], &Budget::of_image(0, dest), dest).map(drop).map_err(io::Error::other)
    };
    unpack_to(&original, layer.end()).unwrap();
    let cache = LayerCache { dir: tmp.path().to_owned() };
    cache.link_or_unpack("entry", &packed, || unpack_to(&packed, pack::pack(&original, Vec::new())?)).unwrap();
    cache.link_or_unpack("entry", &cached, || panic!("the layer is cached")).unwrap();
    assert_eq!(entries(&packed), entries(&original));
    assert_eq!(entries(&cached), entries(&original));
    assert_eq!(cached.join("etc/file").metadata().unwrap().nlink(), 2);
}

/// Lists a tree, with the times of its regular files only.
fn entries(dir: &Path) -> Vec<Entry> {
    let root = Inode::root(dir).unwrap();
    let mut walk = Walk::new(Path::new(""));
    let found = std::iter::from_fn(|| walk.next_path().and_then(|path| walk.visit(&root, &path).unwrap()));
    found.map(|it| if it.meta.is_file() { it.entry } else { Entry { mtime: (0, 0), ..it.entry } }).collect()
}
