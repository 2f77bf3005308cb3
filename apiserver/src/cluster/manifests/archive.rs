//! Sends a server's manifests directory to a backup, and takes it from a restore, as a tar archive.
//!
//! Invariant: no path to read comes from a request, no link below the directory is followed, and a restore replaces
//! nothing.

use std::{
    fs::{self, File},
    io::{self, BufWriter, ErrorKind, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use api::cluster_api::paths;
use axum::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{HeaderMap, Response, StatusCode};
use kinds::status::{Reason, Status};
use serde_json::json;
use tar::{EntryType, Header};
use tokio::{io::AsyncWriteExt, sync::mpsc, time::timeout};
use utils::spawn_blocking;

use crate::{
    cluster::{
        ClusterState,
        peers::is_from_peer,
        raft_transport::download_from_peer,
        snapshot::{ChunkSender, relay},
    },
    request::query::Query,
    response,
};

/// The first entry. Its time tells this machine from one that has replaced it: see [`installed_at`].
const ROOT: &str = "manifests";
/// In the directory, which may be a mount point. A scan skips names with a dot.
const STAGING: &str = ".restoring";
const CHUNK_BYTES: usize = 64 << 10;
/// Outlasts the retries of a backup's request to S3.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// Far more than any manifests, and protects the store's disk.
const MAX_RESTORED_BYTES: usize = 1 << 30;

/// Responds with the manifests of the server `?member=`.
pub async fn download(cluster: &ClusterState, query: &Query, headers: &HeaderMap) -> Result<Response<Body>, Status> {
    let member = member(query)?;
    if member != cluster.store.raw().status().member_id {
        let mut peers = cluster.peers.addresses(&cluster.store.raw().snapshot().members());
        let url = peers.remove(&member).filter(|_| !is_from_peer(headers));
        let url = url.ok_or_else(|| Status::new(Reason::NotFound, format!("server {member:016x} not found")))?;
        let archive = download_from_peer(cluster, &url, &paths::manifests(&format!("{member:016x}"))).await;
        let archive = archive.map_err(|error| Status::service_unavailable(format!("the server at {url}: {error}")))?;
        return Ok(respond(Body::new(archive)));
    }
    let mut chunks = spawn_packer(cluster.data_dir.clone()).map_err(Status::internal)?;
    let body = stream::poll_fn(move |context| chunks.poll_recv(context)).map(io::Result::Ok);
    Ok(respond(Body::from_stream(body)))
}

/// Fills this server's directory. It stays as it is if it has files, or if this is the machine that was backed up,
/// whose files may have been deleted on purpose.
pub async fn restore(cluster: &ClusterState, query: &Query, body: Body) -> Result<Response<Body>, Status> {
    let member = member(query)?;
    if member != cluster.store.raw().status().member_id {
        return Err(Status::bad_request(format!("this is not server {member:016x}: connect to that one")));
    }
    let saved_on: Option<u64> = query.parsed("installedAt", "a number")?;
    let dir = super::dir(&cluster.data_dir);
    let failed = |error: io::Error| Status::internal(format!("cannot restore {}: {error}", dir.display()));
    let (data_dir, target) = (cluster.data_dir.clone(), dir.clone());
    let is_wanted = spawn_blocking(move || {
        let is_same_machine = installed_at(&data_dir).is_some_and(|time| Some(time) == saved_on);
        if is_same_machine { Ok(false) } else { prepare(&target) }
    });
    let is_wanted = is_wanted.await.map_err(Status::internal)?.map_err(failed)?;
    if is_wanted {
        let staging = dir.join(STAGING);
        let restored = async {
            receive(body, &staging.join("archive")).await?;
            let target = dir.clone();
            spawn_blocking(move || unpack(&target)).await?
        };
        let restored = restored.await;
        restored.and(tokio::fs::remove_dir_all(&staging).await).map_err(failed)?;
    } else {
        // A client that is still sending would not see the response.
        body.into_data_stream().take_while(|chunk| std::future::ready(chunk.is_ok())).count().await;
    }
    response::message(StatusCode::OK, &json!({"restored": is_wanted}))
}

/// Packs the directory on a thread, which ends if the chunks stay unread. The client can tell a broken archive by its
/// missing end.
fn spawn_packer(data_dir: PathBuf) -> io::Result<mpsc::Receiver<Bytes>> {
    let (packer, packed) = mpsc::channel(1);
    std::thread::Builder::new().name("manifests".to_owned()).spawn(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkSender(packer));
        let result = pack(&data_dir, &mut out).and_then(|()| out.flush());
        drop(out.into_parts());
        if let Err(error) = result {
            tracing::warn!(%error, "failed to send the manifests directory to a backup");
        }
    })?;
    let (sender, chunks) = mpsc::channel(1);
    tokio::spawn(async move {
        if let Err(reason) = relay(packed, sender).await {
            tracing::warn!("stopped sending the manifests directory: {reason}");
        }
    });
    Ok(chunks)
}

