//! A CRD or its objects give no rights over built-in or cluster-scoped objects.

use store::{Op, Txn};

use super::*;
use crate::{crd_watch, storage};

const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";

fn in_group(group: &str, plural: &str, kind: &str) -> Value {
    let mut crd = definition(plural, kind, &open_version());
    let annotations = json!({"api-approved.kubernetes.io": "unapproved"});
    crd["metadata"] = json!({"name": format!("{plural}.{group}"), "annotations": annotations});
    crd["spec"]["group"] = group.into();
    crd
}

#[tokio::test]
async fn crd_with_a_built_in_name_is_refused() {
    let cluster = Cluster::start().await;
    for (group, plural, kind, field) in [
        ("networking.k8s.io", "networkpolicies", "Other", "plural"),
        ("rbac.authorization.k8s.io", "clusterrolebindings", "Other", "plural"),
        ("events.k8s.io", "events", "Other", "plural"),
        ("authentication.k8s.io", "tokenreviews", "Other", "plural"),
        ("networking.k8s.io", "others", "NetworkPolicy", "kind"),
    ] {
        let refused = cluster.call("POST", CRDS, in_group(group, plural, kind)).await;
        assert_eq!(causes(&refused), [format!("FieldValueInvalid spec.names.{field}")], "{plural}.{group}");
    }
    for (group, plural, kind) in [
        ("networking.k8s.io", "widgets", "Widget"),
        ("snapshot.storage.k8s.io", "volumesnapshots", "VolumeSnapshot"),
        ("crd.projectcalico.org", "networkpolicies", "NetworkPolicy"),
    ] {
        create_crd(&cluster, in_group(group, plural, kind)).await;
        let collection = format!("/apis/{group}/v1/namespaces/default/{plural}");
        assert_eq!(cluster.call("POST", &collection, json!({"metadata": {"name": "a"}})).await.code, 201);
    }
    let status = json!({"status": {"acceptedNames": {"plural": "networkpolicies"}}});
    let refused = cluster.patch(&format!("{CRDS}/widgets.networking.k8s.io/status"), "merge-patch", status).await;
    assert_eq!(causes(&refused), ["FieldValueInvalid status.acceptedNames.plural"]);
}

#[tokio::test]
async fn stored_crd_with_a_built_in_name_is_deleted_without_the_built_in_objects() {
    const NAME: &str = "networkpolicies.networking.k8s.io";
    let cluster = Cluster::start().await;
    assert_eq!(cluster.call("POST", POLICIES, json!({"metadata": {"name": "deny"}, "spec": {}})).await.code, 201);
    // Store it without validation.
    create_crd(&cluster, in_group("networking.k8s.io", "widgets", "Widget")).await;
    let mut crd = cluster.get(&format!("{CRDS}/widgets.networking.k8s.io"), "").await.body;
    crd["metadata"]["name"] = NAME.into();
    crd["metadata"]["uid"] = "stored".into();
    crd["spec"]["names"] =
        json!({"plural": "networkpolicies", "singular": "policy", "kind": "Policy", "listKind": "PolicyList"});
    crd["status"]["acceptedNames"] = crd["spec"]["names"].clone();
    let key = storage::keys::object(crd_watch::kind(), "", NAME);
    let then = vec![Op::Put { key, value: storage::codec::encode(&crd), lease: None }];
    cluster.server.app.storage.store.raw().txn(Txn { then, ..Txn::default() }).await.unwrap();
    assert_eq!(cluster.get(&POLICIES.replace("v1", "v1beta1"), "").await.code, 404);

    let _controllers = cluster.run_controllers();
    cluster.wait_for_field(CRDS, NAME, "/status/conditions/0/reason", json!("PluralConflict")).await;
    let mut watch = cluster.watch(&format!("{CRDS}?watch=1&fieldSelector=metadata.name%3D{NAME}")).await;
    assert_eq!(cluster.call("DELETE", &format!("{CRDS}/{NAME}"), json!({})).await.code, 200);
    while watch.event().await.0 != "DELETED" {}
    assert_eq!(cluster.get(&format!("{POLICIES}/deny"), "").await.code, 200);
}

#[tokio::test]
async fn autoscaler_does_not_scale_cluster_scoped_objects() {
    const POOLS: &str = "/apis/example.org/v1/pools";
    const AUTOSCALERS: &str = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let cluster = Cluster::start().await;
    let mut crd = definition("pools", "Pool", &strict_version());
    crd["spec"]["scope"] = "Cluster".into();
    create_crd(&cluster, crd).await;
    let pool = json!({"metadata": {"name": "nodes"}, "spec": {"color": "blue", "size": 3}});
    assert_eq!(cluster.call("POST", POOLS, pool).await.code, 201);
    let _controllers = cluster.run_controllers();
    let target = json!({"apiVersion": "example.org/v1", "kind": "Pool", "name": "nodes"});
    let spec = json!({"scaleTargetRef": target, "minReplicas": 500, "maxReplicas": 500});
    assert_eq!(cluster.call("POST", AUTOSCALERS, json!({"metadata": {"name": "a"}, "spec": spec})).await.code, 201);
    cluster.wait_for_field(AUTOSCALERS, "a", "/status/conditions/0/reason", json!("FailedGetScale")).await;
    assert_eq!(cluster.get(&format!("{POOLS}/nodes"), "").await.body["spec"]["size"], 3);
}
