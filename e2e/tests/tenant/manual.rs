//! Sets up the tenant's namespace with the commands of the manual.

use std::fs;

use anyhow::{Context, Result};
use e2e::{Cluster, wait::seconds};

use crate::api::Api;

/// The namespace and the user that the manual names.
pub const NAMESPACE: &str = "guest";
const USER: &str = "ann";

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/security/multi-tenancy.md");

/// Runs the page's first shell block, and returns the tenant's client.
pub fn set_up_tenant(cluster: &Cluster, admin: &Api) -> Result<Api> {
    let page = fs::read_to_string(PAGE).context(PAGE)?;
    let block = page.split_once("```sh\n").and_then(|(_, rest)| rest.split_once("```"));
    let (commands, _) = block.context("the page has no shell block")?;
    let environment = format!("KUBECONFIG={} HOME={}", cluster.kubeconfig().display(), cluster.dir.path().display());
    cluster.client_host.sh(&format!("set -e; export {environment}\n{commands}"))?;
    let tenant = admin.for_user(USER)?;
    cluster.wait("the tenant's role and quota", seconds(60), || {
        tenant.get(&format!("/api/v1/namespaces/{NAMESPACE}/secrets"))?;
        tenant.get(&format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default"))?;
        let quotas = tenant.get(&format!("/api/v1/namespaces/{NAMESPACE}/resourcequotas"))?;
        Ok(quotas["items"][0]["status"]["used"].is_object().then_some(()))
    })?;
    Ok(tenant)
}
