//! Renders stored objects as JSON in the requested version and shape. It copies stored bytes where it can. Pure.

use std::{borrow::Cow, io::Write};

use codec::{
    custom_resource, json,
    projection::{self, Projection},
    rename,
};
use kinds::{
    kind::Alias,
    table::{self, Column, Header, IncludeObject},
};
use serde_json::{Value, json};

use crate::{
    request::negotiation::{MetaVersion, Shape},
    response::View,
    storage::{self, codec::ItemWriter},
};

/// Closes what [`Renderer::list_head`] opens.
pub const LIST_TAIL: &[u8] = b"]}";

pub struct Renderer {
    view: View,
    api_version: String,
    item_writer: ItemWriter,
    /// The fields that table cells read, if the kind lists them.
    cell_fields: Option<Projection>,
    /// For the ages in a table, in seconds since the epoch.
    pub now: i64,
}

impl Renderer {
    pub fn new(view: &View, now: i64) -> Renderer {
        let mut view = view.clone();
        // Renamed fields change neither the cells nor the metadata.
        if let Some(Alias { stored, from_stored: None, .. }) = &view.kind.alias
            && view.form.shape != Shape::Object
            && view.include != IncludeObject::Object
        {
            view.kind = stored.clone();
        }
        let api_version = view.kind.api_version();
        let is_table = matches!(view.form.shape, Shape::Table(_));
        let cell_fields = is_table.then(|| table::cell_fields(&view.kind)).flatten().map(Projection::new);
        let item_writer = ItemWriter::new(&api_version, &view.kind.kind);
        Renderer { view, api_version, item_writer, cell_fields, now }
    }

    /// Appends the response for one object.
    pub fn object(&self, out: &mut Vec<u8>, value: &[u8], revision: u64, header: Header) {
        let value = self.convert(value);
        match self.view.form.shape {
            Shape::Object => storage::codec::splice(out, &value, revision),
            Shape::Partial(version) | Shape::PartialList(version) => partial(out, &value, revision, version),
            Shape::Table(_) => {
                let resource_version = if revision == 0 { String::new() } else { revision.to_string() };
                self.list_head(out, &json!({"resourceVersion": resource_version}), header);
                self.row(out, &value, revision);
                out.extend_from_slice(LIST_TAIL);
            }
        }
    }

