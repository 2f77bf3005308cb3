//! Starts shims through their template process, which is started for the first pod and replaced if it fails.
//! Touches no disk.

use std::{
    fs, io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::net::{UnixListener, UnixStream},
    },
    path::Path,
    process::Stdio,
};

use host::isolation;
use tokio::process::{Child, Command};

use super::{Runtime, shim_client::ShimConnection};
use crate::protocol::{ForkShim, LOG_FILE, ShimResponse, TEMPLATE_FLAG, shim_command_line};

/// A running template. Dropping it kills the template, but none of its shims.
pub(super) struct ShimTemplate {
    process: Child,
    connection: ShimConnection,
    /// The length of the longest pod directory that fits into its command line.
    max_dir_bytes: usize,
}

impl ShimTemplate {
    fn can_serve(&mut self, pod_dir: &Path) -> bool {
        matches!(self.process.try_wait(), Ok(None)) && pod_dir.as_os_str().len() <= self.max_dir_bytes
    }
}

impl Runtime {
    pub(super) async fn spawn_shim(&self, pod_dir: &Path, listener: UnixListener) -> io::Result<()> {
        let mut slot = self.inner.shim_template.lock().await;
        let log = fs::OpenOptions::new().create(true).append(true).open(pod_dir.join(LOG_FILE))?;
        // Put back only after its response, which the next caller could otherwise take for its own.
        let mut template = match slot.take_if(|template| template.can_serve(pod_dir)) {
            Some(template) => template,
            None => self.spawn_template(pod_dir)?,
        };
        let request = ForkShim { dir: pod_dir.to_owned() };
        let (response, _) = template.connection.call(&request, &[listener.as_raw_fd(), log.as_raw_fd()]).await?;
        if let Some(pid) = template.process.id() {
            // Runs while the pod gets its namespaces and network, before its first container joins a cgroup.
            let runtime = self.clone();
            utils::spawn_blocking(move || {
                runtime.inner.host_features.cgroups.warm_up_migration(&runtime.shim_cgroup(), pid);
            });
        }
        *slot = Some(template);
        match response {
            ShimResponse::Failed { message } => Err(io::Error::other(message)),
            _ => Ok(()),
        }
    }

    /// Waits until the template has exited, and so has left its cgroup.
    pub(super) async fn stop_shim_template(&self) {
        if let Some(mut template) = self.inner.shim_template.lock().await.take() {
            // It may have exited already.
            let _ = template.process.kill().await;
        }
    }

    fn spawn_template(&self, pod_dir: &Path) -> io::Result<ShimTemplate> {
        let (socket, template_end) = UnixStream::pair()?;
        let max_dir_bytes = pod_dir.as_os_str().len();
        let process = Command::new(self.shim_program())
            .arg0("minik8s")
            .args(["shim", TEMPLATE_FLAG, &self.shim_cgroup()])
            // A command line cannot grow, so this reserves the room for a shim's.
            .arg(" ".repeat(shim_command_line(pod_dir, "").len()))
            .env_clear()
            .envs(isolation::child_environment())
            .stdin(OwnedFd::from(template_end))
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        Ok(ShimTemplate { process, connection: ShimConnection::new(socket)?, max_dir_bytes })
    }
}
