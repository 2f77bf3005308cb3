//! CustomResourceDefinition (CRD).
//!
//! - this file: the create, update and delete strategy
//! - [`spec`]: validation of names and versions; [`built_in_names`] refuses the names of built-in kinds
//! - [`schema`]: OpenAPI schema validation; [`structural`] checks that a schema is structural
//! - [`expressions`]: validation of CEL rules; [`cost`] estimates their cost

use std::collections::{BTreeSet, HashSet};

use api::{
    json::{is_true, items, non_empty_str, set_default_str, str_field},
    meta,
    validation::field::{Errors, Path},
};
use base64::{Engine, prelude::BASE64_STANDARD};
use serde_json::{Value, json};

use crate::{
    built_in::certificates,
    kind::{Context, GenerateNameCheck, Kind, Scope, Strategy, Subresource, UpdateScope, cow_strs},
    table::Column,
};

mod built_in_names;
#[cfg(test)]
mod cel_tests;
mod cost;
mod expressions;
mod schema;
mod spec;
mod structural;
#[cfg(test)]
mod tests;

/// The finalizer that keeps a CRD until its custom resources are deleted.
const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";
/// The approval annotation required in protected API groups.
const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";

pub fn kind() -> Kind {
    Kind {
        short_names: cow_strs(&["crd", "crds"]),
        categories: cow_strs(&["api-extensions"]),
        scope: Scope::Cluster,
        subresources: vec![Subresource::status()],
        columns: vec![
            Column::name(),
            Column::string("Scope", "Cluster or Namespaced.").string_at("/spec/scope"),
            Column::string("Versions", "The served versions, with the storage version marked."),
            Column::created(),
            Column::string("Group", "The API group.").string_at("/spec/group").wide(),
            Column::string("Kind", "The kind of the custom resources.").string_at("/spec/names/kind").wide(),
            Column::string("ShortNames", "The resource's short names.").wide(),
            Column::boolean("Established", "Whether the resource is being served.").wide(),
        ],
        strategy: &CrdStrategy,
        requires_resource_version: true,
        generate_name_check: GenerateNameCheck::OnCreate,
        ..Kind::built_in("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions")
    }
}

struct CrdStrategy;

/// The versions that are served, as `v1(storage),v1beta1`.
fn served_versions(spec: &Value) -> String {
    let versions = items(spec, "versions").iter().filter(|version| is_true(version, "served"));
    let label = |version: &Value| match is_true(version, "storage") {
        true => format!("{}(storage)", str_field(version, "name")),
        false => str_field(version, "name").to_owned(),
    };
    let mut labels: Vec<String> = versions.map(label).collect();
    labels.sort_unstable();
    labels.join(",")
}

impl Strategy for CrdStrategy {
    fn cells(&self, object: &Value, _now: i64) -> Vec<Value> {
        let (spec, status) = (&object["spec"], &object["status"]);
        let short_names: Vec<&str> = items(&spec["names"], "shortNames").iter().filter_map(Value::as_str).collect();
        let mut conditions = items(status, "conditions").iter();
        let is_established =
            conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True");
        vec![served_versions(spec).into(), short_names.join(",").into(), is_established.into()]
    }

    fn default(&self, object: &mut Value) {
        if let Some(names) = object.pointer_mut("/spec/names") {
            let kind = str_field(names, "kind").to_owned();
            if !kind.is_empty() {
                set_default_str(names, "singular", &kind.to_lowercase());
                set_default_str(names, "listKind", &format!("{kind}List"));
            }
        }
        if object.get("status").is_some_and(|status| items(status, "storedVersions").is_empty()) {
            add_stored_version(object);
        }
    }

    fn prepare_create(&self, object: &mut Value, _context: &Context<'_>) {
        object["status"] =
            json!({"conditions": null, "acceptedNames": {"plural": "", "kind": ""}, "storedVersions": []});
        add_stored_version(object);
    }

    fn prepare_update(&self, new: &mut Value, _old: &Value, scope: UpdateScope, _context: &Context<'_>) {
        if scope == UpdateScope::Main {
            add_stored_version(new);
        }
    }

    /// Adds the cleanup finalizer and the `Terminating` condition on the first delete.
    fn prepare_delete(&self, object: &mut Value) {
        let conditions = items(&object["status"], "conditions");
        if conditions.iter().any(|condition| condition["type"] == "Terminating") {
            return;
        }
        if !meta::has_finalizer(object, CLEANUP_FINALIZER) {
            let finalizers = meta::finalizers(object).chain([CLEANUP_FINALIZER]).map(str::to_owned).collect();
            meta::set_finalizers(object, finalizers);
        }
        let condition = json!({"type": "Terminating", "status": "True", "reason": "InstanceDeletionPending",
            "lastTransitionTime": meta::deletion_timestamp(object),
            "message": "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon"});
        let conditions = items(&object["status"], "conditions").iter().cloned();
        object["status"]["conditions"] = conditions.chain([condition]).collect();
    }

    fn validate(&self, errors: &mut Errors, object: &Value) {
        spec::check(errors, &object["spec"]);
        spec::validate_names(errors, &Path::root("status").child("acceptedNames"), &object["status"]["acceptedNames"]);
    }

    fn validate_create(&self, errors: &mut Errors, object: &Value) {
        let (path, spec) = (Path::root("metadata"), &object["spec"]);
        let expected_name = format!("{}.{}", str_field(&spec["names"], "plural"), str_field(spec, "group"));
        for key in ["generateName", "name"] {
            if let Some(name) = non_empty_str(&object["metadata"], key).filter(|name| *name != expected_name) {
                errors.invalid_str(&path.child(key), name, &format!("must be {expected_name:?}"));
            }
        }
        built_in_names::check(errors, object, &Value::Null);
        validate_stored_versions(errors, object);
        validate_approval(errors, object, None);
    }

