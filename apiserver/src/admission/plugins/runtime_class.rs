//! The RuntimeClass admission plugin. Messages match kube-apiserver's.

use std::sync::Arc;

use api::{
    json::{non_empty_str, str_field},
    meta,
};
use kinds::{built_in::node::runtime_class, catalog::built_in, kind::Kind, status::Status};

use crate::{
    admission::{
        context::AdmissionContext,
        lookup::get_latest,
        plugins::{is_new_pod, reject_pod},
    },
    registry::change::Change,
    storage::{Storage, keys},
};

/// Applies the overhead and scheduling constraints of a new pod's RuntimeClass. Fails if the class is missing.
pub async fn admit(storage: &Storage, change: &mut Change<'_>) -> Result<(), Status> {
    let class = match non_empty_str(&change.new["spec"], "runtimeClassName") {
        None => None,
        Some(name) => match get_latest(storage, &keys::object(runtime_classes(), "", name)).await? {
            None => return Err(reject_pod(change, &format!("pod rejected: RuntimeClass {name:?} not found"))),
            found => found,
        },
    };
    runtime_class::apply_to_pod(&mut change.new, class.as_deref())
        .map_err(|message| reject_pod(change, &format!("pod rejected: {message}")))
}

/// Rejects a new pod whose overhead does not come from its RuntimeClass.
pub fn check_overhead(_: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !is_new_pod(change) || !change.new["spec"]["overhead"].is_object() {
        return Ok(());
    }
    let (classes, name) = (change.list_related(runtime_classes())?, str_field(&change.new["spec"], "runtimeClassName"));
    let class = classes.iter().find(|class| meta::name(class) == name);
    if runtime_class::has_unexpected_overhead(&change.new, class) {
        let message = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
        return Err(Status::forbidden(change.kind, meta::name(&change.new), message));
    }
    Ok(())
}

fn runtime_classes() -> &'static Arc<Kind> {
    built_in().by_plural("node.k8s.io", "v1", "runtimeclasses").expect("runtime classes are built in")
}
