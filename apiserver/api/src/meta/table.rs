//! Server-side tables: what `kubectl get` prints.

use serde_json::{Value, json};

pub use crate::meta::column::{Cell, Column};
use crate::{
    kind::Kind,
    meta::{self, time},
};

/// The cells of one row, in the order of the kind's columns. `now` is in seconds since the epoch.
pub fn cells(kind: &Kind, object: &Value, now: i64) -> Vec<Value> {
    if let Some(alias) = &kind.alias {
        let mut stored = object.clone();
        kind.to_stored(&mut stored);
        return cells(&alias.stored, &stored, now);
    }
    let mut computed = kind.strategy.cells(object, now).into_iter();
    let cell = |column: &Column| match &column.cell {
        Cell::Name => meta::name(object).into(),
        Cell::Age => time::age(meta::creation_timestamp(object), now).into(),
        Cell::String(pointer) => object.pointer(pointer).and_then(Value::as_str).unwrap_or_default().into(),
        Cell::Integer(pointer) => object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default().into(),
        Cell::JsonPath(path) => column.json_path_cell(path, object, now),
        Cell::Computed => computed.next().unwrap_or_default(),
    };
    kind.columns.iter().map(cell).collect()
}

/// What a row includes besides its cells (`?includeObject=`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IncludeObject {
    None,
    #[default]
    Metadata,
    Object,
}

impl IncludeObject {
    /// The query parameter's value; unset means metadata.
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "" | "Metadata" => Some(Self::Metadata),
            "None" => Some(Self::None),
            "Object" => Some(Self::Object),
            _ => None,
        }
    }
}

/// Whether a table names its columns: a watch does so only in its first event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Header {
    Show,
    Omit,
}

/// Builds a `meta.k8s.io/v1` Table with a row per object. `list_metadata` holds the `resourceVersion` of the list or
/// single object, and any `continue` token. `now` is in seconds since the epoch.
pub fn table<'v>(
    kind: &Kind,
    items: impl IntoIterator<Item = &'v Value>,
    now: i64,
    include: IncludeObject,
    list_metadata: Value,
    header: Header,
) -> Value {
    let columns: Vec<Value> = match header {
        Header::Show => kind.columns.iter().map(Column::to_json).collect(),
        Header::Omit => Vec::new(),
    };
    let rows: Vec<Value> = items.into_iter().map(|item| row(kind, item, now, include)).collect();
    json!({"kind": "Table", "apiVersion": "meta.k8s.io/v1", "metadata": list_metadata, "columnDefinitions": columns,
        "rows": rows})
}

/// Builds one row: the cells and the requested form of the object.
pub fn row(kind: &Kind, object: &Value, now: i64, include: IncludeObject) -> Value {
    let cells = cells(kind, object, now);
    let included = match include {
        IncludeObject::None => Value::Null,
        IncludeObject::Metadata => partial_object_metadata(object),
        IncludeObject::Object => object.clone(),
    };
    json!({"cells": cells, "object": included})
}

/// An object stripped of all but its metadata.
pub fn partial_object_metadata(object: &Value) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": object["metadata"]})
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::built_in;

    #[test]
    fn every_kind_fills_its_columns() {
        for kind in built_in().iter() {
            let object = json!({"metadata": {"name": "a", "namespace": "n"}});
            let cells = cells(kind, &object, 0);
            assert_eq!(cells.len(), kind.columns.len(), "{}", kind.kind);
            assert_eq!(kind.columns.iter().filter(|column| column.name == "Name").count(), 1, "{}", kind.kind);
        }
    }

    #[test]
    fn rows_honor_include_object() {
        let kind = built_in().by_plural("", "v1", "configmaps").expect("config maps are served");
        let object = json!({"kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"x": "y"}});
        let build_table = |include, header| table(kind, [&object], 0, include, json!({"resourceVersion": "7"}), header);
        let full = build_table(IncludeObject::Object, Header::Show);
        assert_eq!(full["rows"][0]["object"], object);
        assert_eq!(full["columnDefinitions"][0]["name"], "Name");
        assert_eq!(full["metadata"]["resourceVersion"], "7");
        let partial = build_table(IncludeObject::Metadata, Header::Omit);
        assert_eq!(partial["rows"][0]["object"]["kind"], "PartialObjectMetadata");
        assert_eq!(partial["rows"][0]["object"].get("data"), None);
        assert_eq!(partial["columnDefinitions"], json!([]));
        assert_eq!(build_table(IncludeObject::None, Header::Omit)["rows"][0]["object"], Value::Null);
        assert_eq!(full["rows"][0]["cells"], json!(["a", 1, "<unknown>"]));
    }
}