    /// Appends what precedes the first item of a list, or the first row of a table.
    pub fn list_head(&self, out: &mut Vec<u8>, metadata: &Value, header: Header) {
        let (kind, api_version) = match self.view.form.shape {
            Shape::Object => (json!(self.view.kind.list_kind()), json!(self.api_version)),
            Shape::Partial(version) | Shape::PartialList(version) => {
                (json!("PartialObjectMetadataList"), json!(version.api_version()))
            }
            Shape::Table(version) => (json!("Table"), json!(version.api_version())),
        };
        let _ = write!(out, r#"{{"kind":{kind},"apiVersion":{api_version},"metadata":{metadata},"#);
        if let Shape::Table(_) = self.view.form.shape {
            let columns = match header {
                Header::Show => self.view.kind.columns.iter().map(Column::to_json).collect(),
                Header::Omit => Value::Null,
            };
            let _ = write!(out, r#""columnDefinitions":{columns},"rows":["#);
        } else {
            out.extend_from_slice(br#""items":["#);
        }
    }

    /// Appends a list item or a table row.
    pub fn item(&self, out: &mut Vec<u8>, value: &[u8], revision: u64) {
        let value = self.convert(value);
        match self.view.form.shape {
            Shape::Object if self.is_custom() => storage::codec::splice(out, &value, revision),
            Shape::Object => self.item_writer.write(out, &value, revision),
            Shape::Partial(_) | Shape::PartialList(_) => partial(out, &value, revision, MetaVersion::V1),
            Shape::Table(_) => self.row(out, &value, revision),
        }
    }

    /// Converts a stored value to the requested version. The result is in the storage encoding, too.
    pub fn convert<'v>(&self, value: &'v [u8]) -> Cow<'v, [u8]> {
        let kind = &self.view.kind;
        let is_metadata_only = matches!(self.view.form.shape, Shape::Partial(_) | Shape::PartialList(_));
        // What a conversion webhook returns has not been normalized.
        let is_current = |schema| {
            is_metadata_only
                || kind.converter.is_none() && custom_resource::is_current(schema, &self.api_version, value)
        };
        if kind.is_served_as_stored() || kind.schema.structure().is_some_and(is_current) {
            return value.into();
        }
        if let Some(Alias { renamed_fields, from_stored: None, .. }) = &kind.alias
            && let Ok(converted) = rename::convert(value, &self.api_version, renamed_fields)
        {
            return converted.into();
        }
        let mut object = storage::codec::decode(value, 0).unwrap_or_default();
        kind.from_stored(&mut object);
        Vec::from(storage::codec::encode(&object)).into()
    }

    fn row(&self, out: &mut Vec<u8>, value: &[u8], revision: u64) {
        let object = match &self.cell_fields {
            Some(fields) => fields.parse(value).ok(),
            // A CRD's columns can show any field.
            None if self.is_custom() => storage::codec::decode(value, revision).ok(),
            None => storage::codec::decode_without_managed_fields(value, revision).ok(),
        };
        out.extend_from_slice(br#"{"cells":"#);
        json::value(out, &Value::Array(table::cells(&self.view.kind, &object.unwrap_or_default(), self.now)));
        out.extend_from_slice(br#","object":"#);
        match self.view.include {
            IncludeObject::None => out.extend_from_slice(b"null"),
            IncludeObject::Metadata => partial(out, value, revision, MetaVersion::V1),
            IncludeObject::Object => storage::codec::splice(out, value, revision),
        }
        out.push(b'}');
    }

    fn is_custom(&self) -> bool {
        self.view.kind.schema.crd_schema.is_some()
    }
}

/// Appends a PartialObjectMetadata.
fn partial(out: &mut Vec<u8>, value: &[u8], revision: u64, version: MetaVersion) {
    const EMPTY: &[u8] = br#"{"metadata":{}"#;
    let length = projection::find(value, ["metadata"]).map(|metadata| br#"{"metadata":"#.len() + metadata.len());
    storage::codec::splice(out, length.map_or(EMPTY, |length| &value[..length]), revision);
    for part in [r#","apiVersion":""#, version.api_version(), r#"","kind":"PartialObjectMetadata"}"#] {
        out.extend_from_slice(part.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, sync::Arc};

    use kinds::{catalog, kind::Kind};

    use super::*;
    use crate::request::negotiation::Form;

    const NOW: i64 = 1000;

    /// Compares a rendered table with the cells of the fully decoded object.
    fn check_table(kind: &Arc<Kind>, stored: &Value) {
        let value = storage::codec::encode(stored);
        let mut object = storage::codec::decode(&value, 7).unwrap();
        kind.from_stored(&mut object);
        let partial =
            json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata", "metadata": object["metadata"]});
        for (include, included, header) in [
            (IncludeObject::None, &Value::Null, Header::Omit),
            (IncludeObject::Metadata, &partial, Header::Show),
            (IncludeObject::Object, &object, Header::Show),
        ] {
            let form = Form { shape: Shape::Table(MetaVersion::V1), ..Form::JSON };
            let mut out = Vec::new();
            Renderer::new(&View { kind: kind.clone(), form, include }, NOW).object(&mut out, &value, 7, header);
            let found: Value = serde_json::from_slice(&out).unwrap();
            let expected = json!([{"cells": table::cells(kind, &object, NOW), "object": included}]);
            assert_eq!(found["rows"], expected, "{object}");
            assert_eq!(found["metadata"]["resourceVersion"], "7");
            assert_eq!(found["columnDefinitions"].is_null(), header == Header::Omit);
        }
    }

    #[test]
    fn tables_match_full_decode_for_objects_with_every_field() {
        let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../lib/api/testdata/protobuf")).unwrap();
        let mut checked = 0;
        for file in files {
            let Ok(object) = serde_json::from_slice::<Value>(&fs::read(file.unwrap().path()).unwrap_or_default())
            else {
                continue;
            };
            let is_stored_kind =
                |kind: &Kind| object["kind"] == *kind.kind && object["apiVersion"] == kind.api_version();
            for kind in catalog::built_in().iter().filter(|kind| is_stored_kind(kind.stored())) {
                check_table(kind, &object);
                checked += 1;
            }
        }
        assert!(checked > 5, "{checked}");
    }

    /// Drops random fields and items.
    fn thin_out(value: &mut Value, rng: &mut fastrand::Rng) {
        let mut keep = |child: &mut Value| {
            thin_out(child, rng);
            rng.u8(..4) > 0
        };
        match value {
            Value::Object(fields) => fields.retain(|_, field| keep(field)),
            Value::Array(items) => items.retain_mut(keep),
            _ => {}
        }
    }

    #[test]
    fn tables_match_full_decode_for_random_workloads_and_nodes() {
        let time = "1970-01-01T00:01:00Z";
        let conditions = ["Ready", "Failed", "Suspended"].map(|name| json!({"type": name, "status": "True"}));
        let template = json!({"spec": {"nodeSelector": {"a": "b"}, "containers": [{"name": "c", "image": "i"}]}});
        let object = json!({
            "metadata": {"name": "w", "deletionTimestamp": time, "labels": {"kubernetes.io/role": "r"}},
            "spec": {"replicas": 2, "completions": 3, "parallelism": 4, "suspend": true, "unschedulable": true,
                "selector": {"matchLabels": {"c": "d"}}, "template": template},
            "status": {"readyReplicas": 5, "succeeded": 6, "numberReady": 7, "startTime": time, "conditions": conditions,
                "addresses": [{"type": "InternalIP", "address": "a"}], "nodeInfo": {"kubeletVersion": "v"}}});
        for kind in catalog::built_in().iter().filter(|kind| table::cell_fields(kind).is_some()) {
            for seed in 0..100 {
                let mut object = object.clone();
                thin_out(&mut object, &mut fastrand::Rng::with_seed(seed));
                check_table(kind, &object);
            }
        }
    }

    #[test]
    fn tables_match_full_decode_for_random_services() {
        for (seed, service_type) in (0..150).zip(["ClusterIP", "LoadBalancer", "ExternalName"].iter().cycle()) {
            let mut service = json!({"metadata": {"name": "s"},
                "spec": {"type": service_type, "clusterIP": "a", "clusterIPs": ["b"], "externalIPs": ["c"],
                    "externalName": "d", "selector": {"e": "f"},
                    "ports": [{"port": 1, "nodePort": 2, "protocol": "UDP"}]},
                "status": {"loadBalancer": {"ingress": [{"ip": "g"}, {"hostname": "h"}]}}});
            thin_out(&mut service, &mut fastrand::Rng::with_seed(seed));
            check_table(catalog::core("services"), &service);
        }
    }

    #[test]
    fn tables_match_full_decode_for_random_pods() {
        let time = "1970-01-01T00:01:00Z";
        let terminated = json!({"terminated": {"reason": "Completed", "exitCode": 1, "signal": 9, "finishedAt": time}});
        let statuses = [json!({"running": {}}), terminated.clone(), json!({"waiting": {"reason": "W"}})].map(|state| {
            json!({"name": "c", "ready": true, "started": true, "restartCount": 2, "state": state, "lastState": terminated})
        });
        let conditions = ["Ready", "Initialized", "PodScheduled"]
            .map(|name| json!({"type": name, "status": "True", "reason": "SchedulingGated"}));
        let containers = json!([{"name": "c", "restartPolicy": "Always"}, {"name": "d"}]);
        let pod = json!({"metadata": {"name": "p", "creationTimestamp": time, "deletionTimestamp": time},
            "spec": {"nodeName": "n", "containers": containers, "initContainers": containers,
                "readinessGates": [{"conditionType": "Ready"}]},
            "status": {"phase": "Failed", "reason": "R", "podIP": "a", "podIPs": [{"ip": "b"}], "nominatedNodeName": "m",
                "conditions": conditions, "containerStatuses": statuses, "initContainerStatuses": statuses}});
        for seed in 0..500 {
            let mut pod = pod.clone();
            thin_out(&mut pod, &mut fastrand::Rng::with_seed(seed));
            check_table(catalog::core("pods"), &pod);
        }
    }
}
