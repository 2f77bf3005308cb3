//! Builds the [catalog](crate::catalog)'s kinds from a CustomResourceDefinition.

use std::{
    cmp::Reverse,
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use api::{
    json::{int, is_true, items, non_empty_str, str_field},
    meta,
    schema::{CowStr, CrdSchema, Message},
    util::json_path::JsonPath,
};
use bytes::Bytes;
use serde_json::Value;

use crate::{
    catalog::is_built_in_resource,
    column::{Cell, Column},
    kind::{ConversionWebhook, FinalizerNames, GenerateNameCheck, Kind, Scale, Scope, Subresource},
};

/// The kinds that a stored CRD serves.
pub struct ServedCrd {
    /// One per served version; none until the CRD is established, or if it has a built-in resource's name.
    pub kinds: Vec<Arc<Kind>>,
    /// A hash of the parts of the CRD that determine the kinds. Marking the CRD as terminating does not change it, so
    /// that watches stay open and see the deletions.
    fingerprint: u64,
}

impl PartialEq for ServedCrd {
    fn eq(&self, other: &ServedCrd) -> bool {
        self.fingerprint == other.fingerprint
    }
}

impl ServedCrd {
    pub fn read(stored: &Bytes) -> ServedCrd {
        let crd: Value = serde_json::from_slice(stored).unwrap_or_default();
        let (mut hasher, kinds) = (DefaultHasher::new(), kinds(stored, &crd));
        let names = &crd["status"]["acceptedNames"];
        (&crd["spec"], names, kinds.len()).hash(&mut hasher);
        ServedCrd { kinds, fingerprint: hasher.finish() }
    }
}

/// Returns a version's priority: `v2` over `v1`, over `v1beta2` and `v1alpha1`, over any other name.
pub fn version_priority(version: &str) -> impl Ord + use<> {
    let digits = |text: &str| text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let parsed = version.strip_prefix('v').and_then(|rest| {
        let (major, rest) = rest.split_at(digits(rest));
        let (stage, minor) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        let stage = ["alpha", "beta", ""].iter().position(|candidate| *candidate == stage)?;
        let minor = if minor.is_empty() { 0 } else { minor.parse::<u32>().ok()? };
        Some((stage, major.parse::<u32>().ok()?, minor))
    });
    // Other names sort alphabetically.
    (parsed, Reverse(version.to_owned()))
}

fn is_established(crd: &Value) -> bool {
    let mut conditions = items(&crd["status"], "conditions").iter();
    conditions
        .any(|condition| str_field(condition, "type") == "Established" && str_field(condition, "status") == "True")
}

/// Validation refuses such a CRD, but the store may hold one.
fn overlaps_built_in(crd: &Value) -> bool {
    let group = str_field(&crd["spec"], "group");
    let names = [&crd["spec"]["names"], &crd["status"]["acceptedNames"]];
    names.into_iter().any(|names| is_built_in_resource(group, str_field(names, "plural")))
}

fn kinds(stored: &Bytes, crd: &Value) -> Vec<Arc<Kind>> {
    if !is_established(crd) || overlaps_built_in(crd) {
        return Vec::new();
    }
    let versions = items(&crd["spec"], "versions");
    let storage_version =
        versions.iter().find(|version| is_true(version, "storage")).map(|version| str_field(version, "name"));
    let converter = converter(&crd["spec"]["conversion"]).map(Arc::new);
    // Deleting a CRD deletes its objects, which needs a served version. If there is none, serve the storage version.
    let is_terminating = meta::deletion_timestamp(crd).is_some();
    let none_served = !versions.iter().any(|version| is_true(version, "served"));
    let served = versions
        .iter()
        .filter(|version| is_true(version, if is_terminating && none_served { "storage" } else { "served" }));
    let kind = |version| {
        let kind = kind(stored, crd, version, storage_version.unwrap_or_default());
        Arc::new(Kind { converter: converter.clone(), ..kind })
    };
    served.map(kind).collect()
}

/// The supported ConversionReview versions.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

fn converter(conversion: &Value) -> Option<ConversionWebhook> {
    let webhook = conversion.get("webhook").filter(|_| str_field(conversion, "strategy") == "Webhook")?;
    let accepted = items(webhook, "conversionReviewVersions").iter().filter_map(Value::as_str);
    let review_version =
        accepted.filter_map(|version| REVIEW_VERSIONS.into_iter().find(|candidate| *candidate == version)).next();
    Some(ConversionWebhook {
        client_config: webhook["clientConfig"].clone(),
        review_version: review_version.unwrap_or(REVIEW_VERSIONS[0]),
    })
}

fn kind(stored: &Bytes, crd: &Value, version: &Value, storage_version: &str) -> Kind {
    let (spec, names) = (&crd["spec"], &crd["status"]["acceptedNames"]);
    let (group, name) = (str_field(spec, "group").to_owned(), str_field(version, "name").to_owned());
    let api_version = format!("{group}/{name}");
    let kind = str_field(names, "kind").to_owned();
    let name_list = |key: &str| {
        items(names, key).iter().filter_map(Value::as_str).map(|name| CowStr::from(name.to_owned())).collect()
    };
    let openapi_name = format!("{}.{name}.{kind}", group.rsplit('.').collect::<Vec<_>>().join("."));
    let schema = Message::for_crd(&api_version, &openapi_name, CrdSchema::new(stored.clone(), &name));
    let deprecated = is_true(version, "deprecated").then(|| match non_empty_str(version, "deprecationWarning") {
        Some(warning) => warning.to_owned(),
        None => format!("{api_version} {kind} is deprecated"),
    });
    Kind {
        version: name.into(),
        singular: str_field(names, "singular").to_owned().into(),
        list_kind: non_empty_str(names, "listKind").map(|name| name.to_owned().into()),
        short_names: name_list("shortNames"),
        categories: name_list("categories"),
        scope: if str_field(spec, "scope") == "Cluster" { Scope::Cluster } else { Scope::Namespaced },
        subresources: parse_subresources(&version["subresources"]),
        columns: columns(items(version, "additionalPrinterColumns")),
        selectable_fields: items(version, "selectableFields").iter().filter_map(selectable_field_path).collect(),
        stored_as: Some(format!("{group}/{storage_version}").into()),
        deprecation_warning: deprecated.unwrap_or_default().into(),
        requires_resource_version: true,
        generate_name_check: GenerateNameCheck::OnCreate,
        finalizers: FinalizerNames::Unrestricted,
        ..Kind::new(group, kind, str_field(names, "plural").to_owned(), schema)
    }
}

fn parse_subresources(subresources: &Value) -> Vec<Arc<Subresource>> {
    let status = subresources.get("status").map(|_| Subresource::status());
    let scale = subresources.get("scale").map(|scale| {
        let pointer_at = |key: &str| non_empty_str(scale, key).and_then(json_pointer).unwrap_or_default();
        Subresource::scale(Scale {
            replicas: pointer_at("specReplicasPath"),
            status_replicas: pointer_at("statusReplicasPath"),
            selector: pointer_at("labelSelectorPath"),
        })
    });
    status.into_iter().chain(scale).collect()
}

/// `/spec/replicas` for `.spec.replicas`.
fn json_pointer(path: &str) -> Option<CowStr> {
    let path = JsonPath::parse(path)?;
    Some(path.fields()?.iter().map(|name| format!("/{}", name.replace('~', "~0").replace('/', "~1"))).collect())
}

fn selectable_field_path(field: &Value) -> Option<CowStr> {
    let path = JsonPath::parse(str_field(field, "jsonPath"))?;
    Some(path.fields()?.join(".").into())
}

fn columns(declared: &[Value]) -> Vec<Column> {
    let column = |column: &Value| Column {
        name: str_field(column, "name").to_owned().into(),
        kind: str_field(column, "type").to_owned().into(),
        format: str_field(column, "format").to_owned().into(),
        description: str_field(column, "description").to_owned().into(),
        priority: int(column, "priority").and_then(|priority| i32::try_from(priority).ok()).unwrap_or_default(),
        cell: JsonPath::parse(str_field(column, "jsonPath")).map_or(Cell::Computed, Cell::JsonPath),
    };
    match declared {
        [] => vec![Column::name(), Column { kind: "date".into(), ..Column::age() }],
        declared => std::iter::once(Column::name()).chain(declared.iter().map(column)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn stored(changes: Value) -> Bytes {
        let mut crd = json!({
            "metadata": {"name": "crontabs.stable.example.com"},
            "spec": {"group": "stable.example.com", "scope": "Namespaced", "versions": [
                {"name": "v1beta1", "served": true, "storage": false, "deprecated": true},
                {"name": "v1", "served": true, "storage": true, "subresources": {"status": {}, "scale": {
                    "specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}},
                 "additionalPrinterColumns": [{"name": "Spec", "type": "string", "jsonPath": ".spec.cronSpec"}]},
                {"name": "v0", "served": false, "storage": false}]},
            "status": {"conditions": [{"type": "Established", "status": "True"}],
                "acceptedNames": {"plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"]}}});
        json_patch::merge(&mut crd, &changes);
        crd.to_string().into()
    }

    #[test]
    fn each_served_version_is_a_kind() {
        let crd = ServedCrd::read(&stored(json!({})));
        let [beta, v1] = &*crd.kinds else { panic!("expected two served versions") };
        assert_eq!(v1.schema.name(), "com.example.stable.v1.CronTab");
        assert_eq!((&*v1.resource(), v1.short_names.as_slice()), ("crontabs.stable.example.com", &["ct".into()][..]));
        assert_eq!(
            (v1.columns.len(), v1.subresources.len(), beta.columns.len(), beta.subresources.len()),
            (2, 2, 2, 0)
        );
        assert_eq!(beta.deprecation_warning, "stable.example.com/v1beta1 CronTab is deprecated");
        let mut object = json!({"apiVersion": "stable.example.com/v1beta1"});
        beta.to_stored(&mut object);
        assert_eq!(object["apiVersion"], "stable.example.com/v1", "one version is stored");

        assert!(ServedCrd::read(&stored(json!({"status": {"conditions": []}}))).kinds.is_empty());
        let webhook = json!({"conversionReviewVersions": ["v7", "v1beta1"], "clientConfig": {"url": "https://a"}});
        let conversion = json!({"spec": {"conversion": {"strategy": "Webhook", "webhook": webhook}}});
        let converted = ServedCrd::read(&stored(conversion));
        let [beta, _] = &*converted.kinds else { panic!("expected two served versions") };
        assert_eq!(beta.converter.as_ref().map(|converter| converter.review_version), Some("v1beta1"));
        beta.to_stored(&mut object);
        assert_eq!(object["apiVersion"], "stable.example.com/v1beta1", "only the webhook converts versions");
        let unserved = json!({"spec": {"versions": [{"name": "v1", "served": false, "storage": true}]}});
        assert!(ServedCrd::read(&stored(unserved.clone())).kinds.is_empty());
        let terminating = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "spec": unserved["spec"]});
        assert_eq!(ServedCrd::read(&stored(terminating)).kinds.len(), 1, "remaining objects can be deleted");
        assert!(crd == ServedCrd::read(&stored(json!({"metadata": {"labels": {"a": "b"}}}))));
        assert!(crd == ServedCrd::read(&stored(json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}))));
        assert!(crd != ServedCrd::read(&stored(json!({"spec": {"scope": "Cluster"}}))));
    }

    #[test]
    fn orders_versions_by_priority() {
        let mut versions =
            ["v10", "foo1", "v2", "v1", "v11beta2", "v3beta1", "v12alpha1", "v11alpha2", "foo10", "v10beta3"];
        versions.sort_by_key(|version| Reverse(version_priority(version)));
        let expected =
            ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"];
        assert_eq!(versions, expected);
    }
}
