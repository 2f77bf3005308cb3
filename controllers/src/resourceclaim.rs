//! ResourceClaims (DRA): creates them from templates, and deallocates them when no pod needs them. Pure.

pub mod controller;

use std::sync::Arc;

use client::{DeleteOptions, object};
use k8s_openapi::{
    api::resource::v1::{ResourceClaim, ResourceClaimTemplate},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference},
};
use serde_json::{Value, json};
use shared::{
    resource_claim::{
        DELETE_PROTECTION_FINALIZER, MAX_CONSUMERS, POD_CLAIM_NAME_ANNOTATION, consumers, is_allocated, is_not_needed,
        is_reserved_for, name_of, pod_consumer,
    },
    views::pod::Pod,
};

use crate::framework::{
    plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference},
    pod_util,
};

/// The maximum length of the `generateName` prefix.
const MAX_PREFIX_LEN: usize = 57;

/// Returns whether a pod has finished or will never run.
fn is_done(pod: &Pod) -> bool {
    pod_util::is_finished(pod) || object::is_deleting(pod) && pod_util::node(pod).is_empty()
}

/// Creates a pod's claims from their templates, and records their names in its status. `owned` are the claims that it
/// already owns.
pub fn plan_pod(
    pod: &Pod,
    owned: &[Arc<ResourceClaim>],
    template: impl Fn(&str) -> Option<Arc<ResourceClaimTemplate>>,
) -> Plan {
    let (mut plan, mut writes) = (Plan::nothing(), Vec::new());
    if is_done(pod) || object::is_deleting(pod) {
        return plan;
    }
    let recorded = pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref());
    let mut statuses = Vec::new();
    for claim in pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten()) {
        let Some(template_name) = &claim.resource_claim_template_name else { continue };
        if is_not_needed(claim, recorded) {
            statuses.push(json!({"name": claim.name}));
            continue;
        }
        let is_for_claim =
            |owned: &&Arc<ResourceClaim>| object::annotation(&***owned, POD_CLAIM_NAME_ANNOTATION) == Some(&claim.name);
        if let Some(owned) = owned.iter().find(is_for_claim) {
            statuses.push(json!({"name": claim.name, "resourceClaimName": object::name(&**owned)}));
            continue;
        }
        match template(template_name) {
            Some(template) => writes.push(create_claim(pod, &claim.name, &template)),
            None => {
                let message =
                    format!("PodResourceClaim {}: resource claim template {template_name:?}: not found", claim.name);
                plan = plan.with_event(reference(pod), EventNote::warning("FailedResourceClaimCreation", message));
            }
        }
    }
    // Update the pod's status unless it already names every claim. A different recorded name is overwritten: only this
    // controller writes the field, so that name belongs to a deleted claim that has been replaced.
    let is_recorded = |claim: &Value| {
        let mut recorded = recorded.unwrap_or_default().iter();
        recorded.any(|recorded| {
            claim["name"] == recorded.name
                && claim["resourceClaimName"].as_str() == recorded.resource_claim_name.as_deref()
        })
    };
    if !statuses.iter().all(is_recorded) {
        let patch = json!({"metadata": {"uid": object::uid(pod)}, "status": {"resourceClaimStatuses": statuses}});
        writes.push(Write::merge(ObjectRef::of(pod), Subresource::Status, patch));
    }
    plan.then(Step::parallel(writes))
}

fn create_claim(pod: &Pod, pod_claim_name: &str, template: &ResourceClaimTemplate) -> Write {
    let template_spec = template.spec.clone().unwrap_or_default();
    let template_meta = template_spec.metadata.unwrap_or_default();
    let mut annotations = template_meta.annotations.unwrap_or_default();
    annotations.insert(POD_CLAIM_NAME_ANNOTATION.to_owned(), pod_claim_name.to_owned());
    // If the names are too long together, truncate each proportionally.
    let (pod_name, total_len) = (object::name(pod), object::name(pod).len() + pod_claim_name.len() + 2);
    let truncate = |name: &str| name[..name.len() * MAX_PREFIX_LEN.min(total_len) / total_len].to_owned();
    let metadata = ObjectMeta {
        generate_name: Some(format!("{}-{}-", truncate(pod_name), truncate(pod_claim_name))),
        namespace: pod.metadata.namespace.clone(),
        labels: template_meta.labels,
        annotations: Some(annotations),
        owner_references: Some(vec![OwnerReference {
            block_owner_deletion: None,
            ..object::controller_reference(pod)
        }]),
        ..ObjectMeta::default()
    };
    let failed = EventNote::warning("FailedResourceClaimCreation", format!("PodResourceClaim {pod_claim_name}: {{}}"));
    let claim = ResourceClaim { metadata, spec: template_spec.spec, status: None };
    Write::create(&claim).with_events(reference(pod), None, Some(failed))
}

