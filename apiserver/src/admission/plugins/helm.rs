//! Keeps users from gaining the rights of a HelmChart's Job, which is cluster-admin unless the HelmChart names a
//! ServiceAccount.
//!
//! - [`charts`]: the writer of a HelmChart or HelmChartConfig must hold those rights.
//! - [`job`] and [`releases`]: the objects that steer the Job are in namespaces that other users may edit. A request
//!   for one is authorized a second time, as if the object were in a namespace whose editors hold the Job's rights
//!   anyway: [`ADMIN_NAMESPACE`], or that of the ServiceAccount.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use kinds::{policy::helm_chart::GROUP, status::Status};
use serde_json::Value;

use crate::{
    admission::{context::AdmissionContext, lookup},
    authz::{Authorization, is_allowed, rbac::Attributes},
    registry::change::{Change, WriteOp},
    request::{
        info::{RequestInfo, Verb},
        user::Identity,
    },
    storage::{Storage, encryption::PlainSnapshot, keys},
};

mod charts;
pub mod job;
mod releases;

const ADMIN_NAMESPACE: &str = "kube-system";

pub fn applies(change: &Change<'_>) -> bool {
    charts::applies(change) || job::applies(change) || releases::applies(change)
}

pub fn run<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        if !context.authz.protects_helm_jobs {
            return Ok(());
        }
        if charts::applies(change) {
            charts::check(context.authz, change).await?;
        }
        if job::applies(change) {
            job::check_write(context.authz, change).await?;
        }
        if releases::applies(change) {
            releases::check(context.authz, change).await?;
        }
        Ok(())
    })
}

/// Whether a user may send the same request to another namespace.
async fn is_allowed_in(
    authz: &Authorization,
    user: &Identity,
    request: &RequestInfo,
    namespace: &str,
) -> Result<bool, Status> {
    let moved = RequestInfo { namespace: namespace.to_owned(), ..request.clone() };
    is_allowed(authz, user, &Attributes::of(&moved, &moved.name)).await
}

/// Returns a write's request. An update or apply that creates the object counts as a create.
fn request_of(change: &Change<'_>) -> RequestInfo {
    let target = &change.write.target;
    RequestInfo { verb: if change.is_new() { Verb::Create } else { target.verb }, ..target.clone() }
}

fn is_delete(change: &Change<'_>) -> bool {
    matches!(change.write.op, WriteOp::Delete(_))
}

/// Returns the stored object, or the new one of a create.
fn subject<'c>(change: &'c Change<'_>) -> &'c Value {
    if change.is_new() { &change.new } else { &change.old }
}

/// The stored HelmCharts and HelmChartConfigs. They are read by key, so they count even while their CRD is not served.
struct Stored<'a> {
    storage: &'a Storage,
    snapshot: &'a PlainSnapshot<'a>,
}

impl Stored<'_> {
    fn get(&self, plural: &str, namespace: &str, name: &str) -> Result<Option<Arc<Value>>, Status> {
        let key = format!("{}{namespace}/{name}", key_prefix(plural));
        lookup::get_cached(self.storage, self.snapshot, key.as_bytes())
    }

    /// Returns the objects whose `NAMESPACE/NAME` starts with `prefix` and ends with `suffix`.
    fn list(&self, plural: &str, prefix: &str, suffix: &str) -> Result<Vec<Arc<Value>>, Status> {
        let range = keys::Range::prefix(key_prefix(plural) + prefix);
        let mut found = Vec::new();
        for kv in self.snapshot.range(&range.start, &range.end) {
            let kv = kv?;
            if kv.key.ends_with(suffix.as_bytes()) {
                found.push(lookup::parsed(self.storage, &kv)?);
            }
        }
        Ok(found)
    }
}

fn key_prefix(plural: &str) -> String {
    format!("{}{plural}.{GROUP}/", keys::REGISTRY)
}
