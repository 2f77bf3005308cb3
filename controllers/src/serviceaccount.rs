//! Ensures that every namespace has the `default` ServiceAccount and the `kube-root-ca.crt` ConfigMap (root CA
//! publisher). Pure.

pub(crate) mod controller;
pub(crate) mod token_controller;
pub(crate) mod token_secret;

use api::meta::selector::Labels;
use client::{DeleteOptions, object};
use k8s_openapi::{
    api::core::v1::{ConfigMap, Namespace, ServiceAccount},
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use serde_json::json;

use crate::framework::plan::{EventNote, ObjectRef, Plan, Step, Subresource, Write, reference, value};

pub const DEFAULT_ACCOUNT_NAME: &str = "default";
pub const ROOT_CA_CONFIG_MAP: &str = "kube-root-ca.crt";
/// The reason of the event for a failed write of [`ROOT_CA_CONFIG_MAP`].
pub const FAILED_ROOT_CA_UPDATE: &str = "FailedRootCAUpdate";
/// With more metadata than this, a copy may exceed the size limit of an object once it has a larger CA bundle.
const MAX_METADATA_BYTES: usize = 512 << 10;
const CA_KEY: &str = "ca.crt";
const DESCRIPTION_ANNOTATION: (&str, &str) = (
    "kubernetes.io/description",
    "The certificate authority that vouches for the API server at its addresses inside the cluster.",
);

pub struct Input<'a> {
    pub namespace: &'a Namespace,
    pub account: Option<&'a ServiceAccount>,
    pub root_ca: Option<&'a ConfigMap>,
    pub root_ca_pem: &'a str,
}

pub fn plan(input: &Input<'_>) -> Plan {
    let terminating = input.namespace.status.as_ref().and_then(|s| s.phase.as_deref()) == Some("Terminating");
    if terminating || object::is_deleting(input.namespace) {
        return Plan::nothing();
    }
    let namespace = object::name(input.namespace);
    let mut writes = Vec::new();
    if input.account.is_none() {
        let metadata = meta(namespace, DEFAULT_ACCOUNT_NAME);
        writes.push(Write::create(&ServiceAccount { metadata, ..ServiceAccount::default() }));
    }
    writes.extend(publish_root_ca(namespace, input.root_ca, input.root_ca_pem));
    Plan::nothing().then(Step::parallel(writes))
}

/// Returns the next write that brings a namespace's copy up to date. Each write triggers another reconcile.
fn publish_root_ca(namespace: &str, existing: Option<&ConfigMap>, pem: &str) -> Option<Write> {
    let data: Labels = [(CA_KEY.to_owned(), pem.to_owned())].into();
    let mut new = ConfigMap { metadata: meta(namespace, ROOT_CA_CONFIG_MAP), data: Some(data), ..ConfigMap::default() };
    let write = match existing {
        None => {
            new.metadata.annotations =
                Some([(DESCRIPTION_ANNOTATION.0.to_owned(), DESCRIPTION_ANNOTATION.1.to_owned())].into());
            Write::create(&new)
        }
        Some(existing) if existing.data == new.data => return None,
        // This drops `binaryData`, which could have the same key or leave no room.
        Some(existing) if is_updatable(existing) => {
            new.metadata = existing.metadata.clone();
            Write::replace(&new)
        }
        Some(existing) => discard(existing),
    };
    let failed = EventNote::warning(FAILED_ROOT_CA_UPDATE, "Cannot update the cluster's CA bundle: {}");
    Some(write.with_events(reference(existing.unwrap_or(&new)), None, Some(failed)))
}

fn is_updatable(config_map: &ConfigMap) -> bool {
    config_map.immutable != Some(true) && value(&config_map.metadata).to_string().len() <= MAX_METADATA_BYTES
}

/// Removes a copy's finalizers or, if it has none, deletes it.
fn discard(config_map: &ConfigMap) -> Write {
    let metadata = &config_map.metadata;
    if metadata.finalizers.as_ref().is_none_or(Vec::is_empty) {
        return Write::delete(ObjectRef::of(config_map), DeleteOptions::unchanged(metadata));
    }
    let patch = json!({"metadata": {"resourceVersion": metadata.resource_version, "finalizers": null}});
    Write::merge(ObjectRef::of(config_map), Subresource::Main, patch)
}

fn meta(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta { namespace: Some(namespace.to_owned()), name: Some(name.to_owned()), ..ObjectMeta::default() }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::NamespaceStatus;

    use super::*;
    use crate::{framework::plan::Action, testing};

    #[test]
    fn creates_and_repairs_account_and_root_ca() {
        let mut namespace = Namespace { metadata: testing::meta("x"), ..Namespace::default() };
        let run = |namespace: &Namespace, account: Option<&ServiceAccount>, root_ca: Option<&ConfigMap>| {
            plan(&Input { namespace, account, root_ca, root_ca_pem: "PEM" })
        };
        let new = run(&namespace, None, None);
        assert_eq!(new.steps[0].writes.len(), 2);
        let Action::Create { object, .. } = &new.steps[0].writes[1].action else { panic!("a create: {new:?}") };
        let created: ConfigMap = serde_json::from_value(object.clone()).expect("a config map");
        assert_eq!(created.data.as_ref().and_then(|d| d.get(CA_KEY)).map(String::as_str), Some("PEM"));
        let account = ServiceAccount::default();
        assert_eq!(run(&namespace, Some(&account), Some(&created)), Plan::nothing());
        let tampered = ConfigMap { data: None, ..created };
        let repaired = run(&namespace, Some(&account), Some(&tampered));
        assert!(matches!(repaired.steps[0].writes[0].action, Action::Replace { .. }));
        namespace.status = Some(NamespaceStatus { phase: Some("Terminating".into()), conditions: None });
        assert_eq!(run(&namespace, None, None), Plan::nothing());
    }

    #[test]
    fn no_copy_of_the_root_ca_stays_outdated() {
        let large = "a".repeat(MAX_METADATA_BYTES);
        for (copy, expected) in [
            (json!({"immutable": true, "data": {CA_KEY: "PEM"}}), "nothing"),
            (json!({"immutable": true}), "delete"),
            (json!({"immutable": true, "metadata": {"finalizers": ["a.io/b"]}}), "remove finalizers"),
            (json!({"metadata": {"finalizers": ["a.io/b"]}}), "replace"),
            (json!({"binaryData": {CA_KEY: "YQ=="}}), "replace"),
            (json!({"metadata": {"labels": {"a": large}}}), "delete"),
        ] {
            let copy: ConfigMap = serde_json::from_value(copy).expect("a config map");
            let found = match publish_root_ca("x", Some(&copy), "PEM").map(|write| write.action) {
                None => "nothing",
                Some(Action::Delete { .. }) => "delete",
                Some(Action::Merge { .. }) => "remove finalizers",
                Some(Action::Replace { object, .. }) if object.get("binaryData").is_none() => "replace",
                Some(other) => panic!("{other:?}"),
            };
            assert_eq!(found, expected);
        }
    }
}
