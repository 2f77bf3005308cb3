//! Which credentials of the cluster's registries a node gets.

use std::sync::Arc;

use api::{
    cluster_api::cluster_settings::{self, ChangeRequest, ChangeResponse, SettingsStatus},
    well_known::MIRROR_POD_ANNOTATION,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::BoxFuture;
use kinds::status::Status;

use super::*;
use crate::cluster::settings::{RequestCredentials, SettingsHandler, SettingsStore};

const REGISTRIES: &str = "
mirrors:
  docker.io: {endpoint: ['https://mirror.test']}
configs:
  https://mirror.test: {tls: {ca_file: ca, cert_file: certificate, key_file: key}}
  docker.io: {auth: {username: u, password: secret-of-hub}}
  private.test: {auth: {username: u, password: secret-of-private}}
  '*': {auth: {username: u, password: secret-of-wildcard}}
auths:
  old.test: {identity_token: secret-of-old}
";
const CA: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";

/// The settings of a cluster that has only [`REGISTRIES`].
struct FixedSettings;

impl SettingsHandler for FixedSettings {
    fn admit(&self, _: SettingsStore) -> BoxFuture<'_, bool> {
        Box::pin(async { true })
    }

    fn status(&self, _: &SettingsStore) -> Result<SettingsStatus, Status> {
        Ok(SettingsStatus::default())
    }

    fn value(&self, name: &str) -> Option<cluster_settings::Value> {
        let ca_with_key = format!("{CA}secret-of-ca");
        let files =
            [(name, REGISTRIES), ("ca", ca_with_key.as_str()), ("certificate", "-"), ("key", "secret-of-mirror")];
        let files = files.map(|(name, text)| (name.to_owned(), BASE64_STANDARD.encode(text)));
        (name == "registries").then(|| cluster_settings::Value { texts: vec![name.to_owned()], files: files.into() })
    }

    fn is_credential(&self, _: &str) -> bool {
        true
    }

    fn change(&self, _: ChangeRequest, _: RequestCredentials) -> BoxFuture<'_, Result<ChangeResponse, Status>> {
        Box::pin(async { Err(Status::bad_request("the settings are fixed")) })
    }

    fn export(&self, _: &SettingsStore) -> Result<Value, Status> {
        Ok(Value::Null)
    }

    fn beyond_old_servers(&self) -> Vec<String> {
        Vec::new()
    }
}

async fn create_pod(cluster: &Cluster, name: &str, node: &str, image: &str, annotations: Value) {
    let mut pod = pod(name);
    pod["metadata"]["annotations"] = annotations;
    pod["spec"]["nodeName"] = node.into();
    pod["spec"]["containers"][0]["image"] = image.into();
    let created = cluster.call("POST", PODS, pod).await;
    assert_eq!(created.code, 201, "{}", created.body);
}

/// Lists the owners of the secrets that a node gets for a pull from `registry`.
async fn secrets(cluster: &Cluster, node: &str, registry: Option<&str>) -> String {
    let response = cluster.as_node(node, "POST", paths::REGISTRIES, json!({"registry": registry})).await;
    assert_eq!((response.code, &response.body["files"]["ca"]), (200, &json!(CA)), "{}", response.body);
    let text = response.body.to_string();
    let owners = ["ca", "hub", "mirror", "old", "private", "wildcard"];
    owners.into_iter().filter(|owner| text.contains(&format!("secret-of-{owner}"))).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn node_gets_only_the_credentials_for_the_images_of_its_pods() {
    let cluster = Cluster::start_with(|config| config.settings = Some(Arc::new(FixedSettings))).await;
    create_pod(&cluster, "hub", "a", "nginx", json!({})).await;
    create_pod(&cluster, "private", "b", "private.test/app:1", json!({})).await;
    create_pod(&cluster, "static", "b", "old.test/app", json!({MIRROR_POD_ANNOTATION: "x"})).await;
    for (node, registry, expected) in [
        ("a", None, ""),
        ("a", Some("docker.io"), "hub mirror wildcard"),
        ("a", Some("private.test"), ""),
        ("a", Some("mirror.test"), ""),
        ("a", Some("*"), ""),
        ("b", Some("private.test"), "private"),
        ("b", Some("docker.io"), ""),
        ("b", Some("old.test"), ""),
    ] {
        assert_eq!(secrets(&cluster, node, registry).await, expected, "{node} {registry:?}");
    }
    let public = cluster.as_node("a", "POST", paths::REGISTRIES, json!({})).await.body;
    assert_eq!(public["withheld"], json!(["*", "docker.io", "mirror.test", "old.test", "private.test"]));
    assert_eq!(cluster.call("POST", paths::REGISTRIES, json!({})).await.code, 403, "an administrator is no node");

    let patch = json!({"spec": {"containers": [{"name": "c", "image": "old.test/app"}]}});
    assert_eq!(cluster.patch(&format!("{PODS}/hub"), "strategic-merge-patch", patch).await.code, 200);
    assert_eq!(secrets(&cluster, "a", Some("old.test")).await, "old");
    assert_eq!(secrets(&cluster, "a", Some("docker.io")).await, "");
}
