//! Queries the recorded history.

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::objects::get;
use crate::Cluster;

const ROUTE: &str = "/minik8s/v1/history";

/// Returns the `timeline` of the namespace `shop`, its deleted `pods`, and the `log` of the first of them. Recordings
/// hold the result, so a change must keep it the same.
pub fn query(cluster: &Cluster) -> Result<Value> {
    let pods = get(cluster, &format!("{ROUTE}/pods?namespace=shop"))?;
    let uid = pods["items"][0]["uid"].as_str().with_context(|| format!("no deleted pod in {pods}"))?;
    let log = cluster.kubectl(&["get", "--raw", &format!("{ROUTE}/log?namespace=shop&node=a&uid={uid}")])?;
    let timeline = get(cluster, &format!("{ROUTE}?namespace=shop"))?;
    Ok(json!({"timeline": timeline, "pods": pods, "log": log}))
}
