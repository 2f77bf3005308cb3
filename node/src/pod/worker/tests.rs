//! Pod worker tests against an in-memory runtime and API server with fault injection.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use client::{Client, Transport, events::Recorder, transport::ResponseFuture};
use host::{paths::Paths, shutdown::NodeShutdown};
use http::{Method, Request, Response};
use http_body_util::{BodyExt, Full};
use image::{Access, Image, ImageConfig, ImageError, PullPolicy, PullSecret};
use netdata::{Cidr, Dual};
use parking_lot::Mutex;
use runtime::{
    AttachSpec, ContainerSpec, ContainerState, Error, ExecOutput, ExecSession, ExecSpec, ExitStatus, ImageMount,
    Resources, RuntimeChange, RuntimeEvent, Sandbox, SandboxSpec,
};
use serde_json::{Value, json};
use tokio::{sync::broadcast, task::JoinHandle, time::timeout};

use super::*;
use crate::{
    backend::{BackendFuture, ContainerLimits, ContainerRuntime, PodNetwork},
    context::Permits,
    events::Events,
    plugins::devices::Devices,
    pod::{
        manager::{self, Manager},
        own_node::OwnNode,
    },
    podenv::etc_files::ClusterDns,
    registration::node_status::RegistrationState,
};
mod concurrency;
mod csi_volumes;
mod fake_network;
mod hooks;
mod idle;
mod leftovers;
mod node_affinity;
mod reboot;
mod resize;
mod secrets;

/// The pod's resource version before the first status write. Each write adds this much again, which leaves room for
/// other writers' versions in between.
const INITIAL_REVISION: u32 = 5;
/// The node's initial pod CIDR.
const INITIAL_CIDR: &str = "10.244.0.0/24";
const DIGEST: &str = "sha256:2222222222222222222222222222222222222222222222222222222222222222";
/// Longer than anything here takes on a busy machine.
const DEADLINE: Duration = Duration::from_secs(20);

#[derive(Default)]
struct FakeRuntimeState {
    sandboxes: BTreeSet<String>,
    /// By container name and attempt.
    containers: BTreeMap<(String, u32), RunState>,
    /// Remaining failures by operation.
    faults: HashMap<&'static str, u32>,
    /// The operations that succeeded, each as `operation subject`. In the tests, `u` is the pod's UID and `c` its
    /// container: `signal c 15` is a SIGTERM.
    calls: Vec<String>,
    /// An error that the shim returns from create.
    create_error: Option<&'static str>,
    /// An image that is already present.
    image: Option<Image>,
    /// Pulls never end.
    is_registry_silent: bool,
    /// The registry denies access.
    is_pull_denied: bool,
    /// Whether the memory cgroup is missing.
    lacks_memory_cgroup: bool,
    /// The timeout of the last `exec_sync`.
    exec_timeout: Duration,
    /// SIGTERM is ignored.
    ignores_sigterm: bool,
    /// The number of `status` calls until one panics.
    panic_after: Option<u32>,
}

pub(crate) struct FakeRuntime {
    fake_state: Mutex<FakeRuntimeState>,
    events: broadcast::Sender<RuntimeEvent>,
    changed: Notify,
}

impl FakeRuntime {
    pub(crate) fn new() -> Arc<FakeRuntime> {
        Arc::new(FakeRuntime {
            fake_state: Mutex::default(),
            events: broadcast::Sender::new(64),
            changed: Notify::new(),
        })
    }

    pub(crate) fn run(&self, name: &str) {
        let running = RunState::Running { started_at: Timestamp::now() };
        self.fake_state.lock().containers.insert((name.to_owned(), 0), running);
    }

