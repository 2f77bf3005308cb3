//! The PodTolerationRestriction admission plugin: default tolerations and a whitelist, for each namespace or the
//! cluster. Messages match kube-apiserver's.

use api::{json::items, meta};
use input::Node;
use kinds::{
    policy::tolerations::{self, Toleration},
    status::{Reason, Status},
};
use serde::Deserialize;

use super::{is_pod_write, reject_pod, selection::Plugin};
use crate::{
    admission::{context::AdmissionContext, lookup},
    registry::change::Change,
    util::reloadable_file,
};

const DEFAULTS_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/defaultTolerations";
const WHITELIST_ANNOTATION: &str = "scheduler.alpha.kubernetes.io/tolerationsWhitelist";

/// The lists for namespaces without the annotations.
#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Settings {
    default: Vec<Toleration>,
    whitelist: Vec<Toleration>,
}

impl Settings {
    pub fn read(document: &Node) -> Result<Settings, String> {
        let group = "podtolerationrestriction.admission.k8s.io";
        let settings: Settings = reloadable_file::parse_node(document, group, &["v1alpha1"], "Configuration")?;
        tolerations::validate("default", &settings.default)?;
        tolerations::validate("whitelist", &settings.whitelist)?;
        Ok(settings)
    }

    /// Returns `None` unless the plugin is enabled and the write is one of a pod.
    fn of(context: &AdmissionContext<'_>, change: &Change<'_>) -> Option<Settings> {
        if !is_pod_write(change) {
            return None;
        }
        let configured = context.admission.plugin_config.current().pod_toleration_restriction.clone();
        configured.or(context.admission.plugins.is_enabled(Plugin::PodTolerationRestriction).then(Settings::default))
    }
}

pub fn admit(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(settings) = Settings::of(context, change) else { return Ok(()) };
    let mut defaults = Vec::new();
    if change.is_new() {
        defaults = annotated(context, change, DEFAULTS_ANNOTATION)?.unwrap_or(settings.default);
        // DefaultTolerationSeconds comes first, so its tolerations are merged and checked too.
        context.admission.toleration_seconds.admit(&mut change.new);
    }
    tolerations::add_defaults(&mut change.new, &defaults).map_err(Status::internal)?;
    validate(context, change)
}

pub fn validate(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let Some(settings) = Settings::of(context, change) else { return Ok(()) };
    if items(&change.new["spec"], "tolerations").is_empty() {
        return Ok(());
    }
    let (scope, whitelist) = match annotated(context, change, WHITELIST_ANNOTATION)? {
        Some(whitelist) => ("namespace", whitelist),
        None => ("cluster", settings.whitelist),
    };
    if tolerations::is_whitelisted(&change.new, &whitelist).map_err(Status::internal)? {
        return Ok(());
    }
    // kube-apiserver answers with 500 too.
    let message = format!(
        "pod tolerations (possibly merged with namespace default tolerations) conflict with its {scope} whitelist"
    );
    Err(Status::new(Reason::InternalError, message))
}

/// Reads a list from an annotation of the pod's namespace. An empty annotation overrides the cluster's list too.
fn annotated(
    context: &AdmissionContext<'_>,
    change: &Change<'_>,
    key: &str,
) -> Result<Option<Vec<Toleration>>, Status> {
    let namespace = lookup::namespace(context.storage, change)?;
    match meta::annotation(&namespace, key) {
        None => Ok(None),
        Some("" | "null") => Ok(Some(Vec::new())),
        Some(text) => serde_json::from_str(text).map(Some).map_err(|error| {
            reject_pod(change, &format!("the namespace's annotation {key} is not a JSON list of tolerations: {error}"))
        }),
    }
}
