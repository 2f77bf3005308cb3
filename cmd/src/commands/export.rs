//! `minik8s export`: writes the cluster's workloads as manifests for any other cluster.

mod manifests;

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::Path,
};

use anyhow::{Context, Result, ensure};

use crate::{
    cli::{flags::migration::Export, output::escape},
    migration::{
        cluster::Cluster,
        plan::Plan,
        report::{self, count},
        source::Source,
    },
    util::admin_client::AdminClient,
};

pub async fn run(Export { dir, copy, server }: Export) -> Result<()> {
    let options = copy.options()?;
    let context = || format!("cannot export to {}", dir.display());
    check_empty(&dir).with_context(context)?;
    let cluster = Cluster::connect(AdminClient::for_user(&server)?).await?;
    let Source { objects, unread } = Source::read(&cluster, &options.namespaces).await?;
    let plan = Plan::export(objects, options);
    let files = manifests::render(plan.steps.iter().map(|step| &step.object));
    // Before any output, because a closed pipe ends the process.
    if !copy.dry_run {
        write(&dir, &files).with_context(context)?;
    }

    println!("Export from {}", escape(cluster.admin.server()));
    println!("{}", report::render(&plan, "Export", &unread, copy.verbose));
    if copy.dry_run {
        println!("Dry run: would export {}.", count(plan.steps.len()));
    } else if files.is_empty() {
        println!("Nothing to export.");
    } else {
        println!(
            "Exported {} to {}. Secrets are not encrypted.",
            count(plan.steps.len()),
            escape(&dir.to_string_lossy())
        );
        println!("To apply them to another cluster, run in that directory:");
        if files.contains_key(manifests::CRD_FILE) {
            println!("  kubectl apply --server-side -f {}", manifests::CRD_FILE);
            println!("  kubectl wait --for=condition=Established -f {}", manifests::CRD_FILE);
        }
        println!("  kubectl apply --server-side -f .");
    }
    ensure!(unread.is_empty(), "the export is incomplete: parts of the cluster cannot be read, as listed above");
    Ok(())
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
