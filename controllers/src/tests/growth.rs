//! A change costs no more in a larger cluster.

use k8s_openapi::api::core::v1::ConfigMap;

use super::*;

#[tokio::test]
async fn foreground_deletion_fetches_each_dependent_a_few_times() {
    const DEPENDENTS: usize = 40;
    let Harness { fake, client, tasks: _tasks } = harness();
    create::<ConfigMap>(&client, json!({"metadata": named("owner")})).await;
    let owner: ConfigMap = client.get("default", "owner").await.expect("the owner");
    for number in 0..DEPENDENTS {
        let metadata = json!({"name": number.to_string(), "namespace": "default", "finalizers": ["example.org/hold"],
            "ownerReferences": [object::controller_reference(&owner)]});
        create::<ConfigMap>(&client, json!({"metadata": metadata})).await;
    }
    // The collector has seen all dependents once it has collected a later object.
    let absent = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "absent", "uid": "absent"});
    let metadata = json!({"name": "marker", "namespace": "default", "ownerReferences": [absent]});
    let collect_marker = async || {
        create::<ConfigMap>(&client, json!({"metadata": metadata})).await;
        fake.wait("the marker's deletion", |it| {
            it.all("configmaps").iter().all(|it| it["metadata"]["name"] != "marker")
        })
        .await;
    };
    collect_marker().await;
    let options = DeleteOptions { propagation_policy: Some(Propagation::Foreground), ..DeleteOptions::default() };
    client.delete::<ConfigMap>("default", "owner", &options).await.expect("deleted");
    let is_terminating = |it: &&Value| it["metadata"]["deletionTimestamp"].is_string();
    fake.wait("terminating dependents", |state| state.all("configmaps").iter().all(is_terminating)).await;
    fake.state().gets = 0;
    for number in 0..DEPENDENTS {
        assert_eq!(fake.state().all("configmaps").len(), DEPENDENTS + 1 - number, "the owner waits");
        let release = Patch::Merge(json!({"metadata": {"finalizers": []}}));
        client.patch::<ConfigMap>("default", &number.to_string(), &release).await.expect("released");
        collect_marker().await;
    }
    fake.wait("the owner's deletion", |state| state.all("configmaps").is_empty()).await;
    let gets = fake.state().gets;
    assert!(gets < 6 * DEPENDENTS, "{gets} requests");
}
