//! Copies volumes as of one instant: live passes while their pods run, then a final pass while they are frozen.

use std::{
    io::{self, Write},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use client::{Cache, Client, object};
use files::pass::Pass;
use host::{
    disk_health::DiskFaults,
    paths::{Paths, StorageDirs},
    util::blocking,
};
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use runtime::Runtime;
use shared::storage::claim_of;
use tokio::sync::watch;
use volume_protocol::{Limits, Summary, Volume, hooks, pipe, saved_files::SavedFiles};

use super::{
    Error,
    hooks::HookRunner,
    location::{Location, unless_stalled},
    mirror::Mirror,
    pending_hooks::{PendingHook, PendingHooks},
};
use crate::{eviction, volumes::transfer::target::Replicas};

/// The second pass copies what changed during the first, which may have taken long.
const LIVE_PASSES: usize = 2;
/// A final pass is repeated if a pod started during it.
const MAX_FINAL_PASSES: usize = 3;

/// The node's volumes and the pods that use them.
pub struct NodeVolumes {
    pub name: String,
    pub client: Client,
    pub pods: Arc<Cache<Pod>>,
    pub runtime: Runtime,
    pub storage: StorageDirs,
    pub eviction: eviction::Config,
    /// Keeps one capture from thawing the pods of another.
    pub capture_lock: tokio::sync::Mutex<()>,
    pub replicas: Replicas,
    pub disk_faults: watch::Receiver<DiskFaults>,
    pub run_dir: PathBuf,
    pub paths: Paths,
    /// `--pod-manifest-path`
    pub pod_manifests: Option<PathBuf>,
}

/// The staged copies for one request. Dropping the last clone removes them, and blocks.
#[derive(Clone)]
pub struct Capture {
    mirrors: Arc<Mutex<Vec<Mirror>>>,
    response: pipe::Sender,
    /// An external volume among them. It may be on a share, whose calls can hang for good.
    external_dir: Option<PathBuf>,
}

impl NodeVolumes {
    /// Returns the pods that name one of the volumes' claims.
    pub fn users(&self, volumes: &[Volume]) -> Vec<Arc<Pod>> {
        let uses = |pod: &Pod, volume: &Volume| {
            let mut sources = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
            object::namespace(pod) == volume.namespace
                && sources.any(|source| claim_of(pod, source).is_some_and(|claim| claim == volume.claim))
        };
        self.pods.list().into_iter().filter(|pod| volumes.iter().any(|volume| uses(pod, volume))).collect()
    }

    pub(super) fn pending_hooks(&self) -> PendingHooks {
        PendingHooks::new(&self.paths.agent_dir(), &self.run_dir)
    }

    pub async fn locate_all(&self, volumes: &[Volume]) -> Result<Vec<Location>, Error> {
        let mut locations = Vec::new();
        for volume in volumes {
            locations.push(self.locate(&volume.handle).await?);
        }
        Ok(locations)
    }

    /// Returns `None` if the directory is missing. Blocks.
    fn mirror(&self, location: &Location, limits: &Limits) -> Result<Option<Mirror>, Error> {
        let Location { handle, dir, .. } = location;
        if !dir.try_exists().map_err(Error::io("read", dir))? {
            return Ok(None);
        }
        if location.is_local() {
            return Mirror::new(handle, dir, &self.eviction, limits, &self.run_dir).map(Some);
        }
        Mirror::staged_in(&self.storage.default_dir, handle, dir, &self.eviction, limits).map(Some)
    }

    pub fn running_users(&self, volumes: &[Volume]) -> Vec<Arc<Pod>> {
        self.users(volumes).into_iter().filter(|pod| self.runtime.has_processes(object::uid(&**pod))).collect()
    }
}

impl Capture {
    pub fn new(response: pipe::Sender) -> Capture {
        Capture { mirrors: Arc::default(), response, external_dir: None }
    }

    /// Stages the volumes. Must run to its end, so that post hooks run; it fails soon after the client has gone.
    pub async fn stage(
        &mut self,
        node: &Arc<NodeVolumes>,
        volumes: &[Volume],
        limits: &Limits,
        saved: Option<Arc<SavedFiles>>,
    ) -> Result<Summary, Error> {
        let _exclusive = node.capture_lock.lock().await;
        for location in node.locate_all(volumes).await? {
            let watched = location.is_external().then(|| location.dir.clone());
            self.external_dir = watched.clone().or(self.external_dir.take());
            let (node, limits) = (Arc::clone(node), limits.clone());
            let mirror = unless_stalled(watched, move |_| node.mirror(&location, &limits)).await??;
            self.mirrors.lock().extend(mirror.map(|mirror| mirror.with_saved_files(saved.clone())));
        }
        for _ in 0..LIVE_PASSES {
            self.pass(Pass::Live, Duration::MAX).await?;
            if !self.mirrors.lock().iter().any(Mirror::has_files) {
                break;
            }
        }
        let mut runner = HookRunner::new(limits);
        let mut passes = 0;
        loop {
            let pods = node.running_users(volumes);
            let summary = self.final_pass(node, &pods, &mut runner).await?;
            passes += 1;
            let is_new = |pod: &Arc<Pod>| pods.iter().all(|known| known.metadata.uid != pod.metadata.uid);
            match node.running_users(volumes).into_iter().find(is_new) {
                None => return Ok(Summary { hook_millis: runner.elapsed.as_millis() as u64, ..summary }),
                Some(pod) if passes == MAX_FINAL_PASSES => {
                    return Err(Error::pod(&pod, "it started while its volume was copied: try again"));
                }
                Some(_) => {}
            }
        }
    }

    /// Sends the staged volumes. Blocks.
    pub fn send(&self) -> Result<(), Error> {
        let mut out = pipe::writer(self.response.clone());
        let sent = self.mirrors.lock().iter().try_for_each(|mirror| mirror.send(&mut out));
        sent.and_then(|()| out.flush()).map_err(Error::Transfer)
    }

    async fn final_pass(
        &self,
        node: &NodeVolumes,
        pods: &[Arc<Pod>],
        runner: &mut HookRunner<'_>,
    ) -> Result<Summary, Error> {
        let (runtime, pending_hooks) = (&node.runtime, node.pending_hooks());
        let mut reached = Vec::new();
        let mut result = async {
            let (mut to_freeze, mut timeout) = (Vec::new(), Duration::ZERO);
            for pod in pods {
                let hooks = runner.hooks_of(pod)?;
                if let Some(hook) = hooks.post_command(pod) {
                    let pending = PendingHook { hook, timeout: hooks.timeout };
                    let recorded = blocking::in_place(|| pending_hooks.add(&pending));
                    recorded.map_err(|error| Error::pod(pod, format!("cannot record its post hook: {error}")))?;
                }
                let (prepared, pod_timeout) =
                    (runner.run(&hooks, hooks.pre.as_ref(), pod, runtime).await, hooks.timeout);
                reached.push((pod, hooks));
                if !prepared? {
                    to_freeze.push(object::uid(&**pod).to_owned());
                    timeout = timeout.max(pod_timeout);
                }
            }
            self.frozen_pass(runtime, to_freeze, timeout).await
        }
        .await;
        // A pre hook that failed may still have taken a lock.
        while let Some((pod, hooks)) = reached.pop() {
            let released = runner.run(&hooks, hooks.post.as_ref(), pod, runtime).await;
            if hooks.post.is_some() {
                blocking::in_place(|| pending_hooks.forget(object::uid(&**pod)));
            }
            result = result.and_then(|summary| released.map(|_| summary));
        }
        result
    }

    async fn frozen_pass(&self, runtime: &Runtime, pods: Vec<String>, timeout: Duration) -> Result<Summary, Error> {
        if pods.is_empty() {
            return self.pass(Pass::Final, Duration::MAX).await.map(|()| Summary::default());
        }
        let frozen = runtime.freeze(pods, timeout).await.map_err(Error::Freeze)?;
        let started = Instant::now();
        let copied = self.pass(Pass::Final, timeout).await;
        let thawed = frozen.thaw().await.map_err(Error::Freeze);
        copied.and(thawed)?;
        Ok(Summary { frozen_millis: Some(started.elapsed().as_millis() as u64), ..Summary::default() })
    }

    async fn pass(&self, pass: Pass, timeout: Duration) -> Result<(), Error> {
        let (Capture { mirrors, response, external_dir }, started) = (self.clone(), Instant::now());
        let check = move || {
            if started.elapsed() > timeout {
                let (seconds, annotation) = (timeout.as_secs(), hooks::TIMEOUT);
                return Err(io::Error::other(format!(
                    "the pods may be frozen for only {seconds} s: raise their annotation {annotation}, or use a hook"
                )));
            }
            if response.is_closed() { Err(pipe::connection_lost()) } else { Ok(()) }
        };
        let update = move |progress: &dyn Fn()| {
            let check = || check().inspect(|()| progress());
            mirrors.lock().iter_mut().try_for_each(|mirror| mirror.update(pass, &check))
        };
        unless_stalled(external_dir, update).await?
    }
}
