//! Restores the owner and mode of implicit parent directories in layers.
//!
//! An archive may list `var/spool/x` but omit `var/spool`, which a lower layer defines. Layers are unpacked
//! independently and shared between images, so the implicit directory gets default metadata and shadows the real one in
//! the overlay. Each layer therefore records its implicit directories, and an affected image gets an extra top layer
//! with only the corrected directories: the fix-up layer.

use std::{
    collections::{BTreeSet, HashMap},
    ffi::OsStr,
    fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use super::{
    ImageError,
    manifest::Layer,
    size_limits::{MAX_PATH_BYTES, path_cost, too_many_directories},
    store::{ImageStore, TempEntry},
};

/// An unpacked layer and its implicit directories.
struct StackedLayer {
    dir: PathBuf,
    implicit_dirs: BTreeSet<PathBuf>,
}

impl ImageStore {
    /// Returns the digests that a pull or import must protect from garbage collection: those of `layers`, and that of
    /// the fix-up layer, which [`Self::layers_to_mount`] may create.
    pub(super) fn digests_to_pin(&self, layers: &[Layer]) -> Vec<String> {
        layers.iter().map(|l| l.digest.clone()).chain([fixup_digest(layers)]).collect()
    }

    /// Returns the layers to mount, creating the fix-up layer if needed. All layers must be installed.
    pub(super) fn layers_to_mount(&self, image: &str, layers: &[Layer]) -> Result<Vec<String>, ImageError> {
        let digests: Vec<String> = layers.iter().map(|l| l.digest.clone()).collect();
        let failed = |message: String| ImageError::Unpack {
            image: image.to_owned(),
            layer: "of implied directories".to_owned(),
            message,
        };
        let mut stack = Vec::new();
        // Stored layers are not charged to the pull's budget.
        let mut path_bytes = 0;
        for digest in &digests {
            let implicit_dirs = self.read_implicit_dirs(digest)?.unwrap_or_default();
            path_bytes += implicit_dirs.iter().map(|path| path_cost(path)).sum::<u64>();
            if path_bytes > MAX_PATH_BYTES {
                return Err(failed(too_many_directories()));
            }
            stack.push(StackedLayer { dir: self.layer_dir(digest), implicit_dirs });
        }
        let merged = merge(&stack, |dir| fs::read_dir(dir)).map_err(|e| failed(e.to_string()))?;
        if merged.shadowing.is_empty() {
            return Ok(digests);
        }
        let top = fixup_digest(layers);
        if !self.layer_dir(&top).exists() {
            let fixup_dir = TempEntry(self.tmp_path("implied"));
            let make = || -> io::Result<()> {
                fs::create_dir(&fixup_dir.0)?;
                fs::set_permissions(&fixup_dir.0, fs::Permissions::from_mode(0o755))?;
                merged.shadowing.iter().try_for_each(|path| merged.restore(path, &fixup_dir.0))
            };
            make().map_err(|e| failed(e.to_string()))?;
            self.commit_layer(&fixup_dir.0, &top)?;
        }
        Ok(digests.into_iter().chain([top]).collect())
    }

    /// Records a layer's implicit directories. Call before the layer is renamed into place.
    pub(super) fn record_implicit_dirs(&self, digest: &str, paths: &BTreeSet<PathBuf>) -> Result<(), ImageError> {
        let file = self.implicit_dirs_file(digest);
        let dir = file.parent().unwrap_or(&file);
        fs::create_dir_all(dir).map_err(ImageError::io("create directory", dir))?;
        // JSON cannot hold a name that is not UTF-8.
        let paths = serde_json::Value::from_iter(paths.iter().filter_map(|path| path.to_str()));
        self.write_file(&file, paths.to_string().as_bytes())
    }

    /// Returns `None` if there is no record.
    pub(super) fn read_implicit_dirs(&self, digest: &str) -> Result<Option<BTreeSet<PathBuf>>, ImageError> {
        let file = self.implicit_dirs_file(digest);
        match fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|e| ImageError::io("parse", &file)(e.into())),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(ImageError::io("read", &file)(e)),
        }
    }
}

/// Returns the digest of the fix-up layer for these layers.
fn fixup_digest(layers: &[Layer]) -> String {
    let mut hash = Sha256::new();
    hash.update("implied directories of\n");
    layers.iter().for_each(|l| hash.update(format!("{}\n", l.digest)));
    format!("sha256:{}", hex::encode(hash.finalize()))
}

