//! The steps of `minik8s dev` that must precede the first thread.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};

use crate::{
    cli::flags::Dev,
    dev_cluster::{detach::Parent, instance, isolation, isolation::Isolation},
    machine::{
        dev::{process, state::State},
        paths::named_cluster_dir,
        user::is_rootless,
    },
    reporting::one_line::one_line,
};

#[derive(Default)]
pub struct Launch {
    /// Set in the background process of `--detach`.
    pub parent: Option<Parent>,
    pub isolation: Option<Isolation>,
}

impl Launch {
    /// Returns inside the cluster's namespaces, if this process is to run an isolated cluster.
    pub fn begin(flags: &Dev) -> Result<Launch> {
        if flags.action.is_some() {
            return Ok(Launch::default());
        }
        let parent = Parent::connect()?;
        if flags.detach && parent.is_none() {
            return Ok(Launch::default());
        }
        match isolate(flags) {
            Ok(isolation) => Ok(Launch { parent, isolation }),
            Err(error) => {
                if let Some(parent) = parent {
                    parent.report(&Err(one_line(&error)));
                }
                Err(error)
            }
        }
    }
}

fn isolate(flags: &Dev) -> Result<Option<Isolation>> {
    ensure!(!node::host::isolation::is_isolated(), "cannot start a cluster inside `minik8s dev exec`: exit that first");
    let data_dir = data_dir(flags)?;
    let is_isolated =
        is_rootless() || flags.from.is_some() || State::load(&data_dir)?.is_some_and(|state| state.is_isolated);
    if !is_isolated {
        return Ok(None);
    }
    ensure!(!flags.keep, "--keep: the pods of a rootless cluster or a clone always stop with it");
    ensure!(process::find(&data_dir)?.is_none(), process::already_running(&data_dir));
    isolation::launch(&data_dir).map(Some)
}

/// The absolute data directory of the cluster that `flags` start.
pub fn data_dir(flags: &Dev) -> Result<PathBuf> {
    let mut dir = flags.data.data_dir.clone();
    if let Some(name) = &flags.name {
        instance::validate_name(name)?;
        if flags.defaulted_flags.iter().any(|id| id == "data_dir") {
            dir = named_cluster_dir(&dir, name);
        }
    }
    std::path::absolute(dir).context("resolve --data-dir")
}
