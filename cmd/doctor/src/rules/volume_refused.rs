//! A running pod has a volume that its node would not mount again.

use api::{scheduling::node_affinity, well_known::LOCAL_PROVISIONER};
use shared::storage::check_lifecycle_mode;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::{View, pod::Pod, storage::PersistentVolume},
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut report = |pod: &'a Pod, reason: Option<String>| {
        if let Some(reason) = reason {
            let cause = "The pod runs with a volume that its node would refuse after a reboot, or to a new pod";
            diagnosis.report(Problem::of_pod(index, pod, cause).evidence(&reason).warning());
        }
    };
    for pod in index.pods.iter().filter(|pod| is_running(pod)) {
        let mut inline = pod.spec.volumes.iter().filter_map(|volume| volume.csi.as_ref());
        report(pod, inline.find_map(|source| unsupported_mode(index, &source.driver, "Ephemeral")));
    }
    for claim in index.cluster.claims.iter() {
        let Some(volume) = index.cluster.volumes.get("", &claim.spec.volume_name) else { continue };
        let pods: Vec<_> = index
            .active_pods_of(claim.id())
            .filter_map(|id| index.cluster.pods.get(id.namespace, id.name))
            .filter(|pod| is_running(pod))
            .collect();
        let is_shared = pods.len() > 1 && volume.spec.access_modes == ["ReadWriteOncePod"];
        for pod in pods {
            let shared =
                is_shared.then(|| format!("Claim {:?} is ReadWriteOncePod, and another pod uses it too", claim.name()));
            report(pod, shared.or_else(|| refusal(index, pod, volume)));
        }
    }
}

fn is_running(pod: &Pod) -> bool {
    pod.status.phase == "Running" && !pod.is_deleting()
}

fn refusal(index: &Index<'_>, pod: &Pod, volume: &PersistentVolume) -> Option<String> {
    match &volume.spec.csi {
        Some(source) if source.driver == LOCAL_PROVISIONER => None,
        Some(source) => {
            unsupported_mode(index, &source.driver, "Persistent").or_else(|| wrong_node(index, pod, volume))
        }
        None => wrong_node(index, pod, volume),
    }
}

fn unsupported_mode(index: &Index<'_>, driver: &str, mode: &str) -> Option<String> {
    let drivers = &index.cluster.csi_drivers;
    let spec = drivers.get("", driver).map(|object| &object.spec);
    let error = check_lifecycle_mode(driver, spec, mode).err().filter(|_| drivers.covers(""))?;
    Some(format!("{error}: see volumeLifecycleModes in the CSIDriver"))
}

fn wrong_node(index: &Index<'_>, pod: &Pod, volume: &PersistentVolume) -> Option<String> {
    let node = index.cluster.nodes.get("", &pod.spec.node_name)?;
    let node = node_affinity::Node { name: node.name(), labels: &node.metadata.labels };
    let terms = &volume.spec.node_affinity.required.as_ref()?.node_selector_terms;
    (!terms.iter().any(|term| node.matches(term)))
        .then(|| format!("The nodeAffinity of volume {:?} excludes this node", volume.name()))
}
