//! Installs a verified blob as a directory under `layers/`.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::Path;

use super::{
    Access, ImageError,
    layer_records::LayerRecord,
    manifest::{Content, Layer},
    rooted_fs::{Root, split},
    size_limits::Budget,
    store::{ImageStore, TempEntry},
    unpack::{self, Unpacked},
};

impl ImageStore {
    /// Installs an imported, digest-verified file, unless the layer is stored and has a record.
    pub(super) fn install(&self, image: &str, layer: &Layer, file: &Path, budget: &Budget) -> Result<(), ImageError> {
        match self.stored_layer(&layer.digest) {
            Some(record) => record.check(image, layer),
            None => self.unpack_layer(image, layer, file, budget, Access::Public),
        }
    }

    /// Unpacks a digest-verified file that was obtained with `access`, and records the layer. Fails for an invalid file
    /// even if the layer exists.
    pub(super) fn unpack_layer(
        &self,
        image: &str,
        layer: &Layer,
        file: &Path,
        budget: &Budget,
        access: Access,
    ) -> Result<(), ImageError> {
        let tmp = TempEntry(self.tmp_path("layer"));
        let tmp = &tmp.0;
        fs::create_dir(tmp).map_err(ImageError::io("create directory", tmp))?;
        use std::os::unix::fs::PermissionsExt;
        fs::set_permissions(tmp, fs::Permissions::from_mode(0o755)).map_err(ImageError::io("protect", tmp))?;
        let source = fs::File::open(file).map_err(ImageError::io("open", file))?;
        let unpacked = match &layer.content {
            Content::Archive => unpack::unpack(source, budget, tmp).map_err(|error| error.to_string()),
            Content::File { name, .. } => install_file(source, Path::new(name), budget, tmp),
        };
        let unpacked = unpacked.map_err(|message| ImageError::Unpack {
            image: image.to_owned(),
            layer: layer.digest.clone(),
            message,
        })?;
        let diff_id = (layer.content == Content::Archive).then_some(unpacked.digest);
        let record = match self.stored_layer(&layer.digest) {
            Some(stored) => LayerRecord { access: stored.access.merge(access), ..stored },
            None => LayerRecord { diff_id, access },
        };
        record.check(image, layer)?;
        self.record_implicit_dirs(&layer.digest, &unpacked.implicit_dirs)?;
        self.write_layer_record(&layer.digest, &record)?;
        self.commit_layer(tmp, &layer.digest)
    }

    /// Renames a directory into place as a layer. Syncs first, or a power failure could leave empty files in a layer
    /// that looks complete.
    pub(super) fn commit_layer(&self, staged: &Path, digest: &str) -> Result<(), ImageError> {
        let target = self.layer_dir(digest);
        sync_file_system(staged).map_err(ImageError::io("flush", staged))?;
        match fs::rename(staged, &target) {
            // Another process installed the same layer first.
            Err(_) if target.exists() => Ok(()),
            result => result.map_err(ImageError::io("rename to", target)),
        }
    }
}

/// Copies an artifact's file into an empty directory, under the name from its title annotation.
fn install_file(mut source: fs::File, name: &Path, budget: &Budget, dest: &Path) -> Result<Unpacked, String> {
    let (dir, file) = split(name)?.ok_or("a file has no name")?;
    let length = source.metadata().map_err(|e| e.to_string())?.len();
    budget.charge_entry()?;
    budget.charge(length)?;
    budget.disk_guard().check(length)?;
    let mut copy = || -> io::Result<()> {
        let root = Root::open(dest)?;
        root.make_dirs(&dir)?;
        let mut to = fs::File::from(root.make_file(&dir.join(&file))?);
        io::copy(&mut source, &mut to).map(drop)
    };
    copy().map_err(|e| format!("{}: {e}", name.display()))?;
    // A file has no diff ID, so this digest is never recorded.
    Ok(Unpacked { digest: String::new(), implicit_dirs: BTreeSet::new() })
}

pub(super) fn sync_file_system(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(fs::File::open(path)?)?)
}
