//! User namespaces and external OCI runtimes, with real containers. Needs root, Linux 6.3, crun and runc.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::mount::{MsFlags, mount};
use runtime::*;
use tokio::io::AsyncReadExt;

use crate::common::{self, DEADLINE, Host};

/// A runtime below a directory that only root can search, with runc as the handler `external-runc`.
async fn host(test: &str) -> Host {
    let mut host = common::host(test).await;
    fs::set_permissions(&host.dir, fs::Permissions::from_mode(0o700)).unwrap();
    let runc = ["/usr/sbin/runc", "/usr/bin/runc"].into_iter().find(|path| Path::new(path).exists());
    let flags = [format!("external-runc={}", runc.expect("runc is installed")), "broken=/bin/true".to_owned()];
    let handlers = Handlers::parse(&flags).unwrap();
    host.runtime = Runtime::open(RuntimeConfig { handlers, ..common::config(&host.dir, &host.name) }).unwrap();
    host
}

fn volume(host: &Host, name: &str, access: Access) -> Mount {
    let host_path = host.dir.join(name);
    fs::create_dir_all(&host_path).unwrap();
    Mount { host_path, container_path: Path::new("/").join(name), access, propagation: Propagation::None }
}

/// Mounts like those of a Secret, of its `subPath`, and of /etc/hosts.
fn managed_mounts(host: &Host) -> [Mount; 3] {
    let secret = Mount { container_path: "/secret".into(), ..volume(host, "run/pods/pod/secret", Access::Projected) };
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), &secret.host_path, Some("tmpfs"), flags, None::<&str>).unwrap();
    let file = Mount { host_path: secret.host_path.join("key"), container_path: "/key".into(), ..secret.clone() };
    fs::write(&file.host_path, "value\n").unwrap();
    [Mount { container_path: "/etc/hosts".into(), access: Access::Write, ..file.clone() }, file, secret]
}

fn sh(script: &str) -> Vec<String> {
    ["sh", "-c", script].map(str::to_owned).into()
}