    /// Fails with an injected fault, or records the call and returns the locked state.
    fn step(
        &self,
        operation: &'static str,
        subject: &str,
    ) -> Result<parking_lot::MutexGuard<'_, FakeRuntimeState>, Error> {
        let mut fake_state = self.fake_state.lock();
        if let Some(remaining) = fake_state.faults.get_mut(operation).filter(|remaining| **remaining > 0) {
            *remaining -= 1;
            let source = std::io::Error::other("injected failure");
            return Err(Error::Io { operation, path: subject.into(), source });
        }
        fake_state.calls.push(format!("{operation} {subject}"));
        self.changed.notify_waiters();
        Ok(fake_state)
    }

    pub(crate) fn exit_container(&self, name: &str, code: i32) {
        let mut fake_state = self.fake_state.lock();
        let current = fake_state.containers.iter_mut().filter(|((n, _), _)| n == name).last();
        let ((_, attempt), state) = current.expect("a container");
        *state = RunState::Exited(runtime::Exit {
            code,
            signal: None,
            oom_killed: false,
            started_at: None,
            finished_at: Timestamp::now(),
        });
        let change = RuntimeChange::Exited { name: name.to_owned(), attempt: *attempt };
        let _ = self.events.send(RuntimeEvent { pod_uid: "u".to_owned(), change });
    }

    fn count(&self, call: &str) -> usize {
        self.fake_state.lock().calls.iter().filter(|calls| calls.as_str() == call).count()
    }

    async fn wait_for(&self, call: &str, times: usize) {
        let wait = async {
            loop {
                let changed = self.changed.notified();
                if self.count(call) >= times {
                    return;
                }
                changed.await;
            }
        };
        timeout(DEADLINE, wait).await.unwrap_or_else(|_| panic!("{call} was not done {times} times"));
    }
}

fn image_of(access: Access) -> Image {
    let id = "sha256:1".to_owned();
    let digest = DIGEST.to_owned();
    let (config, layers) = (ImageConfig::default(), Vec::new());
    Image { id, digest, reference: "docker.io/library/x:1".to_owned(), config, layers, size: 1, access }
}