fn respond(archive: Body) -> Response<Body> {
    response::bytes(StatusCode::OK, "application/x-tar", archive)
}

fn member(query: &Query) -> Result<u64, Status> {
    let id = query.get("member").and_then(|id| u64::from_str_radix(id, 16).ok());
    id.ok_or_else(|| Status::bad_request("member: expected the ID of a server"))
}

/// When the data directory was created, in Unix seconds.
fn installed_at(data_dir: &Path) -> Option<u64> {
    Some(fs::metadata(data_dir).ok()?.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
}

/// Writes directories, files and symbolic links, in the order of their paths. Blocks.
fn pack(data_dir: &Path, out: &mut impl Write) -> io::Result<()> {
    let root = super::dir(data_dir);
    // Dropping it would write the archive's end, also after an error.
    let mut archive = std::mem::ManuallyDrop::new(tar::Builder::new(out));
    let mut pending = vec![(root.clone(), Path::new(ROOT).to_owned())];
    while let Some((path, name)) = pending.pop() {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let metadata = if path == root { fs::metadata(&path) } else { fs::symlink_metadata(&path) }.map_err(named)?;
        let mut header = Header::new_gnu();
        header.set_metadata(&metadata);
        if path == root {
            header.set_mtime(installed_at(data_dir).unwrap_or(0));
        }
        match header.entry_type() {
            EntryType::Directory => {
                archive.append_data(&mut header, &name, io::empty())?;
                let names = fs::read_dir(&path).map_err(named)?.map(|entry| Ok(entry?.file_name()));
                let mut names = names.collect::<io::Result<Vec<_>>>().map_err(named)?;
                names.sort_unstable();
                pending.extend(names.iter().rev().map(|child| (path.join(child), name.join(child))));
            }
            EntryType::Symlink => archive.append_link(&mut header, &name, fs::read_link(&path).map_err(named)?)?,
            EntryType::Regular => {
                let flags = nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK;
                let file = File::options().read(true).custom_flags(flags).open(&path).map_err(named)?;
                let mut content = file.take(metadata.len());
                archive.append_data(&mut header, &name, &mut content).map_err(named)?;
                if content.limit() > 0 {
                    return Err(named(io::Error::other("it has changed while it was read")));
                }
            }
            _ => {}
        }
    }
    archive.finish()
}

/// Creates the staging directory. Returns false if `dir` has files. Blocks.
fn prepare(dir: &Path) -> io::Result<bool> {
    fs::create_dir_all(dir)?;
    match fs::remove_dir_all(dir.join(STAGING)) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    if fs::read_dir(dir)?.next().is_some() {
        return Ok(false);
    }
    crate::util::data_dir::create_dir(&dir.join(STAGING)).map_err(io::Error::other)?;
    Ok(true)
}

async fn receive(body: Body, path: &Path) -> io::Result<()> {
    let mut file = tokio::fs::File::create_new(path).await?;
    let mut chunks = body.into_data_stream();
    let mut bytes = 0;
    while let Some(chunk) = timeout(STALL_TIMEOUT, chunks.next()).await? {
        let chunk = chunk.map_err(io::Error::other)?;
        bytes += chunk.len();
        if bytes > MAX_RESTORED_BYTES {
            return Err(io::Error::other(format!("the archive has more than {MAX_RESTORED_BYTES} bytes")));
        }
        file.write_all(&chunk).await?;
    }
    file.flush().await
}

/// The library writes nothing outside the staging directory. Blocks.
fn unpack(dir: &Path) -> io::Result<()> {
    let staging = dir.join(STAGING);
    let unpacked = staging.join("files");
    tar::Archive::new(File::open(staging.join("archive"))?).unpack(&unpacked)?;
    if !fs::symlink_metadata(unpacked.join(ROOT))?.is_dir() {
        return Err(io::Error::other(format!("the archive has no directory {ROOT}")));
    }
    nix::unistd::syncfs(File::open(&staging)?)?;
    for entry in fs::read_dir(unpacked.join(ROOT))? {
        let entry = entry?;
        if entry.file_name() != STAGING {
            fs::rename(entry.path(), dir.join(entry.file_name()))?;
        }
    }
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unread_archive_is_abandoned() {
        let data_dir = tempfile::tempdir().unwrap();
        let dir = crate::cluster::manifests::dir(data_dir.path());
        fs::create_dir_all(&dir).unwrap();
        fs::write(dir.join("large.yaml"), vec![b'#'; 16 * CHUNK_BYTES]).unwrap();
        let chunks = spawn_packer(data_dir.path().to_owned()).unwrap();
        let closed = async {
            while !chunks.is_closed() {
                // The packer's thread does not follow the paused clock.
                std::thread::sleep(Duration::from_millis(10));
                tokio::time::sleep(STALL_TIMEOUT).await;
            }
        };
        timeout(1000 * STALL_TIMEOUT, closed).await.expect("the relay gives up");
    }
}
