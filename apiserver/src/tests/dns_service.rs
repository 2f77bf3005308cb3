//! The Service `kube-system/kube-dns`.

use super::*;

const SYSTEM_SERVICES: &str = "/api/v1/namespaces/kube-system/services";
const KUBE_DNS: &str = "/api/v1/namespaces/kube-system/services/kube-dns";

#[tokio::test]
async fn cluster_ip_follows_cluster_dns() {
    let configure = |config: &mut Config, dns: &str| {
        config.cluster_cidr = "10.42.0.0/16,fd00:42::/56".to_owned();
        config.service_cidr = "10.43.0.0/16,fd00:43::/112".to_owned();
        config.cluster_dns = dns.parse().unwrap();
    };
    let cluster = Cluster::start_with(|config| configure(config, "10.43.0.10")).await;
    assert_eq!(cluster.get(KUBE_DNS, "").await.body["spec"]["clusterIPs"], json!(["10.43.0.10"]));
    let cluster = cluster.restart(|config, _| configure(config, "fd00:43::a")).await;
    assert_eq!(cluster.get(KUBE_DNS, "").await.body["spec"]["clusterIPs"], json!(["fd00:43::a"]));
}

#[tokio::test]
async fn users_service_is_left_unchanged() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("DELETE", KUBE_DNS, json!({})).await.code, 200);
    let own = json!({"metadata": {"name": "kube-dns"}, "spec": {"ports": [{"port": 53}]}});
    let created = cluster.call("POST", SYSTEM_SERVICES, own).await;
    assert_eq!(created.code, 201, "{}", created.body);
    let cluster = cluster.restart(|_, _| {}).await;
    assert_eq!(cluster.get(KUBE_DNS, "").await.body, created.body);
}

#[tokio::test]
async fn is_created_once_its_address_is_free() {
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("DELETE", KUBE_DNS, json!({})).await.code, 200);
    let holder = json!({"metadata": {"name": "a"}, "spec": {"clusterIP": "10.96.0.10", "ports": [{"port": 53}]}});
    assert_eq!(cluster.call("POST", SERVICES, holder).await.code, 201);
    let cluster = cluster.restart(|_, _| {}).await;
    assert_eq!(cluster.get(KUBE_DNS, "").await.code, 404);
    assert_eq!(cluster.call("DELETE", &format!("{SERVICES}/a"), json!({})).await.code, 200);
    cluster.wait_for_field(SYSTEM_SERVICES, "kube-dns", "/spec/clusterIP", json!("10.96.0.10")).await;
}
