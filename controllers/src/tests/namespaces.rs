//! An object cannot make a controller act on another namespace's objects.

use k8s_openapi::api::core::v1::PersistentVolume;

use super::*;

#[tokio::test]
async fn owner_reference_from_another_namespace_is_ignored() {
    let Harness { fake, client, tasks: _tasks } = harness();
    let spec = json!({"replicas": 0, "selector": {"matchLabels": {"app": "web"}}, "template": template("web", "v1")});
    create::<ReplicaSet>(&client, json!({"metadata": named("web"), "spec": spec})).await;
    let set: ReplicaSet = client.get("default", "web").await.expect("the set");
    // The owner of an unknown kind keeps the garbage collector away.
    let unknown = json!({"apiVersion": "example.org/v1", "kind": "Unknown", "name": "a", "uid": "a"});
    let metadata = json!({"name": "intruder", "namespace": "other", "labels": {"app": "web"},
        "ownerReferences": [object::controller_reference(&set), unknown]});
    create::<Pod>(&client, json!({"metadata": metadata, "spec": {"containers": []}})).await;
    let scale = Patch::Merge(json!({"spec": {"replicas": 2}}));
    client.patch::<ReplicaSet>("default", "web", &scale).await.expect("scaled");
    fake.wait("two ready pods", |state| state.all("replicasets")[0]["status"]["readyReplicas"] == 2).await;
    let own = fake.state().all("pods").iter().filter(|pod| pod["metadata"]["namespace"] == "default").count();
    assert_eq!(own, 2);
    assert!(client.get::<Pod>("other", "intruder").await.is_ok());
}

#[tokio::test]
async fn volume_of_another_namespace_is_not_attached() {
    let Harness { fake, client, tasks: _tasks } = harness();
    let mut volumes = Vec::new();
    for (name, namespace) in [("theirs", "other"), ("ours", "default")] {
        let spec =
            json!({"csi": {"driver": "d", "volumeHandle": name}, "claimRef": {"namespace": namespace, "name": name}});
        create::<PersistentVolume>(&client, json!({"metadata": {"name": name}, "spec": spec})).await;
        create::<PersistentVolumeClaim>(&client, json!({"metadata": named(name), "spec": {"volumeName": name}})).await;
        volumes.push(json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    }
    let spec = json!({"nodeName": "n", "containers": [], "volumes": volumes});
    create::<Pod>(&client, json!({"metadata": named("a"), "spec": spec})).await;
    let is_attached = |state: &State, volume: &str| {
        state.all("volumeattachments").iter().any(|it| it["spec"]["source"]["persistentVolumeName"] == volume)
    };
    fake.wait("an attachment of the pod's own volume", |state| is_attached(state, "ours")).await;
    assert!(!is_attached(&fake.state(), "theirs"));
}
