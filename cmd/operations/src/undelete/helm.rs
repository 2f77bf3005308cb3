//! Reads and repairs the Secrets or ConfigMaps in which Helm records each revision of a release. Pure.

use std::io::{Read, Write};

use api::{json::str_field, meta};
use base64::{Engine, prelude::BASE64_STANDARD};
use flate2::{Compression, read::GzDecoder, write::GzEncoder};
use input::Node;
use reporting::{Context, Result};
use serde_json::Value;

use crate::migration::object::remove;

pub const RELEASE_NAMESPACE_ANNOTATION: &str = "meta.helm.sh/release-namespace";
const RECORD_PREFIX: &str = "sh.helm.release.v1.";
/// A record is at most 1 MiB, compressed.
const MAX_RELEASE_BYTES: u64 = 64 << 20;

/// An object in a release's manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub kind: String,
    /// That of the release if the manifest has none, also for a cluster-scoped object.
    pub namespace: String,
    pub name: String,
}

/// Returns the release and the revision that an object of this kind and name records.
pub fn parse_name<'a>(kind: &str, name: &'a str) -> Option<(&'a str, u64)> {
    let rest = name.strip_prefix(RECORD_PREFIX).filter(|_| matches!(kind, "Secret" | "ConfigMap"))?;
    let (release, revision) = rest.rsplit_once(".v")?;
    Some((release, revision.parse().ok()?))
}

pub fn release_of(object: &Value) -> Option<&str> {
    parse_name(str_field(object, "kind"), meta::name(object)).map(|(release, _)| release)
}

pub fn status(record: &Value) -> &str {
    meta::label(record, "status").unwrap_or_default()
}

/// Whether `helm uninstall` has marked this record. It marks only the last one.
pub fn is_uninstalled(record: &Value) -> bool {
    matches!(status(record), "uninstalling" | "uninstalled")
}

/// Returns the objects that `helm uninstall` deletes.
pub fn parts(record: &Value) -> Result<Vec<Part>> {
    let release = decode(record)?;
    let mut parts = Vec::new();
    // Each by itself, because Helm accepts duplicate keys.
    for text in str_field(&release, "manifest").split("\n---") {
        let (document, _) = input::document_with_duplicates(text)?;
        let objects = document.get("items").and_then(Node::as_list).unwrap_or(std::slice::from_ref(&document));
        for object in objects {
            let field = |path: &[&str]| path.iter().try_fold(object, |node, key| node.get(key))?.as_text();
            let is_kept = field(&["metadata", "annotations", "helm.sh/resource-policy"]) == Some("keep");
            if let Some((kind, name)) = field(&["kind"]).zip(field(&["metadata", "name"])).filter(|_| !is_kept) {
                let namespace = field(&["metadata", "namespace"]).filter(|it| !it.is_empty());
                let namespace = namespace.unwrap_or(meta::namespace(record));
                parts.push(Part { kind: kind.to_owned(), namespace: namespace.to_owned(), name: name.to_owned() });
            }
        }
    }
    Ok(parts)
}

/// Takes back the mark of `helm uninstall`, with which `helm upgrade` refuses the release.
pub fn mark_deployed(record: &mut Value) -> Result<()> {
    let mut release = decode(record)?;
    remove(&mut release, "/info", &["deleted"]);
    let info = api::json::object_mut(&mut release, "info");
    info["status"] = "deployed".into();
    info["description"] = "Undelete complete".into();
    meta::set_label(record, "status", "deployed");
    encode(record, &release)
}

/// Returns the namespace and the name of the release that an object records.
pub fn qualified_release(record: &Value) -> Option<(String, String)> {
    Some((meta::namespace(record).to_owned(), release_of(record)?.to_owned()))
}

/// Whether two records of one name are of the same installation.
pub fn is_same(saved: &Value, existing: &Value) -> bool {
    str_field(&saved["data"], "release") == str_field(&existing["data"], "release")
}

fn decode(record: &Value) -> Result<Value> {
    let decode = || {
        let mut bytes = BASE64_STANDARD.decode(str_field(&record["data"], "release")).ok()?;
        if record["kind"] == "Secret" {
            bytes = BASE64_STANDARD.decode(bytes).ok()?;
        }
        let mut json = Vec::new();
        GzDecoder::new(&bytes[..]).take(MAX_RELEASE_BYTES).read_to_end(&mut json).ok()?;
        serde_json::from_slice(&json).ok().filter(Value::is_object)
    };
    decode().with_context(|| format!("{} is not in Helm's format", meta::name(record)))
}

pub fn encode(record: &mut Value, release: &Value) -> Result<()> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(release.to_string().as_bytes())?;
    let mut text = BASE64_STANDARD.encode(encoder.finish()?);
    if record["kind"] == "Secret" {
        text = BASE64_STANDARD.encode(text);
    }
    record["data"]["release"] = text.into();
    Ok(())
}
