//! The ConfigMap that tells nodes which imports they missed.

use admin_client::AdminClient;
use anyhow::Result;
use image::{ClusterImport, IMPORTS_CONFIG_MAP};
use reqwest::{Method, header::CONTENT_TYPE};
use serde_json::{Map, Value, json};

/// Keeps the ConfigMap small, since nodes read it when they start pods.
const MAX_RECORDS: usize = 256;

/// The generation and key of each record, newest first.
pub struct ImportRecords(Vec<(u64, String)>);

impl ImportRecords {
    pub async fn read(client: &AdminClient) -> Result<ImportRecords> {
        let (namespace, name) = IMPORTS_CONFIG_MAP;
        let path = format!("/api/v1/namespaces/{namespace}/configmaps?fieldSelector=metadata.name%3D{name}");
        let list: Value = client.request_json(Method::GET, &path, "read earlier imports").await?;
        let generation = |text: &Value| Some(serde_json::from_str::<ClusterImport>(text.as_str()?).ok()?.generation);
        let data = list["items"][0]["data"].as_object().into_iter().flatten();
        let mut records: Vec<_> = data.map(|(key, text)| (generation(text).unwrap_or(0), key.clone())).collect();
        records.sort_by(|left, right| right.cmp(left));
        Ok(ImportRecords(records))
    }

    /// At least the current time, so that generations still rise after the ConfigMap was deleted or restored.
    pub fn next_generation(&self, now: jiff::Timestamp) -> u64 {
        let newest = self.0.first().map_or(0, |(generation, _)| *generation);
        newest.saturating_add(1).max(now.as_millisecond().unsigned_abs())
    }

    /// Records an import with a merge patch, which keeps the records of concurrent imports.
    pub async fn write(&self, client: &AdminClient, images: &[String], import: &ClusterImport) -> Result<()> {
        const ACTION: &str = "record the import for nodes that missed it";
        let (namespace, name) = IMPORTS_CONFIG_MAP;
        let collection = format!("/api/v1/namespaces/{namespace}/configmaps");
        if self.0.is_empty() {
            let empty = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
            // It may exist already. After any other failure, the patch fails too.
            let _ = client.post::<Value>(&collection, empty, ACTION).await;
        }
        let request = client.request(Method::PATCH, &format!("{collection}/{name}"));
        let patch = json!({"data": self.changes(images, import)}).to_string();
        Ok(request.header(CONTENT_TYPE, "application/merge-patch+json").body(patch).fetch(ACTION).await.map(drop)?)
    }

    /// Adds a record for each named image, and removes the oldest beyond the limit.
    fn changes(&self, images: &[String], import: &ClusterImport) -> Map<String, Value> {
        let mut changes = Map::new();
        for image in images.iter().filter(|image| !image.is_empty()).take(MAX_RECORDS) {
            let mut record = json!(import);
            record["image"] = json!(image);
            changes.insert(ClusterImport::key(image), record.to_string().into());
        }
        let others = self.0.iter().filter(|(_, key)| !changes.contains_key(key));
        let removed: Vec<_> =
            others.skip(MAX_RECORDS - changes.len()).map(|(_, key)| (key.clone(), Value::Null)).collect();
        changes.extend(removed);
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_record_is_the_newest_and_replaces_the_oldest() {
        let records = ImportRecords((1..=MAX_RECORDS as u64).rev().map(|n| (n, n.to_string())).collect());
        let generation = records.next_generation(jiff::Timestamp::UNIX_EPOCH);
        assert_eq!(generation, MAX_RECORDS as u64 + 1);
        let import = ClusterImport { digest: "sha256:a".to_owned(), size: 1, generation };
        let changes = records.changes(&["r.io/a:1".to_owned(), String::new()], &import);
        assert_eq!((changes.len(), &changes["1"]), (2, &Value::Null));
        assert!(changes[&ClusterImport::key("r.io/a:1")].is_string());
    }
}
