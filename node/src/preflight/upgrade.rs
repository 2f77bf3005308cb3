//! Checks before an upgrade that this release would start the pods that the node runs now.
//!
//! Such a pod keeps running after the upgrade, so without this check only its replacement would show the problem.

use client::object;
use host::{isolation, paths::Paths, util::pod_object::is_terminal};
use k8s_openapi::api::core::v1::Pod;
use netdata::{
    Family,
    preflight::{self as network, KernelFeature},
};

use super::{Requirement, cgroups, check_old_pods, kernel_requirement};
use crate::{
    Config, Error,
    pod::{checkpoint, start_check::has_memory_limit},
};

/// Fails if this release cannot take over the node's pods, or a new pod like one of them would not start. Blocks.
pub fn check_running_pods(config: &Config) -> Result<(), Error> {
    check_old_pods(&config.data_dir, &config.run_dir)?;
    let dir = Paths::new(&config.data_dir).pods();
    let checkpoints = checkpoint::load_all(&dir).map_err(Error::io("list", &dir))?;
    let pods: Vec<Pod> = checkpoints.into_iter().filter_map(|(_, pod)| pod).collect();
    let [memory, ..] = cgroups::check_controllers(true);
    let memory = (!isolation::is_rootless()).then_some(memory);
    let needs_bridge_rules = config.cni.is_none() && config.dev.is_none() && !config.network.allow_pod_spoofing;
    let bridge_rules = if needs_bridge_rules && !pods.is_empty() { rejected_bridge_rules() } else { None };
    refusal(&pods, memory.as_ref(), bridge_rules.as_ref()).map_or(Ok(()), |reason| Err(Error::Refused(reason)))
}

/// Only a rejection of these rules alone shows that the kernel lacks them.
fn rejected_bridge_rules() -> Option<Requirement> {
    if network::is_known_good(Family::V4) {
        return None;
    }
    let results = network::check_kernel(Family::V4);
    let has_nftables = results.iter().any(|(feature, result)| *feature == KernelFeature::Rules && result.is_ok());
    let (feature, result) = results.into_iter().find(|(feature, _)| *feature == KernelFeature::BridgeRules)?;
    (has_nftables && matches!(result, Err(netdata::Error::Nft { .. }))).then(|| kernel_requirement(feature, result))
}

/// A requirement is `None` if it does not apply to the node. Pure.
fn refusal(pods: &[Pod], memory: Option<&Requirement>, bridge_rules: Option<&Requirement>) -> Option<String> {
    let mut reasons = Vec::new();
    for pod in pods.iter().filter(|pod| !pod.status.as_ref().is_some_and(is_terminal)) {
        let Some(spec) = &pod.spec else { continue };
        let needs = [
            (memory.filter(|_| has_memory_limit(spec)), "with a memory limit"),
            (bridge_rules.filter(|_| spec.host_network != Some(true)), "on the pod network"),
        ];
        for (requirement, kind) in needs {
            let Some(Requirement { name, state: Err(remedy), .. }) = requirement else { continue };
            if reasons.iter().all(|(reported, _)| reported != name) {
                let example = format!("{}/{}", object::namespace(pod), object::name(pod));
                let problem = format!("this release would start no new pod {kind}, such as {example}");
                reasons.push((*name, format!("{problem}, because the machine has no {name}: {remedy}")));
            }
        }
    }
    (!reasons.is_empty()).then(|| Vec::from_iter(reasons.into_iter().map(|(_, reason)| reason)).join(". Also, "))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::preflight::Necessity;

    #[test]
    fn refuses_only_for_a_pod_that_needs_what_is_missing() {
        let requirement = |name, state| Requirement { name, necessity: Necessity::Optional, state };
        let (missing, present) = (requirement("it", Err("get it".to_owned())), requirement("it", Ok(())));
        for (limit, host_network, phase, memory, bridge_rules, expected) in [
            ("memory", true, "Running", Some(&missing), None, Some("with a memory limit, such as n/p")),
            ("memory", false, "Running", Some(&present), None, None),
            ("memory", false, "Running", None, None, None),
            ("memory", false, "Succeeded", Some(&missing), Some(&missing), None),
            ("cpu", true, "Running", Some(&missing), Some(&missing), None),
            ("cpu", false, "Running", None, Some(&missing), Some("on the pod network, such as n/p")),
        ] {
            let container = json!({"name": "c", "resources": {"limits": {limit: "1"}}});
            let pod = json!({"metadata": {"namespace": "n", "name": "p"}, "status": {"phase": phase},
                "spec": {"hostNetwork": host_network, "containers": [container]}});
            let pod: Pod = from_value(pod).expect("a pod");
            let expected = expected.map(|pods| {
                format!("this release would start no new pod {pods}, because the machine has no it: get it")
            });
            assert_eq!(refusal(&[pod.clone(), pod], memory, bridge_rules), expected, "{limit} {phase}");
        }
    }
}
