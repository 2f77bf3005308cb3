//! Chooses the node for a restored volume, and builds its PersistentVolume. Pure.

use std::collections::BTreeMap;

use api::{
    conditions, meta,
    volume_move::MOVE_ANNOTATION,
    well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOSTNAME_LABEL, OLD_COPY_ANNOTATION, VOLUME_NODE_LABEL},
};
use reporting::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use crate::backup::manifest::{CLAIM, RESTORED_FROM_ANNOTATION, VOLUME};

pub struct Placement {
    nodes: Vec<Value>,
    /// `--map-node`
    pub mapping: BTreeMap<String, String>,
}

impl Placement {
    pub fn new(nodes: Vec<Value>, pairs: Vec<(String, String)>) -> Result<Placement> {
        let mut placement = Placement { nodes, mapping: BTreeMap::new() };
        for (old, new) in pairs {
            placement.node(&new).with_context(|| format!("--map-node: there is no node {new}: join it first"))?;
            ensure!(placement.mapping.insert(old.clone(), new).is_none(), "--map-node: {old} is mapped twice");
        }
        Ok(placement)
    }

    pub fn node(&self, name: &str) -> Option<&Value> {
        self.nodes.iter().find(|node| meta::name(node) == name)
    }

    /// The nodes that `--map-node` does not replace.
    pub fn remaining_nodes(&self) -> Vec<&Value> {
        self.nodes.iter().filter(|node| !self.mapping.contains_key(meta::name(node))).collect()
    }

    pub fn mapped(&self, old: &str) -> Option<&Value> {
        self.node(self.mapping.get(old)?)
    }

    /// Returns the node for a new volume: the mapped one, else the one that had it, else the only one that is Ready.
    pub fn choose(&self, old: &str) -> Result<&Value> {
        let ready: Vec<&Value> = self.nodes.iter().filter(|node| is_ready(node)).collect();
        match (self.mapped(old).or_else(|| self.node(old).filter(|node| is_ready(node))), &ready[..]) {
            (Some(node), _) | (None, &[node]) => Ok(node),
            (None, _) => bail!("its node {old} is not Ready: choose another with --map-node {old}=NODE"),
        }
    }
}

/// Returns a volume like `template` on `node`. Its directory counts as created, so no pod gets an empty one.
pub fn volume_on(node: &Value, template: &Value, name: &str, claim: Option<&Value>) -> Value {
    let metadata = &template["metadata"];
    let metadata = json!({"name": name, "labels": metadata["labels"], "annotations": metadata["annotations"]});
    let mut volume = json!({"apiVersion": "v1", "kind": VOLUME, "metadata": metadata, "spec": template["spec"]});
    volume["metadata"]["labels"][VOLUME_NODE_LABEL] = meta::name(node).into();
    volume["metadata"]["annotations"][DIRECTORY_ANNOTATION] = DIRECTORY_CREATED.into();
    meta::unset_annotation(&mut volume, MOVE_ANNOTATION);
    meta::unset_annotation(&mut volume, OLD_COPY_ANNOTATION);
    let host = meta::label(node, HOSTNAME_LABEL).unwrap_or(meta::name(node));
    let term = json!({"matchExpressions": [{"key": HOSTNAME_LABEL, "operator": "In", "values": [host]}]});
    volume["spec"]["nodeAffinity"] = json!({"required": {"nodeSelectorTerms": [term]}});
    if name != meta::name(template) {
        volume["spec"]["csi"]["volumeHandle"] = name.into();
        volume["metadata"]["annotations"][RESTORED_FROM_ANNOTATION] = meta::name(template).into();
    }
    if let Some(claim) = claim {
        // Without the UID, a controller that has not seen a new claim yet cannot take the volume for released.
        volume["spec"]["claimRef"] =
            json!({"apiVersion": "v1", "kind": CLAIM, "namespace": meta::namespace(claim), "name": meta::name(claim)});
        volume["spec"]["capacity"]["storage"] = claim["spec"]["resources"]["requests"]["storage"].clone();
    }
    volume
}

fn is_ready(node: &Value) -> bool {
    conditions::is_ready(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_goes_to_the_mapped_the_same_or_the_only_node() {
        for (ready, mapped, expected) in
            [("ab", None, Some("a")), ("ab", Some("b"), Some("b")), ("c", None, Some("c")), ("bc", None, None)]
        {
            let nodes = ["a", "b", "c"].map(|name| {
                let condition = json!({"type": "Ready", "status": if ready.contains(name) { "True" } else { "False" }});
                json!({"metadata": {"name": name}, "status": {"conditions": [condition]}})
            });
            let pairs = Vec::from_iter(mapped.map(|new: &str| ("a".to_owned(), new.to_owned())));
            let placement = Placement::new(nodes.into(), pairs).expect("valid");
            assert_eq!(placement.choose("a").ok().map(meta::name), expected, "{ready} {mapped:?}");
        }
    }

    #[test]
    fn copy_shares_neither_directory_nor_claim_with_the_original() {
        let spec = json!({"csi": {"volumeHandle": "old"}, "claimRef": {"name": "old", "uid": "u"}});
        let [node, claim] = ["n", "copy"].map(|name| json!({"metadata": {"name": name}}));
        let volume = volume_on(&node, &json!({"metadata": {"name": "old"}, "spec": spec}), "new", Some(&claim));
        assert_eq!(volume["spec"]["csi"]["volumeHandle"], "new");
        assert_eq!(volume["spec"]["claimRef"]["name"], "copy");
        assert_eq!(meta::annotation(&volume, DIRECTORY_ANNOTATION), Some(DIRECTORY_CREATED));
    }
}
