//! The manifests of the servers that have no node. Each server sends and takes its own, as a tar archive.
//!
//! They are saved like a volume: what cannot be read makes a backup incomplete.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use admin_client::AdminClient;
use api::{
    cluster_api::{ClusterStatus, Member, paths},
    meta,
    well_known::CONTROL_PLANE_LABEL,
};
use backup::{Backup, Entry, Kind, Reader, Writer};
use jiff::Timestamp;
use reporting::{Context, Error, Progress, Result, ensure};
use reqwest::Method;
use serde_json::Value;
use tar::{EntryType, Header};
use utils::{memory, spawn_blocking, text::printable};
use volume_protocol::handle::NodeDir;

use super::{manifest::SavedVolume, node_dirs::as_volume, shared_writer::SharedWriter};

/// The first entry of an archive. Its time identifies the machine.
const ROOT: &str = "manifests";
/// An archive ends with two blocks of zeros, of which the library reads one.
const BLOCK_BYTES: usize = 512;
const MAX_NAME_CHARS: usize = 253;
/// A restore holds one archive in memory.
const MEMORY_DIVISOR: u64 = 4;

#[derive(Default)]
pub struct Found {
    pub dirs: Vec<SavedVolume>,
    /// Those of a server that cannot send them, each with the reason.
    pub unsaved_files: Vec<String>,
}

pub enum Outcome {
    Restored,
    /// The server has manifests, or is the machine that was backed up.
    KeptOwn,
    NoServer,
}

/// `previous` is the cluster's last backup. Pure.
pub fn find(servers: &[Member], objects: &[Value], previous: Option<&Backup>) -> Found {
    let nodes = objects.iter().filter(|it| it["kind"] == "Node" && meta::label(it, CONTROL_PLANE_LABEL).is_some());
    let mut found = Found::default();
    // A server has the name of its node.
    for server in servers.iter().filter(|server| nodes.clone().all(|node| meta::name(node) != name_of(server))) {
        let name = printable(name_of(server), MAX_NAME_CHARS);
        let persistent_volume = as_volume(&name, NodeDir::Manifests);
        let dir = SavedVolume { persistent_volume, member: Some(server.id.clone()), ..SavedVolume::default() };
        let had_none = previous.is_some_and(|backup| {
            !backup.may_have(dir.name()) && backup.missing_volumes().iter().all(|it| it.volume != dir.name())
        });
        match (server.has_manifests, &server.version) {
            (Some(false), _) => {}
            // The server responds, but has no route for its manifests. See `api::release_0_3_0`.
            (None, Some(_)) => found.unsaved_files.push(format!("any manifests of server {name} (upgrade it)")),
            // A server that is down must not make every backup of a cluster without manifests incomplete.
            (None, None) if had_none => {
                found.unsaved_files.push(format!("any new manifests of server {name} (it does not respond)"));
            }
            _ => found.dirs.push(dir),
        }
    }
    found
}

/// Stores a server's manifests in `dir`, and returns them with their path and size.
pub async fn save(server: &AdminClient, writer: &SharedWriter, saved: &SavedVolume, dir: &Path) -> Result<SavedVolume> {
    let path = paths::manifests(saved.member.as_deref().unwrap_or_default());
    let archive = server.download(&path, "read them", Progress::default()).await?;
    let root = dir.join(saved.id().handle);
    let to = root.clone();
    let bytes = writer.run(move |writer| Ok(store(archive, writer, &to))).await??;
    Ok(SavedVolume { path: Some(root), bytes, ..saved.clone() })
}

/// Sends saved manifests to the server that replaces theirs.
pub async fn restore(
    server: &AdminClient,
    reader: Arc<Reader>,
    saved: &SavedVolume,
    was_only_server: bool,
) -> Result<Outcome> {
    let status: ClusterStatus = server.request_json(Method::GET, paths::STATUS, "list the servers").await?;
    let Some(member) = successor(&status.members, saved.node(), was_only_server) else { return Ok(Outcome::NoServer) };
    ensure!(saved.bytes <= memory::total_bytes() / MEMORY_DIVISOR, "they do not fit this machine's memory");
    let root = saved.path.clone().context("no backup has them")?;
    let (installed_at, archive) =
        spawn_blocking(move || Ok::<_, Error>((reader.entry(&root)?.mtime.as_second(), pack(&reader, &root)?)))
            .await??;
    let own_url = member.url.as_deref().filter(|_| member.id != status.id);
    let server = own_url.map_or_else(|| server.clone(), |url| server.with_server(url));
    let path = format!("{}&installedAt={installed_at}", paths::manifests(&member.id));
    let response: Value = server.request(Method::PUT, &path).body(archive).fetch_json("send them").await?;
    Ok(if response["restored"] == true { Outcome::Restored } else { Outcome::KeptOwn })
}

/// The only server of a cluster may be restored under another name.
fn successor<'a>(servers: &'a [Member], name: &str, was_only_server: bool) -> Option<&'a Member> {
    match servers {
        [server] if was_only_server => Some(server),
        _ => servers.iter().find(|server| name_of(server) == name),
    }
}

