//! Which volumes a backup has and lacks. The list is in its snapshot file, so it needs no index to be read. Pure.

use serde_json::{Value, json};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Volumes {
    /// The names of the PersistentVolumes whose data is in the backup.
    pub saved: Vec<String>,
    /// These make a backup incomplete.
    pub missing: Vec<MissingVolume>,
    /// The current and former names of those that were deleted during the backup, which is still complete.
    pub deleted: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MissingVolume {
    /// The name of the PersistentVolume.
    pub volume: String,
    /// The name that the volume had before a restore. Earlier backups have its data under that name.
    pub restored_from: Option<String>,
    pub namespace: String,
    /// Empty if the volume was not bound.
    pub claim: String,
    pub reason: String,
    /// Whether it is known to have had files, although no backup has them.
    pub had_data: bool,
}

impl Volumes {
    pub(crate) fn to_description(&self) -> Value {
        let missing = Vec::from_iter(self.missing.iter().map(MissingVolume::to_json));
        json!({"savedVolumes": self.saved, "missingVolumes": missing, "deletedVolumes": self.deleted})
    }

    pub(crate) fn from_description(description: &Value) -> Option<Volumes> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let missing = description["missingVolumes"].as_array()?.iter().map(|it| MissingVolume {
            volume: text(&it["volume"]),
            restored_from: it["restoredFrom"].as_str().map(str::to_owned),
            namespace: text(&it["namespace"]),
            claim: text(&it["claim"]),
            reason: text(&it["reason"]),
            had_data: it["hadData"] == true,
        });
        let saved = description["savedVolumes"].as_array()?.iter().map(text);
        let deleted = description["deletedVolumes"].as_array().into_iter().flatten().map(text);
        Some(Volumes { saved: saved.collect(), missing: missing.collect(), deleted: deleted.collect() })
    }
}

impl MissingVolume {
    pub fn to_json(&self) -> Value {
        let mut json =
            json!({"volume": self.volume, "namespace": self.namespace, "claim": self.claim, "reason": self.reason});
        if let Some(name) = &self.restored_from {
            json["restoredFrom"] = name.as_str().into();
        }
        if self.had_data {
            json["hadData"] = true.into();
        }
        json
    }

    /// Returns the names under which earlier backups may have the volume's data.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(self.volume.as_str()).chain(self.restored_from.as_deref())
    }
}

impl std::fmt::Display for MissingVolume {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // No PersistentVolume has a slash in its name.
        if let Some((machine, dir)) = self.volume.split_once('/') {
            return write!(f, "the {} of {machine}: {}", dir.trim_start_matches('.').replace('-', " "), self.reason);
        }
        match self.claim.as_str() {
            "" => write!(f, "volume {}: {}", self.volume, self.reason),
            claim => write!(f, "claim {}/{claim}: {}", self.namespace, self.reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_name_is_an_optional_field() {
        let plain = json!({"volume": "new", "namespace": "n", "claim": "c", "reason": "r"});
        let mut restored = plain.clone();
        restored["restoredFrom"] = "old".into();
        for (missing, expected) in [(plain, None), (restored, Some("old"))] {
            let description = json!({"savedVolumes": ["a"], "missingVolumes": [missing]});
            let volumes = Volumes::from_description(&description).unwrap();
            assert_eq!(volumes.missing[0].restored_from.as_deref(), expected);
            assert_eq!(volumes.missing[0].to_json(), missing);
        }
    }
}
