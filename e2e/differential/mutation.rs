//! Generates mutations of an object from its schema. Each field becomes empty, null, mistyped, too large or duplicated,
//! and each absent field is added. Pure.

use serde_json::{Map, Value, json};

use crate::schema::{Schemas, reference};

/// The maximum nesting depth of generated values.
const MAX_DEPTH: u32 = 3;

/// An object with one mutation.
pub struct Change {
    /// The field path without indices, such as `spec.ports[].port`.
    pub path: String,
    /// The path relative to the type that declares the field, which many kinds may share.
    pub type_path: String,
    /// The kind of mutation, such as `null`, `double` (a duplicated list item) or `named` (an enum value). Known
    /// differences are matched by it.
    pub description: &'static str,
    /// The new value of the field.
    pub value: Value,
    /// The whole object after the mutation.
    pub object: Value,
    /// The mutated location as a JSON pointer.
    pub pointer: String,
    /// `object` pruned to the mutated field, for use as a patch.
    pub minimal: Value,
}

/// One segment of a field path.
#[derive(Clone)]
enum PathSegment {
    Field(String),
    Item(usize),
}

struct MutationBuilder<'a> {
    schemas: &'a Schemas,
    schema: &'a Value,
    object: &'a Value,
    changes: Vec<Change>,
}

/// Returns the unchanged object, followed by every single mutation of it.
pub fn all(schemas: &Schemas, schema: &Value, object: &Value) -> Vec<Change> {
    let unchanged = Change {
        path: String::new(),
        type_path: object["kind"].to_string(),
        description: "as it is",
        value: Value::Null,
        object: object.clone(),
        pointer: String::new(),
        minimal: json!({}),
    };
    let mut builder = MutationBuilder { schemas, schema, object, changes: vec![unchanged] };
    builder.mutate_children(schema, object, &[]);
    builder.changes
}

