//! Shows that this binary can run a container. It needs no image: the container runs the binary itself.

use std::{
    env,
    path::{Path, PathBuf},
    time::Duration,
};

use host::util::blocking::in_place;
use tokio::time::sleep;

use super::{Access, ContainerSpec, Error, Mount, Propagation, RunState, Runtime, SandboxSpec};

const NAME: &str = "minik8s-self-test";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Runtime {
    /// If this is cancelled, the next agent removes the sandbox as an orphan.
    pub async fn self_test(&self) -> Result<(), Error> {
        self.remove_sandbox(NAME).await?;
        let result = self.run_own_binary().await;
        result.and(self.remove_sandbox(NAME).await)
    }

    /// Removes the processes and cgroups of a runtime that has run nothing but the self-test.
    pub async fn remove_self_test_node(&self) -> Result<(), Error> {
        self.remove_sandbox(NAME).await?;
        self.stop_shim_template().await;
        in_place(|| self.remove_node_resources())
    }

    async fn run_own_binary(&self) -> Result<(), Error> {
        let log_dir = self.pod_dir(NAME).join("logs");
        let binary = env::current_exe().map_err(Error::io("find", "the running binary"))?;
        let mut mounts = vec![read_only(binary, "/minik8s")];
        if !cfg!(target_feature = "crt-static") {
            for dir in ["/lib", "/lib64", "/usr"] {
                mounts.extend(tokio::fs::canonicalize(Path::new(dir)).await.map(|source| read_only(source, dir)));
            }
        }
        let container = ContainerSpec {
            pod_uid: NAME.to_owned(),
            name: "version".to_owned(),
            command: vec!["/minik8s".to_owned(), "--version".to_owned()],
            mounts,
            log_path: log_dir.join("0.log"),
            ..ContainerSpec::default()
        };
        let name = || NAME.to_owned();
        let sandbox = SandboxSpec { uid: name(), name: name(), hostname: name(), log_dir, ..SandboxSpec::default() };
        self.create_sandbox(&sandbox).await?;
        self.start(&self.create_container(&container).await?).await?;
        let message = loop {
            match self.status(NAME).await?.pop().map(|container| container.state) {
                Some(RunState::Created | RunState::Running { .. }) => sleep(POLL_INTERVAL).await,
                Some(RunState::Exited(exit)) if exit.code == 0 => return Ok(()),
                Some(RunState::Exited(exit)) => break format!("the container exited with code {}", exit.code),
                None => break "the container is gone".to_owned(),
            }
        };
        Err(Error::Invalid { subject: name(), message })
    }
}

fn read_only(host_path: PathBuf, target: &str) -> Mount {
    Mount { host_path, container_path: target.into(), access: Access::Read, propagation: Propagation::None }
}
