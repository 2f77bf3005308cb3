//! Table column definitions for `kubectl get`.

use api::{meta::time, schema::CowStr, util::json_path::JsonPath};
use serde_json::{Value, json};

/// One column of a kind's table. Priority above zero shows only with `-o wide`.
pub struct Column {
    pub name: CowStr,
    /// `string`, `integer`, `number`, `boolean` or `date`.
    pub kind: CowStr,
    /// `name` for the name column, otherwise empty.
    pub format: CowStr,
    pub description: CowStr,
    pub priority: i32,
    pub cell: Cell,
}

/// Where a column's cells come from.
pub enum Cell {
    Name,
    Age,
    /// The string at a JSON pointer.
    String(CowStr),
    /// The number at a JSON pointer, or zero.
    Integer(CowStr),
    /// A CRD's JSONPath, converted to the column's type.
    JsonPath(JsonPath),
    /// Taken from [`crate::kind::Strategy::cells`], which returns one value per computed column, in order.
    Computed,
}

impl Column {
    /// The column that holds the object's name.
    pub fn name() -> Column {
        let description = "Name of the object, unique for its kind and namespace.";
        Column { format: "name".into(), cell: Cell::Name, ..Column::string("Name", description) }
    }

    /// The column that holds the time since creation.
    pub fn age() -> Column {
        Column { cell: Cell::Age, ..Column::string("Age", "Time since the object was created.") }
    }

    /// The creation time column of Kubernetes' default table.
    pub fn created() -> Column {
        let column =
            Column::string("Created At", "When the object was created.").string_at("/metadata/creationTimestamp");
        Column { kind: "date".into(), ..column }
    }

    pub fn string(name: &'static str, description: &'static str) -> Column {
        Column {
            name: name.into(),
            kind: "string".into(),
            format: CowStr::default(),
            description: description.into(),
            priority: 0,
            cell: Cell::Computed,
        }
    }

    pub fn integer(name: &'static str, description: &'static str) -> Column {
        Column { kind: "integer".into(), ..Column::string(name, description) }
    }

    pub fn boolean(name: &'static str, description: &'static str) -> Column {
        Column { kind: "boolean".into(), ..Column::string(name, description) }
    }

    /// Reads the cells as strings from a JSON pointer.
    #[must_use]
    pub fn string_at(self, pointer: &'static str) -> Column {
        Column { cell: Cell::String(pointer.into()), ..self }
    }

    /// Reads the cells as numbers from a JSON pointer.
    #[must_use]
    pub fn integer_at(self, pointer: &'static str) -> Column {
        Column { cell: Cell::Integer(pointer.into()), ..self }
    }

    /// Shows the column only with `-o wide`.
    #[must_use]
    pub fn wide(self) -> Column {
        Column { priority: 1, ..self }
    }

    /// Evaluates the cell of a CRD printer column.
    pub fn json_path_cell(&self, path: &JsonPath, object: &Value, now: i64) -> Value {
        let Some(value) = path.find(object).into_iter().next() else { return Value::Null };
        match &*self.kind {
            "string" => format_value(value).into(),
            "date" => match value.as_str() {
                Some(text) if !text.is_empty() && time::parse(text).is_none() => "<invalid>".into(),
                Some(text) => time::age(text, now).into(),
                None => Value::Null,
            },
            "integer" => value.as_i64().or_else(|| value.as_f64().map(|number| number as i64)).into(),
            "number" if value.is_number() => value.clone(),
            "boolean" if value.is_boolean() => value.clone(),
            _ => Value::Null,
        }
    }

    pub fn to_json(&self) -> Value {
        json!({"name": self.name, "type": self.kind, "format": self.format, "description": self.description,
            "priority": self.priority})
    }
}

/// Prints a string as it is, and other values as HTML-escaped JSON.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "<nil>".to_owned(),
        other => other.to_string().replace('<', "\\u003c").replace('>', "\\u003e").replace('&', "\\u0026"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_match_column_type() {
        let object = json!({"n": 5, "t": "five", "l": ["a", "b"], "at": "1970-01-01T00:00:00Z", "none": null});
        for (kind, path, cell) in [
            ("integer", ".n", json!(5)),
            ("integer", ".t", Value::Null),
            ("string", ".l", json!("[\"a\",\"b\"]")),
            ("string", ".l[-1:]", json!("b")),
            ("string", ".other", Value::Null),
            ("date", ".at", json!("60s")),
            ("date", ".t", json!("<invalid>")),
            ("date", ".n", Value::Null),
        ] {
            let column = Column { kind: kind.into(), ..Column::string("", "") };
            let path = JsonPath::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(column.json_path_cell(&path, &object, 60), cell, "{kind} {path:?}");
        }
    }
}
