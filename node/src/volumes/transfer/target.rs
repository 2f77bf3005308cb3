//! The steps of a move on the node that receives the volume.

use std::{
    collections::HashMap,
    fs::{self, File},
    io::Read,
    path::PathBuf,
    sync::Arc,
};

use files::pass::Pass;
use host::{paths::StorageDirs, project_quota};
use parking_lot::Mutex;
use utils::AtomicFile;
use volume_protocol::moves::{Holder, Message, Move, Reply, Sink};

use super::{
    Error,
    assemble::Layout,
    blocks,
    index::read_start,
    marker::{Marker, Phase},
    replica::Replica,
};
use crate::{
    eviction,
    volumes::{
        backup::staging,
        local::{self, moves},
    },
};

const BLOCK_SIZE_FILE: &str = ".block-size";
/// Has the [`Holder`] of the latest `Begin`.
const HOLDER_FILE: &str = ".holder";

/// Its lock serializes the steps of one move. It is never held while waiting for the network.
type Slot = Arc<Mutex<Option<Replica>>>;

/// The open replicas, by staging directory.
#[derive(Default)]
pub struct Replicas(Mutex<HashMap<PathBuf, Slot>>);

/// In its methods, `is_assigned` says that a PersistentVolume of this node has the handle.
pub struct Target<'a> {
    storage: &'a StorageDirs,
    eviction: &'a eviction::Config,
    request: &'a Move,
    marker: Marker<'a>,
    slot: Slot,
}

/// Returns how much new volumes may take.
pub fn space(storage: &StorageDirs, eviction: &eviction::Config) -> Result<Reply, Error> {
    let parent = moves::parent_for_new(storage);
    let dir = File::open(parent.ancestors().find(|dir| dir.exists()).unwrap_or(parent))?;
    let available = staging::available(&dir, eviction)?;
    let has_quotas = project_quota::is_supported(&dir);
    Ok(Reply { bytes: available.bytes, inodes: available.inodes, has_quotas, kept: None })
}