impl ContainerRuntime for FakeRuntime {
    fn pull<'a>(
        &'a self,
        _namespace: &'a str,
        image: &'a str,
        _: Option<PullSecret>,
        _: PullPolicy,
    ) -> BackendFuture<'a, Image, ImageError> {
        Box::pin(async move {
            let failed = |error: Error| ImageError::Pull { image: image.to_owned(), message: error.to_string() };
            drop(self.step("pull", image).map_err(failed)?);
            if self.fake_state.lock().is_registry_silent {
                std::future::pending::<()>().await;
            }
            if self.fake_state.lock().is_pull_denied {
                return Err(ImageError::Unauthorized { image: image.to_owned(), message: "denied".to_owned() });
            }
            Ok(image_of(Access::Public))
        })
    }

    fn unenforced_limit(&self, limits: &runtime::Resources) -> Option<String> {
        let is_unenforced = self.fake_state.lock().lacks_memory_cgroup && limits.memory_limit.is_some();
        is_unenforced.then(|| "no memory cgroup".to_owned())
    }

    fn pull_progress(&self, _: &str) -> Option<image::Progress> {
        None
    }

    fn image(&self, _: &str) -> Option<Image> {
        self.fake_state.lock().image.clone()
    }

    fn mount_image<'a>(&'a self, mount: ImageMount<'a>) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.step("mount", mount.volume).map(drop) })
    }

    fn create_sandbox<'a>(&'a self, spec: &'a SandboxSpec) -> BackendFuture<'a, Sandbox> {
        Box::pin(async move {
            let mut fake_state = self.step("sandbox", &spec.uid)?;
            assert!(fake_state.sandboxes.insert(spec.uid.clone()), "a pod has one sandbox");
            let (uid, spec) = (spec.uid.clone(), spec.clone());
            Ok(Sandbox { uid, spec, netns: Some(PathBuf::from("/netns")), state: SandboxState::Ready })
        })
    }

    fn sandboxes(&self) -> BackendFuture<'_, Vec<Sandbox>> {
        Box::pin(async {
            drop(self.step("list", "sandboxes")?);
            Ok(Vec::new())
        })
    }

    fn remove_sandbox<'a>(&'a self, pod_uid: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            {
                let mut fake_state = self.step("remove_sandbox", pod_uid)?;
                fake_state.sandboxes.remove(pod_uid);
                fake_state.containers.clear();
            }
            // The shim exits while the removal is in progress.
            let change = RuntimeChange::ShimLost;
            let _ = self.events.send(RuntimeEvent { pod_uid: pod_uid.to_owned(), change });
            tokio::task::yield_now().await;
            Ok(())
        })
    }

    fn create_container<'a>(&'a self, spec: &'a ContainerSpec) -> BackendFuture<'a, ContainerId> {
        Box::pin(async move {
            let mut fake_state = self.step("create", &spec.name)?;
            if let Some(message) = fake_state.create_error {
                let (subject, message) = (spec.name.clone(), message.to_owned());
                return Err(Error::Shim { operation: "create", subject, message });
            }
            assert!(fake_state.sandboxes.contains(&spec.pod_uid), "a container needs a sandbox");
            let previous = fake_state.containers.insert((spec.name.clone(), spec.attempt), RunState::Created);
            assert_eq!(previous, None, "an attempt is created once");
            Ok(ContainerId { pod_uid: spec.pod_uid.clone(), name: spec.name.clone(), attempt: spec.attempt })
        })
    }

    fn start<'a>(&'a self, id: &'a ContainerId) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            let mut fake_state = self.step("start", &id.name)?;
            let state = RunState::Running { started_at: Timestamp::now() };
            fake_state.containers.insert((id.name.clone(), id.attempt), state);
            Ok(())
        })
    }

    fn signal<'a>(&'a self, id: &'a ContainerId, signal: i32) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            let ignores_sigterm = self.step("signal", &format!("{} {signal}", id.name))?.ignores_sigterm;
            if signal == 9 || !ignores_sigterm {
                self.exit_container(&id.name, 128 + signal);
            }
            Ok(())
        })
    }

    fn remove<'a>(&'a self, id: &'a ContainerId) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            self.step("remove", &id.local_name())?.containers.remove(&(id.name.clone(), id.attempt));
            Ok(())
        })
    }

    fn status<'a>(&'a self, pod_uid: &'a str) -> BackendFuture<'a, Vec<ContainerState>> {
        Box::pin(async move {
            let mut fake_state = self.fake_state.lock();
            fake_state.panic_after = fake_state.panic_after.and_then(|remaining| remaining.checked_sub(1));
            if fake_state.panic_after == Some(0) {
                drop(fake_state);
                panic!("injected panic");
            }
            let show = |((name, attempt), state): (&(String, u32), &RunState)| ContainerState {
                id: ContainerId { pod_uid: pod_uid.to_owned(), name: name.clone(), attempt: *attempt },
                pid: None,
                image: "sha256:1".to_owned(),
                state: state.clone(),
            };
            Ok(fake_state.containers.iter().map(show).collect())
        })
    }

    fn events(&self) -> broadcast::Receiver<RuntimeEvent> {
        self.events.subscribe()
    }

    fn exec<'a>(&'a self, id: &'a ContainerId, _: ExecSpec) -> BackendFuture<'a, ExecSession> {
        Box::pin(async move { Err(Error::NoSandbox { uid: id.pod_uid.clone() }) })
    }

    fn resize<'a>(&'a self, _: &'a str, containers: &'a [ContainerLimits], _: &'a Resources) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.step("resize", &containers.len().to_string()).map(drop) })
    }

    fn exec_sync<'a>(
        &'a self,
        id: &'a ContainerId,
        command: &'a [String],
        timeout: Duration,
    ) -> BackendFuture<'a, ExecOutput> {
        Box::pin(async move {
            self.step("exec", &format!("{} {}", id.name, command.join(" ")))?.exec_timeout = timeout;
            Ok(ExecOutput { status: ExitStatus { code: 0 }, stdout: Vec::new(), stderr: Vec::new() })
        })
    }

    fn attach<'a>(&'a self, id: &'a ContainerId, _: AttachSpec) -> BackendFuture<'a, ExecSession> {
        Box::pin(async move { Err(Error::NoSandbox { uid: id.pod_uid.clone() }) })
    }
}

