//! What an object says about itself, whatever its kind.

use std::borrow::Cow;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use memchr::memmem;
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
    /// Of what an object says about itself, whatever can be understood: none may be overlooked for the rest of it.
    pub(crate) fn of(object: &Value) -> Metadata {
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
pub(crate) struct Only {
    pub metadata: Metadata,
}

/// Reads an object's metadata alone: no further than that where it comes first, as it does from the server.
pub(crate) fn only(object: &[u8]) -> serde_json::Result<Metadata> {
    let bare = without_owners(object);
    let first = bare.strip_prefix(br#"{"metadata":"#);
    if let Some(Ok(metadata)) = first.map(|rest| Metadata::deserialize(&mut Deserializer::from_slice(rest))) {
        return Ok(metadata);
    }
    serde_json::from_slice(object).map(|only: Only| only.metadata).or_else(|error| {
        let object: Value = serde_json::from_slice(object).map_err(|_| error)?;
        Ok(Metadata::of(&object))
    })
}

/// The text of an object without its `managedFields`, if the server has written it: where they end is seen without a look at
/// what is in them, as nothing else in them ends like this but names, in which quotes are escaped.
pub(crate) fn without_owners(bytes: &[u8]) -> Cow<'_, [u8]> {
    const BEGIN: &[u8] = br#""managedFields":["#;
    const END: &[u8] = br#""}]"#;
    /// Stands behind them in an object's own metadata; a template's may have owners, too, and end in another way.
    const UID: &[u8] = br#""uid":""#;
    let cut = || {
        let begin = memmem::find(bytes, BEGIN).filter(|begin| memmem::find(&bytes[..*begin], UID).is_none())?;
        let mut ends = memmem::find_iter(&bytes[begin..], END).map(|at| begin + at);
        let end = ends.find(|at| bytes[at - 1] != b'\\')? + END.len();
        // One of the commas around it goes as well.
        match bytes.get(end)? {
            b',' => Some((begin, end + 1)),
            _ => Some((begin - usize::from(bytes[..begin].ends_with(b",")), end)),
        }
    };
    match cut() {
        Some((begin, end)) => [&bytes[..begin], &bytes[end..]].concat().into(),
        None => bytes.into(),
    }
}
