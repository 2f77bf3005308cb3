//! Saves and restores the images of the nodes, and the content of the registry. Everything blocks.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use image::{
    ImageStore, PullPolicy, Reference, Registries, qualified_name,
    saved::{self, BlobSource, Outcome},
};
use machine::dev::state::State;
use reporting::{Context, Error, Result};
use tokio::runtime::Handle;

use super::archive::{Archive, Writer};
use crate::{
    registry::content::{self, Content},
    registry_hosting::STORAGE_DIR,
};

const CATALOG: &str = "images/catalog.json";
const REGISTRY: &str = "registry/content.json";
/// `io::copy` alone would make a system call for every 8 KiB.
const COPY_BUFFER_BYTES: usize = 256 << 10;

pub struct Saved {
    pub count: usize,
    /// The images that are not in the file, each with the reason.
    pub missing: Vec<String>,
}

/// `references` are the images of all pods and pod templates.
pub fn save(
    writer: &mut Writer,
    data_dir: &Path,
    node_dirs: &[PathBuf],
    references: &BTreeSet<String>,
) -> Result<Saved> {
    let open = |dir: &Path| ImageStore::open(dir, Registries::default());
    let stores = node_dirs.iter().map(|dir| open(dir)).collect::<Result<Vec<_>, _>>()?;
    let first = open(data_dir)?;
    let registries = registry_hosts(data_dir)?;
    let mut absent = Vec::new();
    for name in references.iter().filter(|name| stores.iter().all(|store| store.get(name).is_none())) {
        // A clone may have no registry, so a node needs what a workload that has never run would pull from it.
        let is_local = Reference::parse(name).is_ok_and(|reference| registries.contains(&reference.registry));
        if !is_local || Handle::current().block_on(first.pull(name, None, PullPolicy::IfNotPresent)).is_err() {
            absent.push(qualified_name(name));
        }
    }

    let registry_dir = data_dir.join(STORAGE_DIR);
    let mut sink = |digest: &str, blob: &mut dyn Read| append_blob(writer, digest, blob).map_err(to_io_error);
    let Outcome { catalog, mut skipped } =
        saved::save(&stores, references, &content::blob_dir(&registry_dir), &mut sink)?;
    writer.append_json(CATALOG, &catalog)?;
    save_registry(writer, &registry_dir).context("save the registry")?;
    for name in absent {
        skipped.entry(name).or_insert_with(|| "no node has it".to_owned());
    }
    let missing = skipped.iter().map(|(name, reason)| format!("{} ({reason})", name.escape_debug())).collect();
    Ok(Saved { count: catalog.image_count(), missing })
}

/// Call before the agents and the registry start.
pub fn restore(archive: &Archive, data_dir: &Path, node_dirs: &[PathBuf], cache_dir: Option<&Path>) -> Result<()> {
    // First, because loading the images ends with a flush of the file system.
    if archive.contains(REGISTRY) {
        restore_registry(archive, &data_dir.join(STORAGE_DIR)).context("restore the registry")?;
    }
    if archive.contains(CATALOG) {
        saved::load(archive.read_json(CATALOG)?, archive, data_dir, node_dirs, cache_dir)?;
    }
    Ok(())
}

/// Returns the names that the cluster's registry has in image references.
fn registry_hosts(data_dir: &Path) -> Result<Vec<String>> {
    let Some(state) = State::load(data_dir)?.filter(|state| state.has_registry) else { return Ok(Vec::new()) };
    let ports = state.registry_ports().into_iter();
    Ok(ports.flat_map(|port| [format!("localhost:{port}"), format!("127.0.0.1:{port}")]).collect())
}

fn save_registry(writer: &mut Writer, dir: &Path) -> Result<()> {
    let content = Content::read(dir)?;
    for digest in &content.blobs {
        append_blob(writer, digest, &mut File::open(content::blob_path(dir, digest)?)?)?;
    }
    writer.append_json(REGISTRY, &content)
}

/// The archive's checksums detect damage, and the client that pulls a blob verifies its digest.
fn restore_registry(archive: &Archive, dir: &Path) -> Result<()> {
    let content: Content = archive.read_json(REGISTRY)?;
    content.write(dir)?;
    for digest in &content.blobs {
        let mut file = io::BufWriter::with_capacity(COPY_BUFFER_BYTES, File::create(content::blob_path(dir, digest)?)?);
        archive.read(&blob_member(digest), |blob| Ok(io::copy(blob, &mut file)?))?;
        file.into_inner().map_err(Error::library)?;
    }
    Ok(())
}

impl BlobSource for Archive {
    fn read_blob(&self, digest: &str, read: impl FnOnce(&mut dyn Read) -> io::Result<()>) -> io::Result<()> {
        self.read(&blob_member(digest), |blob| Ok(read(blob)?)).map_err(to_io_error)
    }
}

fn append_blob(writer: &mut Writer, digest: &str, blob: &mut dyn Read) -> Result<()> {
    let name = blob_member(digest);
    if writer.contains(&name) {
        return Ok(());
    }
    writer.append(&name, |output| Ok(io::copy(blob, output).map(drop)?))
}

fn blob_member(digest: &str) -> String {
    format!("images/blobs/{}", digest.trim_start_matches("sha256:"))
}

fn to_io_error(error: Error) -> io::Error {
    io::Error::other(format!("{error:#}"))
}