/// Returns the words that a script prints in a running container.
async fn exec(host: &Host, id: &ContainerId, script: &str) -> String {
    let output = host.runtime.exec_sync(id, &sh(script), DEADLINE).await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn create_user_namespace(host: &Host, spec: SandboxSpec) -> u32 {
    let sandbox = host.runtime.create_sandbox(&SandboxSpec { user_namespace: true, ..spec }).await.unwrap();
    sandbox.spec.id_range.unwrap().first
}

/// Checks what must be the same under every runtime, with and without a user namespace.
async fn check_lifecycle(handler: &str, user_namespace: bool) {
    let host = host(&format!("lifecycle-{handler}-{user_namespace}")).await;
    let pod = SandboxSpec { runtime_handler: handler.to_owned(), user_namespace, ..host.sandbox("pod") };
    let sandbox = host.runtime.create_sandbox(&pod).await.unwrap();
    assert_eq!(sandbox.spec.external_runtime.is_some(), !handler.is_empty());
    let mut spec = host.container("pod", "trap 'exit 7' TERM; hostname >/dev/stdout; sleep 1000 & wait");
    spec.resources.memory_limit = Some(64 << 20);
    spec.oom_score_adj = Some(900);
    spec.mounts = vec![volume(&host, "rw", Access::Write), volume(&host, "ro", Access::Read)];
    spec.mounts.extend(managed_mounts(&host));
    let id = host.run(&spec).await;
    common::wait_until("the container logs", || host.log_text(&spec.log_path) == "pod-host").await;

    let id_map = sandbox.spec.id_range.map_or("0 0 4294967295".to_owned(), |ids| format!("0 {} 65536", ids.first));
    for (script, expected) in [
        ("cat /proc/self/uid_map >/dev/stdout", id_map.as_str()),
        ("cd /sys/fs/cgroup; cat memory.max memory/memory.limit_in_bytes 2>/dev/null", "67108864"),
        ("cat /proc/self/cgroup | grep -E 'memory|pids|cpu|^0::' | grep -cvxFf /proc/1/cgroup", "0"),
        ("cat /proc/1/oom_score_adj /proc/self/oom_score_adj", "900 900"),
        (
            "grep -E 'SigBlk|CapBnd|Seccomp:' /proc/self/status",
            "SigBlk: 0000000000000000 CapBnd: 00000000a80425fb Seccomp: 2",
        ),
        ("cat - /secret/key; touch /etc/hosts /key", "value touch: /key: Read-only file system"),
        ("touch /etc/passwd /new /rw/file /ro/file", "touch: /ro/file: Read-only file system"),
        ("mknod /dev/kmsg2 c 1 11 2>/dev/null; (: </dev/kmsg2) 2>/dev/null || echo denied", "denied"),
    ] {
        assert_eq!(exec(&host, &id, script).await, expected, "{script}");
    }
    assert_eq!(fs::metadata(host.dir.join("rw/file")).unwrap().uid(), 0);
    assert_eq!(host.runtime.usage("pod").await.containers.len(), 1);
    assert_eq!(host.runtime.exec_sync(&id, &sh("exit 3"), DEADLINE).await.unwrap().status.code, 3);
    let missing = host.runtime.exec_sync(&id, &["missing".to_owned()], DEADLINE).await;
    assert!(matches!(missing, Err(Error::Command { code: 127, .. })), "{missing:?}");

    let on_terminal = "test -t 0 && echo terminal >/dev/stdout";
    let request = ExecSpec { command: sh(on_terminal), tty: true, stdout: true, ..Default::default() };
    let (mut session, mut text) = (host.runtime.exec(&id, request).await.unwrap(), String::new());
    tokio::time::timeout(DEADLINE, session.stdout.take().unwrap().read_to_string(&mut text)).await.unwrap().unwrap();
    assert_eq!(text.trim(), "terminal");

    let mut events = host.runtime.events();
    host.runtime.signal(&id, 15).await.unwrap();
    assert_eq!(host.exit(&id, &mut events).await.code, 7);
    host.runtime.remove(&id).await.unwrap();

    let mut spec = ContainerSpec { attempt: 1, tty: true, ..host.container("pod", on_terminal) };
    spec.user.uid = Some(101);
    let (exit, text) = host.output(&spec).await;
    assert!(exit.code == 0 && text.contains("terminal"), "{exit:?} {text}");
    let mut spec = ContainerSpec { attempt: 2, ..host.container("pod", "mount -t tmpfs tmpfs /tmp") };
    spec.security.privileged = true;
    assert_eq!(host.output(&spec).await.0.code, 0);
    let spec =
        ContainerSpec { attempt: 3, command: vec!["secret".into()], program_name: Some("$(NAME)".into()), ..spec };
    let error = host.runtime.create_container(&spec).await.unwrap_err().to_string();
    assert!(error.contains("$(NAME)") && !error.contains("secret"), "{error}");

    host.runtime.remove_sandbox("pod").await.unwrap();
    host.assert_gone("pod");
    host.runtime.remove_node_resources().unwrap();
    assert_eq!(common::find_cgroups(&host.name), Vec::<PathBuf>::new());
    assert!(host.dir.join("rw/file").exists());
    assert_eq!(fs::metadata("/dev/null").unwrap().uid(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn built_in_runtime_runs_a_pod_in_a_user_namespace() {
    check_lifecycle("", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn crun_runs_a_pod() {
    check_lifecycle("crun", false).await;
    check_lifecycle("crun", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn runc_runs_a_pod() {
    check_lifecycle("external-runc", false).await;
    check_lifecycle("external-runc", true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unusable_handler_does_not_fall_back_to_the_built_in_runtime() {
    let host = host("handlers").await;
    let pod = |handler: &str| SandboxSpec { runtime_handler: handler.to_owned(), ..host.sandbox(handler) };
    let error = host.runtime.create_sandbox(&pod("kata")).await.unwrap_err().to_string();
    assert!(error.contains("no runtime for \"kata\" is configured"), "{error}");
    host.assert_gone("kata");
    for (handler, expected) in
        [("broken", "wrote no PID file"), ("nvidia", "unresolvable CDI devices nvidia.com/gpu=x")]
    {
        host.runtime.create_sandbox(&pod(handler)).await.unwrap();
        let env = vec![("NVIDIA_VISIBLE_DEVICES".to_owned(), "x".to_owned())];
        let error = host.runtime.create_container(&ContainerSpec { env, ..host.container(handler, "true") }).await;
        assert!(error.as_ref().unwrap_err().to_string().contains(expected), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_keep_their_owners_in_a_user_namespace() {
    let host = host("owners").await;
    let first_id = create_user_namespace(&host, host.sandbox("pod")).await;
    assert_ne!(create_user_namespace(&host, host.sandbox("other")).await, first_id);
    let data = volume(&host, "volume", Access::Write);
    std::os::unix::fs::chown(&data.host_path, Some(101), Some(102)).unwrap();
    let image = volume(&host, "run/pods/pod/image", Access::RecursiveRead);
    let mount =
        ImageMount { pod_uid: "pod", pod_name: "pod", volume: "v", image: &host.image, target: &image.host_path };
    host.runtime.mount_image(mount).await.unwrap();
    let mut spec = host.container("pod", "sleep 1000");
    spec.user.uid = Some(101);
    spec.working_dir = Some("/new/dir".into());
    spec.security.read_only_rootfs = true;
    spec.mounts = vec![data, Mount { container_path: "/image".into(), ..image }];
    let id = host.run(&spec).await;

    let script = "touch /volume/file; busybox stat -c %u:%g / /bin/busybox /new /new/dir /dev/shm /volume/file";
    assert_eq!(exec(&host, &id, script).await, "0:0 0:0 0:0 0:0 0:0 101:102");
    assert_eq!(exec(&host, &id, "head -n1 /image/etc/group").await, "root:x:0:");
    assert_eq!(fs::metadata(host.dir.join("volume/file")).unwrap().uid(), 101);
    let pid = host.runtime.status("pod").await.unwrap()[0].pid.unwrap();
    assert_eq!(fs::metadata(format!("/proc/{pid}")).unwrap().uid(), first_id + 101);
}

#[tokio::test(flavor = "multi_thread")]
async fn capabilities_apply_only_inside_the_user_namespace() {
    let host = host("capabilities").await;
    let sysctls = [("net.ipv4.ping_group_range".to_owned(), "5 10".to_owned())].into();
    create_user_namespace(&host, SandboxSpec { sysctls, share_process_namespace: true, ..host.sandbox("pod") }).await;
    let mut spec = host.container("pod", "sleep 1000");
    spec.security.capabilities_add = vec!["ALL".into()];
    spec.security.apparmor = AppArmor::Unconfined;
    spec.mounts = vec![volume(&host, "ro", Access::Read)];
    let id = host.run(&spec).await;
    for (script, expected) in [
        ("cat /proc/1/comm /proc/sys/net/ipv4/ping_group_range", "minik8s-shim 5 10"),
        ("ip link set lo mtu 1400 && hostname other && hostname", "other"),
        ("mknod /dev/disk b 8 0", "mknod: /dev/disk: Operation not permitted"),
        ("mount -o remount,bind,rw /ro 2>/dev/null; touch /ro/file", "touch: /ro/file: Read-only file system"),
    ] {
        assert_eq!(exec(&host, &id, script).await, expected, "{script}");
    }
    host.runtime.remove_sandbox("pod").await.unwrap();
    host.assert_gone("pod");
}

#[tokio::test(flavor = "multi_thread")]
async fn user_namespace_refuses_what_it_cannot_map() {
    let host = host("unmapped").await;
    create_user_namespace(&host, host.sandbox("pod")).await;
    let valid = host.container("pod", "true");
    let sysfs = Mount { host_path: "/sys/kernel".into(), ..volume(&host, "volume", Access::Read) };
    let user = UserSpec { uid: Some(70_000), ..Default::default() };
    for (spec, expected) in [
        (ContainerSpec { user, ..valid.clone() }, "runAsUser 70000 is out of range"),
        (
            ContainerSpec { mounts: vec![sysfs], ..valid.clone() },
            "mount /volume: its file system has no ID-mapped mounts",
        ),
    ] {
        let error = host.runtime.create_container(&spec).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(host.output(&valid).await.0.code, 0);
}
