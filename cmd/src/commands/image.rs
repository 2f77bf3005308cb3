//! `minik8s image`: imports, lists and removes a node's container images.

mod archive;
mod import;
mod import_records;
mod upload;

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal},
    path::Path,
};

use anyhow::{Context, Result};
use image::{GcScope, ImageStore, Registries};
use serde_json::json;
use utils::text::{escape, size};

use crate::cli::{
    cluster_choice::Selection,
    flags::{Image, ImageAction, Output},
    output::{self, out, outln},
};

pub async fn run(flags: Image) -> Result<()> {
    let cluster = flags.cluster();
    let data_dir = cluster.data_dir();
    // Only an import may create the directory.
    let open_store = || -> Result<ImageStore> {
        anyhow::ensure!(
            has_image_store(&data_dir)?,
            "no node image store found in {}: set --data-dir to the node's data directory",
            data_dir.display()
        );
        output::note_one_node(&data_dir);
        Ok(ImageStore::open(&data_dir, Registries::default())?)
    };
    match flags.action {
        ImageAction::Import { file, local, kubeconfig, context, output: format } => {
            let change = format.begin();
            let selection = Selection::new(&cluster, kubeconfig.as_deref(), context.as_deref());
            let mut names = import::run(&file, &selection, local).await?;
            names.retain(|name| !name.is_empty());
            change.finish(true, json!({"images": names}))?;
        }
        ImageAction::Ls { output: Output::Json } => {
            let images = open_store()?.list()?.into_iter();
            let images =
                images.map(|it| json!({"name": it.reference, "id": it.id, "digest": it.digest, "bytes": it.size}));
            output::json(&json!({"images": Vec::from_iter(images)}))?;
        }
        ImageAction::Ls { output: Output::Text } => {
            let rows = open_store()?.list()?.into_iter().map(|image| [image.reference, image.digest, size(image.size)]);
            if io::stdout().is_terminal() {
                out!("{}", output::table(["IMAGE", "DIGEST", "SIZE"], rows));
            } else {
                // Scripts read tab-separated fields, without a header.
                rows.for_each(|row| out!("{}\n", row.map(|cell| escape(&cell)).join("\t")));
            }
        }
        ImageAction::Rm { images: names, if_absent, output: format } => {
            let change = format.begin();
            let images = open_store()?;
            let mut removed = Vec::new();
            for name in names {
                if images.remove_with_layers(&name)? {
                    removed.push(name);
                } else {
                    anyhow::ensure!(
                        if_absent.ignore_not_found,
                        "image {name} not found: list images with `minik8s image ls`"
                    );
                }
            }
            change.finish(!removed.is_empty(), json!({"images": removed}))?;
        }
        ImageAction::Gc { all, output: format } => {
            let change = format.begin();
            let (removed, bytes) = collect_garbage(&open_store()?, &data_dir, all)?;
            change.finish(!removed.is_empty() || bytes > 0, json!({"images": removed, "bytes": bytes}))?;
        }
    }
    Ok(())
}

/// Returns the removed images, and the bytes that were freed.
fn collect_garbage(images: &ImageStore, data_dir: &Path, removes_imported: bool) -> Result<(Vec<String>, u64)> {
    let required = node::image_gc::required_image_ids(images, data_dir).context("read the node's pods")?;
    let imported = if removes_imported { BTreeSet::new() } else { &images.imported_ids()? - &required };
    let collected = images.gc(&(&required | &imported), GcScope::Unused)?;
    collected.images.iter().for_each(|name| outln!("{name}"));
    outln!("{} bytes freed", collected.bytes);
    let remaining = images.list()?.into_iter().map(|image| (image.id, image.reference));
    let (spared, needed): (Vec<_>, Vec<_>) = remaining.partition(|(id, _)| imported.contains(id));
    let archive_dir = host::paths::Paths::new(data_dir).archives();
    explain_kept(&needed, &images.preloaded_ids(), &archive_dir).iter().for_each(|line| outln!("{line}"));
    if !spared.is_empty() {
        let names: Vec<&str> = spared.iter().map(|(id, name)| name_or_id(id, name)).collect();
        outln!("kept: {}, imported and perhaps the only copy; --all removes them", names.join(", "));
    }
    Ok((collected.images, collected.bytes))
}

