//! `minik8s backup restore` and `minik8s backup recover-node`.

use anyhow::{Result, ensure};
use api::meta::{self, time::human_duration};
use jiff::Timestamp;
use operations::{
    backup::restore::{
        self, Scope, Selection, Target,
        lost_node::{self, PlannedClaim},
    },
    eviction::describe_pod,
};
use serde_json::json;
use utils::text::size;

use crate::cli::{
    cluster_choice::Effect,
    flags::backup::{RecoverNode, RestoreBackup},
    output::{self, out, outln},
    prompt,
    terminal::terminal,
};

pub async fn run(flags: RestoreBackup) -> Result<()> {
    let change = flags.output.begin();
    let id = restore_backup(flags).await?;
    change.finish(terminal().has_changes(), json!({"id": id}))
}

/// Returns the ID of the backup.
async fn restore_backup(flags: RestoreBackup) -> Result<String> {
    let RestoreBackup { id, repository, server, namespace, claim, to_claim, overwrite, .. } = flags;
    let backup = Selection { repository: repository.into(), id };
    if !flags.volumes && namespace.is_none() {
        ensure!(server.kubeconfig.is_none(), "--kubeconfig names a running cluster: add --volumes or --namespace");
        ensure!(server.context.is_none(), "--context names a running cluster: add --volumes or --namespace");
        let target = Target::new(&server.cluster.data_dir(), flags.default_local_storage_path, flags.mode.into())?;
        return Ok(restore::into_data_dir(backup, target, terminal()).await?);
    }
    let scope = namespace.map(|namespace| Scope { namespace, claim, to_claim, overwrite, dry_run: flags.dry_run });
    let effect = if flags.dry_run { Effect::Read } else { Effect::Change };
    Ok(restore::into_cluster(server.connect(effect)?, backup, scope, flags.map_node, terminal()).await?)
}

pub async fn recover_node(flags: RecoverNode) -> Result<()> {
    let change = flags.output.begin();
    let RecoverNode { node, repository, server, to, backup, allow_empty, yes, dry_run, .. } = flags;
    let admin = server.connect(Effect::change(yes))?;
    let summary = format!("The claims lose all changes since their backups. Node {node} must be powered off.");
    let review = |plan: &lost_node::Plan| {
        print_plan(plan);
        prompt::confirm(&summary, "changed", yes || dry_run)
    };
    let backup = Selection { repository: repository.into(), id: backup };
    lost_node::recover(admin, backup, lost_node::Options { node, to, allow_empty, dry_run }, review, terminal())
        .await?;
    change.finish_operation()
}

fn print_plan(plan: &lost_node::Plan) {
    let now = Timestamp::now().as_second();
    let row = |PlannedClaim { volume, backup_time }: &PlannedClaim| {
        let [id, time, age] = match volume.earlier_backup.clone().zip(*backup_time) {
            Some((id, time)) => [id, format!("{time:.0}"), human_duration(now - time.as_second())],
            None => ["none: starts empty", "-", "-"].map(str::to_owned),
        };
        [format!("{}/{}", volume.namespace, volume.claim), id, time, age, size(volume.bytes), volume.node().to_owned()]
    };
    if !plan.claims.is_empty() {
        out!("{}", output::table(["CLAIM", "BACKUP", "TIME", "AGE", "SIZE", "NEW NODE"], plan.claims.iter().map(row)));
    }
    for pod in &plan.pods {
        let note = if meta::controller(pod).is_none() { ", and has no controller to replace it" } else { "" };
        outln!("{} will be deleted{note}", describe_pod(pod));
    }
}
