//! `minik8s rotate-credentials`: replaces all credentials of the cluster.

use std::path::Path;

use anyhow::Result;
use api::cluster_api::CredentialStep;
use machine::kubeconfig::{Select, admin_server, destination::Destination, merge, read_admin};
use operations::{
    credentials::{self, Options, manual_steps},
    interrupt::Interrupt,
};
use serde_json::json;

use crate::cli::{
    cluster_choice::Effect,
    flags::certificate::RotateCredentials,
    output::{errln, out, outln},
    prompt::confirm,
    terminal::terminal,
};

const SUMMARY: &str =
    "This ends every kubeconfig, token and key of the cluster, and cannot be undone. Pods keep running.";
const UNFINISHED: &str = "run this command again to finish the rotation, which blocks backups and joins until then";

pub async fn run(flags: RotateCredentials) -> Result<()> {
    let RotateCredentials { server, yes, dry_run, skip_node, ignore_pods, timeout, output } = flags;
    let change = output.begin();
    let admin = server.connect(if dry_run { Effect::Read } else { Effect::Change })?;
    let options = Options { skip_nodes: skip_node, ignore_pods, timeout };
    let status = credentials::prepare(&admin, &options, terminal()).await?;
    let is_new = status.step == CredentialStep::Done;
    if is_new {
        manual_steps::warn_of_passphrases(&admin, terminal()).await?;
    }
    let steps = if dry_run {
        for step in CredentialStep::ALL.into_iter().filter(|step| is_new || *step >= status.step) {
            outln!("would take {}", step.title());
        }
        manual_steps::list(&admin, &status, &options.skip_nodes, terminal()).await?
    } else {
        if is_new && status.rotations > 0 {
            errln!("note: the last rotation has finished, so this begins another; --dry-run lists what is left to you");
        }
        // It is safer to finish a rotation than to leave it.
        confirm(SUMMARY, "changed", yes || !is_new)?;
        let result = tokio::select! {
            result = credentials::rotate(&admin, options, &status, terminal()) => result,
            error = Interrupt::Signal.wait() => Err(error.context(UNFINISHED)),
        };
        // Also for a paused rotation, whose cause the user needs kubectl to find.
        if let Some(data_dir) = &admin.kube_context().data_dir
            && let Err(error) = update_kubeconfigs(data_dir)
        {
            errln!("warning: cannot update your kubeconfig: {error:#}; run `minik8s kubeconfig --merge`");
        }
        let steps = result?;
        outln!("replaced all credentials of the cluster");
        steps
    };
    out!("\n");
    outln!("What only you can do{}:", if dry_run { ", afterwards" } else { "" });
    for step in &steps {
        outln!("- {step}");
    }
    change.finish(true, json!({"manualSteps": steps}))
}

/// Updates those of the user's kubeconfigs that have this cluster's administrator, and keeps their server address.
fn update_kubeconfigs(data_dir: &Path) -> Result<()> {
    let mut access = read_admin(data_dir)?;
    for destination in Destination::of_user() {
        if let Some(server) = admin_server(&destination, &access) {
            access.cluster["server"] = server;
            merge(&destination, &access, Select::IfNone, terminal())?;
        }
    }
    Ok(())
}
