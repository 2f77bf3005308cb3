//! The rules about restrictions that cannot be read or applied.

use doctor::{Cluster, Scope};
use serde_json::json;

use crate::{fixtures, summaries};

#[test]
fn unreadable_restrictions_are_reported() {
    let list = |fields| json!({"items": [{"metadata": {"name": "intact"}}, fields]}).to_string();
    let damaged = list(json!({"metadata": {"name": "damaged"}, "webhooks": 1, "spec": 1}));
    for resource in Cluster::restrictions() {
        let findings = |list: Result<&str, &str>| {
            let mut cluster = fixtures::cluster(&[], &[]);
            match list {
                Ok(list) => cluster.check_restrictions(resource, list.as_bytes()),
                Err(error) => cluster.fail_restrictions(resource, error.to_owned()),
            }
            summaries(&doctor::diagnose(&cluster, &Scope::Cluster))
        };
        assert_eq!(findings(Ok(&list(json!({"metadata": {"name": "other"}})))), [""; 0]);
        for (list, object, expected) in [
            (Ok(damaged.as_str()), resource.kind, "/damaged"),
            (Ok(r#"{"items":[{"metadata":{]}"#), "Server", "not valid JSON"),
            (Err("\"a\" cannot be decrypted"), "Server", "\"a\" cannot be decrypted"),
        ] {
            let found = findings(list);
            let [finding] = &found[..] else { panic!("{}: {found:?}", resource.kind) };
            assert!(finding.starts_with(&format!("Error unreadable-restriction {object}:")), "{finding}");
            assert!(finding.contains(resource.kind) && finding.contains(expected), "{finding}");
        }
    }
}

#[test]
fn each_closed_dns_zone_is_reported() {
    let mut cluster = fixtures::cluster(&[], &[]);
    cluster.closed_dns_zones = ["a.test", "b.test"].map(|zone| format!("acl (SERVFAIL for {zone}.)")).into();
    let found = summaries(&doctor::diagnose(&cluster, &Scope::Cluster));
    assert!(
        matches!(&found[..], [a, b] if a.starts_with("Error dns-zone-closed") && b.contains("b.test")),
        "{found:?}"
    );
}
