//! `minik8s volume`: lists local volumes, and moves them between nodes.

mod ls;

use anyhow::{Result, ensure};
use api::meta;
use serde_json::Value;

use crate::{
    admin_client::AdminClient,
    cli::flags::{VolumeAction, VolumeMove},
    operations::{
        eviction::Eviction,
        interrupt::Interrupt,
        volume::{mover, mover::Options, state::ClusterState},
    },
};

pub async fn run(action: VolumeAction) -> Result<()> {
    match action {
        VolumeAction::Ls { cluster, output } => ls::run(&cluster, output),
        VolumeAction::Move(flags) => move_claim(flags).await,
    }
}

async fn move_claim(flags: VolumeMove) -> Result<()> {
    let admin = AdminClient::find(flags.server)?;
    let namespace_flag = flags.namespace.as_deref();
    let default_namespace = namespace_flag.or(admin.namespace()).unwrap_or("default");
    let state = ClusterState::read(&admin).await?;
    let argument = without_kind(&flags.claim, namespace_flag, &state.claims);
    let (namespace, claim) = argument.split_once('/').unwrap_or((default_namespace, argument));
    ensure!(namespace_flag.is_none_or(|it| it == namespace), "--namespace differs from that in {}", flags.claim);
    let group = state.group_of(namespace, claim)?;
    let Some(to) = flags.to.as_deref() else { return mover::abort(&admin, &group, flags.force).await };

    let eviction = Eviction { grace_period: flags.grace_period, bypass_budgets: flags.disable_eviction };
    let options = Options { eviction, force: flags.force, waits_for_budget: false };
    if flags.dry_run {
        return mover::dry_run(&admin, &state, &group, to, &options).await;
    }
    mover::run(&admin, &group, to, &options, Interrupt::Signal.wait()).await
}

/// Strips the kind from kubectl's `pvc/NAME`, unless that is the `NAMESPACE/NAME` of an existing claim.
pub fn without_kind<'a>(argument: &'a str, namespace_flag: Option<&str>, claims: &[Value]) -> &'a str {
    let Some((prefix @ ("pvc" | "persistentvolumeclaim" | "persistentvolumeclaims"), name)) = argument.split_once('/')
    else {
        return argument;
    };
    let is_namespace = namespace_flag.is_none_or(|namespace| namespace == prefix)
        && claims.iter().any(|claim| meta::namespace(claim) == prefix && meta::name(claim) == name);
    if is_namespace { argument } else { name }
}