fn name_of(server: &Member) -> &str {
    server.name.as_ref().unwrap_or(&server.id)
}

/// Returns the size of the files. Blocks.
fn store(input: impl Read, writer: &mut Writer, root: &Path) -> Result<u64> {
    let broken = "the server could not read all of them: see its log";
    let mut archive = tar::Archive::new(input);
    let mut bytes = 0;
    for file in archive.entries()? {
        let mut file = file.context(broken)?;
        let kind = match file.header().entry_type() {
            EntryType::Directory => Kind::Directory,
            EntryType::Symlink => Kind::Symlink { target: file.link_name()?.unwrap_or_default().into_owned() },
            _ => Kind::File { size: file.size() },
        };
        let name = file.path()?;
        let path: PathBuf = root.iter().chain(name.strip_prefix(ROOT).map_err(Error::library)?).collect();
        let header = file.header();
        let mtime = Timestamp::from_second(header.mtime()?.cast_signed()).unwrap_or_default();
        let (mode, uid, gid) = (header.mode()? & 0o7777, header.uid()? as u32, header.gid()? as u32);
        bytes += file.size();
        writer.try_add(&Entry { path, kind, mode, uid, gid, mtime, xattrs: Vec::new() }, None, &mut file)?;
    }
    archive.into_inner().read_exact(&mut [0; BLOCK_BYTES]).ok().context(broken)?;
    Ok(bytes)
}

/// Reverses [`store`]. Blocks.
fn pack(reader: &Reader, root: &Path) -> Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    reader.walk(root, &mut |entry, content| {
        let relative = entry.path.strip_prefix(root).map_err(io::Error::other)?;
        let name: PathBuf = Path::new(ROOT).iter().chain(relative).collect();
        let mut header = Header::new_gnu();
        header.set_mode(entry.mode);
        header.set_uid(entry.uid.into());
        header.set_gid(entry.gid.into());
        header.set_mtime(entry.mtime.as_second().max(0).cast_unsigned());
        header.set_size(0);
        match &entry.kind {
            Kind::File { size } => header.set_size(*size),
            Kind::Symlink { target } => {
                header.set_entry_type(EntryType::Symlink);
                return archive.append_link(&mut header, name, target);
            }
            _ => header.set_entry_type(EntryType::Directory),
        }
        archive.append_data(&mut header, name, content)
    })?;
    Ok(archive.into_inner()?)
}

#[cfg(test)]
mod tests {
    use backup::{NewBackup, Repository, Storage, Volumes};
    use serde_json::json;

    use super::*;

    #[test]
    fn manifests_are_saved_unless_a_node_has_them_or_there_are_none() {
        let node = json!({"kind": "Node", "metadata": {"name": "a", "labels": {CONTROL_PLANE_LABEL: "true"}}});
        for (name, has_manifests, version, expected) in [
            ("a", Some(true), Some("1"), (0, 0)),
            ("b", Some(true), Some("1"), (1, 0)),
            ("b", Some(false), Some("1"), (0, 0)),
            ("b", None, Some("1"), (0, 1)),
            ("b", None, None, (1, 0)),
        ] {
            let version = version.map(str::to_owned);
            let server = [Member { name: Some(name.to_owned()), has_manifests, version, ..Member::default() }];
            let found = find(&server, std::slice::from_ref(&node), None);
            assert_eq!((found.dirs.len(), found.unsaved_files.len()), expected, "{server:?}");
        }
    }

    #[test]
    fn only_a_single_server_is_replaced_under_another_name() {
        let servers = [Member { name: Some("a".to_owned()), ..Member::default() }];
        for (name, was_only_server, expected) in [("a", false, true), ("b", true, true), ("b", false, false)] {
            assert_eq!(successor(&servers, name, was_only_server).is_some(), expected, "{name} {was_only_server}");
        }
    }

    #[test]
    fn archive_is_restored_as_it_was_and_one_without_its_end_is_refused() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let repository = Repository::open_or_init(&Storage::directory(dir.path().into()), "passphrase")?;
        let mut writer = repository.writer(NewBackup::default())?;
        let link = Kind::Symlink { target: "a.yaml".into() };
        for (path, kind) in [("m", Kind::Directory), ("m/a.yaml", Kind::File { size: 2 }), ("m/link", link)] {
            writer.add(&Entry { kind, ..Entry::file(path, 0) }, &mut &b"{}"[..])?;
        }
        let first = repository.reader(&writer.commit(&Volumes::default())?)?;
        let archive = pack(&first, Path::new("m"))?;

        let mut writer = repository.writer(NewBackup::default())?;
        assert!(store(&archive[..archive.len() - 2 * BLOCK_BYTES], &mut writer, Path::new("broken")).is_err());
        assert_eq!(store(&archive[..], &mut writer, Path::new("m"))?, 2);
        let second = repository.reader(&writer.commit(&Volumes::default())?)?;
        assert_eq!(second.tree_id(Path::new("m"))?, first.tree_id(Path::new("m"))?);
        Ok(())
    }
}
