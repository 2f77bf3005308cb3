//! The PodNodeSelector admission plugin, which confines a namespace's pods to some nodes. Messages match
//! kube-apiserver's.

use std::collections::BTreeMap;

use api::{
    json::{entries, object_mut},
    meta,
    validation::names,
};
use input::Node;
use kinds::status::Status;
use serde::Deserialize;

use super::{is_new_pod, reject_pod, selection::Plugin};
use crate::{
    admission::{context::AdmissionContext, lookup},
    registry::change::Change,
};

const ANNOTATION: &str = "scheduler.alpha.kubernetes.io/node-selector";
/// The key of the selector for namespaces without the annotation. It cannot be a namespace's name.
const CLUSTER_DEFAULT: &str = "clusterDefaultNodeSelector";

type Labels = BTreeMap<String, String>;

/// The cluster's default selector, and the labels that each namespace's pods may select.
#[derive(Default)]
pub struct Settings(BTreeMap<String, Labels>);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Configuration {
    #[serde(default, alias = "PodNodeSelectorPluginConfig")]
    pod_node_selector_plugin_config: BTreeMap<String, Option<String>>,
}

impl Settings {
    pub fn read(document: &Node) -> Result<Settings, String> {
        let configuration: Configuration =
            document.without(&["apiVersion", "kind"]).deserialize().map_err(|error| error.to_string())?;
        let mut selectors = BTreeMap::new();
        for (name, text) in configuration.pod_node_selector_plugin_config {
            let field = format!("podNodeSelectorPluginConfig.{name}");
            if name != CLUSTER_DEFAULT && !names::dns1123_label(&name).is_empty() {
                return Err(format!("{field}: expected {CLUSTER_DEFAULT} or the name of a namespace"));
            }
            let labels = parse(&text.unwrap_or_default()).map_err(|cause| format!("{field}: {cause}"))?;
            selectors.insert(name, labels);
        }
        Ok(Settings(selectors))
    }
}

/// Adds the namespace's selector to a new pod.
pub fn admit(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(constraints) = Constraints::of(context, change)? else { return Ok(()) };
    for (key, value) in &constraints.required {
        let selector = object_mut(object_mut(&mut change.new, "spec"), "nodeSelector");
        if selector.get(key).is_none() {
            selector[key] = value.as_str().into();
        }
    }
    constraints.check(change)
}

pub fn validate(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    Constraints::of(context, change)?.map_or(Ok(()), |constraints| constraints.check(change))
}

struct Constraints {
    required: Labels,
    /// Empty allows every label.
    whitelist: Labels,
}

impl Constraints {
    /// Returns `None` unless the plugin is enabled and the write creates a pod.
    fn of(context: &AdmissionContext<'_>, change: &Change<'_>) -> Result<Option<Constraints>, Status> {
        if !is_new_pod(change) {
            return Ok(None);
        }
        let config = context.admission.plugin_config.current();
        if config.pod_node_selector.is_none() && !context.admission.plugins.is_enabled(Plugin::PodNodeSelector) {
            return Ok(None);
        }
        let configured = |name: &str| {
            config.pod_node_selector.as_ref().and_then(|settings| settings.0.get(name)).cloned().unwrap_or_default()
        };
        let namespace = lookup::namespace(context.storage, change)?;
        let invalid = |cause| reject_pod(change, &format!("the namespace's annotation {ANNOTATION}: {cause}"));
        let required = match meta::annotation(&namespace, ANNOTATION) {
            Some(text) => parse(text).map_err(invalid)?,
            None => configured(CLUSTER_DEFAULT),
        };
        Ok(Some(Constraints { required, whitelist: configured(&change.write.target.namespace) }))
    }

    fn check(&self, change: &Change<'_>) -> Result<(), Status> {
        let selector = || entries(&change.new["spec"], "nodeSelector");
        if selector().any(|(key, value)| self.required.get(key).is_some_and(|required| required != value)) {
            return Err(reject_pod(change, "pod node label selector conflicts with its namespace node label selector"));
        }
        let is_whitelisted = |(key, value): (&str, &str)| self.whitelist.get(key).is_some_and(|it| it == value);
        if !self.whitelist.is_empty() && !selector().all(is_whitelisted) {
            return Err(reject_pod(change, "pod node label selector labels conflict with its namespace whitelist"));
        }
        Ok(())
    }
}

/// Parses `key=value,key=value`.
fn parse(selector: &str) -> Result<Labels, String> {
    if selector.is_empty() {
        return Ok(Labels::new());
    }
    let label = |text: &str| match text.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
        Some((key, value)) if names::qualified_name(key).is_empty() && names::label_value(value).is_empty() => {
            Ok((key.to_owned(), value.to_owned()))
        }
        _ => Err(format!("invalid selector: {text:?} is not a label of the form key=value")),
    };
    selector.split(',').map(label).collect()
}
