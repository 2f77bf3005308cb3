//! Health and metrics endpoints.

use std::sync::atomic::Ordering;

use api::cluster_api::{Certificate, LastBackup};
use base64::{Engine, prelude::BASE64_STANDARD};

use super::*;
use crate::trust::inventory;

const YEAR_2100: i64 = 4_102_444_800;

#[tokio::test]
async fn readyz_names_stalled_component() {
    let cluster = Cluster::start().await;
    let component_health = |age_seconds: u64| api::metrics::ComponentHealth {
        name: "cache/pods".into(),
        heartbeat_age: Duration::from_secs(age_seconds),
        timeout: Duration::from_secs(200),
        restarts: 1,
    };
    let verbose = "[+]ping ok\n[+]etcd ok\n[+]disk ok\n[+]bootstrap ok\n[+]shutdown ok\n";
    let response = cluster.get("/readyz?verbose", "").await;
    assert_eq!((response.code, response.bytes), (200, Bytes::from(format!("{verbose}readyz check passed\n"))));
    let age = Arc::new(std::sync::atomic::AtomicU64::new(100));
    let shared_age = age.clone();
    cluster.server.register_components(ComponentProbes {
        health: Box::new(move || vec![component_health(shared_age.load(Ordering::Relaxed))]),
        write_metrics: Box::new(|page| page.family("own", api::metrics::MetricType::Gauge, "Ours.")),
    });
    assert_eq!(cluster.get("/readyz", "").await.bytes, "ok");
    age.store(300, Ordering::Relaxed);
    let response = cluster.get("/readyz?verbose", "").await;
    let line = "[-]cache/pods failed: no heartbeat for 300 s (limit 200 s)\nreadyz check failed\n";
    assert_eq!((response.code, response.bytes), (500, Bytes::from(format!("{verbose}{line}"))));
    for (uri, code) in [
        ("/readyz", 503),
        ("/readyz?exclude=cache/pods", 200),
        ("/readyz?exclude=etcd&exclude=cache/pods", 200),
        ("/readyz/cache/pods", 503),
        ("/readyz/etcd", 200),
        ("/readyz/nonsense", 404),
        ("/livez?verbose", 200),
    ] {
        assert_eq!(cluster.get(uri, "").await.code, code, "{uri}");
    }
    let status = cluster.get("/minik8s/v1/status", "").await.body;
    // `part` and `standingStill` are the deprecated names of `component` and `stalled`.
    let stalled = json!([{"component": "cache/pods", "part": "cache/pods", "seconds": 300, "restarts": 1}]);
    assert_eq!((&status["stalled"], &status["standingStill"]), (&stalled, &stalled));
}

#[tokio::test]
async fn metrics_require_authorization() {
    let cluster = Cluster::start().await;
    let scrape = async |identity: Identity| {
        cluster.call_as(identity, "GET", "/metrics", "application/json", Body::empty()).await
    };
    assert_eq!(scrape(Identity::anonymous()).await.code, 401);
    cluster.get("/api/v1/pods", "").await;
    let response = scrape(Identity::master("tester")).await;
    assert_eq!(response.headers["content-type"], "text/plain; version=0.0.4; charset=utf-8");
    let text = String::from_utf8_lossy(&response.bytes).into_owned();
    let expected_sample =
        "apiserver_request_total{verb=\"LIST\",group=\"\",version=\"v1\",resource=\"pods\",code=\"200\"} 1\n";
    assert!(text.contains(expected_sample) && text.contains("\netcd_server_has_leader 1\n"), "{text}");
}

