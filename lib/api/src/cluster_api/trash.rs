//! The deleted objects that servers keep for `minik8s undelete`. Times are Unix seconds.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::meta::time::period;

/// On the Namespace `kube-system`: how long deleted objects and volumes are kept. `0` turns the trash off.
pub const MAX_AGE_ANNOTATION: &str = "minik8s.io/trash-max-age";
/// On a StorageClass or a PersistentVolume: with `false`, a deleted volume's data is removed at once.
pub const OPT_OUT_ANNOTATION: &str = "minik8s.io/trash";
pub const DEFAULT_MAX_AGE: Duration = Duration::from_hours(7 * 24);
/// Holds the deleted objects, in a server's data directory.
pub const DIRECTORY: &str = "trash";

/// Reads the value of [`MAX_AGE_ANNOTATION`]. A misspelt one does not empty the trash.
pub fn max_age(annotation: Option<&str>) -> Duration {
    annotation.and_then(period).unwrap_or(DEFAULT_MAX_AGE)
}

/// The response of [`super::paths::TRASH`] and [`super::paths::TRASH_READ`].
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Trash {
    /// A list has them in the order of their deletion.
    pub objects: Vec<DeletedObject>,
    /// The records of a [`Read`] that need another request, since the response is full.
    pub remaining: Vec<RecordId>,
    /// Whether the cluster keeps no deleted objects.
    pub disabled: bool,
    /// Why objects may be missing, for people.
    pub warnings: Vec<String>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DeletedObject {
    pub time: i64,
    /// The store's revision when the deletion began.
    pub revision: u64,
    pub api_version: String,
    pub kind: String,
    pub namespace: String,
    /// Tells apart the namespaces that have had this name. A Namespace has its own UID here.
    pub namespace_uid: String,
    pub name: String,
    pub uid: String,
    pub user: String,
    /// The UID of the Namespace, CustomResourceDefinition or owner whose deletion removed the object, if any.
    pub deleted_with: String,
    /// The Helm release that had the object, or that the object records.
    pub helm_release: String,
    /// In every response, and in no record.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub record: Option<RecordId>,
    /// The object as it was when its deletion began. Only in the response to a [`Read`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object: Option<Value>,
}

impl DeletedObject {
    /// The UID of the Namespace whose deletion removed the object. A purge of that covers the object too.
    pub fn purged_with(&self) -> Option<&str> {
        (!self.deleted_with.is_empty() && self.deleted_with == self.namespace_uid).then_some(self.deleted_with.as_str())
    }
}

/// Names the record of a deletion on every server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RecordId {
    pub origin: u64,
    pub sequence: u64,
}

/// The request of [`super::paths::TRASH_READ`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Read {
    pub records: Vec<RecordId>,
}

/// The request of [`super::paths::TRASH_PURGE`]. A Namespace stands also for the objects that were deleted with it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Selection {
    pub uids: Vec<String>,
}
