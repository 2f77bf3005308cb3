//! The objects of disabled components.

use api::components::{ANNOTATION, Disabled};

use super::*;

const KUBE_SYSTEM: &str = "/api/v1/namespaces/kube-system";
const KUBE_DNS: &str = "/api/v1/namespaces/kube-system/services/kube-dns";
const LOCAL_CLASS: &str = "/apis/storage.k8s.io/v1/storageclasses/local";

#[tokio::test]
async fn objects_follow_the_flags() {
    let mut cluster = Cluster::start().await;
    for (list, code) in [(Some("dns,local-storage"), 404), (None, 200)] {
        cluster = cluster.restart(|config, _| config.disabled = Disabled::parse(list.unwrap_or_default())).await;
        assert_eq!(api::meta::annotation(&cluster.get(KUBE_SYSTEM, "").await.body, ANNOTATION), list);
        for path in [KUBE_DNS, LOCAL_CLASS] {
            assert_eq!(cluster.get(path, "").await.code, code, "{path}");
        }
    }
}

#[tokio::test]
async fn clients_cannot_change_the_annotation() {
    let status = format!("{KUBE_SYSTEM}/status");
    for list in [None, Some("dns")] {
        let cluster = Cluster::start_with(|config| config.disabled = Disabled::parse(list.unwrap_or_default())).await;
        for annotations in [json!({ANNOTATION: "network-policy"}), json!({"other": "value"})] {
            let metadata = json!({"name": "kube-system", "annotations": annotations});
            let edited = json!({"metadata": metadata, "status": {"phase": "Active"}});
            for path in [KUBE_SYSTEM, status.as_str()] {
                let response = cluster.call("PUT", path, edited.clone()).await;
                assert_eq!(response.code, 200, "{path}: {}", response.body);
                assert_eq!(api::meta::annotation(&response.body, ANNOTATION), list, "{path}");
            }
        }
        assert_eq!(api::meta::annotation(&cluster.get(KUBE_SYSTEM, "").await.body, "other"), Some("value"));
    }
}

#[tokio::test]
async fn new_cluster_encrypts_public_traffic_until_it_is_turned_off() {
    let name = api::well_known::ENCRYPT_PUBLIC_TRAFFIC_ANNOTATION;
    let cluster = Cluster::start().await;
    for (annotations, expected) in [(json!({}), "true"), (json!({name: "false"}), "false")] {
        let edited = json!({"metadata": {"name": "kube-system", "annotations": annotations}});
        assert_eq!(api::meta::annotation(&cluster.call("PUT", KUBE_SYSTEM, edited).await.body, name), Some(expected));
    }
    let cluster = cluster.restart(|_, _| {}).await;
    assert_eq!(api::meta::annotation(&cluster.get(KUBE_SYSTEM, "").await.body, name), Some("false"));
}

#[tokio::test]
async fn service_applied_over_kube_dns_loses_the_proxy_label() {
    let cluster = Cluster::start().await;
    let mut service = cluster.get(KUBE_DNS, "").await.body;
    service["spec"]["selector"] = json!({"k8s-app": "kube-dns"});
    assert_eq!(cluster.call("PUT", KUBE_DNS, service.clone()).await.code, 200);
    let cluster = cluster.restart(|config, _| config.disabled = Disabled::parse("dns")).await;
    let stored = cluster.get(KUBE_DNS, "").await.body;
    assert_eq!(stored["spec"], service["spec"]);
    assert_eq!(api::meta::label(&stored, api::well_known::SERVICE_PROXY_NAME_LABEL), None);
}