impl<'a> Target<'a> {
    pub fn new(
        storage: &'a StorageDirs,
        eviction: &'a eviction::Config,
        replicas: &Replicas,
        request: &'a Move,
    ) -> Result<Target<'a>, Error> {
        let marker = Marker::of(storage, request)?;
        let mut slots = replicas.0.lock();
        slots.retain(|dir, slot| Arc::strong_count(slot) > 1 || dir.exists());
        let slot = Arc::clone(slots.entry(moves::staging_dir(storage, request)).or_default());
        Ok(Target { storage, eviction, request, marker, slot })
    }

    /// Creates the staging directory. Takes back a committed copy that was never used.
    pub fn begin(&self, volume_bytes: u64, is_assigned: bool) -> Result<(), Error> {
        let mut slot = self.slot.lock();
        self.check_holder()?;
        let phase = self.phase()?;
        if !matches!(phase, None | Some(Phase::Receiving | Phase::Verified | Phase::Committed)) {
            return Err(Error::WrongPhase);
        }
        if is_assigned || moves::is_of_another_node(self.storage, &self.request.volume.handle) {
            return Err(Error::Occupied(self.directory()?));
        }
        let layout = self.layout();
        // An administrator may have deleted the staged files.
        slot.take_if(|_| !layout.files().exists());
        moves::record_staging(self.storage, self.request, &layout.dir)?;
        layout.create().map_err(Error::file(&layout.dir))?;
        let holder = serde_json::to_vec(&self.request.holder).map_err(|_| Error::Protocol)?;
        AtomicFile::new(&layout.dir.join(HOLDER_FILE)).write(holder)?;
        if phase == Some(Phase::Committed) && !moves::withdraw(self.storage, self.request, &layout.tree())? {
            return Err(Error::Occupied(self.directory()?));
        }
        if phase != Some(Phase::Receiving) {
            self.marker.set(Phase::Receiving)?;
        }
        let block_size_file = layout.dir.join(BLOCK_SIZE_FILE);
        if !block_size_file.exists() {
            AtomicFile::new(&block_size_file).write(blocks::block_bytes_for(volume_bytes).to_string())?;
        }
        Ok(())
    }

    /// Starts a pass, and sends the index.
    pub fn index(&self, sink: &mut Sink<'_>) -> Result<(), Error> {
        let mut slot = self.slot.lock();
        self.check_holder()?;
        match self.phase()? {
            Some(Phase::Receiving) => {}
            Some(Phase::Verified) => self.marker.set(Phase::Receiving)?,
            _ => return Err(Error::WrongPhase),
        }
        let mut replica = match slot.take() {
            Some(replica) => replica,
            None => {
                let layout = self.layout();
                let text = fs::read_to_string(layout.dir.join(BLOCK_SIZE_FILE)).map_err(Error::file(&layout.dir))?;
                Replica::open(layout, text.parse().map_err(|_| Error::Protocol)?, self.eviction)?
            }
        };
        replica.start_pass()?;
        let mut messages = Vec::new();
        replica.index.write(&mut |message, payload| {
            messages.push((message, payload.to_vec()));
            Ok(())
        })?;
        *slot = Some(replica);
        drop(slot);
        Ok(messages.into_iter().try_for_each(|(message, payload)| sink(message, &payload))?)
    }

    /// Applies the changes of the latest pass.
    pub fn receive(&self, pass: Pass, input: &mut dyn Read) -> Result<(), Error> {
        let parameters = read_start(input)?;
        let mut payload = Vec::new();
        loop {
            let message = Message::read(input, &mut payload)?;
            let mut slot = self.slot.lock();
            // After an error, it is not put back.
            let mut replica = slot.take_if(|it| it.index.parameters == parameters).ok_or(Error::Superseded)?;
            if matches!(message, Message::End(_)) {
                replica.finish_pass(pass)?;
                match pass {
                    Pass::Live => *slot = Some(replica),
                    Pass::Final => self.marker.set(Phase::Verified)?,
                }
                return Ok(());
            }
            replica.apply(message, &payload)?;
            *slot = Some(replica);
        }
    }

    /// Makes the verified tree the volume's directory. Returns where an older copy is kept.
    pub fn commit(&self, is_assigned: bool) -> Result<Option<PathBuf>, Error> {
        let _exclusive = self.slot.lock();
        self.check_holder()?;
        match self.phase()? {
            Some(Phase::Verified) if is_assigned => return Err(Error::Occupied(self.directory()?)),
            Some(Phase::Verified) => moves::install(self.storage, self.request, &self.layout().tree())?,
            Some(Phase::Committed) => self.check_present()?,
            _ => return Err(Error::WrongPhase),
        }
        self.marker.set(Phase::Committed)?;
        Ok(moves::old_copy(self.storage, self.request))
    }

    /// Succeeds only if the source may be deleted.
    pub fn confirm(&self, is_assigned: bool) -> Result<(), Error> {
        let _exclusive = self.slot.lock();
        if !is_assigned || !matches!(self.phase()?, Some(Phase::Committed | Phase::Confirmed)) {
            return Err(Error::WrongPhase);
        }
        self.check_present()?;
        self.marker.set(Phase::Confirmed)?;
        Ok(moves::remove_staging(self.storage, self.request)?)
    }

    /// Deletes the copy. Returns its directory if that is kept, because it may have been used.
    pub fn abort(&self, is_assigned: bool) -> Result<Option<PathBuf>, Error> {
        let mut slot = self.slot.lock();
        *slot = None;
        let is_kept = match self.phase()? {
            Some(Phase::Confirmed) => true,
            Some(Phase::Committed) => {
                let layout = self.layout();
                layout.create()?;
                is_assigned || !moves::withdraw(self.storage, self.request, &layout.tree())?
            }
            _ => false,
        };
        let marked = self.marker.set(if is_kept { Phase::Confirmed } else { Phase::Aborted });
        // Without a marker, there is nothing to protect or to delete. A disk without inodes must not block the abort.
        if self.marker.phase()?.is_some() {
            marked?;
        }
        moves::remove_staging(self.storage, self.request)?;
        Ok(is_kept.then_some(self.directory()?))
    }

    /// Refuses a request that was made before the latest `Begin`. It could take back the copy that another command is
    /// about to switch to.
    fn check_holder(&self) -> Result<(), Error> {
        let recorded = fs::read(self.layout().dir.join(HOLDER_FILE)).unwrap_or_default();
        let latest: Holder = serde_json::from_slice(&recorded).unwrap_or_default();
        if self.request.holder < latest { Err(Error::TakenOver) } else { Ok(()) }
    }

    /// A crash during a commit may have kept the marker from following the directory.
    fn phase(&self) -> Result<Option<Phase>, Error> {
        Ok(match self.marker.phase()? {
            Some(Phase::Verified) if moves::is_unused_copy(self.storage, self.request) => Some(Phase::Committed),
            phase => phase,
        })
    }

    fn check_present(&self) -> Result<(), Error> {
        let dir = self.directory()?;
        if dir.try_exists()? { Ok(super::sync_parent(&dir)?) } else { Err(Error::Missing(dir)) }
    }

    fn directory(&self) -> Result<PathBuf, Error> {
        Ok(local::directory(self.storage, &self.request.volume.handle)?)
    }

    fn layout(&self) -> Layout {
        Layout::new(moves::staging_dir(self.storage, self.request), &self.request.volume.handle)
    }
}