    fn validate_update(&self, errors: &mut Errors, new: &Value, old: &Value, scope: UpdateScope) {
        built_in_names::check(errors, new, old);
        if scope != UpdateScope::Main {
            return;
        }
        let (path, mut conditions) = (Path::root("spec"), items(&old["status"], "conditions").iter());
        let is_established =
            conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True");
        let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
        let names = path.child("names");
        errors.immutable(&names.child("plural"), new_spec["names"].get("plural"), old_spec["names"].get("plural"));
        if is_established {
            errors.immutable(&path.child("scope"), new_spec.get("scope"), old_spec.get("scope"));
            errors.immutable(&names.child("kind"), new_spec["names"].get("kind"), old_spec["names"].get("kind"));
            // Do not let an update break a working conversion webhook.
            if let Some(bundle) = invalid_ca_bundle(new_spec).filter(|_| invalid_ca_bundle(old_spec).is_none()) {
                let field_path = path.child("conversion");
                let field_path = field_path.child("webhookClientConfig");
                errors.invalid_str(&field_path.child("caBundle"), bundle, "must contain a PEM-encoded certificate");
            }
        }
        validate_stored_versions(errors, new);
        validate_approval(errors, new, Some(old));
    }

    fn warnings(&self, object: &Value, _old: Option<&Value>) -> Vec<String> {
        let formats = items(&object["spec"], "versions").iter().flat_map(schema::unrecognized_formats);
        let formats: BTreeSet<&str> = formats.collect();
        formats.into_iter().map(|format| format!("unrecognized format {format:?}")).collect()
    }
}

/// Adds the storage version to `status.storedVersions`.
fn add_stored_version(object: &mut Value) {
    let versions = items(&object["spec"], "versions");
    let Some(version) = versions.iter().find(|version| version["storage"] == true) else { return };
    let mut stored = items(&object["status"], "storedVersions").to_vec();
    if !stored.contains(&version["name"]) {
        stored.push(version["name"].clone());
        object["status"]["storedVersions"] = stored.into();
    }
}

/// Checks that every stored version remains readable.
fn validate_stored_versions(errors: &mut Errors, object: &Value) {
    let (path, versions) = (Path::root("status"), items(&object["spec"], "versions"));
    let (field_path, stored) = (path.child("storedVersions"), items(&object["status"], "storedVersions"));
    if stored.is_empty() {
        return errors.invalid(&field_path, &json!([]), "must have at least one stored version");
    }
    let spec_versions: HashSet<&str> = versions.iter().map(|version| str_field(version, "name")).collect();
    let names: Vec<&str> = stored.iter().filter_map(Value::as_str).collect();
    let is_missing = |version: &&Value| version["storage"] == true && !names.contains(&str_field(version, "name"));
    if let Some(version) = versions.iter().find(is_missing) {
        errors.invalid(&field_path, &version["name"], "must have the storage version");
    }
    for (index, name) in names.into_iter().enumerate().filter(|(_, name)| !spec_versions.contains(name)) {
        errors.invalid_str(
            &field_path.index(index),
            name,
            "must appear in spec.versions, because objects may be stored in this version",
        );
    }
}

/// The state of the approval annotation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Approval {
    Missing,
    /// Explicitly "unapproved".
    Bypassed,
    /// A URL of the approval.
    Approved,
    Invalid,
}

impl Approval {
    fn from_crd(object: &Value) -> Approval {
        let is_url = |text: &str| {
            let (scheme, rest) = text.split_once("://").unwrap_or_default();
            !scheme.is_empty() && !rest.is_empty() && !rest.starts_with('/')
        };
        match meta::annotation(object, APPROVAL_ANNOTATION) {
            None | Some("") => Approval::Missing,
            Some(text) if text.starts_with("unapproved") => Approval::Bypassed,
            Some(text) if is_url(text) => Approval::Approved,
            Some(_) => Approval::Invalid,
        }
    }
}

/// Requires approval in the Kubernetes API groups. An update may keep the previous state.
fn validate_approval(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let group = str_field(&new["spec"], "group");
    let is_protected = ["k8s.io", "kubernetes.io"]
        .iter()
        .any(|domain| group.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.')));
    let approval = Approval::from_crd(new);
    if !is_protected || old.is_some_and(|old| Approval::from_crd(old) == approval) {
        return;
    }
    let (path, detail) = (Path::root("metadata"), "must be the URL of the approval, or begin with \"unapproved\"");
    let path = path.child("annotations");
    match approval {
        Approval::Missing => errors.required(&path.key(APPROVAL_ANNOTATION), detail),
        Approval::Invalid => {
            errors.invalid_str(
                &path.key(APPROVAL_ANNOTATION),
                meta::annotation(new, APPROVAL_ANNOTATION).unwrap_or_default(),
                detail,
            );
        }
        Approval::Bypassed | Approval::Approved => {}
    }
}

/// Returns the conversion webhook's CA bundle if it contains no valid certificate.
fn invalid_ca_bundle(spec: &Value) -> Option<&str> {
    let bundle = spec.pointer("/conversion/webhook/clientConfig/caBundle").and_then(Value::as_str)?;
    let blocks =
        certificates::common::read_pem(&BASE64_STANDARD.decode(bundle).unwrap_or_default()).unwrap_or_default();
    (!blocks.iter().any(certificates::common::is_certificate)).then_some(bundle)
}
