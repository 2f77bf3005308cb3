//! The API server cannot call an admission webhook, and rejects the requests that it should see.

use std::collections::BTreeMap;

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let mut failures = BTreeMap::<_, Vec<_>>::new();
    for (workload, message) in index.creation_failures() {
        if let Some(name) = failed_webhook(message) {
            failures.entry(name).or_default().push((workload, message));
        }
    }
    for configuration in index.cluster.webhook_configurations() {
        for webhook in &configuration.webhooks {
            let is_ignored = webhook.failure_policy == "Ignore";
            let victims = failures.get(webhook.name.as_str()).filter(|_| !is_ignored).map_or(&[][..], Vec::as_slice);
            let defect = index.endpoint_defect(&webhook.client_config);
            let mut dry_runs = index.cluster.dry_run_errors.iter().map(String::as_str);
            let error =
                dry_runs.find(|it| failed_webhook(it) == Some(&webhook.name)).or(victims.first().map(|(_, it)| *it));
            if defect.is_none() && error.is_none() {
                continue;
            }
            // Asked before the victims are linked, since a webhook may block its own pods.
            let service = webhook.client_config.service_id();
            let has_cause = service
                .is_some_and(|service| diagnosis.is_explained(service) && diagnosis.link(service, configuration.id()));
            let namespaces = index
                .cluster
                .namespaces
                .live()
                .filter(|it| !is_ignored && webhook.namespace_selector.0.matches(Some(&it.metadata.labels)));
            for id in namespaces.map(View::id).chain(victims.iter().map(|(workload, _)| workload.id())) {
                diagnosis.link(configuration.id(), id);
            }
            if has_cause {
                continue;
            }
            let cause =
                format!("The admission webhook is unavailable: {}", defect.as_deref().unwrap_or("calls to it fail"));
            let effect = if is_ignored { "is skipped" } else { "rejects every request that it matches" };
            let problem = Problem::new(configuration.id(), cause)
                .evidence(&format!(
                    "With failurePolicy {}, webhook {:?} {effect}",
                    webhook.failure_policy, webhook.name
                ))
                .evidence(error.unwrap_or_default())
                .evidence("Restore its backend or, if that was uninstalled, delete this configuration");
            let problem = problem.warning_if(is_ignored);
            diagnosis.report(if defect.is_some() { problem.shared() } else { problem });
        }
    }
    if index.cluster.mutating_webhooks.covers("") && index.cluster.validating_webhooks.covers("") {
        return;
    }
    for (name, victims) in failures {
        for (workload, message) in victims {
            let cause = format!("Pods cannot be created: the admission webhook {name:?} is unavailable");
            diagnosis.report(
                Problem::new(index.top_owner(workload), cause).evidence(message).shared().affects([workload.id()]),
            );
        }
    }
}

fn failed_webhook(message: &str) -> Option<&str> {
    text::between(message, "failed calling webhook \"", '"')
}