/// The implicit directories, and their parents, that several layers of an overlay contribute to.
#[derive(Default)]
struct MergedDirs<'a> {
    /// The layer that should decide each one's owner and mode: the topmost that lists it, if any does.
    sources: HashMap<&'a Path, &'a StackedLayer>,
    /// Those whose visible directory is implicit, and differs from its source.
    shadowing: Vec<&'a Path>,
}

/// The layers whose directories merge at a path, topmost first.
#[derive(Default)]
struct Contributors<'a> {
    layers: Vec<&'a StackedLayer>,
    /// An opaque directory, a whiteout or a file hides the layers below.
    is_complete: bool,
}

/// Descends from the root as the overlay would. Lists each layer's directory at most once, and stops where only one
/// layer is left, so the work grows no faster than the image.
fn merge<'a>(
    stack: &'a [StackedLayer],
    mut read_dir: impl FnMut(&Path) -> io::Result<fs::ReadDir>,
) -> io::Result<MergedDirs<'a>> {
    let children = children_by_parent(stack);
    let mut merged = MergedDirs::default();
    let mut pending = vec![(Path::new(""), Vec::from_iter(stack.iter().rev()))];
    while let Some((parent, layers)) = pending.pop() {
        let Some(children) = children.get(parent) else { continue };
        let mut contributors: HashMap<&Path, Contributors> = HashMap::new();
        for layer in layers {
            for entry in read_dir(&layer.dir.join(parent))? {
                let entry = entry?;
                let Some(&path) = children.get(entry.file_name().as_os_str()) else { continue };
                let found = contributors.entry(path).or_default();
                let is_dir = entry.file_type()?.is_dir();
                if is_dir && !found.is_complete {
                    found.layers.push(layer);
                }
                found.is_complete = found.is_complete || !is_dir || super::unpack::is_opaque(&entry.path());
            }
        }
        for (path, Contributors { layers, .. }) in contributors {
            let [visible, _, ..] = layers[..] else { continue };
            let source = layers.iter().copied().find(|layer| !layer.implicit_dirs.contains(path)).unwrap_or(visible);
            if source.dir != visible.dir && source.mode_and_owner(path)? != visible.mode_and_owner(path)? {
                merged.shadowing.push(path);
            }
            merged.sources.insert(path, source);
            pending.push((path, layers));
        }
    }
    Ok(merged)
}

/// Returns the implicit directories and their ancestors as a tree: by parent, then by name.
fn children_by_parent(stack: &[StackedLayer]) -> HashMap<&Path, HashMap<&OsStr, &Path>> {
    let mut children: HashMap<_, HashMap<_, _>> = HashMap::new();
    for implicit in stack.iter().flat_map(|layer| &layer.implicit_dirs) {
        for path in implicit.ancestors() {
            let Some((parent, name)) = path.parent().zip(path.file_name()) else { break };
            if children.entry(parent).or_default().insert(name, path).is_some() {
                break;
            }
        }
    }
    children
}

impl StackedLayer {
    fn mode_and_owner(&self, path: &Path) -> io::Result<(u32, u32, u32)> {
        let metadata = fs::symlink_metadata(self.dir.join(path))?;
        Ok((metadata.mode(), metadata.uid(), metadata.gid()))
    }
}

