//! Snapshot files. Their description has a backup's position and its volumes. Pure.
//!
//! restic has no field `description`, so `restic tag` and `restic copy` drop it. So `excludes` has a copy.

use rustic_core::{Id, repofile::SnapshotFile};
use serde_json::{Value, json};

use crate::{Backup, StoreVersion, Volumes, order::Position, parents::PLACEHOLDER_CTIME};

/// Marks our snapshots, also those without a position. Those of other programs in the same repository are left alone.
const TAG: &str = "minik8s";
/// Takes the place of [`TAG`], so that a reader of only that tag neither restores nor counts an incomplete backup.
const INCOMPLETE_TAG: &str = "minik8s-incomplete";
pub const SCHEDULED_TAG: &str = "scheduled";
/// Precedes the description in `excludes`.
const COPY_PREFIX: &str = "minik8s:";

/// What a backup's own files say about it. It replaces a description that restic has dropped or outdated.
#[derive(Debug, Clone, Default)]
pub struct Contents {
    pub volumes: Volumes,
    pub store: StoreVersion,
}

pub struct Parsed {
    pub backup: Backup,
    /// False if restic has dropped both the description and the tag, so that only its contents can tell.
    pub is_ours: bool,
}

pub fn encode(mut snapshot: SnapshotFile, volumes: &Volumes, position: &Position) -> serde_json::Result<Vec<u8>> {
    snapshot.id = Default::default();
    snapshot.tags.add(if volumes.missing.is_empty() { TAG } else { INCOMPLETE_TAG }.to_owned());
    let mut description = volumes.to_description();
    position.add_to_description(&mut description);
    // After a rollback, a writer takes unchanged files only from a backup that has this. See `api::release_0_3_0`.
    description["placeholderCtime"] = PLACEHOLDER_CTIME.into();
    description["tree"] = json!(snapshot.tree);
    // restic 0.14 also drops the summary.
    description["sizes"] = json!(sizes(&snapshot));
    snapshot.description = Some(description.to_string());
    let mut file = serde_json::to_value(snapshot)?;
    file["excludes"] = json!([format!("{COPY_PREFIX}{description}")]);
    serde_json::to_vec(&file)
}

/// Returns `None` for a snapshot of another program.
pub fn parse(id: &Id, content: &[u8]) -> serde_json::Result<Option<Parsed>> {
    let snapshot: SnapshotFile = serde_json::from_slice(content)?;
    let file: Value = serde_json::from_slice(content)?;
    let copy =
        file["excludes"].as_array().into_iter().flatten().find_map(|text| text.as_str()?.strip_prefix(COPY_PREFIX));
    let description = copy.or(snapshot.description.as_deref()).and_then(|text| serde_json::from_str(text).ok());
    let description: Value = description.unwrap_or_default();
    let position = Position::from_description(&description);
    let is_ours = position.is_some() || snapshot.tags.contains(TAG) || snapshot.tags.contains(INCOMPLETE_TAG);
    // restic's own snapshots name a user.
    let may_be_ours = snapshot.original.is_some() && snapshot.username.is_empty() && snapshot.paths.contains("/");
    if !is_ours && !may_be_ours {
        return Ok(None);
    }
    let volumes = Volumes::from_description(&description);
    let [files, bytes, added_bytes] =
        serde_json::from_value(description["sizes"].clone()).unwrap_or_else(|_| sizes(&snapshot));
    let may_be_rewritten = match description.get("tree") {
        Some(tree) => *tree != json!(snapshot.tree),
        None => snapshot.original.is_some(),
    };
    let backup = Backup {
        id: id.to_hex().as_str().to_owned(),
        original: snapshot.original.map(|id| id.to_hex().as_str().to_owned()),
        time: snapshot.time.timestamp(),
        scheduled: snapshot.tags.contains(SCHEDULED_TAG),
        files,
        bytes,
        added_bytes,
        incomplete: volumes.as_ref().map_or(snapshot.tags.contains(INCOMPLETE_TAG), |it| !it.missing.is_empty()),
        volumes,
        position,
        is_order_unclear: false,
        may_be_rewritten,
        tree: snapshot.tree,
        cluster: snapshot.hostname,
    };
    Ok(Some(Parsed { backup, is_ours }))
}

impl Backup {
    /// Whether restic has written it again without its description, as it does if `excludes` has no copy.
    pub(crate) fn has_lost_description(&self) -> bool {
        self.original.is_some() && self.sequence().is_none()
    }

    pub(crate) fn describe_by(&mut self, Contents { volumes, store }: Contents) {
        self.incomplete = !volumes.missing.is_empty();
        self.volumes = Some(volumes);
        if self.sequence().is_none() {
            self.position = Some(Position { sequence: None, store, follows: Vec::new() });
        }
    }

    /// It then counts as the copy of no volume.
    pub(crate) fn describe_as_lacking_the_store(&mut self) {
        self.incomplete = true;
        self.volumes.get_or_insert_default().saved.clear();
    }
}

/// Returns the number of files, their size, and the size of the new data.
fn sizes(snapshot: &SnapshotFile) -> [u64; 3] {
    let summary = snapshot.summary.as_ref();
    summary.map_or([0; 3], |it| [it.total_files_processed, it.total_bytes_processed, it.data_added_packed])
}
