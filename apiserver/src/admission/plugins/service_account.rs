//! The ServiceAccount admission plugin. Messages match kube-apiserver's.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use api::{
    json::{items, items_mut, object_mut, push, str_field},
    meta, well_known,
};
use kinds::{catalog::core, status::Status};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    admission::{
        lookup::{get_cached, get_latest},
        plugins::reject_pod,
    },
    error::store_failure,
    registry::change::Change,
    storage::{Storage, keys},
    util,
};

/// The default ServiceAccount's name.
const DEFAULT_ACCOUNT: &str = "default";
/// How long a pod waits for the default ServiceAccount, which is created just after its namespace.
const DEFAULT_ACCOUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// Gives a new pod its ServiceAccount's token and pull secrets. Fails if the account is missing.
pub async fn admit(storage: &Storage, change: &mut Change<'_>) -> Result<(), Status> {
    if meta::annotation(&change.new, well_known::MIRROR_POD_ANNOTATION).is_some() {
        return Ok(());
    }
    let (namespace, name) = (&change.write.target.namespace, account_name(&change.new));
    let Some(account) = account(storage, namespace, name).await? else {
        let message =
            format!("error looking up service account {namespace}/{name}: serviceaccount \"{name}\" not found");
        return Err(reject_pod(change, &message));
    };
    add_pull_secrets(&mut change.new, &account);
    mount_token(&mut change.new, &account, &util::random::bytes::<5>());
    Ok(())
}

/// The name prefix of the projected token volume.
const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";
const TOKEN_MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// One hour and 7 seconds: the value by which Kubernetes marks the token that this plugin injects.
const TOKEN_EXPIRATION_SECONDS: i64 = 3607;

