//! Decodes only the metadata of an object of any kind (`PartialObjectMetadata`).

use codec::managed_fields;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use serde::Deserialize;
use serde_json::{Deserializer, Value};

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Metadata {
    pub namespace: String,
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    pub creation_timestamp: Option<Time>,
    pub deletion_timestamp: Option<Time>,
    pub finalizers: Vec<String>,
    pub owner_references: Vec<OwnerReference>,
}

impl Metadata {
    /// Extracts the metadata leniently, so that no object is missed because of one malformed field.
    fn lenient(object: &Value) -> Metadata {
        let metadata = &object["metadata"];
        let text = |name: &str| metadata[name].as_str().unwrap_or_default().to_owned();
        let time = |name: &str| Time::deserialize(&metadata[name]).ok();
        let list = |name: &str| metadata[name].as_array().into_iter().flatten();
        Metadata {
            namespace: text("namespace"),
            name: text("name"),
            uid: text("uid"),
            resource_version: text("resourceVersion"),
            creation_timestamp: time("creationTimestamp"),
            deletion_timestamp: time("deletionTimestamp"),
            finalizers: list("finalizers").filter_map(|f| f.as_str().map(str::to_owned)).collect(),
            owner_references: list("ownerReferences").filter_map(|o| OwnerReference::deserialize(o).ok()).collect(),
        }
    }
}

#[derive(Deserialize)]
struct MetadataOnly {
    metadata: Metadata,
}

/// Decodes only an object's metadata. Stops after it if it comes first, as it does in the server's responses.
pub(crate) fn decode_metadata(object: &[u8]) -> serde_json::Result<Metadata> {
    let stripped = managed_fields::strip_managed_fields(object).map(|stripped| stripped.metadata.concat());
    let leading_metadata = stripped.as_deref().or_else(|| object.strip_prefix(br#"{"metadata":"#));
    if let Some(Ok(metadata)) = leading_metadata.map(|rest| Metadata::deserialize(&mut Deserializer::from_slice(rest)))
    {
        return Ok(metadata);
    }
    serde_json::from_slice(object).map(|wrapper: MetadataOnly| wrapper.metadata).or_else(|error| {
        let object: Value = serde_json::from_slice(object).map_err(|_| error)?;
        Ok(Metadata::lenient(&object))
    })
}
