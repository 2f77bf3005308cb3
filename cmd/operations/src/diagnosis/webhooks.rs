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
    let dry_runs = doctor::dry_runs(cluster, scope);
    let mut skip_reason = (dry_runs.len() > MAX_DRY_RUNS).then(|| format!("only {MAX_DRY_RUNS} dry runs were sent"));
    let mut requests = Vec::new();
    for DryRun { path, object } in dry_runs.into_iter().take(MAX_DRY_RUNS) {
        let request = reader.admin.request(Method::POST, &format!("{path}?dryRun=All")).json(&object).timeout(TIMEOUT);
        requests.push(request.fetch("test a webhook"));
    }
    for error in join_all(requests).await.into_iter().filter_map(Result::err) {
        let message = error.to_string();
        // Kubernetes tells these two apart from other failures only by these fixed texts.
        match message.find("failed calling webhook") {
            Some(start) => cluster.dry_run_errors.push(message[start..].to_owned()),
            None if message.contains("denied the request") => {}
            None => skip_reason = Some(reason(&error)),
        }
    }
    skip_reason.map(|reason| Skipped { check: "webhooks with a URL".to_owned(), reason })
}
