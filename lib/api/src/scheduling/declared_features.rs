//! The features in a Node's `status.declaredFeatures`, which a pod or a resize can require. Pure.

pub const WEBSOCKETS: &str = "ExtendWebSocketsToKubelet";
pub const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";
pub const INIT_CONTAINER_RESIZE: &str = "InPlacePodVerticalScalingInitContainers";
pub const RESTART_ALL_CONTAINERS: &str = "RestartAllContainersOnContainerExits";

/// What an agent declares. Validation requires alphabetical order.
pub const OF_AGENT: &[&str] = &[WEBSOCKETS, POD_LEVEL_RESIZE, INIT_CONTAINER_RESIZE, RESTART_ALL_CONTAINERS];

/// What agents had before they declared any feature. This list never grows.
const OF_EARLIER_AGENTS: &[&str] = &[WEBSOCKETS, POD_LEVEL_RESIZE, INIT_CONTAINER_RESIZE, RESTART_ALL_CONTAINERS];

/// Returns a node's features, given those that it declares and its `containerRuntimeVersion`.
pub fn of_node<'a>(declared: impl IntoIterator<Item = &'a str>, runtime_version: &str) -> Vec<&'a str> {
    let declared: Vec<&str> = declared.into_iter().collect();
    if declared.is_empty() && runtime_version.starts_with("minik8s://") { OF_EARLIER_AGENTS.to_vec() } else { declared }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_features_are_sorted() {
        assert!(OF_AGENT.is_sorted());
    }
}