#[tokio::test]
async fn metrics_show_a_healthy_server() {
    let cluster = Cluster::start().await;
    for (path, prefix, value) in [
        ("/metrics", "etcd_server_is_leader", " 1"),
        ("/metrics", "minik8s_server_reachable", " 1"),
        ("/metrics", "minik8s_server_disk_full", " 0"),
        ("/metrics", "minik8s_store_quota_exceeded", " 0"),
        ("/metrics/slis", r#"kubernetes_healthcheck{name="etcd",type="readyz"}"#, " 1"),
    ] {
        let response = cluster.get(path, "").await;
        let text = String::from_utf8_lossy(&response.bytes);
        assert!(text.lines().any(|line| line.starts_with(prefix) && line.ends_with(value)), "{prefix}: {text}");
    }
}

#[tokio::test]
async fn metrics_format_is_negotiated() {
    let cluster = Cluster::start().await;
    let protobuf = "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited";
    for (accept, is_text) in [
        (protobuf.to_owned(), false),
        (format!("application/openmetrics-text,text/plain;q=0.3,{protobuf};q=0.5"), false),
        (format!("{protobuf};q=0.2, text/plain;version=0.0.4"), true),
        (protobuf.replace("delimited", "text"), true),
    ] {
        let response = cluster.get("/metrics", &accept).await;
        assert_eq!(response.headers["content-type"].as_bytes().starts_with(b"text/plain"), is_text, "{accept}");
        assert_eq!(response.bytes.starts_with(b"# HELP"), is_text, "{accept}");
    }
}

#[tokio::test]
async fn last_backup_is_the_recorded_one_or_else_the_schedules() {
    let cluster = Cluster::start().await;
    let annotations = json!({
        "schedule.minik8s.io/interval-seconds": "3600",
        "schedule.minik8s.io/last-success-time": "2100-01-01T00:00:00Z",
    });
    let schedule = json!({"metadata": {"name": "minik8s-backup", "annotations": annotations}});
    let manual = LastBackup { time: 1000, id: "ab12".into(), repository: "/mnt/backups".into(), ..Default::default() };
    let manual = manual.to_config_map();
    assert_sample(&cluster, "minik8s_backup_last_complete_timestamp_seconds 0").await;
    for (object, time) in [(schedule, YEAR_2100), (manual, 1000)] {
        assert_eq!(cluster.call("POST", "/api/v1/namespaces/kube-system/configmaps", object).await.code, 201);
        let status = cluster.get("/minik8s/v1/status", "").await.body;
        assert_eq!(status["lastBackup"]["time"], time);
        assert_eq!(status["backupSchedule"]["overdue"], true, "its last success is in the future");
        assert_sample(&cluster, &format!("minik8s_backup_last_complete_timestamp_seconds {time}")).await;
    }
    let record = "/api/v1/namespaces/kube-system/configmaps/minik8s-last-backup";
    assert_eq!(cluster.call("PUT", record, LastBackup::default().to_config_map()).await.code, 200);
    assert!(cluster.get("/minik8s/v1/status", "").await.body["lastBackup"].is_null(), "all backups are deleted");
}

#[tokio::test]
async fn counts_the_bound_claims_that_are_in_no_backup() {
    let cluster = Cluster::start().await;
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    for (name, phase, is_excluded) in [("a", "Bound", false), ("b", "Bound", true), ("c", "Pending", false)] {
        let (modes, size) = (json!(["ReadWriteOnce"]), json!({"storage": "1Gi"}));
        let spec = json!({"accessModes": modes, "capacity": size, "hostPath": {"path": "/a"}});
        let volume = json!({"metadata": {"name": name}, "spec": spec});
        assert_eq!(cluster.call("POST", "/api/v1/persistentvolumes", volume).await.code, 201);
        let metadata = json!({"name": name, "annotations": {"backup.minik8s.io/exclude": is_excluded.to_string()}});
        let spec = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": name});
        let mut claim = cluster.call("POST", claims, json!({"metadata": metadata, "spec": spec})).await.body;
        claim["status"]["phase"] = phase.into();
        assert_eq!(cluster.call("PUT", &format!("{claims}/{name}/status"), claim).await.code, 200);
    }
    assert_sample(&cluster, "minik8s_backup_unprotected_claims 1").await;
    let backup = LastBackup { time: YEAR_2100, protected_until: Some(YEAR_2100), ..LastBackup::default() };
    let created = cluster.call("POST", "/api/v1/namespaces/kube-system/configmaps", backup.to_config_map()).await;
    assert_eq!(created.code, 201);
    assert_sample(&cluster, "minik8s_backup_unprotected_claims 0").await;
}

#[tokio::test]
async fn reports_the_certificates_in_use() {
    let cluster = Cluster::start().await;
    let mut params = rcgen::CertificateParams::default();
    params.not_after = rcgen::date_time_ymd(2100, 1, 1);
    let pem = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
    for (name, labels) in [("issued", json!({"minik8s.io/acme-issuer": "a"})), ("own", json!({}))] {
        let data = json!({"tls.crt": BASE64_STANDARD.encode(&pem), "tls.key": ""});
        let secret = json!({"metadata": {"name": name, "labels": labels}, "type": "kubernetes.io/tls", "data": data});
        assert_eq!(cluster.call("POST", "/api/v1/namespaces/default/secrets", secret).await.code, 201);
    }
    assert_eq!(cluster.call("POST", "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await.code, 201);
    let app = &cluster.server.app;
    for (node, year) in [("a", 2200), ("a", 2100), ("deleted", 2150)] {
        let certificate = Certificate {
            serial: year.to_string(),
            issuer: app.pki().authorities().remove(0).fingerprint,
            user: format!("system:node:{node}"),
            expires: format!("{year}-01-01T00:00:00Z"),
            ..Certificate::default()
        };
        inventory::record(&app.storage, &[certificate]).await.unwrap();
    }
    let status = cluster.get("/minik8s/v1/status", "").await.body;
    let roles = Vec::from_iter(status["certificates"].as_array().unwrap().iter().map(|it| it["role"].clone()));
    assert_eq!(roles, ["serving", "server-client", "admin", "etcd-client", "ca", "node", "acme"]);
    for labels in [r#"{role="node",name="a"}"#, r#"{role="acme",name="default/issued"}"#] {
        assert_sample(&cluster, &format!("minik8s_certificate_expiration_timestamp_seconds{labels} {YEAR_2100}")).await;
    }
}

async fn assert_sample(cluster: &Cluster, sample: &str) {
    let response = cluster.get("/metrics", "").await;
    let text = String::from_utf8_lossy(&response.bytes);
    assert!(text.lines().any(|line| line == sample), "{sample}: {text}");
}