/// An API that keeps the last status of the pod, and whether it was deleted.
#[derive(Clone, Default)]
struct Api(Arc<ApiState>);

#[derive(Default)]
struct ApiState {
    status: Mutex<Value>,
    /// The ConfigMap `m`.
    config_map: Mutex<Value>,
    deleted: AtomicBool,
    /// How many more status writes fail.
    faults: Mutex<u32>,
    writes: Mutex<u32>,
    changed: Notify,
}

impl Api {
    async fn status(&self, predicate: impl Fn(&Value) -> bool) -> Value {
        loop {
            let changed = self.0.changed.notified();
            let status = self.0.status.lock().clone();
            if predicate(&status) {
                return status;
            }
            changed.await;
        }
    }
}

impl Transport for Api {
    fn send(&self, request: Request<Bytes>) -> ResponseFuture {
        let api = Arc::clone(&self.0);
        Box::pin(async move {
            if request.uri().query().is_some_and(|q| q.contains("watch")) {
                return std::future::pending().await;
            }
            let path = request.uri().path().to_owned();
            let pod = json!({"metadata": {"name": "p", "namespace": "ns"}, "spec": {"containers": []}});
            let body = if *request.method() == Method::PATCH && path.ends_with("/status") {
                let mut faults = api.faults.lock();
                if *faults > 0 {
                    *faults -= 1;
                    return Err("injected connection failure".into());
                }
                let patch: Value = serde_json::from_slice(request.body())?;
                assert_eq!(patch["metadata"]["uid"], "u");
                *api.status.lock() = patch["status"].clone();
                let mut writes = api.writes.lock();
                *writes += 1;
                let meta = json!({"name": "p", "namespace": "ns", "resourceVersion": (INITIAL_REVISION * (1 + *writes)).to_string()});
                json!({"metadata": meta, "spec": {"containers": []}, "status": patch["status"]})
            } else if *request.method() == Method::DELETE {
                let options: Value = serde_json::from_slice(request.body())?;
                assert_eq!(
                    (&options["gracePeriodSeconds"], &options["preconditions"]["uid"]),
                    (&json!(0), &json!("u"))
                );
                api.deleted.store(true, Ordering::Release);
                pod
            } else if path.ends_with("/configmaps/m") {
                api.config_map.lock().clone()
            } else if path.ends_with("/token") {
                json!({"status": {"token": "t"}})
            } else if *request.method() == Method::POST {
                serde_json::from_slice(request.body())?
            } else {
                json!({"metadata": {"resourceVersion": "1"}, "items": []})
            };
            api.changed.notify_waiters();
            let body = Full::new(Bytes::from(body.to_string())).map_err(Into::into).boxed_unsync();
            Ok(Response::new(body))
        })
    }
}

struct Fixture {
    runtime: Arc<FakeRuntime>,
    api: Api,
    pod_cidrs: watch::Sender<Option<Dual<Cidr>>>,
    context: Arc<Context>,
    handle: Handle,
    task: JoinHandle<()>,
    pod: Pod,
    tmp: tempfile::TempDir,
}

fn pod(spec: Value) -> Pod {
    let meta = json!({"name": "p", "namespace": "ns", "uid": "u", "resourceVersion": INITIAL_REVISION.to_string()});
    serde_json::from_value(json!({"metadata": meta, "spec": spec})).expect("a pod")
}

