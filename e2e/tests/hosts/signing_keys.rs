//! Pods get new ServiceAccount tokens when the signing key changes.

use anyhow::{Context, Result, ensure};
use e2e::{
    Cluster,
    host::{binary, stdout_of},
    wait::seconds,
};
use serde_json::{Value, json};

const TOKEN_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";

fn signing(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let mut command = cluster.server_host.command(binary()?.to_str().context("a path in UTF-8")?);
    stdout_of(command.arg("signing").args(args).arg("--data-dir").arg(cluster.path("m")).output()?, "signing")
}

/// Replaces the signing key, and revokes the previous one. Returns the new key's ID.
fn rotate_and_forget(cluster: &Cluster) -> Result<String> {
    signing(cluster, &["rotate"])?;
    let status: Value = serde_json::from_str(&cluster.kubectl(&["get", "--raw", "/minik8s/v1/signing"])?)?;
    let id = |index: usize| status["keys"][index]["id"].as_str().context("a key");
    signing(cluster, &["forget", id(1)?])?;
    Ok(id(0)?.to_owned())
}

fn is_valid(cluster: &Cluster, token: &str) -> Result<bool> {
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token}});
    let args = ["create", "--raw", "/apis/authentication.k8s.io/v1/tokenreviews"];
    let review: Value = serde_json::from_str(&cluster.kubectl_with_input(&args, &review.to_string())?)?;
    Ok(review["status"]["authenticated"] == true)
}

#[test]
fn pod_has_a_valid_token_seconds_after_its_key_is_revoked() -> Result<()> {
    let mut cluster = Cluster::start("signing", &["a"])?;
    cluster.kubectl(&["run", "caller", "--image=nginx"])?;
    cluster.pods_ready("run=caller", 1, seconds(60))?;
    let read_token = |cluster: &Cluster| cluster.kubectl(&["exec", "caller", "--", "cat", TOKEN_FILE]);
    for is_agent_down in [false, true] {
        let old = read_token(&cluster)?;
        if is_agent_down {
            cluster.kill_agent(0)?;
        }
        let key_id = rotate_and_forget(&cluster)?;
        ensure!(!is_valid(&cluster, &old)?, "the revoked key's token works");
        if is_agent_down {
            cluster.start_agent(0)?;
        }
        cluster.wait("a new token, and the node's confirmation", seconds(15), || {
            let nodes = cluster.get("nodes")?;
            let is_confirmed = nodes.iter().all(|it| it["metadata"]["annotations"]["minik8s.io/signing-key"] == key_id);
            Ok((is_confirmed && is_valid(&cluster, &read_token(&cluster)?)?).then_some(()))
        })?;
    }
    Ok(())
}
