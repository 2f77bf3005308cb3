//! A runtime in its own directory, with an image built from Debian's static busybox.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use harness::archive::{busybox_layer, docker_archive};
use image::{Image, Registries};
use runtime::*;

/// Waits take milliseconds; this only ends a failed test.
pub const DEADLINE: Duration = Duration::from_secs(30);

pub struct Host {
    pub runtime: Runtime,
    pub dir: PathBuf,
    /// The name of the node's cgroup, unique per test.
    pub name: String,
    pub image: Image,
}

/// Cleans up after a test that fails halfway.
impl Drop for Host {
    fn drop(&mut self) {
        let (runtime, pods) = (self.runtime.clone(), fs::read_dir(self.dir.join("run/pods")));
        let uids: Vec<String> =
            pods.into_iter().flatten().flatten().map(|e| e.file_name().into_string().unwrap()).collect();
        // Use a separate Tokio runtime, since the test's may be unwinding.
        let clean = move || {
            let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            for uid in uids {
                let _ = tokio.block_on(runtime.remove_sandbox(&uid));
            }
            let _ = runtime.remove_node_resources();
        };
        let _ = std::thread::spawn(clean).join();
        let _ = fs::remove_dir_all(&self.dir);
    }
}

pub fn config(dir: &Path, name: &str) -> RuntimeConfig {
    let shim = harness::host::example("shim").unwrap();
    RuntimeConfig {
        data_dir: dir.join("data"),
        run_dir: dir.join("run"),
        node_name: "node".to_owned(),
        log_rotation: Default::default(),
        cgroup: name.to_owned(),
        cgroups: Default::default(),
        disable_default_seccomp: false,
        registries: Registries::default(),
        shim_exe: Some(shim),
        handlers: Default::default(),
        sysctls: sysctl::AllowedSysctls::parse(&["kernel.msg*".to_owned()]).unwrap(),
    }
}

pub async fn host(test: &str) -> Host {
    let name = format!("test-{test}-{}", std::process::id());
    // Debian 13 mounts /tmp with `nodev` and `nosuid`, unlike a data directory.
    let dir = Path::new("/var/tmp").join(&name);
    fs::create_dir_all(&dir).unwrap();
    let runtime = Runtime::open(config(&dir, &name)).unwrap();
    let archive = dir.join("busybox.tar");
    fs::write(&archive, docker_archive("busybox:test", &[&busybox_layer()], "")).unwrap();
    let image = runtime.images().import(&archive).await.unwrap().remove(0);
    Host { runtime, dir, name, image }
}

impl Host {
    pub fn sandbox(&self, uid: &str) -> SandboxSpec {
        SandboxSpec {
            uid: uid.to_owned(),
            name: "pod".into(),
            namespace: "default".into(),
            hostname: "pod-host".into(),
            log_dir: self.dir.join("logs").join(uid),
            ..Default::default()
        }
    }

    pub fn container(&self, uid: &str, script: &str) -> ContainerSpec {
        ContainerSpec {
            pod_uid: uid.to_owned(),
            name: "main".into(),
            image: self.image.clone().into(),
            command: vec!["/bin/sh".into(), "-c".into(), script.into()],
            log_path: self.log(uid),
            ..Default::default()
        }
    }

    pub fn log(&self, uid: &str) -> PathBuf {
        self.dir.join("logs").join(uid).join("0.log")
    }

    /// Creates and starts a container.
    pub async fn run(&self, spec: &ContainerSpec) -> ContainerId {
        let id = self.runtime.create_container(spec).await.unwrap();
        self.runtime.start(&id).await.unwrap();
        id
    }

    /// Runs a container to completion and returns its exit status and output.
    pub async fn output(&self, spec: &ContainerSpec) -> (Exit, String) {
        let mut events = self.runtime.events();
        let id = self.run(spec).await;
        let exit = self.exit(&id, &mut events).await;
        let text = self.log_text(&spec.log_path);
        self.runtime.remove(&id).await.unwrap();
        (exit, text)
    }

    pub async fn exit(&self, id: &ContainerId, events: &mut tokio::sync::broadcast::Receiver<RuntimeEvent>) -> Exit {
        let wait = async {
            loop {
                let states = self.runtime.status(&id.pod_uid).await.unwrap();
                if let Some(ContainerState { state: RunState::Exited(exit), .. }) =
                    states.into_iter().find(|c| c.id == *id)
                {
                    return exit;
                }
                events.recv().await.unwrap();
            }
        };
        tokio::time::timeout(DEADLINE, wait).await.expect("the container has not exited")
    }

    /// Returns the log's lines without their CRI prefixes.
    pub fn log_text(&self, log: &Path) -> String {
        let log = fs::read_to_string(log).unwrap();
        log.lines().map(|l| l.splitn(4, ' ').nth(3).unwrap_or_default()).collect::<Vec<_>>().join("\n")
    }

    fn pod_dir(&self, uid: &str) -> String {
        self.dir.join("run/pods").join(uid).display().to_string()
    }

    /// Asserts that nothing of the pod is left on the host.
    pub fn assert_gone(&self, uid: &str) {
        let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
        let leftovers: Vec<&str> = mounts.lines().filter(|l| l.contains(&*self.pod_dir(uid))).collect();
        assert!(leftovers.is_empty(), "mounts left: {leftovers:#?}");
        assert!(!self.dir.join("run/pods").join(uid).exists());
        assert!(!self.dir.join("data/containers").join(uid).exists());
        let groups = find_cgroups(&self.name);
        for group in groups.iter().flat_map(|g| fs::read_dir(g).into_iter().flatten().flatten()) {
            assert!(!group.file_name().to_string_lossy().contains(uid), "cgroup left: {group:?}");
        }
        // The shim's parent reaps it; until then it may be seen as a zombie, which has no command line.
        let is_shim = |p: &PathBuf| {
            fs::read(p.join("cmdline")).is_ok_and(|c| String::from_utf8_lossy(&c).contains(&*self.pod_dir(uid)))
        };
        let processes = fs::read_dir("/proc").unwrap().flatten().map(|e| e.path());
        let leftovers: Vec<PathBuf> = processes.filter(|p| p.join("cmdline").exists()).filter(is_shim).collect();
        assert!(leftovers.is_empty(), "processes left: {leftovers:?}");
    }
}

pub fn find_cgroups(name: &str) -> Vec<PathBuf> {
    fn walk(dir: &Path, name: &str, out: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            if !entry.file_type().is_ok_and(|t| t.is_dir()) {
                continue;
            }
            if entry.file_name().to_string_lossy() == name {
                out.push(entry.path());
            }
            walk(&entry.path(), name, out);
        }
    }
    let mut out = Vec::new();
    walk(Path::new("/sys/fs/cgroup"), name, &mut out);
    out
}

/// Waits for a condition.
pub async fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + DEADLINE;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out after {DEADLINE:?} waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Whether the cgroup controllers are in the unified hierarchy.
pub fn is_cgroup_v2() -> bool {
    Path::new("/sys/fs/cgroup/cgroup.controllers").exists()
}