impl MutationBuilder<'_> {
    fn push(&mut self, steps: &[PathSegment], description: &'static str, value: Value) {
        let mut object = self.object.clone();
        let mut slot = &mut object;
        for step in steps {
            slot = match step {
                PathSegment::Field(name) => &mut slot[name.as_str()],
                PathSegment::Item(index) => &mut slot[*index],
            };
        }
        *slot = value.clone();
        let (pointer, minimal) = (pointer(steps), minimal(steps, &object));
        self.changes.push(Change {
            path: path(steps),
            type_path: self.type_path(steps),
            description,
            value,
            object,
            pointer,
            minimal,
        });
    }

    fn type_path(&self, steps: &[PathSegment]) -> String {
        let (mut schema, mut type_path) = (self.schema, self.object["kind"].to_string());
        for (index, step) in steps.iter().enumerate() {
            let fields = self.schemas.resolve(schema);
            schema = match step {
                PathSegment::Field(name) => fields["properties"].get(name).unwrap_or(&fields["additionalProperties"]),
                PathSegment::Item(_) => &fields["items"],
            };
            type_path += &path(&steps[index..=index]);
            if let Some(name) = reference(schema).filter(|_| index + 1 < steps.len()) {
                name.clone_into(&mut type_path);
            }
        }
        type_path
    }

    /// Mutates the children of an existing value.
    fn mutate_children(&mut self, schema: &Value, value: &Value, steps: &[PathSegment]) {
        let schema = self.schemas.resolve(schema);
        let step = |step: PathSegment| [steps, &[step]].concat();
        match value {
            Value::Object(fields) => {
                for (name, schema) in schema["properties"].as_object().into_iter().flatten() {
                    // The request path determines these.
                    if steps.is_empty() && ["apiVersion", "kind"].contains(&name.as_str()) {
                        continue;
                    }
                    let field_path = step(PathSegment::Field(name.clone()));
                    match fields.get(name) {
                        Some(value) => self.mutate(schema, value, &field_path),
                        None => self.add_absent(schema, &field_path),
                    }
                }
                if schema["properties"].is_object() {
                    self.push(&step(PathSegment::Field("nonsense".into())), "unknown", json!(1));
                }
                if let Some(inner) = schema.get("additionalProperties") {
                    for (name, value) in fields.iter().take(1) {
                        self.mutate(inner, value, &step(PathSegment::Field(name.clone())));
                    }
                    let generated = self.value(inner, MAX_DEPTH);
                    for key in ["", "A b", "a/b/c", "kubernetes.io/a"] {
                        self.push(&step(PathSegment::Field(key.into())), "key", generated.clone());
                    }
                }
            }
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate().take(2) {
                    self.mutate(&schema["items"], item, &step(PathSegment::Item(index)));
                }
                if let Some(first) = items.first() {
                    self.push(steps, "double", [items.clone(), vec![first.clone()]].concat().into());
                }
                let generated = self.value(&schema["items"], MAX_DEPTH);
                self.push(steps, "longer", [items.clone(), vec![generated]].concat().into());
            }
            _ => {}
        }
    }

    /// Mutates an existing value and its children.
    fn mutate(&mut self, schema: &Value, value: &Value, steps: &[PathSegment]) {
        let schema = self.schemas.resolve(schema);
        self.push(steps, "null", Value::Null);
        self.push(steps, "of a wrong type", if value.is_object() { json!("a") } else { json!({"a": "b"}) });
        self.try_scalars(schema, steps);
        match value {
            Value::Object(_) => self.push(steps, "empty", json!({})),
            Value::Array(_) => self.push(steps, "empty", json!([])),
            _ => {}
        }
        self.mutate_children(schema, value, steps);
    }

    /// Tries boundary values for a scalar type.
    fn try_scalars(&mut self, schema: &Value, steps: &[PathSegment]) {
        for value in schema["enum"].as_array().into_iter().flatten() {
            self.push(steps, "named", value.clone());
        }
        let kind = schema["type"].as_str().unwrap_or_default();
        if kind == "string" || schema["oneOf"].is_array() || schema["format"] == "int-or-string" {
            let long = "a".repeat(254);
            for text in ["", "a", "A b", "a.b/c", "10.0.0.1", "50%", "-1", "0", &long] {
                self.push(steps, "text", text.into());
            }
        }
        if kind != "string" && schema["format"].as_str().is_some_and(|format| format.starts_with("int")) {
            for number in [-1, 0, 1, 65_535, 65_536, i64::from(i32::MAX) + 1] {
                self.push(steps, "number", number.into());
            }
        }
        if kind == "boolean" {
            self.push(steps, "true", true.into());
            self.push(steps, "false", false.into());
        }
    }

    /// Tries values for an absent field.
    fn add_absent(&mut self, schema: &Value, steps: &[PathSegment]) {
        let schema = self.schemas.resolve(schema);
        self.try_scalars(schema, steps);
        if schema["type"] == "object" || schema["properties"].is_object() {
            self.push(steps, "empty", json!({}));
        }
        if schema["type"] == "array" {
            self.push(steps, "empty", json!([]));
        }
        for depth in 1..=MAX_DEPTH {
            let value = self.value(schema, depth);
            self.push(steps, "made up", value);
        }
    }

    /// Generates a value of the schema's type. It need not pass validation.
    fn value(&self, schema: &Value, depth: u32) -> Value {
        let schema = self.schemas.resolve(schema);
        if let Some(first) = schema["enum"].get(0) {
            return first.clone();
        }
        match (schema["type"].as_str().unwrap_or_default(), schema["format"].as_str().unwrap_or_default()) {
            ("string", "date-time") => json!("2026-01-01T00:00:00Z"),
            ("string", "byte") => json!("AA=="),
            ("string", _) => json!("a"),
            ("integer" | "number", _) => json!(1),
            ("boolean", _) => json!(true),
            ("array", _) if depth > 0 => json!([self.value(&schema["items"], depth - 1)]),
            ("array", _) => json!([]),
            ("object", _) => {
                let required =
                    |name: &str| schema["required"].as_array().is_some_and(|all| all.iter().any(|r| r == name));
                let mut generated = Map::new();
                for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
                    // Optional fields appear only at depth 2, so that `add_absent` tries an object with and without.
                    if required(name) || depth > 1 && MAX_DEPTH > depth {
                        generated.insert(name.clone(), self.value(inner, depth.saturating_sub(1)));
                    }
                }
                if let Some(inner) = schema.get("additionalProperties").filter(|_| depth > 0) {
                    generated.insert("a".to_owned(), self.value(inner, depth - 1));
                }
                generated.into()
            }
            _ => json!("1"),
        }
    }
}

fn path(steps: &[PathSegment]) -> String {
    let mut path = String::new();
    for step in steps {
        match step {
            PathSegment::Field(name) if path.is_empty() => path.push_str(name),
            PathSegment::Field(name) => path.extend([".", name]),
            PathSegment::Item(_) => path.push_str("[]"),
        }
    }
    path
}

fn pointer(steps: &[PathSegment]) -> String {
    let step = |step: &PathSegment| match step {
        PathSegment::Field(name) => format!("/{}", name.replace('~', "~0").replace('/', "~1")),
        PathSegment::Item(index) => format!("/{index}"),
    };
    steps.iter().map(step).collect()
}

/// Prunes `value` to the path `steps`. List items are kept whole, because they contain their merge keys.
fn minimal(steps: &[PathSegment], value: &Value) -> Value {
    match steps.split_first() {
        Some((PathSegment::Field(name), rest)) => json!({ name: minimal(rest, &value[name.as_str()]) }),
        Some((PathSegment::Item(index), _)) => json!([value[*index]]),
        None => value.clone(),
    }
}
