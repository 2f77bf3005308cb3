//! CSINode checks (NodeVolumeLimits): which drivers a node has, and their volume limits. Pure.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    sync::Arc,
};

use client::object;
use k8s_openapi::api::storage::v1::CSINode;

/// A CSI driver name and volume handle.
pub type CsiVolume = (String, String);

/// The CSI constraints on one pod.
#[derive(Debug, Default, PartialEq)]
pub struct CsiConstraints {
    /// Nodes on which the pod would exceed a driver's volume limit.
    full_nodes: HashSet<String>,
    /// The drivers that the pod requires, each with the nodes that have it.
    required_drivers: Vec<(String, HashSet<String>)>,
}

impl CsiConstraints {
    /// Returns whether any node limits the drivers of these volumes.
    pub fn are_limited(new: &BTreeSet<CsiVolume>, nodes: &[Arc<CSINode>]) -> bool {
        let mut limits = nodes.iter().flat_map(|node| limits(node));
        limits.any(|(driver, _)| new.iter().any(|(name, _)| name == driver))
    }

    /// Returns the nodes on which `new` volumes could exceed a limit, given an upper bound of each node's volumes.
    pub fn nodes_near_limit<'n>(
        new: &BTreeSet<CsiVolume>,
        nodes: &'n [Arc<CSINode>],
        upper_bounds: &HashMap<&str, usize>,
    ) -> HashSet<&'n str> {
        let near_limit = nodes.iter().map(|node| &**node).filter(|node| {
            let count = upper_bounds.get(object::name(*node)).copied().unwrap_or(0) + new.len();
            limits(node).any(|(driver, limit)| count > limit && new.iter().any(|(name, _)| name == driver))
        });
        near_limit.map(object::name).collect()
    }

    /// Computes the constraints for `new` volumes, given the `attached` ones by node name. `is_required` says whether
    /// a driver's CSIDriver sets `preventPodSchedulingIfMissing`.
    pub fn compute(
        new: &BTreeSet<CsiVolume>,
        nodes: &[Arc<CSINode>],
        attached: &HashMap<String, BTreeSet<CsiVolume>>,
        is_required: impl Fn(&str) -> bool,
    ) -> CsiConstraints {
        let no_volumes = BTreeSet::new();
        let is_full = |node: &&Arc<CSINode>| {
            let attached = attached.get(object::name(&***node)).unwrap_or(&no_volumes);
            let mut limits = limits(node);
            limits.any(|(driver, limit)| {
                let uses_driver = |volume: &&CsiVolume| volume.0 == driver;
                let (attached_count, new_count) =
                    (attached.iter().filter(uses_driver).count(), new.difference(attached).filter(uses_driver).count());
                new_count > 0 && attached_count + new_count > limit
            })
        };
        let names = |nodes: Vec<&Arc<CSINode>>| nodes.iter().map(|node| object::name(&***node).to_owned()).collect();
        let mut drivers: Vec<&str> = new.iter().map(|(driver, _)| driver.as_str()).collect();
        drivers.dedup();
        let required_drivers = drivers.into_iter().filter(|driver| is_required(driver)).map(|driver| {
            let has_driver =
                |node: &&Arc<CSINode>| node.spec.drivers.iter().any(|registered| registered.name == driver);
            (driver.to_owned(), names(nodes.iter().filter(has_driver).collect()))
        });
        CsiConstraints {
            full_nodes: names(nodes.iter().filter(is_full).collect()),
            required_drivers: required_drivers.collect(),
        }
    }

    pub fn check(&self, node: &str) -> Result<(), String> {
        if let Some((driver, _)) = self.required_drivers.iter().find(|(_, nodes)| !nodes.contains(node)) {
            return Err(format!("{driver} CSI driver is not installed on the node"));
        }
        if self.full_nodes.contains(node) { Err("node(s) exceed max volume count".to_owned()) } else { Ok(()) }
    }
}

/// Returns a node's volume limit for each driver that reports one.
fn limits(node: &CSINode) -> impl Iterator<Item = (&str, usize)> {
    node.spec.drivers.iter().filter_map(|driver| {
        let limit = driver.allocatable.as_ref()?.count?;
        Some((driver.name.as_str(), usize::try_from(limit).unwrap_or(0)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn volumes(names: &[&str]) -> BTreeSet<CsiVolume> {
        let split = names.iter().map(|name| name.split_once('/').expect("a driver and a name"));
        split.map(|(driver, name)| (driver.to_owned(), name.to_owned())).collect()
    }

    #[test]
    fn enforces_volume_limits_and_driver_presence() {
        let node = |name: &str, count: Value| -> Arc<CSINode> {
            let driver = json!({"name": "d", "nodeID": "n", "allocatable": {"count": count}});
            Arc::new(from_value(json!({"metadata": {"name": name}, "spec": {"drivers": [driver]}})).expect("a node"))
        };
        // Each node is named for how many volumes of driver `d` it allows.
        let nodes = [node("two", json!(2)), node("any", Value::Null), node("none", json!(0))];
        assert!(
            CsiConstraints::are_limited(&volumes(&["d/x"]), &nodes)
                && !CsiConstraints::are_limited(&volumes(&["e/x"]), &nodes)
        );
        for (upper_bound, expected) in [(1, &["none"][..]), (2, &["none", "two"])] {
            let upper_bounds = HashMap::from([("two", upper_bound), ("any", 100)]);
            let near_limit = CsiConstraints::nodes_near_limit(&volumes(&["d/x"]), &nodes, &upper_bounds);
            assert_eq!(near_limit, expected.iter().copied().collect::<HashSet<&str>>());
        }
        for (new, attached, fits) in [
            (&["d/x"][..], &["d/a"][..], true),
            (&["d/x"], &["d/a", "d/b"], false),
            (&["d/x", "d/y"], &["d/a"], false),
            // A shared volume and another driver's volumes do not count.
            (&["d/a"], &["d/a", "d/b"], true),
            (&["d/x"], &["d/a", "e/b", "e/c"], true),
            (&["e/x"], &["d/a", "d/b"], true),
        ] {
            let attached = HashMap::from([("two".to_owned(), volumes(attached))]);
            let constraints = CsiConstraints::compute(&volumes(new), &nodes, &attached, |_| false);
            assert_eq!(constraints.check("two").is_ok(), fits, "{new:?} with attached {attached:?}");
            assert!(constraints.check("any").is_ok() && constraints.check("unknown").is_ok());
            assert_eq!(constraints.check("none").is_ok(), new == ["e/x"]);
        }
        let constraints = CsiConstraints::compute(&volumes(&["d/x"]), &nodes, &HashMap::new(), |driver| driver == "d");
        assert!(constraints.check("two").is_ok());
        assert_eq!(constraints.check("unknown"), Err("d CSI driver is not installed on the node".to_owned()));
    }
}