/// The observed state of one claim.
pub struct ClaimInput<'a> {
    pub claim: &'a ResourceClaim,
    /// The pods that reserve or reference it.
    pub pods: &'a [Arc<Pod>],
}

/// Deallocates unused claims, and reserves claims for pods that bypassed the scheduler.
pub fn plan_claim(ClaimInput { claim, pods }: &ClaimInput<'_>) -> Plan {
    let old_consumers = consumers(claim);
    let is_active = |uid: &str| pods.iter().any(|pod| object::uid(&**pod) == uid && !is_done(pod));
    let mut new_consumers: Vec<_> = old_consumers
        .iter()
        .filter(|consumer| consumer.resource != "pods" || is_active(&consumer.uid))
        .cloned()
        .collect();
    let needs_reservation = |pod: &&Arc<Pod>| {
        !pod_util::node(pod).is_empty()
            && !is_done(pod)
            && references_claim(pod, object::name(*claim))
            && !is_reserved_for(claim, object::uid(&***pod))
    };
    if is_allocated(claim) && !object::is_deleting(*claim) {
        let new =
            pods.iter().filter(needs_reservation).map(|pod| pod_consumer(object::name(&**pod), object::uid(&**pod)));
        new_consumers.extend(new.take(MAX_CONSUMERS.saturating_sub(old_consumers.len())));
    }
    let version = &claim.metadata.resource_version;
    // An allocated claim that never had consumers is kept unless it is being deleted.
    let is_released =
        new_consumers.is_empty() && is_allocated(claim) && (!old_consumers.is_empty() || object::is_deleting(*claim));
    if new_consumers != old_consumers || is_released {
        let mut status = json!({"reservedFor": new_consumers});
        if new_consumers.is_empty() {
            status = json!({"reservedFor": null, "allocation": null});
        }
        let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
        return Plan::nothing().then(Step::parallel(vec![Write::merge(
            ObjectRef::of(*claim),
            Subresource::Status,
            patch,
        )]));
    }
    if !new_consumers.is_empty() {
        return Plan::nothing();
    }
    if object::is_deleting(*claim) {
        // Remove the finalizer only from a claim that is being deleted. Being unused is not enough, because the
        // scheduler adds the finalizer just before it allocates the claim.
        let Some(remaining) = object::finalizers_without(*claim, DELETE_PROTECTION_FINALIZER) else {
            return Plan::nothing();
        };
        let patch = json!({"metadata": {"resourceVersion": version, "finalizers": remaining}});
        return Plan::nothing().then(Step::parallel(vec![Write::merge(
            ObjectRef::of(*claim),
            Subresource::Main,
            patch,
        )]));
    }
    // Delete a generated claim once its pod is done, because the pod object may stay for long.
    let owner = object::controller(*claim).filter(|owner| owner.kind == "Pod");
    let is_owner_done =
        owner.is_some_and(|owner| pods.iter().any(|pod| object::uid(&**pod) == owner.uid && is_done(pod)));
    let delete = is_owner_done.then(|| Write::delete(ObjectRef::of(*claim), DeleteOptions::uid(object::uid(*claim))));
    Plan::nothing().then(Step::parallel(delete.into_iter().collect()))
}

/// Returns whether a pod references the named claim.
pub fn references_claim(pod: &Pod, claim: &str) -> bool {
    claims(pod).any(|name| name == claim)
}

