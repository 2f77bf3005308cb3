//! The defaults that a stored object may lack, such as the rounding of quantities. They spare the values of the stored
//! object: otherwise an unrelated update would roll a workload, or fail on an immutable field.

use api::{
    json::{copy_field, get, member, str_field},
    meta::{self, quantity::Quantity},
    schema::{Message, Type},
};
use serde_json::Value;

use super::Kind;

/// Annotations that predate the `initContainers` field. Kubernetes drops them.
const INIT_CONTAINER_ANNOTATIONS: [&str; 4] = [
    "pod.alpha.kubernetes.io/init-containers",
    "pod.alpha.kubernetes.io/init-container-statuses",
    "pod.beta.kubernetes.io/init-containers",
    "pod.beta.kubernetes.io/init-container-statuses",
];

impl Kind {
    /// Applies the defaults that depend on the stored object, which is null for a create. Runs before
    /// [`Kind::default`].
    pub fn default_ratcheted(&self, new: &mut Value, old: &Value) {
        if self.schema.crd_schema.is_none() {
            default_message(&self.schema, new, old);
        }
    }
}

fn default_message(message: &Message, new: &mut Value, old: &Value) {
    match &*message.short_name {
        // These can be large, and contain nothing to default.
        "ObjectMeta" | "JSONSchemaProps" => return,
        "PodSpec" if new == old => return,
        "Container" | "EphemeralContainer" => keep_pull_policy(new, old, "image", "imagePullPolicy"),
        "ImageVolumeSource" => keep_pull_policy(new, old, "reference", "pullPolicy"),
        // `user` is behind a disabled feature gate.
        "ClusterTrustBundleProjection" | "PodCertificateProjection" if get(old, "user").is_none() => {
            copy_field(new, old, "user");
        }
        "Pod" | "PodTemplateSpec" => {
            for key in INIT_CONTAINER_ANNOTATIONS {
                if meta::annotation(new, key).is_some() && meta::annotation(old, key).is_none() {
                    meta::unset_annotation(new, key);
                    if meta::annotations(new).is_some_and(|rest| rest.is_empty()) {
                        meta::unset(new, "annotations");
                    }
                }
            }
        }
        _ => {}
    }
    for (name, value) in new.as_object_mut().into_iter().flatten() {
        if let Some(field) = message.field(name) {
            default_value(message, &field.ty, value, member(old, name));
        }
    }
}

fn default_value(parent: &Message, ty: &Type, new: &mut Value, old: &Value) {
    match (ty, new) {
        (Type::Message(message), new) => default_message(message, new, old),
        (Type::Quantity, new) => keep_whole_bytes(new, old),
        (Type::List(inner), Value::Array(items)) => {
            for (index, item) in items.iter_mut().enumerate() {
                default_value(parent, inner, item, &old[index]);
            }
        }
        (Type::Map(inner), Value::Object(entries)) => {
            // Kubernetes rounds only the ResourceLists in the types of the core group.
            let is_resource_list = matches!(**inner, Type::Quantity) && parent.api_version() == "v1";
            for (key, entry) in entries {
                let old = member(old, key);
                default_value(parent, inner, entry, old);
                if is_resource_list
                    && entry != old
                    && let Ok(amount) = Quantity::from_value(entry)
                {
                    *entry = amount.rounded_to_milli().to_string().into();
                }
            }
        }
        _ => {}
    }
}

/// A stored binary quantity such as `0.1Gi` may be rounded up to whole bytes, from 1Ki on.
fn keep_whole_bytes(new: &mut Value, old: &Value) {
    if old.is_string()
        && new != old
        && let Ok(amount) = Quantity::from_value(new)
        && !amount.is_whole()
        && amount.units() > 1024
        && *old == Quantity::from_bytes(amount.units()).to_string()
    {
        new.clone_from(old);
    }
}

/// The stored default of the pull policy of `name:latest@digest` may be `IfNotPresent`.
fn keep_pull_policy(new: &mut Value, old: &Value, image: &str, policy: &str) {
    if str_field(old, image).contains(":latest@")
        && str_field(old, policy) == "IfNotPresent"
        && get(new, image) == get(old, image)
        && str_field(new, policy).is_empty()
    {
        copy_field(new, old, policy);
    }
}
