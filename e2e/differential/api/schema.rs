//! Fetches and resolves the OpenAPI v3 schemas that Kubernetes publishes, one document per group version.

use std::collections::HashMap;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::{cluster::Cluster, path::Segment};

/// The schema of a field, a list item or a map entry.
pub struct Field<'a> {
    /// As the parent declares it, possibly as a reference.
    pub declared: &'a Value,
    pub schema: &'a Value,
    /// `Type.field`, with `[]` for an item or entry.
    pub name: String,
    /// The parent's name and this one. Rules depend on where a type is used, so each site is tested separately.
    pub site: String,
}

pub struct Schemas {
    by_name: HashMap<String, Value>,
    /// Schema names by `apiVersion` and `kind`.
    kinds: HashMap<(String, String), String>,
}

impl Schemas {
    pub async fn of(cluster: &Cluster) -> Result<Schemas> {
        let mut schemas = Schemas { by_name: HashMap::new(), kinds: HashMap::new() };
        let index = cluster.get("/openapi/v3").await?;
        for path in index["paths"].as_object().context("no OpenAPI")?.keys().filter(|path| path.starts_with("api")) {
            let mut document = cluster.get(&format!("/openapi/v3/{path}")).await?;
            let Some(types) = document["components"]["schemas"].as_object_mut() else { continue };
            schemas.by_name.extend(std::mem::take(types));
        }
        for (name, schema) in &schemas.by_name {
            for kind in schema["x-kubernetes-group-version-kind"].as_array().into_iter().flatten() {
                let field = |key: &str| kind[key].as_str().unwrap_or_default();
                let api_version = match field("group") {
                    "" => field("version").to_owned(),
                    group => format!("{group}/{}", field("version")),
                };
                schemas.kinds.insert((api_version, field("kind").to_owned()), name.clone());
            }
        }
        Ok(schemas)
    }

    /// Returns the field at a path, which need not be set. `apiVersion` and `kind` belong to the URL and are omitted.
    pub fn field(&self, object: &Value, path: &[Segment]) -> Option<Field<'_>> {
        let mut declared = self.by_kind(object)?;
        let (mut parent, mut name) =
            (String::new(), format!("{}.{}", object["apiVersion"].as_str()?, object["kind"].as_str()?));
        for (depth, segment) in path.iter().enumerate() {
            let schema = self.resolve(declared);
            match segment {
                Segment::Field(key) if depth == 0 && (key == "apiVersion" || key == "kind") => return None,
                Segment::Field(key) if schema["properties"].is_object() => {
                    let owner = reference(declared).unwrap_or(&name);
                    // All kinds share the rules for their metadata.
                    let child = if depth == 0 && key == "metadata" { key.clone() } else { format!("{owner}.{key}") };
                    parent = std::mem::replace(&mut name, child);
                    declared = schema["properties"].get(key)?;
                }
                Segment::Field(_) => (declared, name) = (schema.get("additionalProperties")?, name + "[]"),
                Segment::Item(_) => (declared, name) = (schema.get("items")?, name + "[]"),
            }
        }
        Some(Field { declared, schema: self.resolve(declared), site: format!("{parent} {name}"), name })
    }

    fn by_kind(&self, object: &Value) -> Option<&Value> {
        let field = |key: &str| object[key].as_str().unwrap_or_default().to_owned();
        self.by_name.get(self.kinds.get(&(field("apiVersion"), field("kind")))?)
    }

    /// Follows a `$ref`, if the schema is one.
    pub fn resolve<'s>(&'s self, schema: &'s Value) -> &'s Value {
        reference(schema).and_then(|name| self.by_name.get(name)).unwrap_or(schema)
    }
}

/// The name of the type that a schema refers to.
pub fn reference(schema: &Value) -> Option<&str> {
    let reference = schema["$ref"].as_str().or_else(|| schema["allOf"][0]["$ref"].as_str());
    reference?.rsplit('/').next()
}

pub fn is_quantity(schema: &Value) -> bool {
    reference(schema).is_some_and(|name| name.ends_with(".Quantity"))
}
