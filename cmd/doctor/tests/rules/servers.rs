//! The rules about servers and certificates.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use doctor::{Scope, Servers};
use serde_json::{Value, json};

use crate::{
    fixtures::{NOW, cluster},
    summaries,
};

const DAY: i64 = 24 * 3600;

#[test]
fn server_rules() {
    let status =
        |status: Value| Servers { status: serde_json::from_value(status).expect("a status"), ..Servers::default() };
    let snapshots = |ages: &[i64]| Servers {
        snapshot_times: ages.iter().map(|days| NOW - days * DAY).collect(),
        ..Servers::default()
    };
    let holding = |role, bytes: &[u8]| Servers { certificates: vec![(role, bytes.to_vec())], ..Servers::default() };
    for (servers, expected) in [
        (status(json!({"bytes": 79, "quotaBytes": 100})), ""),
        (status(json!({"bytes": 80, "quotaBytes": 100})), "Warning store-space"),
        (status(json!({"alarms": ["1"]})), "Error store-space"),
        (status(json!({"diskFull": true})), "Error store-space"),
        (status(json!({"standingStill": [{"part": "cache/pods"}]})), "Error component-stalled"),
        (status(json!({"members": [{"heard": false}, {"heard": null}]})), "Warning server-unreachable"),
        (Servers { is_leaderless: true, ..Servers::default() }, "Error quorum-lost"),
        (Servers { connection_error: Some("timed out".into()), ..Servers::default() }, "Error server-unreachable"),
        (snapshots(&[4, 3]), "Warning snapshot-old"),
        (snapshots(&[10, 3]), ""),
        (holding("serving", certificate(360, 5).der()), "Warning certificate"),
        (holding("cluster CA", certificate(360, -1).pem().as_bytes()), "Error certificate"),
        (holding("client", certificate(0, 1).pem().as_bytes()), ""),
    ] {
        let mut cluster = cluster(&[], &[]);
        cluster.servers = servers;
        assert_finding(&cluster, expected);
    }
}

#[test]
fn tls_secrets_are_reported_before_they_expire() {
    let managed = json!({"cert-manager.io/certificate-name": "web"});
    for (pem, annotations, expected) in [
        (certificate(1, 29).pem(), json!({}), ""),
        (certificate(1, 2).pem(), json!({}), "Warning certificate Secret: The TLS certificate expires in 2d"),
        (certificate(1, 2).pem(), managed.clone(), ""),
        (certificate(88, 2).pem(), managed, "Warning certificate"),
        (certificate(9, -1).pem(), json!({}), "Error certificate Secret: The TLS certificate expired"),
        ("text".to_owned(), json!({}), "Error certificate Secret: The TLS Secret has no valid"),
    ] {
        let data = json!({"tls.crt": BASE64_STANDARD.encode(pem)});
        let secret = json!({"metadata": {"annotations": annotations}, "type": "kubernetes.io/tls", "data": data});
        let ingress = json!({"spec": {"rules": [], "tls": [{"secretName": "web"}]}});
        assert_finding(&cluster(&[json!({"Secret": secret}), json!({"Ingress": ingress})], &[]), expected);
    }
}

fn assert_finding(cluster: &doctor::Cluster, start: &str) {
    let actual = summaries(&doctor::diagnose(cluster, &Scope::Cluster));
    assert!(
        actual.len() == usize::from(!start.is_empty()) && actual.concat().starts_with(start),
        "{start}: {actual:?}"
    );
}

fn certificate(days_old: i64, days_left: i64) -> rcgen::Certificate {
    let at = |days: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs((NOW + days * DAY).unsigned_abs());
    let mut params = rcgen::CertificateParams::default();
    (params.not_before, params.not_after) = (at(-days_old), at(days_left));
    params.self_signed(&rcgen::KeyPair::generate().expect("a key")).expect("a certificate")
}