/// The volume without its name. Cloning costs half as much as building it.
static TOKEN_VOLUME: LazyLock<Value> = LazyLock::new(|| {
    json!({"projected": {"defaultMode": 0o644, "sources": [
        {"serviceAccountToken": {"expirationSeconds": TOKEN_EXPIRATION_SECONDS, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [
            {"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}}]}}]}})
});

/// Mounts the token into every container, unless `automountServiceAccountToken` is false.
fn mount_token(pod: &mut Value, account: &Value, random: &[u8]) {
    const KEY: &str = "automountServiceAccountToken";
    let is_enabled = pod["spec"].get(KEY).or(account.get(KEY)).and_then(Value::as_bool).unwrap_or(true);
    if !is_enabled {
        return;
    }
    let spec = object_mut(pod, "spec");
    let mut volume_names = items(spec, "volumes").iter().map(|volume| str_field(volume, "name"));
    let existing_name = volume_names.find(|name| name.starts_with(TOKEN_VOLUME_PREFIX)).map(str::to_owned);
    let has_volume = existing_name.is_some();
    let name = existing_name.unwrap_or_else(|| meta::generate_name(TOKEN_VOLUME_PREFIX, random));
    let mut is_used = false;
    for list in ["initContainers", "containers"] {
        for container in items_mut(spec, list) {
            if items(container, "volumeMounts").iter().all(|mount| str_field(mount, "mountPath") != TOKEN_MOUNT_PATH) {
                push(container, "volumeMounts", json!({"name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH}));
                is_used = true;
            }
        }
    }
    if is_used && !has_volume {
        let mut volume = TOKEN_VOLUME.clone();
        volume["name"] = name.into();
        push(spec, "volumes", volume);
    }
}

fn account_name(pod: &Value) -> &str {
    let mut explicit = ["serviceAccountName", "serviceAccount"].into_iter().filter_map(|key| pod["spec"][key].as_str());
    explicit.find(|name| !name.is_empty()).unwrap_or(DEFAULT_ACCOUNT)
}

/// Copies the account's `imagePullSecrets` to a pod that has none.
fn add_pull_secrets(pod: &mut Value, account: &Value) {
    let names = |list: &Value| {
        let names = list.as_array().into_iter().flatten().filter_map(|secret| secret["name"].as_str());
        names.map(|name| serde_json::json!({"name": name})).collect::<Vec<_>>()
    };
    let secrets = names(&account["imagePullSecrets"]);
    if secrets.is_empty() || pod["spec"]["imagePullSecrets"].as_array().is_some_and(|existing| !existing.is_empty()) {
        return;
    }
    if let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) {
        spec.insert("imagePullSecrets".into(), secrets.into());
    }
}

/// Gets a ServiceAccount, waiting briefly for the default one.
async fn account(storage: &Storage, namespace: &str, name: &str) -> Result<Option<Arc<Value>>, Status> {
    let key = keys::object(core("serviceaccounts"), namespace, name);
    let found = get_latest(storage, &key).await?;
    if found.is_some() || name != DEFAULT_ACCOUNT {
        return Ok(found);
    }
    let wait = async {
        let range = keys::Range::key(key.clone());
        // Watch before reading, so that the creation cannot be missed.
        let mut watcher = storage.store.watch(range.start, range.end, 0).map_err(store_failure)?;
        loop {
            if let Some(found) = get_cached(storage, &storage.store.snapshot(), &key)? {
                return Ok(Some(found));
            }
            if watcher.next().await.is_err() {
                return Ok(None);
            }
        }
    };
    timeout(DEFAULT_ACCOUNT_TIMEOUT, wait).await.unwrap_or(Ok(None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_service_account_token() {
        let mounted = |pod: Value, account: Value| {
            let mut pod = json!({"spec": pod});
            mount_token(&mut pod, &account, &[0; 5]);
            pod["spec"].take()
        };
        let two_containers = json!({"containers": [{"name": "a"}, {"name": "b", "volumeMounts": [{"name": "x", "mountPath": TOKEN_MOUNT_PATH}]}]});
        let spec = mounted(two_containers.clone(), json!({}));
        let name = spec["volumes"][0]["name"].as_str().unwrap().to_owned();
        assert!(name.starts_with(TOKEN_VOLUME_PREFIX) && name.len() == TOKEN_VOLUME_PREFIX.len() + 5, "{name}");
        let mount = json!([{"name": name, "readOnly": true, "mountPath": TOKEN_MOUNT_PATH}]);
        assert_eq!(
            (&spec["containers"][0]["volumeMounts"], &spec["containers"][1]),
            (&mount, &two_containers["containers"][1])
        );
        assert_eq!(mounted(spec.clone(), json!({})), spec, "mounting is idempotent");
        let opted_out = json!({"automountServiceAccountToken": false});
        assert_eq!(mounted(two_containers.clone(), opted_out.clone()), two_containers, "the account opts out");
        let mut opted_in = two_containers.clone();
        opted_in["automountServiceAccountToken"] = true.into();
        assert_eq!(
            mounted(opted_in, opted_out)["volumes"].as_array().map(Vec::len),
            Some(1),
            "the pod overrides the account"
        );
    }

    #[test]
    fn copies_pull_secrets_to_pods_without_any() {
        let account = json!({"imagePullSecrets": [{"name": "ps"}]});
        for (existing, want) in
            [(json!(null), json!([{"name": "ps"}])), (json!([{"name": "x"}]), json!([{"name": "x"}]))]
        {
            let mut pod = json!({"spec": {"imagePullSecrets": existing}});
            add_pull_secrets(&mut pod, &account);
            assert_eq!(pod["spec"]["imagePullSecrets"], want);
        }
        let mut pod = json!({"spec": {}});
        add_pull_secrets(&mut pod, &json!({}));
        assert_eq!(pod, json!({"spec": {}}));
        assert_eq!(account_name(&json!({"spec": {"serviceAccountName": "", "serviceAccount": "x"}})), "x");
        assert_eq!(account_name(&json!({})), "default");
    }
}
