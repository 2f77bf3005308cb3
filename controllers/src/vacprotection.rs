//! Keeps a deleted VolumeAttributesClass until no volume or claim refers to it. Pure.

pub mod controller;

use std::sync::Arc;

use api::well_known::VAC_PROTECTION_FINALIZER;
use client::object;
use k8s_openapi::api::{
    core::v1::{PersistentVolume, PersistentVolumeClaim},
    storage::v1::VolumeAttributesClass,
};
use serde_json::json;

use crate::framework::plan::{ObjectRef, Plan, Step, Subresource, Write};

pub fn plan(
    class: &VolumeAttributesClass,
    volumes: &[Arc<PersistentVolume>],
    claims: &[Arc<PersistentVolumeClaim>],
) -> Plan {
    let mut finalizers: Vec<&str> = class.metadata.finalizers.iter().flatten().map(String::as_str).collect();
    let mut used = volumes
        .iter()
        .filter_map(|volume| class_of_volume(volume))
        .chain(claims.iter().flat_map(|claim| classes_of_claim(claim)));
    match (finalizers.contains(&VAC_PROTECTION_FINALIZER), object::is_deleting(class)) {
        // Add the missing finalizer: a stored class may lack it, or an update may have dropped it.
        (false, false) => finalizers.push(VAC_PROTECTION_FINALIZER),
        (true, true) if !used.any(|name| name == object::name(class)) => {
            finalizers.retain(|finalizer| *finalizer != VAC_PROTECTION_FINALIZER);
        }
        _ => return Plan::nothing(),
    }
    let patch = json!({"metadata": {"resourceVersion": class.metadata.resource_version, "finalizers": finalizers}});
    Plan::nothing().then(Step::parallel(vec![Write::merge(ObjectRef::of(class), Subresource::Main, patch)]))
}

/// The class that a volume refers to.
pub fn class_of_volume(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.volume_attributes_class_name.as_deref()
}

/// The classes that a claim asks for, has, and is being changed to.
pub fn classes_of_claim(claim: &PersistentVolumeClaim) -> Vec<&str> {
    let status = claim.status.as_ref();
    let requested = claim.spec.as_ref().and_then(|spec| spec.volume_attributes_class_name.as_deref());
    let current = status.and_then(|status| status.current_volume_attributes_class_name.as_deref());
    let target =
        status.and_then(|status| status.modify_volume_status.as_ref()?.target_volume_attributes_class_name.as_deref());
    [requested, current, target].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::testing::{TestCluster, time};

    #[test]
    fn deleted_class_stays_while_it_is_used() {
        let modifying = json!({"status": "InProgress", "targetVolumeAttributesClassName": "fast"});
        for (volume_spec, claim_spec, claim_status, is_retained) in [
            (json!({}), json!({"volumeAttributesClassName": "slow"}), json!({}), false),
            (json!({"volumeAttributesClassName": "fast"}), json!({}), json!({}), true),
            (json!({}), json!({"volumeAttributesClassName": "fast"}), json!({}), true),
            (json!({}), json!({}), json!({"currentVolumeAttributesClassName": "fast"}), true),
            (json!({}), json!({}), json!({"modifyVolumeStatus": modifying}), true),
        ] {
            let class = json!({"metadata": {"name": "fast"}, "driverName": "d"});
            let mut cluster = TestCluster::with(&from_value::<VolumeAttributesClass>(class).unwrap());
            let volumes = [Arc::new(from_value(json!({"metadata": {}, "spec": volume_spec})).unwrap())];
            let claims =
                [Arc::new(from_value(json!({"metadata": {}, "spec": claim_spec, "status": claim_status})).unwrap())];
            let reconcile = |cluster: &TestCluster| {
                let class = cluster.all::<VolumeAttributesClass>().pop();
                class.map_or_else(Plan::nothing, |class| plan(&class, &volumes, &claims))
            };
            cluster.settle(reconcile);
            assert_eq!(
                cluster.all::<VolumeAttributesClass>()[0].metadata.finalizers,
                Some(vec![VAC_PROTECTION_FINALIZER.to_owned()])
            );
            cluster.change::<VolumeAttributesClass>("fast", &json!({"metadata": {"deletionTimestamp": time(10)}}));
            cluster.settle(reconcile);
            assert_eq!(!cluster.all::<VolumeAttributesClass>().is_empty(), is_retained, "{volumes:?} {claims:?}");
        }
    }
}
