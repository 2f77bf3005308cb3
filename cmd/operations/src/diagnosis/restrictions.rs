//! Lists the webhook configurations, admission policies and NetworkPolicies, to find those that cannot be read.

use doctor::{Cluster, Scope, Skipped};
use futures_util::future::join_all;
use reqwest::StatusCode;

use super::reader::{Discovery, Reader, reason};

pub async fn collect(reader: &Reader, discovery: &Discovery, scope: &Scope, cluster: &mut Cluster) -> Option<Skipped> {
    let mut lists = Vec::new();
    for resource in Cluster::restrictions() {
        let Some(api) = discovery.by_kind(resource.api_version, resource.kind) else { continue };
        lists.push(async move { (resource, reader.list_visible(api, resource, scope, 0).await) });
    }
    let mut skip_reason = None;
    for (resource, result) in join_all(lists).await {
        match result {
            Ok((list, _)) => cluster.check_restrictions(resource, &list),
            // The message names the object, and quotes none of its content.
            Err(error) if error.status() == Some(StatusCode::INTERNAL_SERVER_ERROR) => {
                cluster.fail_restrictions(resource, error.to_string());
            }
            Err(error) => skip_reason = Some(reason(&error)),
        }
    }
    skip_reason.map(|reason| Skipped { check: "unreadable webhooks and policies".to_owned(), reason })
}
