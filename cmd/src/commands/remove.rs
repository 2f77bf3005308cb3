//! `minik8s remove`: removes a server or a node from the cluster, and ends its credentials.

use anyhow::Result;
use operations::removal;
use serde_json::json;

use crate::cli::{cluster_choice::Effect, flags::Remove, terminal::terminal};

pub async fn run(flags: Remove) -> Result<()> {
    let change = flags.output.begin();
    let removed = removal::remove(&flags.server.connect(Effect::Change)?, &flags.member, flags.force, terminal()).await;
    let nodes = flags.if_absent.filter(removed)?.unwrap_or_default();
    change.finish(terminal().has_changes(), json!({"nodes": nodes}))
}
