//! The support bundle has the cluster's state, but none of the secrets that were planted in it.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::Result;
use base64::{Engine, prelude::BASE64_STANDARD};
use e2e::Cluster;
use serde_json::Value;

use super::{
    doctor,
    objects::{deployment, object, with},
};

pub const PLANTED: &str = "hunter2hunter2";

pub fn objects() -> Vec<Value> {
    let container = "command: [sh, -c, 'echo SECRET | tee /dev/termination-log; exit 1'], args: [--token=SECRET],
        env: [{name: PASSWORD, value: SECRET}],
        readinessProbe: {httpGet: {port: 1, path: '/?key=SECRET', httpHeaders: [{name: Key, value: SECRET}]}}";
    let event =
        "type: Warning, reason: Failed, message: SECRET, involvedObject: {kind: Pod, namespace: leaky, name: x}";
    let annotations =
        "metadata: {annotations: {kubectl.kubernetes.io/last-applied-configuration: SECRET, name: SECRET}}";
    let objects = [
        deployment(container, ""),
        object("v1/Secret", "stringData: {key: SECRET}"),
        object("v1/ConfigMap", "data: {name: SECRET}"),
        object("v1/Event", event),
        object("example.com/v1/Widget", "spec: {valuesContent: SECRET, key: SECRET}"),
        object("storage.k8s.io/v1/StorageClass", "provisioner: example.com/disk, parameters: {key: SECRET}"),
    ];
    let plant = |object| serde_json::from_str(&with(object, annotations).to_string().replace("SECRET", PLANTED));
    objects.into_iter().map(|object| plant(object).expect("JSON")).collect()
}

pub fn has_no_secrets(cluster: &Cluster) -> Result<()> {
    let output = doctor(cluster, &["--bundle", "support.tar.gz"])?;
    assert!(String::from_utf8_lossy(&output.stderr).starts_with("wrote support.tar.gz"), "{output:?}");
    let file = cluster.path("support.tar.gz");
    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    let content = cluster.client_host.sh(&format!("tar -xzOf {}", file.display()))?;
    for useful in ["crash-loop", "\"PASSWORD\"", "nginx:typo", "Insufficient cpu", "quotaBytes", "example.com/disk"] {
        assert!(content.contains(useful), "{useful} is missing");
    }
    let token = fs::read_to_string(cluster.path("m/token"))?;
    let token = token.trim().rsplit('.').next().unwrap_or_default();
    for secret in [PLANTED, token, "-----BEGIN P", "-----BEGIN C"] {
        for form in [secret, &BASE64_STANDARD.encode(secret)] {
            assert_eq!(content.lines().find(|line| line.contains(form)), None, "{form}");
        }
    }
    Ok(())
}
