//! The local volumes of a saved cluster. A member is the compressed stream that a node sends for a backup.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    io::{self, BufReader, Read, Write},
    path::{Path, PathBuf},
};

use admin_client::AdminClient;
use files::{Entry, Kind};
use flate2::{Compression, bufread::GzDecoder, write::GzEncoder};
use host::paths::Paths;
use node::{eviction, volumes::backup::unpack::Unpacker};
use operations::{
    backup::{grouping::was_created, hook_admission, manifest::SavedVolume},
    node_client::NodeClient,
};
use reporting::{Context, Error, Reporter, Result, ensure, one_line};
use volume_protocol::{Frame, Limits, Request, Restore, Summary};

use super::{
    archive::{Archive, Writer},
    manifest::{Volume, VolumeGroup},
};

/// For all hooks of a group. Each hook has a timeout of its own too.
const MAX_HOOK_SECONDS: u64 = 3600;

/// Captures volumes of one node as a backup does, and records their sizes. Hands `writer` back.
pub async fn save(
    server: &AdminClient,
    mut writer: Writer,
    member: String,
    group: &mut [SavedVolume],
    reporter: &Reporter,
) -> Result<Writer> {
    let hooks = hook_admission::admit(server, group).await?;
    for denial in hooks.denied.values() {
        reporter.warning(format!("skipped the hooks and froze {}", one_line(denial)));
    }
    let limits = Limits {
        capacity_bytes: group.iter().map(SavedVolume::capacity_bytes).max().unwrap_or_default(),
        hook_seconds: MAX_HOOK_SECONDS,
        admitted_hooks: hooks.admitted,
        denied_pod_uids: hooks.denied.into_keys().collect(),
    };
    let request = Request::CaptureWithLimits { volumes: group.iter().map(SavedVolume::id).collect(), limits };
    let client = NodeClient { server, node: group.first().map(SavedVolume::node).unwrap_or_default() };
    let stored = client.call(Frame::Request(request).encode().into(), move |input| {
        Ok(store(&mut writer, &member, input).map(|sizes| (writer, sizes)))
    });
    let (writer, sizes) = stored.await??;
    for volume in group {
        let size = sizes.get(OsStr::new(&volume.id().handle));
        ensure!(
            size.is_some() || !was_created(&volume.persistent_volume),
            "the directory of {volume} is missing: if it was just deleted or moved, try again"
        );
        volume.bytes = size.copied().unwrap_or_default();
    }
    Ok(writer)
}

pub fn describe(member: Option<String>, group: &[SavedVolume]) -> VolumeGroup {
    let volumes = group.iter().map(|volume| Volume {
        description: volume.to_string(),
        node: volume.node().to_owned(),
        handle: volume.id().handle,
        quota_bytes: volume.restore_request(false).quota_bytes,
    });
    VolumeGroup { member, volumes: volumes.collect() }
}

/// Copies a node's stream into a member. Returns the size of each volume, by handle.
fn store(writer: &mut Writer, member: &str, input: &mut dyn Read) -> Result<BTreeMap<OsString, u64>> {
    let mut sizes: BTreeMap<OsString, u64> = BTreeMap::new();
    writer.append(member, |out| {
        let mut out = GzEncoder::new(out, Compression::fast());
        volume_protocol::read_entries(input, &mut |entry, content| {
            let (handle, _) = split_handle(&entry.path);
            *sizes.entry(handle).or_default() += entry.size();
            volume_protocol::write_entry(entry, content, &mut out)
        })?;
        out.write_all(&Frame::End(Summary::default()).encode())?;
        Ok(out.try_finish()?)
    })?;
    Ok(sizes)
}

/// Writes volumes into the data directories of nodes that have not started. Blocks.
pub struct Restorer<'a> {
    archive: &'a Archive,
    /// By node name.
    node_dirs: BTreeMap<&'a String, &'a PathBuf>,
    is_rootless: bool,
    skipped_devices: BTreeSet<OsString>,
    /// The volumes that had something which only root can create.
    pub incomplete: BTreeSet<String>,
}

impl<'a> Restorer<'a> {
    pub fn new(archive: &'a Archive, node_dirs: BTreeMap<&'a String, &'a PathBuf>, is_rootless: bool) -> Restorer<'a> {
        Restorer { archive, node_dirs, is_rootless, skipped_devices: BTreeSet::new(), incomplete: BTreeSet::new() }
    }

    pub fn restore(&mut self, group: &VolumeGroup) -> Result<()> {
        let mut unpackers = BTreeMap::new();
        for volume in &group.volumes {
            let unpacker = self.unpacker(volume).context(volume.description.clone())?;
            unpackers.insert(OsString::from(&volume.handle), (volume, unpacker));
        }
        if let Some(member) = &group.member {
            self.archive.read(member, |input| {
                let mut add = |entry: Entry, content: &mut dyn Read| {
                    let (handle, _) = split_handle(&entry.path);
                    let unlisted = || io::Error::other(format!("{:?} is in no volume", entry.path));
                    let (volume, unpacker) = unpackers.get_mut(&handle).ok_or_else(unlisted)?;
                    let added = self.add(volume, unpacker, entry, content);
                    added.map_err(|error| io::Error::other(format!("{}: {error:#}", volume.description)))
                };
                Ok(volume_protocol::read_entries(&mut BufReader::new(GzDecoder::new(input)), &mut add)?)
            })?;
        }
        for (volume, unpacker) in unpackers.into_values() {
            // A sync would wait for the images too, and for those of other clones.
            unpacker.commit_without_sync().map_err(Error::library).context(volume.description.clone())?;
        }
        Ok(())
    }

    fn unpacker(&self, volume: &Volume) -> Result<Unpacker> {
        let node_dir = self.node_dirs.get(&volume.node).context("its node is not in the file")?;
        let id = volume_protocol::Volume { handle: volume.handle.clone(), ..volume_protocol::Volume::default() };
        let request = Restore { volume: id, quota_bytes: volume.quota_bytes, overwrite: false };
        // No pod runs yet that could be evicted.
        let no_thresholds = eviction::Config { hard: BTreeMap::new(), ..eviction::Config::default() };
        Unpacker::new(&Paths::new(node_dir).storage(), &request, &no_thresholds).map_err(Error::library)
    }

    fn add(
        &mut self,
        volume: &Volume,
        unpacker: &mut Unpacker,
        mut entry: Entry,
        content: &mut dyn Read,
    ) -> Result<()> {
        if self.is_rootless {
            let is_device = match &entry.kind {
                // Any user can create a whiteout, which is character device 0.
                Kind::CharDevice(1..) | Kind::BlockDevice(_) => true,
                Kind::HardLink(target) => self.skipped_devices.contains(target),
                _ => false,
            };
            let trusted_count = entry.xattrs.extract_if(.., |(name, _)| name.starts_with("trusted.")).count();
            if is_device || trusted_count > 0 {
                self.incomplete.insert(volume.description.clone());
            }
            if is_device {
                self.skipped_devices.insert(entry.path);
                return Ok(());
            }
        }
        (_, entry.path) = split_handle(&entry.path);
        if let Kind::HardLink(target) = &mut entry.kind {
            (_, *target) = split_handle(target);
        }
        unpacker.add(entry, content).map_err(Error::library)
    }
}

/// Splits a path of the stream into the volume's handle and the path within it.
fn split_handle(path: &OsStr) -> (OsString, OsString) {
    let mut components = Path::new(path).iter();
    (components.next().unwrap_or_default().to_owned(), components.as_path().into())
}
