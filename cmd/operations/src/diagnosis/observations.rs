//! Collects what nodes and servers have recently seen of pods and their traffic.

use api::cluster_api::paths;
use client::request::with_query;
use doctor::{Cluster, Scope, Skipped};
use reqwest::StatusCode;

use super::reader::{JSON, Reader, reason};

const CHECK: &str = "observed traffic, denied requests and container files";

pub async fn collect(reader: &Reader, scope: &Scope, cluster: &mut Cluster) -> Vec<Skipped> {
    // A connection that another namespace's policy drops is recorded there.
    let namespace = scope.namespace().filter(|namespace| !cluster.has_network_policies_outside(namespace));
    let query = namespace.map(|namespace| ("namespace", namespace.to_owned()));
    let path = with_query(paths::OBSERVATIONS.to_owned(), query.as_slice());
    // The server bounds its wait for nodes.
    let response = reader.get(&path, JSON, "get the observations").await;
    let reasons = match response.and_then(|body| Ok(serde_json::from_slice(&body)?)) {
        Ok(observations) => {
            cluster.observations = observations;
            cluster.observations.warnings.clone()
        }
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
            vec!["this server does not record them; upgrade it".to_owned()]
        }
        Err(error) => vec![reason(&error)],
    };
    reasons.into_iter().map(|reason| Skipped { check: CHECK.to_owned(), reason }).collect()
}