/// Returns the object names of a pod's claims, as far as they are known.
pub fn claims(pod: &Pod) -> impl Iterator<Item = &str> {
    let statuses = pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref());
    let claims = pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten());
    let extended = pod.status.iter().flat_map(|status| &status.extended_resource_claim_status);
    claims.filter_map(move |claim| name_of(claim, statuses)).chain(extended.map(|status| &*status.resource_claim_name))
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::testing::TestCluster;

    fn pod(claims: Value) -> Pod {
        from_value(
            json!({"metadata": {"name": "p", "namespace": "default", "uid": "u"}, "spec": {"resourceClaims": claims},
            "status": {"phase": "Pending"}}),
        )
        .expect("a pod")
    }

    /// Returns the next plan for the pod or its claims.
    fn plan(cluster: &TestCluster) -> Plan {
        let (pods, claims) = (cluster.all::<Pod>(), cluster.all::<ResourceClaim>());
        let template = |name: &str| {
            cluster
                .all()
                .into_iter()
                .find(|template_object: &Arc<ResourceClaimTemplate>| object::name(&**template_object) == name)
        };
        let mut plans = pods.iter().map(|pod| plan_pod(pod, &claims, template)).collect::<Vec<_>>();
        plans.extend(claims.iter().map(|claim| plan_claim(&ClaimInput { claim, pods: &pods })));
        plans.into_iter().find(|plan| !plan.steps.is_empty()).unwrap_or_default()
    }

    #[test]
    fn creates_and_deletes_claim_with_pod() {
        let template = json!({"metadata": {"name": "t"}, "spec": {"metadata": {"labels": {"a": "b"}},
            "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "c"}}]}}}});
        let mut cluster = TestCluster::with(&from_value::<ResourceClaimTemplate>(template).expect("a template"));
        cluster.add(&pod(
            json!([{"name": "gpu", "resourceClaimTemplateName": "t"}, {"name": "x", "resourceClaimName": "x"}]),
        ));
        cluster.settle(plan);
        let claim = cluster.one::<ResourceClaim>();
        let name = object::name(&*claim).to_owned();
        assert!(name.starts_with("p-gpu-") && object::label(&*claim, "a") == Some("b"), "{claim:?}");
        assert_eq!(object::controller(&*claim).map(|owner| &*owner.uid), Some("u"));
        assert_eq!(claims(&cluster.one::<Pod>()).collect::<Vec<_>>(), [&*name, "x"]);

        // A pod bound without the scheduler also gets a reservation.
        let allocated = json!({"metadata": {"finalizers": [DELETE_PROTECTION_FINALIZER]}, "status": {"allocation": {"devices": {}}}});
        cluster.change::<ResourceClaim>(&name, &allocated);
        cluster.change::<Pod>("p", &json!({"spec": {"nodeName": "n"}}));
        cluster.settle(plan);
        assert!(is_reserved_for(&cluster.one::<ResourceClaim>(), "u"));

        cluster.change::<Pod>("p", &json!({"status": {"phase": "Succeeded"}}));
        cluster.settle(plan);
        assert_eq!(cluster.all::<ResourceClaim>(), []);
    }

    #[test]
    fn deallocates_after_last_pod() {
        let status =
            json!({"allocation": {"devices": {}}, "reservedFor": [pod_consumer("p", "u"), pod_consumer("q", "v")]});
        let claim = json!({"metadata": {"name": "x", "finalizers": [DELETE_PROTECTION_FINALIZER]}, "spec": {}, "status": status});
        let mut cluster = TestCluster::with(&from_value::<ResourceClaim>(claim).expect("a claim"));
        cluster.add(&pod(json!([{"name": "x", "resourceClaimName": "x"}])));
        cluster.settle(plan);
        let claim = cluster.one::<ResourceClaim>();
        assert_eq!((consumers(&claim), is_allocated(&claim)), (&[pod_consumer("p", "u")][..], true));
        cluster.change::<Pod>("p", &json!({"metadata": {"deletionTimestamp": "2030-01-01T00:00:00Z"}}));
        cluster.settle(plan);
        let claim = cluster.one::<ResourceClaim>();
        assert_eq!((consumers(&claim), is_allocated(&claim)), (&[][..], false));
    }

    #[test]
    fn warns_about_missing_template() {
        let plan = plan_pod(&pod(json!([{"name": "gpu", "resourceClaimTemplateName": "t"}])), &[], |_| None);
        let event = plan.events[0].on_success.as_ref().expect("a note");
        assert_eq!(
            (event.reason, &*event.message),
            ("FailedResourceClaimCreation", "PodResourceClaim gpu: resource claim template \"t\": not found")
        );
        let long = "a".repeat(60);
        let mut pod = pod(json!([]));
        pod.metadata.name = Some(long.clone());
        let write = create_claim(&pod, &long, &ResourceClaimTemplate::default());
        let crate::framework::plan::Action::Create { object, .. } = write.action else { panic!("a claim") };
        assert!(
            object["metadata"]["generateName"].as_str().is_some_and(|name| name.len() <= 58 && name.ends_with("a-"))
        );
    }
}
