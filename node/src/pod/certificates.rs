//! Fetches ClusterTrustBundles and issues PodCertificateRequests for projected volumes.

use std::{
    collections::{BTreeSet, HashMap, hash_map::Entry},
    sync::Arc,
    time::Duration,
};

use api::meta::selector::Selector;
use client::{Client, ListParams, object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    ByteString,
    api::{
        certificates::v1::{ClusterTrustBundle, PodCertificateRequest, PodCertificateRequestSpec},
        core::v1::{
            ClusterTrustBundleProjection, Node, Pod, PodCertificateProjection, ServiceAccount, VolumeProjection,
        },
    },
    apimachinery::pkg::apis::meta::v1::ObjectMeta,
};
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};
use utils::with_causes;

use crate::{podenv::env::IssuedCertificate, volumes::payload};

/// The default `maxExpirationSeconds`.
const DEFAULT_EXPIRATION_SECONDS: i32 = 86_400;
/// How long to wait for a signer before creating a new request.
const SIGNER_TIMEOUT: Duration = Duration::from_secs(60);
/// The initial poll interval; it doubles.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(5);

/// Each projection's certificate, or why it was not issued, by [`payload::projection_key`].
pub type Certificates = HashMap<String, Result<Arc<IssuedCertificate>, String>>;

fn projections(pod: &Pod) -> impl Iterator<Item = &VolumeProjection> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.flat_map(|volume| volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten()))
}

/// Fetches the trust bundles of a pod's volumes, by [`payload::bundle_key`]; `None` where no bundle matches. Stops
/// fetching once they exceed [`payload::MAX_EXTRA_BYTES`].
pub async fn bundles(client: &Client, pod: &Pod) -> Result<HashMap<String, Option<String>>, client::Error> {
    let (mut by_key, mut bytes) = (HashMap::new(), 0);
    for projection in projections(pod).filter_map(|source| source.cluster_trust_bundle.as_ref()) {
        if let Entry::Vacant(entry) = by_key.entry(payload::bundle_key(projection))
            && bytes <= payload::MAX_EXTRA_BYTES
        {
            let found = bundle(client, projection).await?;
            bytes += found.as_ref().map_or(0, String::len);
            entry.insert(found);
        }
    }
    Ok(by_key)
}

async fn bundle(client: &Client, projection: &ClusterTrustBundleProjection) -> Result<Option<String>, client::Error> {
    let found = match (&projection.name, &projection.signer_name) {
        (Some(name), _) => match client.get::<ClusterTrustBundle>("", name).await {
            Ok(bundle) => vec![bundle],
            Err(error) if error.is_not_found() => Vec::new(),
            Err(error) => return Err(error),
        },
        (None, signer) => {
            let signer = signer.as_deref().unwrap_or_default();
            let list = ListParams::fields(format!("spec.signerName={signer}"));
            let selector = projection.label_selector.as_ref().map_or_else(Selector::nothing, Selector::from_typed);
            let mut found = client.list::<ClusterTrustBundle>("", &list).await?.items;
            found.retain(|bundle| selector.matches(bundle.metadata.labels.as_ref()));
            found
        }
    };
    let texts: Vec<&str> = found.iter().map(|bundle| bundle.spec.trust_bundle.as_str()).collect();
    Ok((!texts.is_empty()).then(|| merge_bundles(&texts)))
}

/// Merges bundles, removing duplicate certificates.
fn merge_bundles(bundles: &[&str]) -> String {
    const END: &str = "-----END CERTIFICATE-----";
    let certificates = bundles.iter().flat_map(|bundle| bundle.split_inclusive(END));
    let blocks = certificates.filter_map(|text| text.find("-----BEGIN CERTIFICATE-----").map(|start| &text[start..]));
    let unique: BTreeSet<&str> = blocks.collect();
    unique.into_iter().map(|block| format!("{block}\n")).collect()
}

/// Returns the certificates of a pod's volumes, reusing those not yet due for refresh.
pub async fn certificates(client: &Client, pod: &Pod, node: &str, cached: &Certificates) -> Certificates {
    let mut by_key = Certificates::new();
    for projection in projections(pod).filter_map(|source| source.pod_certificate.as_ref()) {
        let key = payload::projection_key(projection);
        let fresh =
            cached.get(&key).filter(|cached| cached.as_ref().is_ok_and(|cached| Timestamp::now() < cached.refresh_at));
        let issued = match fresh {
            Some(issued) => issued.clone(),
            None => match certificate(client, pod, node, projection).await {
                Ok(issued) => Ok(Arc::new(issued)),
                // Keep the old certificate if renewal fails.
                Err(error) => cached.get(&key).filter(|cached| cached.is_ok()).cloned().unwrap_or(Err(error)),
            },
        };
        by_key.insert(key, issued);
    }
    by_key
}

