//! Builds requests from a cluster's discovery data.

use std::{borrow::Cow, collections::HashMap};

use anyhow::{Context, Result};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{cluster::Cluster, mutation::Mutation, path, samples::Sample};

/// The namespace of the objects that updates apply to.
pub const NAMESPACE: &str = "differential";
/// Holds the LimitRanges and ResourceQuotas, which would otherwise reject pods and claims before they are compared.
pub const POLICY_NAMESPACE: &str = "differential-policies";

const DISCOVERY_ACCEPT: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
pub const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const STRATEGIC_MERGE_PATCH: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY_PATCH: &str = "application/apply-patch+yaml";
/// The Accept headers that objects are read with.
const ACCEPT_HEADERS: [&str; 4] = [
    JSON,
    "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
    "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io,application/json",
    "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io,application/json",
];
/// Query parameters to try on lists, besides a name selector.
const SELECTORS: [&str; 10] = [
    "labelSelector=a%3Db",
    "labelSelector=a%20in%20(b,c),!d",
    "labelSelector=a%3D%3D%3Db",
    "labelSelector=A%20b",
    "labelSelector=a%3E1",
    "fieldSelector=spec.nonsense%3Da",
    "fieldSelector=status.phase%3DPending",
    "fieldSelector=type!%3DOpaque",
    "resourceVersionMatch=Exact",
    "resourceVersion=a",
];

/// A request that is sent to both clusters.
#[derive(Deserialize, Serialize)]
pub struct Request {
    pub method: Cow<'static, str>,
    pub path: String,
    pub content_type: Cow<'static, str>,
    pub accept: Cow<'static, str>,
    pub body: Value,
    /// Describes the request without object-specific values, such as `Pod PATCH spec.hostname text merge:`.
    /// Known differences match fragments of it.
    pub what: String,
    /// The mutated value as JSON, shown with a difference. Empty for a read.
    pub example: String,
}

impl Request {
    pub fn kind(&self) -> &str {
        self.what.split([' ', '/']).next().unwrap_or_default()
    }

    /// Returns whether the request replaces the whole status, so that controllers do not affect the response.
    pub fn writes_status(&self) -> bool {
        self.path.contains("/status?") || self.path.contains("/approval?")
    }
}

pub fn object_name(number: usize) -> String {
    format!("d-{number}")
}

/// Maps each `apiVersion` and kind to its entry in the discovery document.
#[derive(Clone)]
pub struct Kinds(HashMap<(String, String), Value>);

#[derive(Clone, Copy)]
enum Write {
    Create,
    Replace,
    MergePatch,
    StrategicMergePatch,
    JsonPatch,
    Apply { force: bool },
}

impl Kinds {
    pub async fn of(cluster: &Cluster) -> Result<Kinds> {
        let mut kinds = HashMap::new();
        for root in ["/api", "/apis"] {
            let (_, groups) = cluster.send(Method::GET, root, DISCOVERY_ACCEPT, None).await?;
            for group in groups["items"].as_array().context("no discovery")? {
                let group_name = group["metadata"]["name"].as_str().unwrap_or_default();
                for version in group["versions"].as_array().into_iter().flatten() {
                    let text = |value: &Value, key: &str| value[key].as_str().unwrap_or_default().to_owned();
                    let version_name = text(version, "version");
                    let api_version =
                        if group_name.is_empty() { version_name } else { format!("{group_name}/{version_name}") };
                    for resource in version["resources"].as_array().into_iter().flatten() {
                        let kind = text(&resource["responseKind"], "kind");
                        kinds.insert((api_version.clone(), kind), resource.clone());
                    }
                }
            }
        }
        Ok(Kinds(kinds))
    }

    fn resource(&self, object: &Value) -> Option<&Value> {
        self.0.get(&(object["apiVersion"].as_str()?.to_owned(), object["kind"].as_str()?.to_owned()))
    }

    pub fn collection(&self, object: &Value) -> Result<String> {
        let resource = self.resource(object).with_context(|| format!("not served: {object}"))?;
        let api_version = object["apiVersion"].as_str().unwrap_or_default();
        let root = if api_version.contains('/') { "/apis" } else { "/api" };
        let namespace = object["metadata"]["namespace"].as_str().unwrap_or(NAMESPACE);
        let scope = if resource["scope"] == "Namespaced" { format!("/namespaces/{namespace}") } else { String::new() };
        Ok(format!("{root}/{api_version}{scope}/{}", resource["resource"].as_str().unwrap_or_default()))
    }

    /// Returns an object of the kind that a subresource takes, if `object` has that subresource.
    pub fn subresource_body(&self, object: &Value, name: &str) -> Option<Value> {
        let subresources = self.resource(object)?["subresources"].as_array()?;
        let body = &subresources.iter().find(|entry| entry["subresource"] == name)?["responseKind"];
        if body["kind"] == object["kind"] {
            return Some(object.clone());
        }
        let api_version = match body["group"].as_str().unwrap_or_default() {
            "" => object["apiVersion"].clone(),
            group => format!("{group}/{}", body["version"].as_str()?).into(),
        };
        Some(json!({"apiVersion": api_version, "kind": body["kind"]}))
    }

    /// Builds a dry run that shows whether a sample is valid.
    pub fn probe(&self, base: &Value, sample: &Sample) -> Result<Request> {
        self.dry_run(base, &Mutation::unchanged(sample), None, Write::Create)
    }

