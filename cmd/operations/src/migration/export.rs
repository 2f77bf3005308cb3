//! Writes a cluster's workloads as manifests for any other cluster.

pub(crate) mod manifests;

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use admin_client::AdminClient;
use reporting::{Context, Result, ensure};

use super::{
    plan::{Options, Plan},
    source::Source,
};
use crate::cluster::Cluster;

pub struct Exported {
    pub plan: Plan,
    /// Why parts of the cluster could not be read.
    pub unread: Vec<String>,
    /// The file that must be applied first, if there is one.
    pub crd_file: Option<&'static str>,
}

pub async fn export(admin: AdminClient, options: Options, dir: &Path, is_dry_run: bool) -> Result<Exported> {
    let context = || format!("cannot export to {}", dir.display());
    check_empty(dir).with_context(context)?;
    let Source { objects, unread, .. } = Source::read(&Cluster::connect(admin).await?, &options.namespaces).await?;
    let plan = Plan::export(objects, options);
    let files = manifests::render(plan.steps.iter().map(|step| &step.object));
    if !is_dry_run {
        write(dir, &files).with_context(context)?;
    }
    Ok(Exported { plan, unread, crd_file: files.contains_key(manifests::CRD_FILE).then_some(manifests::CRD_FILE) })
}

/// The files of an earlier export would bring deleted objects back.
fn check_empty(dir: &Path) -> Result<()> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        entries => ensure!(entries?.next().is_none(), "the directory is not empty: name a new one"),
    }
    Ok(())
}

/// Files have mode 0600, and get their names only after all are written, so that a full disk leaves none.
fn write(dir: &Path, files: &BTreeMap<String, String>) -> Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let mut written = Vec::new();
    for (name, text) in files {
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        file.as_file_mut().write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        written.push((file.into_temp_path(), name));
    }
    for (file, name) in written {
        file.persist_noclobber(dir.join(name)).map_err(|failure| failure.error)?;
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
