//! A node asks for the cluster's `registries.yaml`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::util::registries_config::RegistriesConfig;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistriesRequest {
    /// The registry that the node is about to pull from. Without one, the response has no credentials.
    pub registry: Option<String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RegistriesResponse {
    pub config: RegistriesConfig,
    /// The PEM files that `config` names.
    pub files: BTreeMap<String, String>,
    /// The keys of `configs` and `auths` whose credentials or client certificate were left out.
    pub withheld: BTreeSet<String>,
}
