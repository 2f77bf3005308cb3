//! The first start with another build: refuses data of a newer format, and takes a snapshot to roll back to.
//!
//! Invariant: the snapshot is on disk before the record names this build, and both precede any write to the store. So a
//! server that crashes in a loop neither skips its snapshot nor replaces it with one of migrated data.

mod record;

use std::path::{Path, PathBuf};

use apiserver::{DATA_FORMAT, SealFormat, Snapshot};
use machine::{data_dir::store_dir, version::VERSION};
use reporting::{Context, Error, Reporter, Result, bail};
use store::{Export, Store, external::Datastore};
use utils::text::escape;

use self::record::Record;
use super::{Secret, directory};

/// Apart from the scheduled snapshots, whose retention would soon delete these.
const SNAPSHOT_DIR: &str = "snapshots/pre-upgrade";
/// Enough to go back past an upgrade and two attempts to fix it.
const MAX_SNAPSHOTS: usize = 3;
/// Keeps file names within the file system's limit.
const MAX_VERSION_CHARS: usize = 64;
/// Stands for the version in the snapshot's name if the store has no record.
const UNKNOWN_VERSION: &str = "unknown";

#[derive(Clone, Default)]
pub struct Options {
    /// Whether the command has `--skip-upgrade-snapshot`.
    pub has_skip_flag: bool,
    pub skips_snapshot: bool,
    pub secret: Secret,
}

/// Makes an existing store ready for this build. Call it before the store is opened.
pub async fn prepare(
    data_dir: &Path,
    datastore: Option<&Datastore>,
    options: &Options,
    reporter: &Reporter,
) -> Result<()> {
    let previous = check_format(data_dir)?;
    let store_dir = store_dir(data_dir);
    if !store::store_exists(&store_dir) || previous == Some(Record::of_this_build()) || options.skips_snapshot {
        return Ok(());
    }
    let exported = export(store::Config::new(store_dir.clone()), datastore).await;
    let exported = exported.with_context(|| format!("open the store in --data-dir {}", data_dir.display()))?;
    // An interrupted first start or join has left nothing to go back to.
    let Some(export) = exported else { return Ok(()) };
    let version = previous.as_ref().map_or(UNKNOWN_VERSION, |record| &record.version);
    let saved = Snapshot::of_existing_files(data_dir, export)
        .map_err(Error::message)
        .and_then(|snapshot| save(data_dir, snapshot, version, &options.secret));
    let alternative = if options.has_skip_flag {
        "start without a way back with `minik8s server --skip-upgrade-snapshot`"
    } else {
        "run the previous release"
    };
    let file = saved.with_context(|| {
        format!(
            "cannot take the snapshot that precedes the first start of minik8s {VERSION}; the store is unchanged. \
             Remove the cause, or {alternative}"
        )
    })?;
    let release =
        if previous.is_some() { format!("minik8s {}", escape(version)) } else { "the previous release".into() };
    reporter.info(format!("snapshot for rolling back to {release}: {}", file.display()));
    let kind = options.secret.kind();
    reporter.info(format!("it is {}; {}", kind.notice(data_dir), kind.rollback_hint(data_dir)));
    Record::of_this_build().write(&store_dir)
}

/// Fails if a release with a newer data format has used the store. Otherwise returns the store's record. First
/// completes an interrupted replacement of the store, which moves the record too.
pub fn check_format(data_dir: &Path) -> Result<Option<Record>> {
    let store_dir = store_dir(data_dir);
    store::finish_replacement(&store_dir).context("complete the interrupted replacement of the store")?;
    check_store_format(&store_dir, data_dir)
}

/// Like [`check_format`], but accepts a damaged record, for a store that is only set aside.
pub fn check_format_if_readable(data_dir: &Path) -> Result<()> {
    let store_dir = store_dir(data_dir);
    store::finish_replacement(&store_dir).context("complete the interrupted replacement of the store")?;
    if Record::read(&store_dir).is_ok() {
        check_store_format(&store_dir, data_dir)?;
    }
    Ok(())
}

