//! The scheduler provides extended resources from DRA devices. The Node has no agent, so no pod starts.

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

const DEVICES: &str = r#"
apiVersion: v1
kind: Node
metadata: {name: gpus}
status:
  capacity: {cpu: "4", memory: 4Gi, pods: "10"}
  conditions: [{type: Ready, status: "True"}]
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata: {name: gpu}
spec: {extendedResourceName: example.com/gpu}
---
apiVersion: resource.k8s.io/v1
kind: ResourceSlice
metadata: {name: gpus}
spec:
  driver: example.com
  nodeName: gpus
  pool: {name: gpus, generation: 1, resourceSliceCount: 1}
  devices: [{name: only}]
"#;

#[test]
fn pod_gets_a_claim_of_its_own_for_an_extended_resource() -> Result<()> {
    let cluster = Cluster::start("extended", &[])?;
    cluster.apply(DEVICES)?;
    let container = json!({"name": "c", "image": "none", "resources": {"limits": {"example.com/gpu": 1}}});
    let spec = json!({"containers": [container], "tolerations": [{"operator": "Exists"}],
        "schedulingGates": [{"name": "example.com/gate"}]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec});
    cluster.wait("the pod's creation", seconds(60), || cluster.create(std::slice::from_ref(&pod)).map(Some))?;
    let wait_for_pod = |description: &str, holds: &dyn Fn(&Value) -> bool| {
        cluster.wait(description, seconds(60), || Ok(cluster.get("pods")?.pop().filter(|pod| holds(pod))))
    };

    // Quotas would charge a claim of this name to the pod.
    let uid = cluster.kubectl(&["get", "pod/p", "-o", "jsonpath={.metadata.uid}"])?;
    let name = format!("p-extended-resources-{}", &uid[..8]);
    let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    cluster.create(&[json!({"apiVersion": "resource.k8s.io/v1", "kind": "ResourceClaim",
        "metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}})])?;
    cluster.kubectl(&["patch", "pod/p", "-p", r#"{"spec": {"schedulingGates": null}}"#])?;
    wait_for_pod("the refusal of another's claim", &|pod| {
        pod["status"]["conditions"].to_string().contains("was not created for this pod")
    })?;

    cluster.kubectl(&["delete", "resourceclaim", &name])?;
    let bound = wait_for_pod("the pod's binding", &|pod| pod["spec"]["nodeName"] == "gpus")?;
    ensure!(bound["status"]["extendedResourceClaimStatus"]["resourceClaimName"] == name.as_str(), "{bound}");
    let claim = cluster.get("resourceclaims")?.pop().context("the pod has no claim")?;
    ensure!(claim["status"]["allocation"]["devices"]["results"][0]["device"] == "only", "{claim}");

    cluster.kubectl(&["delete", "pod/p", "--force"])?;
    cluster.wait("the claim's deletion", seconds(60), || Ok(cluster.get("resourceclaims")?.is_empty().then_some(())))
}
