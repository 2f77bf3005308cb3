//! The slices of NetworkPolicy peers follow pods, namespaces, policies and the nodes' releases.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use shared::network_policy::PEER_SETS_FEATURE;

use super::*;

/// Creates namespaces that each have a pod, and a policy that allows the namespaces without the label `private`.
async fn cluster(namespaces: usize) -> Harness {
    let harness = harness();
    create::<Namespace>(&harness.client, json!({"metadata": {"name": "kube-system"}})).await;
    let selector = json!({"matchExpressions": [{"key": "private", "operator": "DoesNotExist"}]});
    let spec = json!({"policyTypes": ["Egress"], "egress": [{"to": [{"namespaceSelector": selector}]}]});
    for namespace in (0..namespaces).map(|number| format!("t{number}")) {
        create::<Namespace>(&harness.client, json!({"metadata": {"name": namespace}})).await;
        let metadata = json!({"namespace": namespace, "name": "a"});
        create::<NetworkPolicy>(&harness.client, json!({"metadata": metadata, "spec": spec})).await;
        create::<Pod>(&harness.client, json!({"metadata": metadata, "spec": {"containers": []}})).await;
    }
    harness.fake.wait("each pod listed once", |state| listed(state) == (namespaces, 0)).await;
    harness
}

/// Counts the endpoints of peer sets, and those of the policies' copies.
fn listed(state: &State) -> (usize, usize) {
    let slices = state.all("endpointslices").into_iter();
    let shared = slices.filter(|slice| slice["metadata"]["namespace"] == "kube-system");
    let in_sets = shared.filter_map(|slice| slice["endpoints"].as_array()).map(Vec::len).sum();
    (in_sets, endpoints(state) - in_sets)
}

#[tokio::test]
async fn one_more_pod_or_namespace_writes_the_same_in_a_larger_cluster() {
    for namespaces in [2, 20] {
        let Harness { fake, client, tasks: _tasks } = cluster(namespaces).await;
        let before = fake.state().log.len();
        create::<Namespace>(&client, json!({"metadata": {"name": "empty"}})).await;
        create::<Pod>(&client, json!({"metadata": {"namespace": "t0", "name": "b"}, "spec": {"containers": []}})).await;
        fake.wait("one more peer", |state| listed(state) == (namespaces + 1, 0)).await;
        let state = fake.state();
        let writes = state.log[before..].iter().filter(|(_, plural, ..)| plural == "endpointslices");
        let sizes = Vec::from_iter(writes.map(|(.., slice)| slice["endpoints"].as_array().map(Vec::len)));
        assert_eq!(sizes, [Some(2)], "{namespaces} namespaces");
    }
}

#[tokio::test]
async fn peer_set_follows_labels_and_lasts_as_long_as_any_of_its_policies() {
    let Harness { fake, client, tasks: _tasks } = cluster(3).await;
    let options = DeleteOptions::default();
    client.delete::<NetworkPolicy>("t0", "a", &options).await.expect("deleted");
    for (label, expected) in [(json!("yes"), 2), (Value::Null, 3)] {
        let patch = Patch::Merge(json!({"metadata": {"labels": {"private": label}}}));
        client.patch::<Namespace>("", "t1", &patch).await.expect("patched");
        fake.wait("the pods of the selected namespaces", |state| listed(state) == (expected, 0)).await;
    }
    client.delete::<Pod>("t2", "a", &options).await.expect("deleted");
    fake.wait("one pod less", |state| listed(state) == (2, 0)).await;
    for namespace in ["t1", "t2"] {
        client.delete::<NetworkPolicy>(namespace, "a", &options).await.expect("deleted");
    }
    fake.wait("no slices", |state| state.all("endpointslices").is_empty()).await;
}

#[tokio::test]
async fn policies_have_copies_while_a_node_reads_no_peer_sets() {
    let Harness { fake, client, tasks: _tasks } = cluster(2).await;
    let status = json!({"nodeInfo": {"containerRuntimeVersion": "minik8s://test"}});
    create::<Node>(&client, json!({"metadata": {"name": "n"}, "status": status})).await;
    fake.wait("two copies in place of the set", |state| listed(state) == (0, 4)).await;
    create::<Pod>(&client, json!({"metadata": {"namespace": "t0", "name": "b"}, "spec": {"containers": []}})).await;
    fake.wait("the new pod in both", |state| listed(state) == (0, 6)).await;
    for (features, expected) in [(json!([PEER_SETS_FEATURE]), (3, 0)), (json!([]), (0, 6))] {
        let patch = Patch::Merge(json!({"status": {"declaredFeatures": features}}));
        client.patch_status::<Node>("", "n", &patch).await.expect("patched");
        fake.wait("an upgrade, then a rollback", |state| listed(state) == expected).await;
    }
}
