//! Removes a cluster's own credentials and records from its objects, before they are saved. Pure.

use api::{
    cluster_api::backup_status::{BACKUPS, LAST_BACKUP, S3_SNAPSHOTS},
    meta,
    well_known::{
        CREDENTIAL_ROTATION_ANNOTATION, LAST_APPLIED_ANNOTATION, LEGACY_TOKEN_TYPE, MIRROR_POD_ANNOTATION,
        SIGNING_KEY_ANNOTATION, TRUST_VERSION_ANNOTATION,
    },
};
use apiserver::clone::Record;

use super::objects::remove_fields;

const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Of the Secret with the ACME account key, and the ConfigMap with the DNS records that its owner will delete.
const ACME_STATE_PREFIX: &str = "minik8s-acme-";

/// Returns `None` for a record that is not saved.
pub fn scrub(mut record: Record) -> Option<Record> {
    if belongs_to_original(&record) {
        return None;
    }
    match record.resource() {
        "secrets" if record.value["type"] == LEGACY_TOKEN_TYPE => {
            remove_fields(&mut record.value, "/data", &["token", "ca.crt"]);
            // It has the token too, if the Secret was read and applied again.
            meta::unset_annotation(&mut record.value, LAST_APPLIED_ANNOTATION);
        }
        "configmaps" if meta::name(&record.value) == "kube-root-ca.crt" => {
            remove_fields(&mut record.value, "", &["data"]);
        }
        "namespaces" => {
            for name in [CREDENTIAL_ROTATION_ANNOTATION, SIGNING_KEY_ANNOTATION, TRUST_VERSION_ANNOTATION] {
                meta::unset_annotation(&mut record.value, name);
            }
        }
        _ => {}
    }
    Some(record)
}

/// A clone creates its own of these, if it needs them.
fn belongs_to_original(record: &Record) -> bool {
    let object = &record.value;
    match (record.resource(), meta::namespace(object), meta::name(object)) {
        ("configmaps", "kube-system", "extension-apiserver-authentication" | BACKUPS | LAST_BACKUP | S3_SNAPSHOTS)
        | ("endpoints" | "endpointslices.discovery.k8s.io", "default", "kubernetes")
        | ("leases.coordination.k8s.io", "kube-node-lease", _)
        | ("certificatesigningrequests.certificates.k8s.io", ..) => true,
        ("secrets" | "configmaps", "kube-system", name) if name.starts_with(ACME_STATE_PREFIX) => true,
        ("secrets", "kube-system", _) => object["type"] == BOOTSTRAP_TOKEN_TYPE,
        ("pods", ..) => meta::annotation(object, MIRROR_POD_ANNOTATION).is_some(),
        _ => false,
    }
}
