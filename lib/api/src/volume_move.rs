//! The record of `minik8s volume move`, on each PersistentVolume that it moves. See `docs/design/volume-move.md`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    meta,
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};

/// Holds a [`MoveRecord`] as JSON. Neither tenants nor nodes can write it.
pub const MOVE_ANNOTATION: &str = "minik8s.io/move";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecord {
    /// The same on all volumes that move together. It also identifies their copies on the target.
    pub id: String,
    pub from: String,
    pub to: String,
    pub phase: Phase,
    /// Identifies the running command. `None` once it has given up, or has stopped renewing the record.
    pub holder: Option<String>,
    /// Shows that the holder is alive, without comparing the clocks of two machines.
    pub renewals: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Pods run on the source.
    #[default]
    Copying,
    /// No pod starts with the volume.
    Held,
    /// The volume is on the target, and the source's copy is to be deleted. Final.
    Switched,
    /// The volume stays on the source, and the target's copy is to be deleted. Final.
    Aborting,
}

impl MoveRecord {
    pub fn of(volume: &Value) -> Option<MoveRecord> {
        serde_json::from_str(meta::annotation(volume, MOVE_ANNOTATION)?).ok()
    }

    pub fn in_annotations(annotations: &BTreeMap<String, String>) -> Option<MoveRecord> {
        serde_json::from_str(annotations.get(MOVE_ANNOTATION)?).ok()
    }

    pub fn encode(&self) -> String {
        json!(self).to_string()
    }

    /// The only node on which a pod may start with the volume.
    pub fn usable_on(&self) -> Option<&str> {
        match self.phase {
            Phase::Copying | Phase::Aborting => Some(&self.from),
            Phase::Held => None,
            Phase::Switched => Some(&self.to),
        }
    }

    /// The record without its holder and its hold.
    pub fn released(self) -> MoveRecord {
        let phase = if self.phase == Phase::Held { Phase::Copying } else { self.phase };
        MoveRecord { phase, holder: None, ..self }
    }

    /// Explains why a pod cannot start.
    pub fn wait_message(&self, volume: &str) -> String {
        format!("persistentvolume {volume:?} is being moved to node {} by `minik8s volume move`", self.to)
    }
}

/// Whether an update switches a local volume to the target of its move. No other may change its node affinity.
pub fn is_switch(new: &Value, old: &Value) -> bool {
    let Some(record) = MoveRecord::of(new) else { return false };
    record.phase == Phase::Switched
        && record.from != record.to
        && old["spec"]["csi"]["driver"] == LOCAL_PROVISIONER
        && meta::label(old, VOLUME_NODE_LABEL) == Some(record.from.as_str())
        && meta::label(new, VOLUME_NODE_LABEL) == Some(record.to.as_str())
}