fn runtime(fake_state: FakeRuntimeState) -> Arc<FakeRuntime> {
    Arc::new(FakeRuntime {
        fake_state: Mutex::new(fake_state),
        events: broadcast::Sender::new(64),
        changed: Notify::new(),
    })
}

fn context(
    runtime: &Arc<FakeRuntime>,
    api: &Api,
    pod_cidrs: &watch::Sender<Option<Dual<Cidr>>>,
    tmp: &Path,
) -> Arc<Context> {
    let client = Client::new(api.clone());
    let (recorder, recording) = Recorder::new(client.clone(), Some("n1".to_owned()));
    tokio::spawn(recording);
    Arc::new(Context {
        eviction: crate::eviction::EvictionManager::idle(),
        metrics: Arc::default(),
        claim_users: Default::default(),
        volume_stats: Arc::default(),
        history: None,
        drivers: Arc::new(crate::plugins::csi::Drivers::new(Paths::new(tmp).kubelet())),
        credential_providers: Arc::default(),
        max_container_restart_period: None,
        devices: Arc::new(Devices::new(Paths::new(tmp))),
        services: client.cache(),
        signing_key: watch::Sender::new(None),
        client,
        runtime: Arc::clone(runtime) as Arc<dyn ContainerRuntime>,
        network: Arc::new(fake_network::FakeNetwork(pod_cidrs.clone())),
        events: Events::new(recorder),
        paths: Paths::new(tmp),
        node: crate::podenv::env::NodeView { ips: vec!["192.0.2.1".to_owned()], ..Default::default() },
        node_memory_bytes: 1 << 30,
        dns: ClusterDns {
            server: IpAddr::from([10, 96, 0, 10]),
            domain: "cluster.local".to_owned(),
            resolv_conf: Default::default(),
        },
        permits: Permits::default(),
        shutdown: NodeShutdown::default(),
        sysctls: Default::default(),
    })
}

impl Fixture {
    fn new(spec: Value, prepare: impl FnOnce(&mut FakeRuntimeState, &Api)) -> Fixture {
        Fixture::with_pod(pod(spec), prepare)
    }

    fn with_pod(pod: Pod, prepare: impl FnOnce(&mut FakeRuntimeState, &Api)) -> Fixture {
        let tmp = tempfile::tempdir().expect("a directory");
        let (mut fake_state, api) = (FakeRuntimeState::default(), Api::default());
        prepare(&mut fake_state, &api);
        let (runtime, pod_cidrs) = (runtime(fake_state), watch::Sender::new(None));
        let context = context(&runtime, &api, &pod_cidrs, tmp.path());
        let (desired, receiver) = watch::channel(DesiredPod { pod: Arc::new(pod.clone()), is_gone: false });
        let signals = Arc::new(Signals::default());
        let seed =
            WorkerSeed { pod: Arc::new(pod.clone()), started_from: None, runtime_pod: Some(RuntimePod::default()) };
        let (mut changes, worker_signals) = (runtime.events(), Arc::clone(&signals));
        tokio::spawn(async move {
            while let Ok(event) = changes.recv().await {
                worker_signals
                    .check_sandbox
                    .fetch_or(matches!(event.change, RuntimeChange::ShimLost), Ordering::AcqRel);
                worker_signals.wake.notify_one();
            }
        });
        let task = tokio::spawn(run(Arc::clone(&context), seed, receiver, Arc::clone(&signals)));
        Fixture { runtime, api, pod_cidrs, context, handle: Handle { desired, signals }, task, pod, tmp }
    }

    async fn status(&self, description: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        match timeout(DEADLINE, self.api.status(predicate)).await {
            Ok(status) => status,
            Err(_) => panic!(
                "{description} is not reached: {:#}\n{:?}",
                self.api.0.status.lock(),
                self.runtime.fake_state.lock().calls
            ),
        }
    }