async fn certificate(
    client: &Client,
    pod: &Pod,
    node: &str,
    projection: &PodCertificateProjection,
) -> Result<IssuedCertificate, String> {
    let failed = |error: client::Error| with_causes(&error);
    let algorithm = match &*projection.key_type {
        "ECDSAP256" => &PKCS_ECDSA_P256_SHA256,
        "ECDSAP384" => &PKCS_ECDSA_P384_SHA384,
        "ED25519" => &PKCS_ED25519,
        other => return Err(format!("unsupported key type {other}: use ECDSAP256, ECDSAP384 or ED25519")),
    };
    let key = KeyPair::generate_for(algorithm).map_err(|error| error.to_string())?;
    let stub = CertificateParams::default().serialize_request(&key).map_err(|error| error.to_string())?;
    let (namespace, name) = (object::namespace(pod), object::name(pod));
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
    let account = client.get::<ServiceAccount>(namespace, account).await.map_err(failed)?;
    let node = client.get::<Node>("", node).await.map_err(failed)?;
    let request = PodCertificateRequest {
        metadata: ObjectMeta {
            generate_name: Some(format!("{name}-")),
            namespace: Some(namespace.to_owned()),
            owner_references: Some(vec![object::controller_reference(pod)]),
            ..ObjectMeta::default()
        },
        spec: PodCertificateRequestSpec {
            signer_name: projection.signer_name.clone(),
            pod_name: name.to_owned(),
            pod_uid: object::uid(pod).to_owned(),
            service_account_name: object::name(&account).to_owned(),
            service_account_uid: object::uid(&account).to_owned(),
            node_name: object::name(&node).to_owned(),
            node_uid: object::uid(&node).to_owned(),
            max_expiration_seconds: Some(projection.max_expiration_seconds.unwrap_or(DEFAULT_EXPIRATION_SECONDS)),
            stub_pkc_s10_request: ByteString(stub.der().to_vec()),
            unverified_user_annotations: projection.user_annotations.clone(),
        },
        status: None,
    };
    let request = client.create(&request).await.map_err(failed)?;
    let name = object::name(&request);
    let signed = async {
        let mut backoff = POLL_MIN;
        loop {
            let current = client.get::<PodCertificateRequest>(namespace, name).await.map_err(failed)?;
            if let Some(result) = request_result(current) {
                return result;
            }
            tokio::time::sleep(backoff).await;
            backoff = POLL_MAX.min(backoff * 2);
        }
    };
    let timeout_error =
        || Err(format!("signer {:?} has not responded to the request {name} yet", projection.signer_name));
    let (chain, refresh_at) = tokio::time::timeout(SIGNER_TIMEOUT, signed).await.unwrap_or_else(|_| timeout_error())?;
    Ok(IssuedCertificate { key: key.serialize_pem(), chain, refresh_at })
}

/// Returns the chain and refresh time, or the failure; `None` while pending.
fn request_result(request: PodCertificateRequest) -> Option<Result<(String, Timestamp), String>> {
    let status = request.status?;
    let condition = status.conditions.iter().flatten().find(|it| it.status == "True")?;
    if condition.type_ != "Issued" {
        return Some(Err(format!(
            "the certificate request is marked {}: {}",
            condition.type_.to_lowercase(),
            condition.message
        )));
    }
    let refresh_at =
        status.begin_refresh_at.map_or_else(|| Timestamp::now() + SignedDuration::from_hours(12), |at| at.0);
    Some(Ok((status.certificate_chain?, refresh_at)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn merging_deduplicates_certificates() {
        let block = |text: &str| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----");
        let (a, b) = (block("a"), block("b"));
        assert_eq!(merge_bundles(&[&format!("a comment\n{b}\n{a}\n"), &a]), format!("{a}\n{b}\n"));
    }

    #[test]
    fn reads_request_result() {
        let request = |status: serde_json::Value| {
            let spec = json!({"signerName": "a/b", "podName": "", "podUID": "", "serviceAccountName": "", "serviceAccountUID": "",
                "nodeName": "", "nodeUID": "", "stubPKCS10Request": ""});
            serde_json::from_value::<PodCertificateRequest>(json!({"metadata": {}, "spec": spec, "status": status}))
                .unwrap()
        };
        let condition = |kind: &str| {
            json!([{"type": kind, "status": "True", "reason": "r", "message": "m",
            "lastTransitionTime": "2030-01-01T00:00:00Z"}])
        };
        assert_eq!(request_result(request(json!({}))), None);
        let denied = request_result(request(json!({"conditions": condition("Denied")})));
        assert_eq!(denied, Some(Err("the certificate request is marked denied: m".to_owned())));
        let issued = json!({"conditions": condition("Issued"), "certificateChain": "c", "beginRefreshAt": "2030-01-01T00:00:00Z"});
        assert_eq!(
            request_result(request(issued)),
            Some(Ok(("c".to_owned(), "2030-01-01T00:00:00Z".parse().unwrap())))
        );
    }
}
