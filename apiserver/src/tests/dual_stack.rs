//! Services in dual-stack clusters.

use super::*;

const SERVICE_CIDRS: &str = "/apis/networking.k8s.io/v1/servicecidrs";

fn enable_dual_stack(config: &mut Config) {
    config.cluster_cidr = "10.244.0.0/16,fd00:10:244::/56".to_owned();
    config.service_cidr = "10.96.0.0/16,fd00:10:96::/112".to_owned();
}

fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([{"port": 80}]);
    json!({"metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn services_get_requested_ip_families() {
    let cluster = Cluster::start().await;
    let preferred = cluster.call("POST", SERVICES, service("a", json!({"ipFamilyPolicy": "PreferDualStack"}))).await;
    assert_eq!(preferred.body["spec"]["ipFamilies"], json!(["IPv4"]), "{}", preferred.body);
    let required = service("b", json!({"ipFamilyPolicy": "RequireDualStack"}));
    let rejected = cluster.call("POST", SERVICES, required.clone()).await;
    assert_eq!((rejected.code, &rejected.body["details"]["causes"][0]["field"]), (422, &json!("spec.ipFamilyPolicy")));

    // Restart with a second IP family.
    let cluster = cluster.restart(|config, _| enable_dual_stack(config)).await;
    let range = cluster.get(&format!("{SERVICE_CIDRS}/kubernetes"), "").await.body;
    assert_eq!(range["spec"]["cidrs"], json!(["10.96.0.0/16", "fd00:10:96::/112"]));
    let uri = format!("{SERVICES}/a");
    let set = async |spec: Value| cluster.patch(&uri, "merge-patch", json!({"spec": spec})).await.body["spec"].take();
    let labelled = cluster.patch(&uri, "merge-patch", json!({"metadata": {"labels": {"a": "b"}}})).await.body;
    assert_eq!(labelled["spec"], preferred.body["spec"], "an unrelated update adds no address");
    let dual_stack = set(json!({"ipFamilyPolicy": "RequireDualStack"})).await;
    let addresses = dual_stack["clusterIPs"].as_array().expect("addresses").clone();
    assert_eq!((addresses.len(), &addresses[0]), (2, &preferred.body["spec"]["clusterIP"]), "{dual_stack}");

    // Its second address is unavailable to others until it is released.
    let same_ip = service("c", json!({"clusterIP": addresses[1]}));
    assert_eq!(cluster.call("POST", SERVICES, same_ip.clone()).await.code, 422);
    let single = set(json!({"ipFamilyPolicy": "SingleStack"})).await;
    assert_eq!((&single["clusterIPs"], &single["ipFamilies"]), (&json!([addresses[0]]), &json!(["IPv4"])));
    let other = cluster.call("POST", SERVICES, same_ip).await;
    assert_eq!((other.code, &other.body["spec"]["ipFamilies"]), (201, &json!(["IPv6"])), "{}", other.body);

    let created = cluster.call("POST", SERVICES, required).await.body;
    assert_eq!(created["spec"]["clusterIPs"].as_array().map(Vec::len), Some(2), "{created}");
    let change_primary =
        json!({"spec": {"clusterIP": "10.96.9.9", "clusterIPs": ["10.96.9.9", created["spec"]["clusterIPs"][1]]}});
    assert_eq!(
        cluster.patch(&format!("{SERVICES}/b"), "merge-patch", change_primary).await.code,
        422,
        "the primary cluster IP is immutable"
    );
}

#[tokio::test]
async fn additional_service_cidr_provides_addresses() {
    let cluster = Cluster::start().await;
    let static_service = service("a", json!({"clusterIP": "10.97.0.5"}));
    assert_eq!(cluster.call("POST", SERVICES, static_service.clone()).await.code, 422);
    let range = json!({"metadata": {"name": "more"}, "spec": {"cidrs": ["10.97.0.0/28"]}});
    assert_eq!(cluster.call("POST", SERVICE_CIDRS, range).await.code, 201);
    assert_eq!(cluster.call("POST", SERVICES, static_service).await.code, 201);
}

#[test]
fn invalid_cidrs_name_their_flag() {
    let dir = tempfile::tempdir().unwrap();
    // Each pair is (cluster CIDR, service CIDR).
    let (v4, v6) = (("10.244.0.0/16", "10.96.0.0/16"), ("fd00:1::/56", "fd00:2::/112"));
    for (cluster_cidr, service_cidr, dns, flag) in [
        (v4.0.to_owned(), v4.1.to_owned(), "10.96.0.10", None),
        (format!("{},{}", v6.0, v4.0), format!("{},{}", v6.1, v4.1), "fd00:2::a", None),
        (v6.0.to_owned(), v6.1.to_owned(), "fd00:2::a", None),
        (v4.0.to_owned(), format!("{},{}", v4.1, v6.1), "10.96.0.10", Some("cluster-cidr")),
        (format!("{},{}", v6.0, v4.0), format!("{},{}", v4.1, v6.1), "10.96.0.10", Some("cluster-cidr")),
        (format!("{},fd00:2::/56", v4.0), format!("{},{}", v4.1, v6.1), "10.96.0.10", Some("cluster-cidr")),
        (v4.0.to_owned(), format!("{0},{0}", v4.1), "10.96.0.10", Some("service-cidr")),
        (v4.0.to_owned(), "10.96.0.0/30".to_owned(), "10.96.0.1", Some("service-cidr")),
        (v6.0.to_owned(), v6.1.to_owned(), "10.96.0.10", Some("cluster-dns")),
        // Each node takes a /64, so the IPv6 cluster CIDR must be larger than that.
        (format!("{},fd00:1::/64", v4.0), format!("{},{}", v4.1, v6.1), "10.96.0.10", Some("cluster-cidr")),
        (format!("{},fd00:1::/63", v4.0), format!("{},{}", v4.1, v6.1), "10.96.0.10", None),
    ] {
        let dns = dns.parse().unwrap();
        let config = Config { cluster_cidr, service_cidr, cluster_dns: dns, ..config(&dir) };
        let result = config::service_ranges(&config).and_then(|ranges| config::pod_cidrs(&config, &ranges));
        let invalid_flag = result.err().map(|error| match error {
            Error::Flag { flag, .. } => flag,
            other => panic!("{other}"),
        });
        assert_eq!(invalid_flag, flag, "{} {}", config.cluster_cidr, config.service_cidr);
    }
}

#[test]
fn advertised_address_must_be_in_primary_family() {
    let dir = tempfile::tempdir().unwrap();
    let (v4, v6) = ("10.96.0.0/16", "fd00:2::/112");
    for (services, dns, advertised, bind_ip, flag) in [
        (v4.to_owned(), "10.96.0.10", Some("10.0.0.1"), "0.0.0.0", None),
        (format!("{v6},{v4}"), "fd00:2::a", Some("fd00::1"), "0.0.0.0", None),
        (format!("{v6},{v4}"), "fd00:2::a", Some("10.0.0.1"), "0.0.0.0", Some("advertise-address")),
        (format!("{v4},{v6}"), "10.96.0.10", Some("fd00::1"), "0.0.0.0", Some("advertise-address")),
        (format!("{v6},{v4}"), "fd00:2::a", None, "10.0.0.1", Some("bind")),
        // The detected address has the primary family.
        (format!("{v6},{v4}"), "fd00:2::a", None, "0.0.0.0", None),
    ] {
        let config = Config {
            service_cidr: services,
            cluster_dns: dns.parse().unwrap(),
            advertise_address: advertised.map(|address| address.parse().unwrap()),
            bind: (bind_ip.parse::<std::net::IpAddr>().unwrap(), 0).into(),
            ..config(&dir)
        };
        let result = config::service_ranges(&config).and_then(|ranges| config::advertised(&config, &ranges));
        let invalid_flag = result.err().map(|error| match error {
            Error::Flag { flag, .. } => flag,
            other => panic!("{other}"),
        });
        assert_eq!(invalid_flag, flag, "{} {advertised:?} {bind_ip}", config.service_cidr);
    }
}