    async fn ready(&self) -> Value {
        self.status("readiness", |status| {
            let conditions = status["conditions"].as_array().into_iter().flatten();
            conditions.into_iter().any(|c| c["type"] == "Ready" && c["status"] == "True")
        })
        .await
    }

    fn delete(&mut self, grace: i64) {
        let now = k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(Timestamp::now());
        self.pod.metadata.deletion_timestamp = Some(now);
        self.pod.metadata.deletion_grace_period_seconds = Some(grace);
        self.handle.desired.send_replace(DesiredPod { pod: Arc::new(self.pod.clone()), is_gone: false });
    }

    async fn deleted(&self) {
        let wait = async {
            loop {
                let changed = self.api.0.changed.notified();
                if self.api.0.deleted.load(Ordering::Acquire) {
                    return;
                }
                changed.await;
            }
        };
        timeout(DEADLINE, wait).await.expect("the object is deleted");
    }
}

fn basic_spec() -> Value {
    json!({"containers": [{"name": "c", "image": "x:1"}]})
}

#[tokio::test]
async fn runs_and_deletes_pod() {
    let mut fixture = Fixture::new(basic_spec(), |_, _| {});
    let status = fixture.ready().await;
    assert_eq!((&status["phase"], &status["podIP"]), (&json!("Running"), &json!("10.244.0.9")));
    assert_eq!(status["containerStatuses"][0]["imageID"], format!("docker.io/library/x@{DIGEST}"));
    assert!(fixture.tmp.path().join("agent/pods/u/pod.json").exists());
    assert!(*fixture.api.0.writes.lock() <= 2, "a quick start costs few writes");
    fixture.delete(30);
    fixture.deleted().await;
    assert_eq!(fixture.runtime.count("signal c 15"), 1);
    let (removed, listed) = (fixture.runtime.count("remove_sandbox u"), fixture.runtime.count("list sandboxes"));
    assert_eq!((removed, listed), (1, 0), "teardown must not trigger a sandbox check");
    let last = fixture.api.0.status.lock().clone();
    assert_eq!(
        (&last["phase"], &last["containerStatuses"][0]["state"]["terminated"]["exitCode"]),
        (&json!("Failed"), &json!(143))
    );
    fixture.handle.desired.send_replace(DesiredPod { pod: Arc::new(fixture.pod.clone()), is_gone: true });
    timeout(DEADLINE, &mut fixture.task).await.expect("the worker exits").expect("no panic");
    assert!(!fixture.tmp.path().join("agent/pods/u").exists());
    assert!(fixture.runtime.fake_state.lock().sandboxes.is_empty());
}

#[tokio::test]
async fn retries_runtime_failures() {
    let fixture = Fixture::new(basic_spec(), |fake_state, _| {
        fake_state.faults = [("sandbox", 1), ("create", 1)].into();
    });
    let waiting = |s: &Value| s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CreateContainerError";
    fixture.status("the failure", waiting).await;
    let status = fixture.ready().await;
    assert_eq!(status["containerStatuses"][0]["restartCount"], 0);
}

#[tokio::test]
async fn start_failure_terminates_container() {
    let mut spec = basic_spec();
    spec["restartPolicy"] = json!("Never");
    let missing = "exec: \"nosuch\": executable file not found in $PATH";
    // A missing command fails at create; everything else at start.
    for (fake_state, message) in [
        (FakeRuntimeState { create_error: Some(missing), ..FakeRuntimeState::default() }, missing),
        (FakeRuntimeState { faults: [("start", 1)].into(), ..FakeRuntimeState::default() }, "injected failure"),
    ] {
        let fixture = Fixture::new(spec.clone(), |initial, _| *initial = fake_state);
        let status = fixture.status("phase Failed", |s| s["phase"] == "Failed").await;
        let terminated = &status["containerStatuses"][0]["state"]["terminated"];
        assert_eq!((&terminated["reason"], &terminated["exitCode"]), (&json!("StartError"), &json!(128)));
        assert!(terminated["message"].as_str().is_some_and(|m| m.contains(message)), "{terminated}");
    }
}

