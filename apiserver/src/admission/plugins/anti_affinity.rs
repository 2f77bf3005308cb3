//! The LimitPodHardAntiAffinityTopology admission plugin: one pod must not keep others out of a whole zone.

use api::{
    json::{items, str_field},
    well_known::HOSTNAME_LABEL,
};
use kinds::status::Status;

use super::{is_pod_write, reject_pod};
use crate::{admission::context::AdmissionContext, registry::change::Change};

pub fn run(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !is_pod_write(change) {
        return Ok(());
    }
    let anti_affinity = &change.new["spec"]["affinity"]["podAntiAffinity"];
    let terms = items(anti_affinity, "requiredDuringSchedulingIgnoredDuringExecution");
    let Some(key) = terms.iter().map(|term| str_field(term, "topologyKey")).find(|key| *key != HOSTNAME_LABEL) else {
        return Ok(());
    };
    let message = format!(
        "affinity.PodAntiAffinity.RequiredDuringScheduling has TopologyKey {key} but only key {HOSTNAME_LABEL} \
         is allowed"
    );
    Err(reject_pod(change, &message))
}