/// Explains why images were kept. `images` are (ID, name) pairs, and `archived` has the IDs of those loaded from
/// archives.
fn explain_kept(images: &[(String, String)], archived: &BTreeSet<String>, archive_dir: &Path) -> Vec<String> {
    let names = |from_archives: bool| {
        let matching = images.iter().filter(|(id, _)| archived.contains(id) == from_archives);
        let names: BTreeSet<&str> = matching.map(|(id, name)| name_or_id(id, name)).collect();
        Vec::from_iter(names).join(", ")
    };
    let reasons = [
        (names(false), "in use or recently used by pods on this node".to_owned()),
        (names(true), format!("as long as their archives are in {}", archive_dir.display())),
    ];
    reasons
        .iter()
        .filter(|(names, _)| !names.is_empty())
        .map(|(names, reason)| format!("kept: {names}, {reason}"))
        .collect()
}

/// An untagged image has an empty name.
fn name_or_id<'a>(id: &'a str, name: &'a str) -> &'a str {
    if name.is_empty() { id } else { name }
}

/// Fails if the directory cannot be read, which does not say whether a node has run there.
fn has_image_store(data_dir: &Path) -> Result<bool> {
    match data_dir.join("images").read_dir() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            anyhow::bail!("cannot read {}: permission denied. Run this as root", data_dir.display())
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", data_dir.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::flags::{ChangeOutput, IgnoreNotFound};

    fn remove(ignore_not_found: bool) -> ImageAction {
        let if_absent = IgnoreNotFound { ignore_not_found };
        ImageAction::Rm { images: vec!["x".to_owned()], if_absent, output: ChangeOutput::default() }
    }

    fn flags(data_dir: &Path, action: ImageAction) -> Image {
        Image { data_dir: Some(data_dir.to_owned()), name: None, action }
    }

    #[test]
    fn formats_sizes() {
        for (bytes, want) in [(0, "0 B"), (1023, "1023 B"), (1024, "1 KiB"), (5 << 20, "5 MiB"), (3 << 30, "3072 MiB")]
        {
            assert_eq!(size(bytes), want);
        }
    }

    #[test]
    fn gc_explains_kept_images() {
        let images = [("1", "a:1"), ("2", "b:1"), ("1", "a:2")].map(|(id, name)| (id.to_owned(), name.to_owned()));
        let explain = |archived: &[&str]| {
            explain_kept(&images, &archived.iter().map(|&id| id.to_owned()).collect(), Path::new("/d/agent/images"))
        };
        let (in_use_reason, archive_reason) =
            ("in use or recently used by pods on this node", "as long as their archives are in /d/agent/images");
        assert_eq!(explain(&[]), [format!("kept: a:1, a:2, b:1, {in_use_reason}")]);
        assert_eq!(
            explain(&["1"]),
            [format!("kept: b:1, {in_use_reason}"), format!("kept: a:1, a:2, {archive_reason}")]
        );
        assert_eq!(explain(&["1", "2"]), [format!("kept: a:1, a:2, b:1, {archive_reason}")]);
        assert!(explain_kept(&[], &BTreeSet::new(), Path::new("/d")).is_empty());
        let untagged = [("sha256:3".to_owned(), String::new())];
        assert_eq!(
            explain_kept(&untagged, &BTreeSet::new(), Path::new("/d")),
            [format!("kept: sha256:3, {in_use_reason}")]
        );
    }

    #[tokio::test]
    async fn only_import_creates_the_data_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let dir = root.path().join("none");
        for action in [
            ImageAction::Ls { output: Output::Text },
            ImageAction::Gc { all: false, output: ChangeOutput::default() },
            remove(true),
        ] {
            let error = run(flags(&dir, action)).await.expect_err("no node has run here").to_string();
            assert!(error.contains("no node") && error.contains("none"), "{error}");
            assert!(!dir.exists());
        }
        ImageStore::open(&dir, Registries::default()).expect("create the image store");
        run(flags(&dir, ImageAction::Ls { output: Output::Text })).await.expect("listed");
        let import = ImageAction::Import {
            file: root.path().to_owned(),
            local: false,
            kubeconfig: None,
            context: None,
            output: ChangeOutput::default(),
        };
        let error = run(flags(&dir, import)).await.expect_err("refused").to_string();
        assert!(error.contains("is a directory: tar -C "), "{error}");
        let error = run(flags(&dir, remove(false))).await.expect_err("refused");
        assert!(error.to_string().contains("image x not found"), "{error}");
        run(flags(&dir, remove(true))).await.expect("it is absent already");
    }
}