#[tokio::test]
async fn retries_status_writes() {
    let fixture = Fixture::new(basic_spec(), |_, api| *api.0.faults.lock() = 4);
    fixture.ready().await;
    fixture.runtime.exit_container("c", 3);
    let status = fixture.status("the restart", |s| s["containerStatuses"][0]["restartCount"] == 1).await;
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 3);
    fixture.ready().await;
    fixture.runtime.exit_container("c", 4);
    let crash = |s: &Value| s["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff";
    fixture.status("the back-off", crash).await;
}

#[tokio::test]
async fn rewrites_overwritten_status() {
    let mut fixture = Fixture::new(basic_spec(), |_, _| {});
    let mut status = fixture.ready().await;
    let writes = || *fixture.api.0.writes.lock();
    let before = writes();
    for condition in status["conditions"].as_array_mut().into_iter().flatten().filter(|c| c["type"] == "Ready") {
        condition["status"] = json!("False");
    }
    *fixture.api.0.status.lock() = Value::Null;
    fixture.pod.status = serde_json::from_value(status).expect("a status");
    let overwritten_revision = INITIAL_REVISION * (1 + before) + 1;
    fixture.pod.metadata.resource_version = Some(overwritten_revision.to_string());
    fixture.handle.desired.send_replace(DesiredPod { pod: Arc::new(fixture.pod.clone()), is_gone: false });
    fixture.ready().await;
    assert_eq!(writes(), before + 1, "one write per overwrite");
}

#[tokio::test]
async fn force_deletion_overrides_grace_period() {
    let mut fixture = Fixture::new(basic_spec(), |fake_state, _| fake_state.ignores_sigterm = true);
    fixture.ready().await;
    fixture.delete(3600);
    fixture.runtime.wait_for("signal c 15", 1).await;
    fixture.handle.desired.send_replace(DesiredPod { pod: Arc::new(fixture.pod.clone()), is_gone: true });
    timeout(DEADLINE, &mut fixture.task).await.expect("the worker exits").expect("no panic");
    assert_eq!(fixture.runtime.count("signal c 9"), 1, "what ignores SIGTERM is killed");
    assert!(!fixture.api.0.deleted.load(Ordering::Acquire), "there is nothing to delete");
}

#[tokio::test]
async fn restarts_crashed_worker_of_deleted_pod() {
    let tmp = tempfile::tempdir().expect("a directory");
    let pod = pod(basic_spec());
    checkpoint::save(&Paths::new(tmp.path()).pod("u").expect("a path"), &pod).expect("saved");
    let running = RunState::Running { started_at: Timestamp::now() };
    let runtime = runtime(FakeRuntimeState {
        sandboxes: ["u".to_owned()].into(),
        containers: [(("c".to_owned(), 0), running)].into(),
        // The first `status` call is the manager's.
        panic_after: Some(2),
        ..FakeRuntimeState::default()
    });
    let context = context(&runtime, &Api::default(), &watch::Sender::new(None), tmp.path());
    let (pods, heartbeat) =
        (context.client.cache(), client::Watchdog::default().register("pods", manager::WATCHDOG_TIMEOUT));
    let node = OwnNode { nodes: context.client.cache(), registration: watch::channel(RegistrationState::Ready).1 };
    let manager_task = tokio::spawn(Manager::new(context, pods, node).run(heartbeat));
    runtime.wait_for("remove_sandbox u", 1).await;
    assert_eq!(tmp.path().join("agent/log-links").read_dir().expect("links to its logs").count(), 1);
    manager_task.abort();
}

