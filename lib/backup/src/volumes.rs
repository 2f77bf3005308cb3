//! Which volumes a backup has and lacks. The list is in its snapshot file, so it needs no index to be read. Pure.

use serde_json::{Value, json};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volumes {
    /// The names of the PersistentVolumes whose data is in the backup.
    pub saved: Vec<String>,
    /// These make a backup incomplete.
    pub missing: Vec<MissingVolume>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingVolume {
    /// The name of the PersistentVolume.
    pub volume: String,
    pub namespace: String,
    /// Empty if the volume was not bound.
    pub claim: String,
    pub reason: String,
}

impl Volumes {
    pub(crate) fn to_description(&self) -> String {
        let missing = Vec::from_iter(self.missing.iter().map(MissingVolume::to_json));
        json!({"savedVolumes": self.saved, "missingVolumes": missing}).to_string()
    }

    pub(crate) fn from_description(description: &str) -> Option<Volumes> {
        let description: Value = serde_json::from_str(description).ok()?;
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let missing = description["missingVolumes"].as_array()?.iter().map(|it| MissingVolume {
            volume: text(&it["volume"]),
            namespace: text(&it["namespace"]),
            claim: text(&it["claim"]),
            reason: text(&it["reason"]),
        });
        let saved = description["savedVolumes"].as_array()?.iter().map(text);
        Some(Volumes { saved: saved.collect(), missing: missing.collect() })
    }
}

impl MissingVolume {
    pub fn to_json(&self) -> Value {
        json!({"volume": self.volume, "namespace": self.namespace, "claim": self.claim, "reason": self.reason})
    }
}

impl std::fmt::Display for MissingVolume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.claim.as_str() {
            "" => write!(f, "volume {}: {}", self.volume, self.reason),
            claim => write!(f, "claim {}/{claim}: {}", self.namespace, self.reason),
        }
    }
}