/// Like [`check_format`], for any store of a data directory.
pub fn check_store_format(store_dir: &Path, data_dir: &Path) -> Result<Option<Record>> {
    match Record::read(store_dir)? {
        Some(Record { format, version, .. }) if format > DATA_FORMAT => bail!(
            "{} has data format {format} of the newer minik8s {}, and minik8s {VERSION} reads only up to format \
             {DATA_FORMAT}; nothing was changed. Run the newer release, or roll back with `minik8s snapshot restore \
             --in-place` and a snapshot from {}, which discards all changes since the upgrade",
            store_dir.display(),
            escape(&version),
            data_dir.join(SNAPSHOT_DIR).display()
        ),
        record => Ok(record),
    }
}

/// Records that this build has created or opened the store. A server must start even on a full disk, and a missing
/// record only costs a snapshot, so a failure is logged.
pub fn record_build(data_dir: &Path) {
    let (store_dir, current) = (store_dir(data_dir), Record::of_this_build());
    if Record::read(&store_dir).ok().flatten().as_ref() != Some(&current)
        && let Err(error) = current.write(&store_dir)
    {
        tracing::warn!("failed to record the version of the store: {error:#}");
    }
}

/// Lists the pre-upgrade snapshots, oldest first.
pub fn snapshots(data_dir: &Path) -> Result<Vec<PathBuf>> {
    directory::list(&data_dir.join(SNAPSHOT_DIR))
}

async fn export(config: store::Config, datastore: Option<&Datastore>) -> Result<Option<Export>> {
    let is_external = store::external::is_external(&config.dir)?;
    let Some(datastore) = datastore.filter(|_| is_external) else {
        return Ok(store::export_offline(&config)?);
    };
    let store = Store::open_external(config, datastore.clone()).await?;
    // Without members, no server has ever started on it.
    let exported = (!store.snapshot().members().is_empty()).then(|| store.export());
    store.shutdown().await?;
    Ok(exported)
}

fn save(data_dir: &Path, snapshot: Snapshot, version: &str, secret: &Secret) -> Result<PathBuf> {
    // The earliest releases have neither members nor that token. It stays out of the archive, which they must be able
    // to read. In any other store, a new one would hide that the cluster's is lost.
    if snapshot.store.state().members().is_empty() {
        apiserver::ensure_server_token(data_dir)?;
    }
    let seal = secret.seal(data_dir, SealFormat::SingleSecret)?;
    let dir = data_dir.join(SNAPSHOT_DIR);
    directory::add(&dir, &label(version), &seal, MAX_SNAPSHOTS, move |out| snapshot.write_to(out))
}

/// Has no time in it, so that an interrupted attempt and its repetition write the same file.
fn label(version: &str) -> String {
    let safe = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '+') { c } else { '-' };
    version.chars().take(MAX_VERSION_CHARS).map(safe).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn version_cannot_leave_the_snapshot_directory() {
        assert_eq!(label("1.2.3+ab12"), "1.2.3+ab12");
        assert_eq!(label("/../x\n"), "-..-x-");
    }

    #[tokio::test]
    async fn refuses_newer_and_damaged_records_even_without_a_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(store_dir(dir.path())).unwrap();
        record_build(dir.path());
        assert_eq!(check_format(dir.path()).unwrap(), Some(Record::of_this_build()));
        let newer = r#"{"format": 999, "version": "9.0.0", "unknown": true}"#;
        for (content, expected) in [(newer, "format 999 of the newer minik8s 9.0.0"), ("{", "is damaged")] {
            fs::write(store_dir(dir.path()).join(record::FILE), content).unwrap();
            let error =
                prepare(dir.path(), None, &Options { skips_snapshot: true, ..Options::default() }, &Reporter::to_log())
                    .await
                    .unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
