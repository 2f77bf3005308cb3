//! A directory of automatic snapshots, which are named `REVISION-LABEL.snapshot`.

use std::{
    fs,
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
};

use apiserver::create_private_dir;
use reporting::{Context, Result};
use store::Revision;

use super::{
    EXTENSION, Seal,
    draft::Draft,
    retention::{self, EXTRA_SUFFIX, Entry},
};

/// Enough for any revision, so that names sort by it.
const REVISION_DIGITS: usize = 20;
/// Of the files that a crash leaves behind: `AtomicFile`'s, and drafts that a data directory may still hold.
pub(super) const TEMPORARY_EXTENSIONS: [&str; 2] = ["next", "draft"];

/// Lists all snapshots, by name.
pub fn list(dir: &Path) -> Result<Vec<PathBuf>> {
    list_with_extension(dir, &[EXTENSION])
}

/// Lists the snapshots by revision, without those that a user has put beside them.
pub fn list_automatic(dir: &Path) -> Result<Vec<(Revision, PathBuf)>> {
    Ok(list(dir)?.into_iter().filter_map(|file| Some((revision(&file)?, file))).collect())
}

/// Saves the archive that `write` produces, and then removes the oldest ones beyond `keep`.
pub fn add(
    dir: &Path,
    label: &str,
    seal: &Seal,
    keep: usize,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<PathBuf> {
    create_private_dir(dir)?;
    remove(&list_with_extension(dir, &TEMPORARY_EXTENSIONS)?)?;
    let draft = Draft::write(dir, seal, write).with_context(|| format!("write to {}", dir.display()))?;
    let revision = draft.summary.revision;
    let file = dir.join(format!("{revision:0REVISION_DIGITS$}-{label}.{EXTENSION}"));
    draft.publish(&file).with_context(|| format!("write {}", file.display()))?;
    let mut earlier = list_automatic(dir)?;
    earlier.retain(|(_, path)| *path != file);
    let earlier = earlier.into_iter().map(|(revision, path)| (Entry { revision, is_extra: is_extra(&path) }, path));
    remove(&retention::expired(earlier.collect(), Entry { revision, is_extra: is_extra(&file) }, keep))?;
    Ok(file)
}

/// See [`retention`].
pub(super) fn is_extra(file: &Path) -> bool {
    file.file_stem().is_some_and(|stem| stem.to_string_lossy().ends_with(EXTRA_SUFFIX))
}

pub(super) fn revision(file: &Path) -> Option<Revision> {
    let (digits, _) = file.file_name()?.to_str()?.split_once('-')?;
    digits.parse().ok().filter(|_| digits.len() == REVISION_DIGITS)
}

fn remove(files: &[PathBuf]) -> Result<()> {
    files.iter().try_for_each(|file| fs::remove_file(file).with_context(|| format!("remove {}", file.display())))
}

fn list_with_extension(dir: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let context = || format!("list {}", dir.display());
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(context)?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.with_context(context)?.path();
        if path.extension().is_some_and(|extension| extensions.iter().any(|wanted| extension == *wanted)) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_readable_snapshot_displaces_others_and_it_always_stays() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path();
        let stale = dir.join(format!("{:020}-stale.snapshot", 9000));
        let manual = dir.join("2026-manual.snapshot");
        let temporary = dir.join("x.snapshot.next");
        for file in [&stale, &manual, &temporary] {
            fs::write(file, "").unwrap();
        }
        let seal = crate::snapshot::tests::seal();
        let error = add(dir, "new", &seal, 1, |out| out.write_all(b"nothing")).unwrap_err();
        assert!(error.to_string().contains("could not be read back"), "{error:#}");
        assert_eq!(list(dir).unwrap(), [stale, manual.clone()]);
        assert!(!temporary.exists());

        let snapshot = crate::snapshot::tests::snapshot(0).await;
        let saved = add(dir, "new", &seal, 1, |out| snapshot.write_to(out)).unwrap();
        assert_eq!(add(dir, "new", &seal, 1, |out| snapshot.write_to(out)).unwrap(), saved);
        assert_eq!(list(dir).unwrap(), [saved, manual]);
    }
}
