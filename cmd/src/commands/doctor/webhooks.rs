//! Tests webhooks with a URL through dry-run requests, which store nothing.

use std::time::Duration;

use doctor::{Cluster, DryRun, Scope, Skipped};
use futures_util::future::join_all;
use reqwest::Method;

use super::reader::{Reader, reason};

const MAX_DRY_RUNS: usize = 10;
/// Longer than the longest `timeoutSeconds` of a webhook.
const TIMEOUT: Duration = Duration::from_secs(35);

pub async fn collect(reader: &Reader, scope: &Scope, cluster: &mut Cluster) -> Option<Skipped> {
    let (mut requests, mut skipped) = (Vec::new(), None);
    for DryRun { path, object } in doctor::dry_runs(cluster, scope).into_iter().take(MAX_DRY_RUNS) {
        let request = reader.admin.request(Method::POST, &format!("{path}?dryRun=All")).json(&object).timeout(TIMEOUT);
        requests.push(reader.admin.send(request, "test a webhook"));
    }
    for error in join_all(requests).await.into_iter().filter_map(Result::err) {
        let message = error.to_string();
        match message.find("failed calling webhook") {
            Some(start) => cluster.dry_run_errors.push(message[start..].to_owned()),
            None if message.contains("denied the request") => {}
            None => skipped = Some(Skipped { check: "webhooks with a URL".to_owned(), reason: reason(&error) }),
        }
    }
    skipped
}
