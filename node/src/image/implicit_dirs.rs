//! Restores the owner and mode of implicit parent directories in layers.
//!
//! An archive may list `var/spool/x` but omit `var/spool`, which a lower layer defines. Layers are unpacked
//! independently and shared between images, so the implicit directory gets default metadata and shadows the real one in
//! the overlay. Each layer therefore records its implicit directories, and an affected image gets an extra top layer
//! with only the corrected directories: the fix-up layer.

use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use sha2::{Digest, Sha256};

use super::{
    ImageError,
    manifest::Layer,
    size_limits::{MAX_PATH_BYTES, path_cost, too_many_directories},
    store::{ImageStore, TempEntry},
};

/// Bound the work for an image: each component of a path is looked up in each layer. Directories beyond these limits,
/// the deepest ones, keep the default owner and mode.
const MAX_LOOKUPS: usize = 10_000_000;
const MAX_DEPTH: usize = 64;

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
        let mut shadowing_dirs = dirs_to_check(&stack, MAX_LOOKUPS);
        shadowing_dirs.retain(|path| shadows(&stack, path));
        if shadowing_dirs.is_empty() {
            return Ok(digests);
        }
        let top = fixup_digest(layers);
        if !self.layer_dir(&top).exists() {
            let fixup_dir = TempEntry(self.tmp_path("implied"));
            let make = || -> io::Result<()> {
                fs::create_dir(&fixup_dir.0)?;
                fs::set_permissions(&fixup_dir.0, fs::Permissions::from_mode(0o755))?;
                shadowing_dirs.iter().try_for_each(|path| restore(&stack, path, &fixup_dir.0))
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
        // Serializing fails if a name is not UTF-8. Record an empty list then, so none of this layer's directories is
        // corrected.
        self.write_file(&file, &serde_json::to_vec(paths).unwrap_or_else(|_| b"[]".to_vec()))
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

/// Returns the implicit directories that `max_lookups` suffice for, the shallowest first.
fn dirs_to_check(stack: &[StackedLayer], max_lookups: usize) -> Vec<&PathBuf> {
    let all = stack.iter().flat_map(|layer| &layer.implicit_dirs);
    let by_depth: BTreeSet<(usize, &PathBuf)> = all.map(|path| (path.components().count(), path)).collect();
    let mut lookups = 0;
    let mut dirs = Vec::new();
    for (depth, path) in by_depth {
        lookups += depth * stack.len();
        if depth > MAX_DEPTH || lookups > max_lookups {
            break;
        }
        dirs.push(path);
    }
    dirs
}

/// Returns the digest of the fix-up layer for these layers.
fn fixup_digest(layers: &[Layer]) -> String {
    let mut hash = Sha256::new();
    hash.update("implied directories of\n");
    layers.iter().for_each(|l| hash.update(format!("{}\n", l.digest)));
    format!("sha256:{}", hex::encode(hash.finalize()))
}

/// How a layer's entry at a path affects lower layers.
enum OverlayEntry {
    /// The lower layers show through.
    Absent,
    /// A directory, which merges with those below.
    Directory,
    /// An opaque directory, which hides those below.
    Opaque,
    /// A non-directory or a whiteout.
    Masked,
}

fn entry_at(layer: &Path, path: &Path) -> OverlayEntry {
    let (mut current, mut is_opaque) = (layer.to_owned(), false);
    for part in path.components() {
        current.push(part);
        let Ok(meta) = fs::symlink_metadata(&current) else {
            return if is_opaque { OverlayEntry::Masked } else { OverlayEntry::Absent };
        };
        if !meta.is_dir() || meta.file_type().is_char_device() {
            return OverlayEntry::Masked;
        }
        is_opaque |= super::unpack::is_opaque(&current);
    }
    if is_opaque { OverlayEntry::Opaque } else { OverlayEntry::Directory }
}

/// Returns the layers whose directories merge at `path`, topmost first.
fn merged_layers<'a>(stack: &'a [StackedLayer], path: &'a Path) -> impl Iterator<Item = &'a StackedLayer> {
    let mut is_hidden = false;
    stack.iter().rev().filter(move |layer| {
        let entry = if is_hidden { OverlayEntry::Masked } else { entry_at(&layer.dir, path) };
        is_hidden |= matches!(entry, OverlayEntry::Opaque | OverlayEntry::Masked);
        matches!(entry, OverlayEntry::Directory | OverlayEntry::Opaque)
    })
}

/// Whether the visible directory is implicit and shadows an explicit one with different metadata.
fn shadows(stack: &[StackedLayer], path: &Path) -> bool {
    let mut merged = merged_layers(stack, path);
    let Some(first) = merged.next().filter(|layer| layer.implicit_dirs.contains(path)) else { return false };
    let Some(explicit) = merged.find(|layer| !layer.implicit_dirs.contains(path)) else { return false };
    let metadata = |layer: &StackedLayer| fs::metadata(layer.dir.join(path)).map(|m| (m.mode(), m.uid(), m.gid())).ok();
    metadata(first) != metadata(explicit)
}

/// Creates a directory and its parents with the metadata of the topmost layer that lists each.
fn restore(stack: &[StackedLayer], path: &Path, into: &Path) -> io::Result<()> {
    for path in path.ancestors().collect::<Vec<_>>().into_iter().rev().filter(|p| !p.as_os_str().is_empty()) {
        let to = into.join(path);
        if to.exists() {
            continue;
        }
        let mut merged = merged_layers(stack, path).peekable();
        let first = merged.peek().map(|layer| layer.dir.clone());
        let Some(from) = merged.find(|layer| !layer.implicit_dirs.contains(path)).map(|l| l.dir.clone()).or(first)
        else {
            return Ok(());
        };
        let from = fs::metadata(from.join(path))?;
        fs::create_dir(&to)?;
        std::os::unix::fs::chown(&to, Some(from.uid()), Some(from.gid()))?;
        fs::set_permissions(&to, from.permissions())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::{Registries, layer_records::LAYER_RECORDS_DIR, manifest::Content, size_limits::Budget};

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
            crate::util::fs_tree::clear(&store.root().join(dir)).unwrap();
        }
        assert_eq!(store.layers_to_mount("x", &layers).unwrap().len(), 3, "no fix-up layer without a record");
        // Installing the layers again writes the records.
        make();
        assert_eq!(store.layers_to_mount("x", &layers).unwrap().len(), 4);
    }

    #[test]
    fn checks_shallow_directories_first_within_limits() {
        let deep = "d/".repeat(MAX_DEPTH + 1);
        let layer = |paths: &[&str]| StackedLayer {
            dir: PathBuf::new(),
            implicit_dirs: paths.iter().map(PathBuf::from).collect(),
        };
        let stack = [layer(&["a", "a/b", &deep]), layer(&["a", "z"])];
        for (max_lookups, expected) in [(MAX_LOOKUPS, &["a", "z", "a/b"][..]), (7, &["a", "z"])] {
            let dirs: Vec<_> = dirs_to_check(&stack, max_lookups).iter().filter_map(|path| path.to_str()).collect();
            assert_eq!(dirs, expected);
        }
    }
}
