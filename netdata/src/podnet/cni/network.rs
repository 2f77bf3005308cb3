//! Parses CNI network configurations (conflists). Pure.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub const EXTENSIONS: [&str; 3] = ["conflist", "conf", "json"];

/// Supported CNI versions, oldest first. Earlier ones have a different result format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Version {
    #[serde(rename = "0.3.0")]
    V030,
    #[serde(rename = "0.3.1")]
    V031,
    /// Adds CHECK, and `prevResult` for DEL.
    #[serde(rename = "0.4.0")]
    V040,
    #[serde(rename = "1.0.0")]
    V100,
    /// Adds GC.
    #[serde(rename = "1.1.0")]
    V110,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Network {
    pub name: String,
    pub version: Version,
    pub disable_check: bool,
    pub disable_gc: bool,
    /// Invariant: not empty.
    pub plugins: Vec<Plugin>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plugin {
    /// The executable's name. Invariant: not a path.
    #[serde(rename = "type")]
    pub program: String,
    #[serde(default)]
    pub capabilities: Map<String, Value>,
    /// Plugin-specific fields.
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

impl Network {
    /// Reads a list of plugins, or a single plugin's configuration. The error names the field.
    pub fn parse(text: &[u8]) -> Result<Network, String> {
        let config: Value = serde_json::from_slice(text).map_err(|error| format!("invalid JSON: {error}"))?;
        let name = config["name"].as_str().filter(|name| !name.is_empty()).ok_or("name is required")?;
        let offered = config["cniVersions"].as_array().into_iter().flatten().chain([&config["cniVersion"]]);
        let version = offered.filter_map(|version| Version::deserialize(version).ok()).max();
        let version =
            version.ok_or_else(|| format!("cniVersion is {}, and must be 0.3.0 to 1.1.0", config["cniVersion"]))?;
        let plugins = match config.get("plugins") {
            Some(list) => list.as_array().filter(|list| !list.is_empty()).ok_or("plugins must not be empty")?,
            None => std::slice::from_ref(&config),
        };
        Ok(Network {
            name: name.to_owned(),
            version,
            disable_check: config["disableCheck"] == true,
            disable_gc: config["disableGC"] == true,
            plugins: plugins.iter().map(Plugin::parse).collect::<Result<_, _>>()?,
        })
    }

    /// Returns whether GC is supported and enabled.
    pub fn supports_gc(&self) -> bool {
        self.version >= Version::V110 && !self.disable_gc
    }

    /// Whether any of its plugins has a capability.
    pub fn has_capability(&self, capability: &str) -> bool {
        self.plugins.iter().any(|plugin| plugin.has_capability(capability))
    }
}

impl Plugin {
    fn parse(value: &Value) -> Result<Plugin, String> {
        let plugin = Plugin::deserialize(value).map_err(|error| format!("invalid plugin: {error}"))?;
        if plugin.program.is_empty() || plugin.program.contains('/') {
            return Err(format!("a plugin's type is {:?}, and must be the name of a program", plugin.program));
        }
        Ok(plugin)
    }

    pub fn has_capability(&self, capability: &str) -> bool {
        self.capabilities.get(capability) == Some(&Value::Bool(true))
    }
}
