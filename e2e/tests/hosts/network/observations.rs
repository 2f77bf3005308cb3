//! Nodes and servers report failed traffic to the users of its namespace. This uses the cluster of the `trace` test.

use anyhow::{Result, ensure};
use e2e::{Cluster, wait::seconds};
use serde_json::{Value, json};

const PATH: &str = "/minik8s/v1/observations";
const ACCOUNT: &str = "system:serviceaccount:default:default";

pub fn viewer_sees_failed_traffic_of_own_namespace(cluster: &Cluster) -> Result<()> {
    let kubectl = |args: &str| cluster.kubectl(&Vec::from_iter(args.split(' ')));
    let as_user = |user: &str| -> Result<Value> {
        Ok(serde_json::from_str(&kubectl(&format!("get --raw {PATH} --as={user}"))?)?)
    };
    let script = "nslookup absent & nslookup kubernetes; wait; cat /var/run/secrets/kubernetes.io/serviceaccount/token";
    let output = cluster.kubectl(&["exec", "client", "--", "sh", "-c", script])?;
    let token = output.lines().last().unwrap_or_default();
    let server = kubectl("config view -o jsonpath={.clusters[0].cluster.server}")?;
    cluster.client_host.sh(&format!("curl -sk -H 'Authorization: Bearer {token}' {}/api/v1/nodes", server.trim()))?;
    assert!(kubectl(&format!("get secrets --as={ACCOUNT}")).is_err());
    kubectl("create rolebinding viewer --clusterrole=view --user=viewer")?;
    kubectl("create rolebinding viewer --clusterrole=view --user=neighbor -n kube-public")?;
    kubectl("create ingress empty --rule=empty.test/*=empty:80")?;

    let seen = cluster.wait("the DNS miss and the ingress failure", seconds(30), || {
        cluster.client_host.sh(&format!("curl -s -H 'Host: empty.test' {}", cluster.workers[1].host.address))?;
        let seen = as_user("viewer")?;
        // The name is in nothing that the viewer can read.
        ensure!(column(&pod(&seen, "client")["dnsMisses"], "name") == [""], "{seen:#}");
        ensure!(column(&seen["ingressFailures"], "reason") == ["NoEndpoints"], "{seen:#}");
        Ok(Some(seen))
    })?;
    assert!(seen["warnings"].to_string().contains("hidden"), "{seen:#}");
    assert_eq!(column(&pod(&as_user("")?, "client")["dnsMisses"], "name"), ["absent"]);
    assert_eq!(column(&seen["deniedRequests"], "resource"), ["nodes"]);
    assert!(column(&pod(&seen, "far")["listeners"], "port").contains(&json!(8080)), "{seen:#}");
    let peers = json!(column(&pod(&seen, "isolated")["policyDrops"], "peer")).to_string();
    assert!(peers.contains('.') && peers.contains(':'), "drops of both IP families: {seen:#}");

    assert_eq!(
        as_user("neighbor")?,
        json!({"pods": [], "ingressFailures": [], "traffic": [], "deniedRequests": [], "warnings": []})
    );
    assert!(kubectl(&format!("get --raw {PATH}?namespace=default --as=neighbor")).is_err());

    kubectl(&format!("create clusterrolebinding fix --clusterrole=cluster-admin --user={ACCOUNT}"))?;
    kubectl("delete networkpolicy isolated")?;
    cluster.wait("what is allowed by now to be left out", seconds(30), || {
        let seen = as_user("viewer")?;
        ensure!(seen["deniedRequests"] == json!([]) && pod(&seen, "isolated")["policyDrops"] == json!([]), "{seen:#}");
        Ok(Some(()))
    })
}

fn pod<'a>(observations: &'a Value, name: &str) -> &'a Value {
    observations["pods"].as_array().into_iter().flatten().find(|pod| pod["name"] == name).unwrap_or(&Value::Null)
}

fn column(list: &Value, key: &str) -> Vec<Value> {
    list.as_array().into_iter().flatten().map(|item| item[key].clone()).collect()
}
