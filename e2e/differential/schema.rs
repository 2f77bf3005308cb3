//! Fetches and resolves the OpenAPI v3 schemas that Kubernetes publishes, one document per group version.

use std::collections::HashMap;

use anyhow::{Context, Result};
use serde_json::Value;

use crate::cluster::Cluster;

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

    pub fn by_kind(&self, object: &Value) -> Option<&Value> {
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
