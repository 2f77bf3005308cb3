//! A HorizontalPodAutoscaler has no target or no metrics.

use api::{components::Component, meta::selector::Selector};

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::{View, pod::Pod, workload::Autoscaler},
};

/// New pods have no resource metrics until they have been sampled twice.
const FIRST_METRICS_SECONDS: i64 = 90;
const METRICS_API_SERVICE: &str = "v1beta1.metrics.k8s.io";

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for autoscaler in index.cluster.autoscalers.live() {
        let (id, target, conditions) = (autoscaler.id(), autoscaler.target(), &autoscaler.status.conditions);
        let workload = index.workload(target);
        if let Some(condition) = conditions.if_false("AbleToScale").filter(|_| workload.is_none()) {
            let cause = format!(
                "The autoscaler's target, {} {:?}, does not exist or cannot be scaled",
                target.kind, target.name
            );
            diagnosis.report(Problem::new(id, cause).evidence(&condition.message).next_edit());
            continue;
        }
        let Some(condition) = conditions.if_false("ScalingActive").filter(|it| it.reason != "ScalingDisabled") else {
            continue;
        };
        let labels = workload.map(|workload| Selector::from_map(&workload.template().metadata.labels));
        let groups = labels.map(|labels| index.groups.select(id.namespace, &labels)).unwrap_or_default();
        // Pods, not the template: a LimitRange may add requests.
        let newest = groups
            .iter()
            .filter(|it| it.id == target)
            .flat_map(|it| &it.pods)
            .max_by_key(|pod| pod.metadata.creation_timestamp);
        let needs_metrics_api = condition.reason.ends_with("ResourceMetric");
        let is_warming_up = needs_metrics_api && index.age(condition.last_transition_time) < FIRST_METRICS_SECONDS;
        let problem = match newest.and_then(|pod| missing_request(autoscaler, pod)) {
            _ if needs_metrics_api && lacks_metrics_api(index) => {
                Problem::new(id, "The autoscaler cannot get its metrics: nothing serves metrics.k8s.io")
                    .evidence(&index.disabled_evidence(Component::MetricsApi))
            }
            Some((container, resource)) => {
                let flags =
                    format!("-c {} {}", text::quote(container), text::quote(&format!("--requests={resource}=AMOUNT")));
                Problem::new(
                    id,
                    format!(
                        "The autoscaler has no utilization metric: container {container:?} has no {resource} request"
                    ),
                )
                .next(format!("{} {flags}", text::kubectl("set resources", target)))
            }
            None if is_warming_up || diagnosis.is_explained(id) => continue,
            None => Problem::new(id, format!("The autoscaler cannot get its metrics ({})", condition.reason)),
        };
        diagnosis.report(problem.evidence(&condition.message).affects(workload.map(View::id)));
    }
}

fn lacks_metrics_api(index: &Index<'_>) -> bool {
    index.is_disabled(Component::MetricsApi) && index.cluster.api_services.is_missing("", METRICS_API_SERVICE)
}

/// A container and the resource that it must request, because utilization is a percentage of the request.
fn missing_request<'a>(autoscaler: &'a Autoscaler, pod: &'a Pod) -> Option<(&'a str, &'a str)> {
    let sources = autoscaler.spec.metrics.iter().flat_map(|metric| [&metric["resource"], &metric["containerResource"]]);
    sources.filter(|source| source["target"]["type"] == "Utilization").find_map(|source| {
        let resource = source["name"].as_str().filter(|name| !pod.spec.resources.requests.contains_key(*name))?;
        let mut containers =
            pod.spec.containers.iter().filter(|it| source["container"].as_str().is_none_or(|name| name == it.name));
        Some((containers.find(|it| !it.resources.requests.contains_key(resource))?.name.as_str(), resource))
    })
}
