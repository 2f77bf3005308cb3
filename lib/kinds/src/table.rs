//! Server-side tables: what `kubectl get` prints.

use serde_json::Value;

pub use crate::column::{Cell, Column};
use api::meta::{self, time};

use crate::kind::Kind;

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

/// Returns the paths of all fields that [`cells`] reads, or `None` if they are not known.
pub fn cell_fields(kind: &Kind) -> Option<Vec<&'static str>> {
    let mut paths = vec!["metadata.name", "metadata.creationTimestamp"];
    paths.extend(kind.strategy.cell_fields().filter(|_| kind.alias.is_none())?);
    Some(paths)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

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
}
