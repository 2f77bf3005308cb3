//! Pod sandboxes: starts, adopts and removes shims.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    time::Duration,
};

use host::{
    mounts,
    paths::component,
    util::{blocking::in_place, fs_tree},
};
use nix::unistd::Pid;

use super::{
    Error, IdPool, Runtime,
    container::write_json,
    handlers,
    shim_client::{self, ShimConnection, check_response, connection_error},
    sysctl,
    types::{RuntimeChange, RuntimeEvent, Sandbox, SandboxState},
};
use crate::protocol::{IdRange, LOG_FILE, NAMESPACES_DIR, PID_FILE, Request, SANDBOX_FILE, SandboxSpec, ShimResponse};

/// A shim that has not exited within this time is killed, and the agent cleans up.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(15);
/// A shim that does not respond within this time is treated as dead.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(20);
const POD_DIR_MODE: u32 = 0o700;

impl Runtime {
    /// Starts the pod's shim, which creates and pins its namespaces. Fails if the pod already has a sandbox; any other
    /// failure is cleaned up. Touches no disk.
    pub async fn create_sandbox(&self, spec: &SandboxSpec) -> Result<Sandbox, Error> {
        component(&spec.uid).map_err(Error::invalid_name("pod uid"))?;
        // Admission already rejects these; check again so that no other path can set host sysctls.
        let allowed = &self.inner.config.sysctls;
        if let Some(message) = spec.sysctls.keys().find_map(|name| sysctl::rejection(name, spec.into(), allowed)) {
            return Err(Error::Invalid { subject: format!("pod {}/{}", spec.namespace, spec.name), message });
        }
        let dir = self.pod_dir(&spec.uid);
        if let Some(parent) = dir.parent() {
            fs::create_dir_all(parent).map_err(Error::io("create directory", parent))?;
        }
        match fs::DirBuilder::new().mode(POD_DIR_MODE).create(&dir) {
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {
                let message = "it has a sandbox already".to_owned();
                return Err(Error::Invalid { subject: format!("pod {}", spec.uid), message });
            }
            result => result.map_err(Error::io("create directory", &dir))?,
        }
        match self.bring_up(&dir, spec).await {
            Ok(sandbox) => Ok(sandbox),
            Err(e) => {
                if let Err(cleanup_error) = self.remove_sandbox(&spec.uid).await {
                    tracing::warn!(pod = %spec.uid, error = %cleanup_error, "failed to clean up a partially created sandbox");
                }
                Err(e)
            }
        }
    }

    /// Resolves the runtime handler, allocates the ID range, and writes the completed spec to the sandbox file.
    fn write_spec(&self, dir: &Path, spec: &SandboxSpec) -> Result<SandboxSpec, Error> {
        let invalid = |message| Error::Invalid { subject: format!("pod {}/{}", spec.namespace, spec.name), message };
        let external_runtime = self.handlers().program(&spec.runtime_handler).map_err(invalid)?;
        let _allocation = spec.user_namespace.then(|| self.inner.id_allocation.lock());
        let id_range = spec.user_namespace.then(|| self.free_id_range(&spec.uid)).transpose();
        let id_range = id_range.map_err(|cause| invalid(format!("cannot apply hostUsers: false: {cause}")))?;
        let spec = SandboxSpec { external_runtime, id_range, ..spec.clone() };
        write_json(&dir.join(SANDBOX_FILE), &spec)?;
        Ok(spec)
    }

    fn free_id_range(&self, pod_uid: &str) -> Result<IdRange, String> {
        let specs = self.read_all_specs().map_err(|e| format!("cannot read the ID ranges of other pods: {e}"))?;
        let used: Vec<IdRange> = specs.iter().filter_map(|spec| spec.id_range).collect();
        IdPool::of_host()?.allocate(pod_uid, &used)
    }