impl MergedDirs<'_> {
    /// Creates a directory and its parents, each with the owner and mode of its source.
    fn restore(&self, path: &Path, into: &Path) -> io::Result<()> {
        let missing = Vec::from_iter(path.ancestors().take_while(|path| !into.join(path).exists()));
        for path in missing.into_iter().rev() {
            let (mode, uid, gid) = self.sources[path].mode_and_owner(path)?;
            let dir = into.join(path);
            fs::create_dir(&dir)?;
            std::os::unix::fs::chown(&dir, Some(uid), Some(gid))?;
            fs::set_permissions(&dir, fs::Permissions::from_mode(mode))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Registries, layer_records::LAYER_RECORDS_DIR, manifest::Content, size_limits::Budget};

    /// Installs a layer of directories (trailing slash) and files, owned by 7:7.
    fn install(store: &ImageStore, name: &str, members: &[(&str, u32)]) -> Layer {
        let mut tar = tar::Builder::new(Vec::new());
        for (path, mode) in members {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(if path.ends_with('/') {
                tar::EntryType::Directory
            } else {
                tar::EntryType::Regular
            });
            header.set_mode(*mode);
            header.set_uid(7);
            header.set_gid(7);
            header.set_mtime(1_000_000);
            header.set_size(0);
            tar.append_data(&mut header, path, io::empty()).unwrap();
        }
        let bytes = tar.into_inner().unwrap();
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(name)));
        let layer = Layer { digest, size: bytes.len() as u64, diff_id: None, content: Content::Archive };
        let file = store.root().join("layer.tar");
        fs::write(&file, &bytes).unwrap();
        store.install("x", &layer, &file, &Budget::of_image(layer.size, store.root())).unwrap();
        layer
    }

    #[test]
    fn implicit_directory_inherits_lower_metadata() {
        let tmp = tempfile::tempdir().unwrap();
        let store = ImageStore::open(tmp.path(), Registries::default()).unwrap();
        let base = install(
            &store,
            "base",
            &[
                ("var/", 0o751),
                ("var/spool/", 0o1777),
                ("opt/", 0o755),
                ("opt/gone/", 0o700),
                ("srv/", 0o700),
                ("etc/x", 0o644),
            ],
        );
        let middle =
            install(&store, "middle", &[("opt/", 0o711), ("opt/.wh.gone", 0o644), ("srv/.wh..wh..opq", 0o644)]);
        let top =
            install(&store, "top", &[("var/spool/new/file", 0o600), ("opt/gone/file", 0o600), ("srv/file", 0o600)]);
        assert_eq!(
            store.layers_to_mount("x", std::slice::from_ref(&base)).unwrap(),
            std::slice::from_ref(&base.digest),
            "nothing is hidden"
        );
        let layers = [base, middle, top];
        let mounted = store.layers_to_mount("x", &layers).unwrap();
        assert_eq!(mounted, store.digests_to_pin(&layers));
        assert_eq!(store.layers_to_mount("x", &layers).unwrap(), mounted, "the fix-up layer is reused");
        let fixup_dir = store.layer_dir(&mounted[3]);
        let metadata =
            |path: &str| fs::metadata(fixup_dir.join(path)).map(|m| (m.mode() & 0o7777, m.uid(), m.gid())).ok();
        assert_eq!(metadata("var"), Some((0o751, 7, 7)));
        assert_eq!(metadata("var/spool"), Some((0o1777, 7, 7)));
        assert_eq!(metadata("var/spool/new"), None, "no layer lists it, so it keeps the defaults");
        assert_eq!(metadata("opt/gone"), None, "what was removed does not come back");
        assert_eq!(metadata("srv"), None, "an opaque directory hides what is below");
        // The layer is unchanged, because other images share it.
        assert_eq!(fs::metadata(store.layer_dir(&layers[2].digest).join("var/spool")).unwrap().mode() & 0o7777, 0o755);
    }

    #[test]
    fn layer_of_an_earlier_release_is_unpacked_again_for_its_implicit_directories() {
        let tmp = tempfile::tempdir().unwrap();
        let store = ImageStore::open(tmp.path(), Registries::default()).unwrap();
        let make = || {
            [
                install(&store, "base", &[("var/", 0o755), ("var/spool/", 0o1777)]),
                install(&store, "harmless", &[("opt/file", 0o644)]),
                install(&store, "hiding", &[("var/spool/file", 0o644)]),
            ]
        };
        let layers = make();
        for dir in ["implied", LAYER_RECORDS_DIR] {
            host::util::fs_tree::clear(&store.root().join(dir)).unwrap();
        }
        assert_eq!(store.layers_to_mount("x", &layers).unwrap().len(), 3, "no fix-up layer without a record");
        // Installing the layers again writes the records.
        make();
        assert_eq!(store.layers_to_mount("x", &layers).unwrap().len(), 4);
    }

    #[test]
    fn lists_only_directories_that_layers_share() {
        let tmp = tempfile::tempdir().unwrap();
        let layer = |index: usize| {
            let dir = tmp.path().join(index.to_string());
            let leaves = (0..10).map(|leaf| PathBuf::from(format!("usr/{index}-{leaf}/lib")));
            let implicit_dirs: BTreeSet<PathBuf> = leaves.collect();
            implicit_dirs.iter().for_each(|path| fs::create_dir_all(dir.join(path)).unwrap());
            StackedLayer { dir, implicit_dirs }
        };
        let stack = Vec::from_iter((0..30).map(layer));
        let mut listings = 0;
        let merged = merge(&stack, |dir| {
            listings += 1;
            fs::read_dir(dir)
        });
        assert!(merged.unwrap().shadowing.is_empty());
        assert_eq!(listings, 2 * stack.len(), "the root and usr of each layer");
    }
}
