//! `minik8s export`: writes the cluster's workloads as manifests for any other cluster.

pub mod manifests;

use std::{collections::BTreeMap, fs, fs::DirBuilder, io, io::Write, os::unix::fs::DirBuilderExt, path::Path};

use anyhow::{Result, ensure};

/// The files of an earlier export would bring deleted objects back.
pub fn check_empty(dir: &Path) -> Result<()> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        entries => ensure!(entries?.next().is_none(), "the directory is not empty: name a new one"),
    }
    Ok(())
}

/// Files have mode 0600, and get their names only after all are written, so that a full disk leaves none.
pub fn write(dir: &Path, files: &BTreeMap<String, String>) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut written = Vec::new();
    for (name, text) in files {
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        file.as_file_mut().write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        written.push((file.into_temp_path(), name));
    }
    for (file, name) in written {
        file.persist_noclobber(dir.join(name))?;
    }
    Ok(fs::File::open(dir)?.sync_all()?)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn files_are_private_and_never_replaced() -> Result<()> {
        let parent = tempfile::tempdir()?;
        let (dir, file) = (parent.path().join("out"), parent.path().join("out/a.yaml"));
        let files = |text: &str| BTreeMap::from([("a.yaml".to_owned(), text.to_owned())]);
        check_empty(&dir)?;
        write(&dir, &files("first"))?;
        assert_eq!((dir.metadata()?.mode() & 0o777, file.metadata()?.mode() & 0o777), (0o700, 0o600));
        assert!(check_empty(&dir).is_err() && check_empty(&file).is_err());
        assert!(write(&dir, &files("second")).is_err());
        assert_eq!(fs::read_to_string(file)?, "first");
        assert_eq!(fs::read_dir(dir)?.count(), 1);
        Ok(())
    }
}
