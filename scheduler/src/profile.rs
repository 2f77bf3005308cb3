//! Scheduler profiles, selected by `schedulerName`: the enabled plugins and their weights.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
};

/// The default `schedulerName`.
pub const DEFAULT_SCHEDULER_NAME: &str = "default-scheduler";

#[derive(Clone, Debug, PartialEq)]
pub struct Profile {
    pub name: String,
    /// The names of the disabled filters.
    pub disabled_filters: BTreeSet<&'static str>,
    /// Score weight overrides by plugin name. 0 disables the plugin.
    pub weights: BTreeMap<&'static str, i64>,
    /// Whether the `DefaultPreemption` plugin is enabled.
    pub preempts: bool,
    /// `percentageOfNodesToScore`. The search never stops before 100 feasible nodes, so 0 means 100 nodes.
    pub percentage_of_nodes_to_score: usize,
    pub fit: Fit,
}

impl Default for Profile {
    fn default() -> Profile {
        Profile {
            name: DEFAULT_SCHEDULER_NAME.to_owned(),
            disabled_filters: BTreeSet::new(),
            weights: BTreeMap::new(),
            preempts: true,
            percentage_of_nodes_to_score: 0,
            fit: Fit { strategy: Strategy::LeastAllocated, resources: vec![(Resource::Cpu, 1), (Resource::Memory, 1)] },
        }
    }
}

impl Profile {
    pub fn built_in() -> &'static Profile {
        static BUILT_IN: LazyLock<Profile> = LazyLock::new(Profile::default);
        &BUILT_IN
    }
}

/// The `NodeResourcesFit` scoring strategy.
#[derive(Clone, Debug, PartialEq)]
pub struct Fit {
    pub strategy: Strategy,
    /// The resources to score, with their weights.
    pub resources: Vec<(Resource, i64)>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Strategy {
    /// Spreads pods.
    LeastAllocated,
    /// Bin-packs pods.
    MostAllocated,
    /// `RequestedToCapacityRatio`: (utilization percentage, score from 0 to 100) points in increasing order,
    /// interpolated linearly.
    Shape(Vec<(i64, i64)>),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Resource {
    Cpu,
    Memory,
    EphemeralStorage,
    Extended(String),
}

impl Strategy {
    /// Returns a score from 0 to 100. `allocatable` must be positive.
    pub fn score(&self, used: i64, allocatable: i64) -> i64 {
        let percent = |part: i64| part.clamp(0, allocatable).saturating_mul(100) / allocatable;
        match self {
            Strategy::LeastAllocated => percent(allocatable.saturating_sub(used)),
            Strategy::MostAllocated => percent(used),
            Strategy::Shape(points) => {
                let utilization = percent(used);
                let (below, above) = points.split_at(points.partition_point(|(from, _)| *from < utilization));
                match (below.last(), above.first()) {
                    (Some((from, low)), Some((to, high))) => low + (high - low) * (utilization - from) / (to - from),
                    (Some((_, point_score)), None) | (None, Some((_, point_score))) => *point_score,
                    (None, None) => 0,
                }
            }
        }
    }
}

/// The scheduler's profiles. Pods that name none of them belong to another scheduler.
#[derive(Clone, Debug, PartialEq)]
pub struct Profiles(pub Vec<Arc<Profile>>);

impl Default for Profiles {
    fn default() -> Profiles {
        Profiles(vec![Arc::default()])
    }
}

impl Profiles {
    pub fn named(&self, name: &str) -> Option<&Arc<Profile>> {
        self.0.iter().find(|profile| profile.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_by_utilization() {
        let used = [0, 100, 200, 300, 1_000, 2_000];
        for (strategy, expected) in [
            (Strategy::LeastAllocated, [100, 90, 80, 70, 0, 0]),
            (Strategy::MostAllocated, [0, 10, 20, 30, 100, 100]),
            (Strategy::Shape(vec![(10, 20), (30, 100), (80, 0)]), [20, 20, 60, 100, 0, 0]),
        ] {
            assert_eq!(used.map(|used| strategy.score(used, 1_000)), expected, "{strategy:?}");
        }
    }
}