    /// Builds a dry run of a mutation, alone or in a partner. Most are creates, because many fields are immutable.
    pub fn write(
        &self,
        objects: &[Value],
        mutation: &Mutation<'_>,
        partner: Option<&Sample>,
        rng: &mut fastrand::Rng,
    ) -> Result<Request> {
        let base = &objects[partner.unwrap_or(mutation.sample).base];
        // Such a patch carries one field, so the stored object must have the rest.
        let is_patchable = partner.is_none()
            && !mutation.path.is_empty()
            && mutation.sample.dependencies.is_empty()
            && path::get(base, path::parent(&mutation.path)).is_some();
        let write = match rng.u32(..16) {
            0 | 1 => Write::Replace,
            2 | 3 => Write::MergePatch,
            4 => Write::StrategicMergePatch,
            5 => Write::JsonPatch,
            draw @ (6 | 7) => Write::Apply { force: draw == 7 },
            _ => Write::Create,
        };
        let is_possible = is_patchable || matches!(write, Write::Replace | Write::MergePatch);
        self.dry_run(base, mutation, partner, if is_possible { write } else { Write::Create })
    }

    /// `write` applies to the main resource; each subresource is written in one way.
    fn dry_run(
        &self,
        base: &Value,
        mutation: &Mutation<'_>,
        partner: Option<&Sample>,
        write: Write,
    ) -> Result<Request> {
        let Sample { base: number, subresource, .. } = partner.unwrap_or(mutation.sample);
        let mut object = partner.map_or_else(|| mutation.apply(), |partner| mutation.apply_to(partner));
        let (mut url, mut query, field) = (self.collection(base)?, String::new(), path::display(&mutation.path));
        let suffix = if subresource.is_empty() { String::new() } else { format!("/{subresource}") };
        if !suffix.is_empty() || !matches!(write, Write::Create) {
            url = format!("{url}/{}{suffix}", object_name(*number));
            if field != "metadata.name" && object["metadata"].is_object() {
                object["metadata"]["name"] = object_name(*number).into();
            }
        }
        let (method, content_type, body) = match (subresource.as_str(), write) {
            ("status" | "approval", _) => {
                ("PATCH", JSON_PATCH, json!([{"op": "add", "path": "/status", "value": object["status"]}]))
            }
            ("binding" | "token", _) | ("", Write::Create) => ("POST", JSON, object),
            ("scale" | "finalize", _) | ("", Write::Replace) => ("PUT", JSON, object),
            ("", Write::StrategicMergePatch) => ("PATCH", STRATEGIC_MERGE_PATCH, path::prune(&object, &mutation.path)),
            ("", Write::JsonPatch) => {
                let operation = if mutation.value.is_null() { "remove" } else { "add" };
                let pointer = path::pointer(&mutation.path);
                ("PATCH", JSON_PATCH, json!([{"op": operation, "path": pointer, "value": mutation.value}]))
            }
            ("", Write::Apply { force }) => {
                query = format!("&fieldManager=a&force={force}");
                let mut applied = path::prune(&object, &mutation.path);
                for key in ["apiVersion", "kind", "metadata.name"].map(path::parse) {
                    if let Some(value) = path::get(&object, &key) {
                        applied = path::with(&applied, &key, value.clone());
                    }
                }
                ("PATCH", APPLY_PATCH, applied)
            }
            _ => ("PATCH", MERGE_PATCH, object),
        };
        let kind = base["kind"].as_str().unwrap_or_default();
        let media_type = content_type.trim_start_matches("application/").trim_end_matches("-patch+json");
        let beside = partner.map(|partner| format!(" beside {}", path::display(&partner.focus))).unwrap_or_default();
        Ok(Request {
            method: method.into(),
            path: format!("{url}?dryRun=All{query}"),
            content_type: content_type.into(),
            accept: JSON.into(),
            body,
            what: format!("{kind}{suffix} {method} {field} {} {media_type}{beside}:", mutation.description),
            example: mutation.value.to_string(),
        })
    }

    /// Builds reads of the prepared object in each format, and lists with each selector.
    pub fn read(&self, object: &Value, number: usize) -> Result<Vec<Request>> {
        let (list, name) = (self.collection(object)?, object_name(number));
        let read = |path: String, accept: &'static str| {
            let what = format!(
                "{} GET {} {accept}:",
                object["kind"].as_str().unwrap_or_default(),
                path.replace(&name, "NAME")
            );
            let (method, body) = ("GET".into(), json!({"kind": object["kind"], "metadata": {"name": name}}));
            Request {
                method,
                path,
                content_type: JSON.into(),
                accept: accept.into(),
                body,
                what,
                example: String::new(),
            }
        };
        let mut requests = Vec::new();
        for media_type in ACCEPT_HEADERS {
            requests.push(read(format!("{list}/{name}"), media_type));
            requests.push(read(format!("{list}?fieldSelector=metadata.name%3D{name}"), media_type));
        }
        for selector in SELECTORS {
            requests.push(read(format!("{list}?{selector}"), JSON));
        }
        requests.extend(
            ["status", "scale", "nonsense"].map(|subresource| read(format!("{list}/{name}/{subresource}"), JSON)),
        );
        Ok(requests)
    }
}