    async fn bring_up(&self, dir: &Path, spec: &SandboxSpec) -> Result<Sandbox, Error> {
        let spec = in_place(|| self.write_spec(dir, spec))?;
        let subject = format!("pod {}/{}", spec.namespace, spec.name);
        if let Some(program) = &spec.external_runtime {
            handlers::check_version(program)
                .await
                .map_err(|message| Error::Invalid { subject: subject.clone(), message })?;
        }
        in_place(|| fs::create_dir_all(&spec.log_dir)).map_err(Error::io("create directory", &spec.log_dir))?;
        let runtime = self.clone();
        let created = utils::spawn_blocking(move || runtime.create_pod_cgroup(&spec).map(|()| spec)).await;
        let spec = created.map_err(|e| Error::io("create the cgroup of", dir)(io::Error::other(e)))??;
        let listener = shim_client::listen(dir).map_err(Error::io("listen in", dir))?;
        let mut connection = ShimConnection::connect(dir).map_err(Error::io("connect to the shim in", dir))?;
        self.spawn_shim(dir, listener).await.map_err(Error::io("start the shim of", dir))?;
        let (response, _) =
            connection.call(&Request::Ready, &[]).await.map_err(|e| self.shim_died(e, dir, &subject))?;
        check_response(response, "start", &subject)?;
        self.watch(&spec.uid, connection).await?;
        Ok(self.sandbox(spec, SandboxState::Ready))
    }

    /// Touches no disk.
    fn shim_died(&self, error: io::Error, dir: &Path, subject: &str) -> Error {
        if error.kind() == io::ErrorKind::TimedOut {
            return connection_error(error, subject, "start", subject);
        }
        let log = fs::read_to_string(dir.join(LOG_FILE)).unwrap_or_default();
        let message = format!("the shim exited immediately: {}", log.trim());
        Error::Shim { operation: "start", subject: subject.to_owned(), message }
    }

    /// Converts the shim's notifications into events until the shim exits. Touches no disk.
    async fn watch(&self, uid: &str, mut connection: ShimConnection) -> Result<(), Error> {
        if !self.watched_pods().insert(uid.to_owned()) {
            return Ok(());
        }
        let subscribed = connection.call(&Request::Subscribe, &[]).await;
        if let Err(e) = subscribed {
            self.watched_pods().remove(uid);
            return Err(connection_error(e, uid, "watch", uid));
        }
        let (runtime, uid) = (self.clone(), uid.to_owned());
        tokio::spawn(async move {
            while let Ok(Some(response)) = connection.next().await {
                if let ShimResponse::Exited { name, attempt, .. } = response {
                    runtime.publish(&uid, RuntimeChange::Exited { name, attempt });
                }
            }
            runtime.watched_pods().remove(&uid);
            // Report the loss unless the pod's directory is already removed. `remove_sandbox` stops the shim before it
            // removes the directory, so this can also fire during teardown.
            if runtime.pod_dir(&uid).exists() {
                runtime.publish(&uid, RuntimeChange::ShimLost);
            }
        });
        Ok(())
    }

    fn publish(&self, uid: &str, change: RuntimeChange) {
        // Having no receiver is fine; `status` has the same information.
        let _ = self.inner.events.send(RuntimeEvent { pod_uid: uid.to_owned(), change });
    }

    /// Lists all sandboxes on this node, adopting those whose shims are alive. Touches no disk.
    pub async fn sandboxes(&self) -> Result<Vec<Sandbox>, Error> {
        let root = self.inner.config.run_dir.join("pods");
        let entries = match fs::read_dir(&root) {
            Ok(entries) => entries,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            Err(e) => return Err(Error::io("read directory", &root)(e)),
        };
        let mut out = Vec::new();
        for entry in entries.flatten() {
            let Ok(uid) = entry.file_name().into_string() else { continue };
            let spec = self.read_spec(&uid).unwrap_or_else(|| SandboxSpec { uid: uid.clone(), ..Default::default() });
            let state = self.adopt(&uid).await;
            out.push(self.sandbox(spec, state));
        }
        Ok(out)
    }

    async fn adopt(&self, uid: &str) -> SandboxState {
        let attempt = async {
            let mut connection = ShimConnection::connect(&self.pod_dir(uid)).ok()?;
            match connection.call(&Request::Ready, &[]).await.ok()?.0 {
                ShimResponse::Done => self.watch(uid, connection).await.ok(),
                _ => None,
            }
        };
        let started = std::time::Instant::now();
        match tokio::time::timeout(ADOPT_TIMEOUT, attempt).await {
            Ok(Some(())) => SandboxState::Ready,
            // A shim that starts a process in a frozen pod waits for the thaw.
            Err(_) if self.was_frozen_since(uid, started) => SandboxState::Ready,
            _ => SandboxState::Dead,
        }
    }

