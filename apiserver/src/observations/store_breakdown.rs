//! What fills the store, once it nears its quota. It counts the resources that the user may list in all namespaces.

use api::cluster_api::observations::{STORE_FILLING_PERCENT, StoreBreakdown};
use kinds::status::Status;

use crate::{
    authz::{Authorization, is_allowed_locally, rbac::Attributes},
    request::user::Identity,
    storage::{Storage, quota::breakdown},
};

pub async fn collect(
    authz: &Authorization,
    storage: &Storage,
    identity: &Identity,
) -> Result<Option<StoreBreakdown>, Status> {
    let store = storage.store.raw();
    let usage = store.quota_usage();
    if (usage.used_bytes() as u64) < usage.quota.limit_bytes() as u64 / 100 * STORE_FILLING_PERCENT {
        return Ok(None);
    }
    let snapshot = store.snapshot();
    let stored: Vec<String> = breakdown::resources(&snapshot).map(str::to_owned).collect();
    let mut visible = Vec::new();
    for name in stored {
        let (resource, group) = name.split_once('.').unwrap_or((name.as_str(), ""));
        let list = Attributes::Resource {
            verb: "list",
            group,
            version: "*",
            resource,
            subresource: "",
            namespace: "",
            name: "",
        };
        if is_allowed_locally(authz, identity, &list).await? {
            visible.push(name);
        }
    }
    if visible.is_empty() {
        return Ok(None);
    }
    let counted = utils::spawn_blocking(move || breakdown::largest(&snapshot, &visible, usage)).await;
    counted.map(Some).map_err(Status::internal)
}
