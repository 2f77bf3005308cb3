//! The steps of `minik8s dev` that must precede the first thread.

use anyhow::{Result, ensure};
use dev_cluster::{
    detach::Parent,
    isolation::{self, Isolation},
};
use machine::dev::{process, state::State};
use reporting::one_line;
use utils::user::is_rootless;

use crate::cli::flags::Dev;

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
    ensure!(!host::isolation::is_isolated(), "cannot start a cluster inside `minik8s dev exec`: exit that first");
    let data_dir = flags.start_dir()?;
    let is_isolated =
        is_rootless() || flags.from.is_some() || State::load(&data_dir)?.is_some_and(|state| state.is_isolated);
    if !is_isolated {
        return Ok(None);
    }
    ensure!(!flags.keep, "--keep: the pods of a rootless cluster or a clone always stop with it");
    ensure!(process::find(&data_dir)?.is_none(), process::already_running(&data_dir));
    Ok(isolation::launch(&data_dir).map(Some)?)
}
