//! The DefaultStorageClass and DefaultIngressClass admission plugins, which differ only in their kinds.

use std::cmp::Reverse;

use api::{
    meta,
    net::ingress_class::{self, LEGACY_CLASS_ANNOTATION},
    well_known::{self, STORAGE_CLASS_ANNOTATION},
};
use kinds::{catalog::built_in, status::Status};
use serde_json::Value;

use super::selection::Plugin;
use crate::{admission::context::AdmissionContext, registry::change::Change};

/// A kind whose objects have a class.
struct KindWithClass {
    plugin: Plugin,
    group: &'static str,
    kind: &'static str,
    /// The `spec` field that names the class.
    field: &'static str,
    /// The annotation that preceded the field.
    legacy_annotation: &'static str,
    /// The group and plural name of its class kind.
    classes: (&'static str, &'static str),
    /// The annotation that marks the default class.
    default_annotation: &'static str,
}

const KINDS_WITH_CLASS: [KindWithClass; 2] = [
    KindWithClass {
        plugin: Plugin::DefaultStorageClass,
        group: "",
        kind: "PersistentVolumeClaim",
        field: "storageClassName",
        legacy_annotation: STORAGE_CLASS_ANNOTATION,
        classes: ("storage.k8s.io", "storageclasses"),
        default_annotation: well_known::DEFAULT_STORAGE_CLASS_ANNOTATION,
    },
    KindWithClass {
        plugin: Plugin::DefaultIngressClass,
        group: "networking.k8s.io",
        kind: "Ingress",
        field: "ingressClassName",
        legacy_annotation: LEGACY_CLASS_ANNOTATION,
        classes: ("networking.k8s.io", "ingressclasses"),
        default_annotation: ingress_class::IS_DEFAULT_CLASS_ANNOTATION,
    },
];

pub fn run(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    let class_info = KINDS_WITH_CLASS
        .iter()
        .find(|class_info| class_info.kind == change.kind.kind && class_info.group == change.kind.group);
    let Some(class_info) =
        class_info.filter(|info| change.is_new() && context.admission.plugins.is_enabled(info.plugin))
    else {
        return Ok(());
    };
    let new = &change.new;
    if new["spec"].get(class_info.field).is_some() || meta::annotation(new, class_info.legacy_annotation).is_some() {
        return Ok(());
    }
    let (group, plural) = class_info.classes;
    let classes = built_in().by_plural(group, "v1", plural).expect("classes are built in");
    let class = newest_default(change.list_related(classes)?, class_info.default_annotation);
    if let (Some(class), Some(spec)) = (class, change.new.get_mut("spec").and_then(Value::as_object_mut)) {
        spec.insert(class_info.field.to_owned(), meta::name(&class).into());
    }
    Ok(())
}

fn newest_default(classes: Vec<Value>, default_annotation: &str) -> Option<Value> {
    let defaults = classes.into_iter().filter(|class| meta::annotation(class, default_annotation) == Some("true"));
    let creation_order =
        |class: &Value| (meta::creation_timestamp(class).to_owned(), Reverse(meta::name(class).to_owned()));
    defaults.max_by_key(creation_order)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn newest_default_class_wins() {
        let class = |name: &str, year: u32, value: &str| {
            json!({"metadata": {"name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z"),
                "annotations": {"a/b": value}}})
        };
        let classes = vec![class("a", 2024, "true"), class("c", 2025, "true"), class("b", 2025, "true")];
        assert_eq!(newest_default(classes, "a/b").as_ref().map(meta::name), Some("b"));
        assert_eq!(newest_default(vec![class("a", 2024, "false")], "a/b"), None);
    }
}
