//! Plans dry-run requests that make the API server call a webhook with a URL. No object shows whether that one works.

use api::meta::selector::Operator;
use serde_json::{Value, json};

use crate::{
    Cluster, Scope,
    views::{View, extension::Webhook},
};

/// An object to create with `dryRun=All`. An error belongs in [`Cluster::dry_run_errors`].
#[derive(Debug, PartialEq)]
pub struct DryRun {
    pub path: String,
    pub object: Value,
}

/// The groups and resources for which [`sample`] has a valid object.
const RESOURCES: [(&str, &str); 4] = [("", "configmaps"), ("", "secrets"), ("", "pods"), ("apps", "deployments")];

pub fn dry_runs(cluster: &Cluster, scope: &Scope) -> Vec<DryRun> {
    let webhooks = cluster.webhook_configurations().flat_map(|configuration| &configuration.webhooks);
    let remote =
        webhooks.filter(|webhook| webhook.client_config.service.is_none() && webhook.failure_policy != "Ignore");
    remote.filter_map(|webhook| plan(cluster, scope, webhook)).collect()
}

fn plan(cluster: &Cluster, scope: &Scope, webhook: &Webhook) -> Option<DryRun> {
    let has = |list: &[String], wanted: &str| list.iter().any(|it| [wanted, "*", "*/*"].contains(&it.as_str()));
    let (group, resource) = RESOURCES.into_iter().find(|(group, resource)| {
        webhook
            .rules
            .iter()
            .any(|it| has(&it.operations, "CREATE") && has(&it.api_groups, group) && has(&it.resources, resource))
    })?;
    let mut namespaces = cluster.namespaces.live().filter(|it| scope.namespace().is_none_or(|name| name == it.name()));
    let namespace = namespaces.find(|it| webhook.namespace_selector.0.matches(Some(&it.metadata.labels)))?;
    let mut object = sample(resource);
    object["metadata"] = json!({"generateName": "minik8s-doctor-"});
    for requirement in webhook.object_selector.0.requirements() {
        if let Operator::In(values) = &requirement.operator {
            object["metadata"]["labels"][&requirement.key] = values.first()?.as_str().into();
        }
    }
    let root = if group.is_empty() { "api".to_owned() } else { format!("apis/{group}") };
    Some(DryRun { path: format!("/{root}/v1/namespaces/{}/{resource}", namespace.name()), object })
}

fn sample(resource: &str) -> Value {
    let (labels, spec) = (json!({"app": "doctor"}), json!({"containers": [{"name": "doctor", "image": "doctor"}]}));
    match resource {
        "pods" => json!({"apiVersion": "v1", "kind": "Pod", "spec": spec}),
        "secrets" => json!({"apiVersion": "v1", "kind": "Secret"}),
        "configmaps" => json!({"apiVersion": "v1", "kind": "ConfigMap"}),
        _ => json!({"apiVersion": "apps/v1", "kind": "Deployment",
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}}),
    }
}