    fn sandbox(&self, spec: SandboxSpec, state: SandboxState) -> Sandbox {
        let netns = (!spec.host_network).then(|| self.netns_path(&spec.uid));
        Sandbox { uid: spec.uid.clone(), spec, netns, state }
    }

    /// Touches no disk.
    pub(super) fn read_spec(&self, uid: &str) -> Option<SandboxSpec> {
        let bytes = fs::read(self.pod_dir(uid).join(SANDBOX_FILE)).ok()?;
        serde_json::from_slice(&bytes).ok().filter(|s: &SandboxSpec| s.uid == uid)
    }

    /// Returns the specs of all sandboxes, except those that are being created or removed. Touches no disk.
    pub(super) fn read_all_specs(&self) -> io::Result<Vec<SandboxSpec>> {
        let mut specs = Vec::new();
        for entry in fs::read_dir(self.inner.config.run_dir.join("pods"))? {
            match fs::read(entry?.path().join(SANDBOX_FILE)) {
                Ok(bytes) => specs.extend(serde_json::from_slice::<SandboxSpec>(&bytes).ok()),
                Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
                Err(e) => return Err(e),
            }
        }
        Ok(specs)
    }

    /// Kills what is left of the pod, stops its shim, unpins its namespaces, removes mounts, cgroups and
    /// directories. Idempotent; also handles a partly created pod or a dead shim. Logs stay.
    pub async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), Error> {
        component(pod_uid).map_err(Error::invalid_name("pod uid"))?;
        let dir = self.pod_dir(pod_uid);
        self.shut_down(&dir).await;
        let (runtime, uid) = (self.clone(), pod_uid.to_owned());
        let work = move || runtime.clean_up(&uid);
        utils::spawn_blocking(work).await.map_err(|e| Error::io("remove", &dir)(io::Error::other(e)))?
    }

    async fn shut_down(&self, dir: &Path) {
        let shutdown = async {
            let Ok(mut connection) = ShimConnection::connect(dir) else { return };
            if connection.notify(&Request::Shutdown).await.is_ok() {
                while let Ok(Some(_)) = connection.next().await {}
            }
        };
        if tokio::time::timeout(SHUTDOWN_TIMEOUT, shutdown).await.is_err() {
            tracing::warn!(pod = %dir.display(), "timed out waiting for the shim to exit");
        }
    }

    /// Removes everything left of a pod. Each step is idempotent.
    fn clean_up(&self, uid: &str) -> Result<(), Error> {
        let dir = self.pod_dir(uid);
        kill_shim(&dir);
        self.inner.cgroups.remove_pod(uid).map_err(Error::io("remove the cgroup of pod", uid))?;
        mounts::unmount_below(&dir).map_err(Error::io("unmount everything in", &dir))?;
        for tree in [self.upper_dir(uid), dir] {
            remove_dir(&tree)?;
        }
        if let Err(error) = self.inner.cgroups.release_shares(uid) {
            self.warn_once("QoS weights", &error.to_string());
        }
        Ok(self.inner.images.release_pod_leases(uid)?)
    }

    /// Returns the directory of the writable layers of a pod's containers.
    pub(super) fn upper_dir(&self, uid: &str) -> PathBuf {
        self.inner.config.data_dir.join("containers").join(uid)
    }

    /// The pinned network namespace of a pod, wherever it is or would be.
    pub fn netns_path(&self, pod_uid: &str) -> PathBuf {
        self.pod_dir(pod_uid).join(NAMESPACES_DIR).join("net")
    }
}

/// Returns the pod's shim, unless it has exited. Checks that its PID was not reused.
pub fn live_shim(pod_dir: &Path) -> Option<Pid> {
    let pid: i32 = fs::read_to_string(pod_dir.join(PID_FILE)).ok()?.trim().parse().ok()?;
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut args = command.split(|b| *b == 0);
    let is_shim = args.any(|w| w == b"--dir") && args.next() == Some(pod_dir.as_os_str().as_encoded_bytes());
    is_shim.then_some(Pid::from_raw(pid))
}

fn kill_shim(dir: &Path) {
    if let Some(pid) = live_shim(dir) {
        let _ = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
    }
}

pub(super) fn remove_dir(dir: &Path) -> Result<(), Error> {
    fs_tree::skip_read_only(fs_tree::remove(dir)).map_err(Error::io("remove", dir))
}