#[tokio::test]
async fn replaces_lost_shim() {
    let fixture = Fixture::new(basic_spec(), |_, _| {});
    fixture.ready().await;
    let lost = RuntimeEvent { pod_uid: "u".to_owned(), change: RuntimeChange::ShimLost };
    fixture.runtime.events.send(lost).expect("a listener");
    fixture.runtime.wait_for("start c", 2).await;
    fixture.status("the restart", |s| s["containerStatuses"][0]["restartCount"] == 1).await;
    fixture.ready().await;
    assert_eq!(fixture.runtime.count("remove_sandbox u"), 1, "the old sandbox is removed first");
}

#[tokio::test]
async fn evicts_pod_on_signal() {
    let fixture = Fixture::new(basic_spec(), |_, _| {});
    fixture.ready().await;
    fixture
        .handle
        .signals
        .eviction
        .set(Eviction::immediate("emptydirfs.limit", "the disk is full".to_owned()))
        .expect("set once");
    fixture.handle.signals.wake.notify_one();
    let status = fixture.status("phase Failed", |s| s["phase"] == "Failed").await;
    assert_eq!((&status["reason"], &status["message"]), (&json!("Evicted"), &json!("the disk is full")));
    fixture.runtime.wait_for("remove_sandbox u", 1).await;
}

#[tokio::test]
async fn node_shutdown_stops_pod_and_keeps_files() {
    let volume = json!({"name": "v", "emptyDir": {}});
    let fixture = Fixture::new(json!({"containers": basic_spec()["containers"], "volumes": [volume]}), |_, _| {});
    let before = fixture.ready().await;
    let file = fixture.tmp.path().join("agent/pods/u/volumes/v/file");
    std::fs::write(&file, "kept").expect("written");
    timeout(DEADLINE, fixture.context.shutdown.terminate_pods()).await.expect("the pods terminate");
    assert_eq!((fixture.runtime.count("signal c 15"), fixture.runtime.count("remove_sandbox u")), (1, 1));
    assert!(file.exists() && fixture.tmp.path().join("agent/pods/u/pod.json").exists());
    let after = fixture.status("the shutdown status", |s| s["conditions"] != before["conditions"]).await;
    let ready =
        after["conditions"].as_array().into_iter().flatten().find(|c| c["type"] == "Ready").expect("a Ready condition");
    assert_eq!((&ready["status"], &ready["reason"]), (&json!("False"), &json!("NodeShutdown")));
    assert_eq!(after["phase"], "Running");
    assert_eq!(after["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 143);
}

#[tokio::test]
async fn recreates_sandbox_after_pod_cidr_change() {
    let fixture = Fixture::new(basic_spec(), |_, _| {});
    let set_pod_cidr = |pod_cidrs: &str| {
        fixture.pod_cidrs.send_replace(Some(pod_cidrs.parse().expect("a range")));
        fixture.handle.signals.check_sandbox.store(true, Ordering::Release);
        fixture.handle.signals.wake.notify_one();
    };
    fixture.ready().await;
    set_pod_cidr(INITIAL_CIDR); // A check alone does not re-create the sandbox.
    set_pod_cidr("10.244.5.0/24");
    fixture
        .status("the restart", |s| s["podIP"] == "10.244.5.9" && s["containerStatuses"][0]["restartCount"] == 1)
        .await;
    fixture.ready().await;
    assert_eq!(fixture.runtime.count("remove_sandbox u"), 1, "the sandbox with the old IP is removed");
}

#[tokio::test]
async fn completed_pod_keeps_its_status() {
    let spec = json!({"containers": [{"name": "c", "image": "x:1"}], "restartPolicy": "Never"});
    let fixture = Fixture::new(spec, |_, _| {});
    fixture.runtime.wait_for("start c", 1).await;
    fixture.runtime.exit_container("c", 0);
    let status = fixture.status("phase Succeeded", |s| s["phase"] == "Succeeded").await;
    assert_eq!(status["podIP"], "10.244.0.9");
    fixture.runtime.wait_for("remove_sandbox u", 1).await;
}
