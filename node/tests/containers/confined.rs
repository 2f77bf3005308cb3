//! Container isolation tests through a real shim. Needs root.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use harness::archive;
use image::Image;
use node::volumes::atomic_writer;
use runtime::*;

use crate::common::{self, DEADLINE, Host, host};

/// Set in the process that `rerun_on_cgroup_v2` starts.
const CGROUP_V2_ONLY_ENV: &str = "MINIK8S_TEST_CGROUP2_ALONE";
/// Set in the process that `rerun_with_shared_mounts` starts.
const SHARED_MOUNTS_ENV: &str = "MINIK8S_TEST_SHARED_MOUNTS";
/// Set when this test binary runs as a container's command.
const IN_CONTAINER_ENV: &str = "MINIK8S_TEST_IN_CONTAINER";

fn strings(list: &[&str]) -> Vec<String> {
    list.iter().map(|s| (*s).to_owned()).collect()
}

fn header(kind: tar::EntryType, mode: u32) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(0);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(1);
    header
}

/// Imports busybox with world-readable `kmsg` and `zero` device nodes.
async fn image_with_devices(host: &Host) -> Image {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, major, minor) in [("kmsg", 1, 11), ("zero", 1, 5)] {
        let mut node = header(tar::EntryType::Char, 0o666);
        node.set_device_major(major).unwrap();
        node.set_device_minor(minor).unwrap();
        tar.append_data(&mut node, name, std::io::empty()).unwrap();
    }
    let layer = tar.into_inner().unwrap();
    let archive = host.dir.join("devices.tar");
    fs::write(&archive, archive::docker_archive("devices:1", &[&archive::busybox_layer(), &layer], "")).unwrap();
    host.runtime.images().import(&archive).await.unwrap().remove(0)
}

async fn assert_devices_unusable(host: &Host) {
    let image = image_with_devices(host).await;
    host.runtime.create_sandbox(&host.sandbox("nodes-1")).await.unwrap();
    let volume = host.dir.join("volume");
    fs::create_dir(&volume).unwrap();
    let (kind, mode) = (nix::sys::stat::SFlag::S_IFCHR, nix::sys::stat::Mode::from_bits_truncate(0o666));
    nix::sys::stat::mknod(&volume.join("kmsg"), kind, mode, nix::sys::stat::makedev(1, 11)).unwrap();
    let script = "for d in /kmsg /volume/kmsg; do head -c 1 $d >/dev/null 2>&1 && echo opened $d; done; \
        mknod /dev/k c 1 11; chmod 666 /dev/k; head -c 1 /dev/k >/dev/null 2>&1 && echo opened made; \
        mknod /c c 5 1; true 2>/dev/null </c && echo opened console; \
        mknod /k c 1 11; head -c 1 /k >/dev/null 2>&1 && echo opened made in root; \
        for d in /dev/null /zero /dev/urandom; do head -c 1 $d >/dev/null && echo usable; done; true";
    for (attempt, uid) in [(0, 0), (1, 1234)] {
        let spec = ContainerSpec {
            image: image.clone().into(),
            attempt,
            user: UserSpec { uid: Some(uid), ..Default::default() },
            security: Security { capabilities_add: strings(&["MKNOD"]), ..Default::default() },
            mounts: vec![Mount {
                host_path: volume.clone(),
                container_path: "/volume".into(),
                access: Access::Write,
                propagation: Propagation::None,
            }],
            log_path: host.dir.join(format!("logs/nodes-1/{attempt}.log")),
            ..host.container("nodes-1", script)
        };
        let (_, text) = host.output(&spec).await;
        assert!(!text.contains("opened"), "uid {uid}: {text}");
        assert_eq!(text.matches("usable").count(), 3, "uid {uid}: {text}");
    }
    // VPNs either create /dev/net/tun or mount the host's.
    let tun = bind("/dev/net/tun".as_ref(), "/dev/net/tun", Access::Write);
    for (name, mounts, setup) in
        [("made", vec![], "mkdir /dev/net; mknod /dev/net/tun c 10 200;"), ("mounted", vec![tun], "")]
    {
        let spec = ContainerSpec {
            name: name.into(),
            mounts,
            log_path: host.dir.join(format!("logs/nodes-1/{name}.log")),
            ..host.container("nodes-1", &format!("{setup} exec 3<>/dev/net/tun && echo opened"))
        };
        assert_eq!(host.output(&spec).await.1, "opened", "{name}");
    }
    host.runtime.remove_sandbox("nodes-1").await.unwrap();
    host.assert_gone("nodes-1");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn device_nodes_are_unusable() {
    assert_devices_unusable(&host("devices").await).await;
}

/// Re-executes a test with only cgroup v2 mounted, as on current distributions. Returns whether this is that run.
fn rerun_on_cgroup_v2(test: &str) -> bool {
    if common::is_cgroup_v2() {
        return rerun_in_mount_namespace(test, CGROUP_V2_ONLY_ENV, "true");
    }
    // The options of a cgroup2 mount apply to the whole machine, so repeat the current ones.
    let setup = "options=$(findmnt -nf -t cgroup2 -o FS-OPTIONS); umount -R /sys/fs/cgroup/* 2>/dev/null; \
                 mount -t cgroup2 -o \"${options:-rw}\" cgroup2 /sys/fs/cgroup";
    rerun_in_mount_namespace(test, CGROUP_V2_ONLY_ENV, setup)
}

/// Re-executes a test with all mounts shared, as under systemd, but not with the machine's. Returns whether this is
/// that run.
fn rerun_with_shared_mounts(test: &str) -> bool {
    rerun_in_mount_namespace(test, SHARED_MOUNTS_ENV, "mount --make-rshared /")
}

fn rerun_in_mount_namespace(test: &str, variable: &str, setup: &str) -> bool {
    if std::env::var_os(variable).is_some() {
        return true;
    }
    let script = &format!("{setup} && exec \"$0\" --exact \"confined::$1\" --nocapture");
    let mut run = Command::new("unshare");
    run.args(["-m", "--propagation", "private", "sh", "-c", script]).arg(std::env::current_exe().unwrap()).arg(test);
    let output = harness::host::stdout_of(run.env(variable, "1").output().unwrap(), test).unwrap();
    assert!(output.contains("ok. 1 passed"), "{output}");
    false
}

#[tokio::test(flavor = "multi_thread")]
async fn device_nodes_are_unusable_on_cgroup_v2() {
    if rerun_on_cgroup_v2("device_nodes_are_unusable_on_cgroup_v2") {
        assert_devices_unusable(&host("devices2").await).await;
    }
}

/// Checks that a container sees its own cgroup and limits, as language runtimes expect, and nothing above.
async fn assert_limits_visible(host: &Host) {
    host.runtime.create_sandbox(&host.sandbox("limits")).await.unwrap();
    let script = "cd /sys/fs/cgroup; grep ' /sys/fs/cgroup' /proc/self/mountinfo; cat /proc/self/cgroup; ls; \
        for f in memory.max memory/memory.limit_in_bytes cpu.max cpu/cpu.cfs_quota_us; do [ -e $f ] && echo $f $(cat $f); done; \
        for d in . *; do [ -e $d/cgroup.procs ] || continue; grep -qx $$ $d/cgroup.procs && echo own $d; \
            mkdir $d/x 2>/dev/null && echo writable $d; (echo 0 >$d/cgroup.procs) 2>/dev/null && echo writable $d; done; true";
    let limits = Resources { memory_limit: Some(64 << 20), cpu_quota: Some(50_000), ..Default::default() };
    let resources = if std::env::var_os(CGROUP_V2_ONLY_ENV).is_some() { Resources::default() } else { limits };
    let limited = ContainerSpec { resources, ..host.container("limits", script) };
    let (_, text) = host.output(&limited).await;
    let has_line = |line: &str| text.lines().any(|l| l == line);
    if std::env::var_os(CGROUP_V2_ONLY_ENV).is_some() {
        // The host may have bound its controllers to v1, leaving no limits to read.
        assert!(has_line("own .") && has_line("0::/"), "{text}");
    } else if common::is_cgroup_v2() {
        for line in ["memory.max 67108864", "cpu.max 50000 100000", "own .", "0::/"] {
            assert!(has_line(line), "{line}: {text}");
        }
    } else {
        for line in ["memory/memory.limit_in_bytes 67108864", "cpu/cpu.cfs_quota_us 50000", "own memory", "own cpu"] {
            assert!(has_line(line), "{line}: {text}");
        }
    }
    assert!(!text.contains("writable"), "{text}");
    host.runtime.remove_sandbox("limits").await.unwrap();
    host.assert_gone("limits");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn container_can_read_own_limits() {
    assert_limits_visible(&host("limits").await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn container_reads_its_limits_on_cgroup_v2() {
    if rerun_on_cgroup_v2("container_reads_its_limits_on_cgroup_v2") {
        assert_limits_visible(&host("limits2").await).await;
    }
}

/// A container that scans every process for the host's files.
fn scanner(host: &Host, uid: &str) -> ContainerSpec {
    let script = format!(
        "while true; do for p in /proc/[0-9]*; do [ -e $p/root{} ] && echo escaped $p; done; done",
        host.dir.join("secret").display()
    );
    ContainerSpec {
        security: Security {
            capabilities_drop: strings(&["ALL"]),
            capabilities_add: strings(&["SYS_PTRACE"]),
            ..Default::default()
        },
        ..host.container(uid, &script)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entering_process_does_not_expose_host_files() {
    const ATTEMPTS: u32 = 60;
    let host = host("ptrace").await;
    fs::write(host.dir.join("secret"), "host file").unwrap();
    let pod = SandboxSpec { share_process_namespace: true, ..host.sandbox("ptrace") };
    host.runtime.create_sandbox(&pod).await.unwrap();
    let scanner_spec = scanner(&host, "ptrace");
    let id = host.run(&scanner_spec).await;
    for attempt in 0..ATTEMPTS {
        let out = host.runtime.exec_sync(&id, &strings(&["true"]), DEADLINE).await.unwrap();
        assert_eq!(out.status.code, 0, "{}", String::from_utf8_lossy(&out.stderr));
        let second = ContainerSpec {
            name: "second".into(),
            attempt,
            log_path: host.dir.join("logs/ptrace/second.log"),
            ..host.container("ptrace", "true")
        };
        if attempt % 4 == 0 {
            host.output(&second).await;
        }
    }
    // A created but unstarted container holds none of the shim's descriptors.
    let waiting = ContainerSpec {
        name: "waiting".into(),
        log_path: host.dir.join("logs/ptrace/waiting.log"),
        ..host.container("ptrace", "true")
    };
    host.runtime.create_container(&waiting).await.unwrap();
    let fd_listing =
        host.runtime.exec_sync(&id, &strings(&["sh", "-c", "ls -l /proc/[0-9]*/fd"]), DEADLINE).await.unwrap();
    let fd_listing = String::from_utf8_lossy(&fd_listing.stdout).into_owned();
    assert!(fd_listing.contains("pipe:") && !fd_listing.contains(&*host.dir.display().to_string()), "{fd_listing}");
    assert!(!fd_listing.lines().any(|line| line.ends_with("-> /")), "{fd_listing}");
    // The scanner still responds, so it was not left frozen.
    let proc_status = host.runtime.exec_sync(&id, &strings(&["cat", "/proc/self/status"]), DEADLINE).await.unwrap();
    // Mode 2 means that a seccomp filter applies to the exec'd process.
    assert!(String::from_utf8_lossy(&proc_status.stdout).contains("Seccomp:\t2"));
    assert_eq!(host.log_text(&scanner_spec.log_path), "");
    host.runtime.remove_sandbox("ptrace").await.unwrap();
    host.assert_gone("ptrace");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn non_root_user_can_open_its_stdio() {
    let host = host("stdio").await;
    host.runtime.create_sandbox(&host.sandbox("stdio")).await.unwrap();
    let script = "echo out > /dev/stdout; echo err > /dev/stderr; echo $HOME; exec sleep 1000";
    let base = ContainerSpec {
        user: UserSpec { uid: Some(5555), ..Default::default() },
        log_path: host.dir.join("logs/stdio/pipes.log"),
        ..host.container("stdio", script)
    };
    let (mut pipes, mut tty) = (base.clone(), base);
    pipes.name = "pipes".into();
    (tty.name, tty.tty, tty.log_path) = ("tty".into(), true, host.dir.join("logs/stdio/tty.log"));
    for spec in [&pipes, &tty] {
        let id = host.run(spec).await;
        common::wait_until("all three lines are logged", || host.log_text(&spec.log_path).lines().count() == 3).await;
        let mut lines: Vec<String> = host.log_text(&spec.log_path).lines().map(|l| l.trim().to_owned()).collect();
        lines.sort();
        assert_eq!(lines, ["/", "err", "out"], "{}", spec.name);
        let out =
            host.runtime.exec_sync(&id, &strings(&["sh", "-c", "echo x > /dev/stdout; pwd"]), DEADLINE).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&out.stdout), "x\n/\n", "{}", String::from_utf8_lossy(&out.stderr));
    }
    host.runtime.remove_sandbox("stdio").await.unwrap();
    host.assert_gone("stdio");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_mounts_and_protects_proc() {
    let host = host("mounts").await;
    host.runtime.create_sandbox(&host.sandbox("mounts")).await.unwrap();
    let (outer, inner) = (host.dir.join("outer"), host.dir.join("inner"));
    for dir in [&outer, &inner] {
        fs::create_dir(dir).unwrap();
    }
    fs::write(inner.join("file"), "inner").unwrap();
    let mount = |host_path: &std::path::Path, container_path: &str| Mount {
        host_path: host_path.to_owned(),
        container_path: container_path.into(),
        access: Access::Write,
        propagation: Propagation::None,
    };
    let base = ContainerSpec {
        mounts: vec![mount(&inner, "/z/../x/y"), mount(&outer, "/x")],
        log_path: host.dir.join("logs/mounts/0.log"),
        ..host.container("mounts", "cat /x/y/file")
    };
    assert_eq!(host.output(&base).await.1, "inner");
    for (attempt, container_path) in
        ["/proc/sys", "/proc/self", "/proc/self/x", "/proc", "/proc/1/../sys", "/tmp/../proc/sys"]
            .into_iter()
            .enumerate()
    {
        let spec =
            ContainerSpec { attempt: attempt as u32 + 1, mounts: vec![mount(&inner, container_path)], ..base.clone() };
        let error = host.runtime.create_container(&spec).await.unwrap_err();
        assert!(matches!(error, Error::Invalid { .. }), "{container_path}: {error}");
    }
    // A symlink in the image cannot redirect a mount there either.
    let mut tar = tar::Builder::new(Vec::new());
    for (name, target) in [("all", "/proc"), ("some", "/proc/sys")] {
        tar.append_link(&mut header(tar::EntryType::Symlink, 0o777), name, target).unwrap();
    }
    let archive = host.dir.join("links.tar");
    let layers: [&[u8]; 2] = [&archive::busybox_layer(), &tar.into_inner().unwrap()];
    fs::write(&archive, archive::docker_archive("links:1", &layers, "")).unwrap();
    let image = host.runtime.images().import(&archive).await.unwrap().remove(0);
    // Without a /proc, libcontainer fails before it can report the cause.
    for (attempt, container_path, expected) in
        [(10, "/all", ""), (11, "/some", "/some is not a valid mount under /proc")]
    {
        let (image, mounts) = (image.clone().into(), vec![mount(&inner, container_path)]);
        let spec = ContainerSpec { attempt, image, mounts, ..base.clone() };
        let error = host.runtime.create_container(&spec).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{container_path}: {error}");
    }
    host.runtime.remove_sandbox("mounts").await.unwrap();
    host.assert_gone("mounts");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn image_volumes_are_writable_with_read_only_root() {
    let host = host("volumes").await;
    let archive = host.dir.join("volumes.tar");
    let layers: [&[u8]; 1] = [&archive::busybox_layer()];
    fs::write(
        &archive,
        archive::docker_archive_with_volumes("volumes:1", &layers, &["/root", "/made/here", "/bin/../etc"]),
    )
    .unwrap();
    let image = host.runtime.images().import(&archive).await.unwrap().remove(0);
    assert_eq!(image.config.volumes.as_deref().unwrap_or_default(), ["/bin/../etc", "/made/here", "/root"]);
    host.runtime.create_sandbox(&host.sandbox("volumes")).await.unwrap();
    let spec = ContainerSpec {
        image: image.into(),
        security: Security { read_only_rootfs: true, ..Default::default() },
        ..host.container(
            "volumes",
            "for d in /root /made/here /etc /tmp; do touch $d/x 2>/dev/null && echo $d; done; true",
        )
    };
    assert_eq!(host.output(&spec).await.1, "/root\n/made/here\n/etc");
    host.runtime.remove_sandbox("volumes").await.unwrap();
    host.assert_gone("volumes");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn start_errors_are_readable() {
    let host = host("words").await;
    host.runtime.create_sandbox(&host.sandbox("words")).await.unwrap();
    let base = host.container("words", "true");
    let script = host.dir.join("script");
    fs::write(&script, "#!/no/interpreter\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let not_a_program = host.dir.join("plain");
    fs::write(&not_a_program, "no program").unwrap();
    fs::set_permissions(&not_a_program, fs::Permissions::from_mode(0o755)).unwrap();
    let mount = |host_path: &std::path::Path, container_path: &str| Mount {
        host_path: host_path.to_owned(),
        container_path: container_path.into(),
        access: Access::Read,
        propagation: Propagation::None,
    };
    let command = |list: &[&str]| ContainerSpec { command: strings(list), ..base.clone() };
    let table = [
        (command(&["nosuch"]), "exec: \"nosuch\": executable file not found in $PATH"),
        (command(&["/no/such"]), "exec: \"/no/such\": stat /no/such: no such file or directory"),
        (command(&["/etc"]), "exec: \"/etc\": is a directory"),
        (
            ContainerSpec { mounts: vec![mount(&script, "/s")], ..command(&["/s"]) },
            "exec /s: no such file or directory",
        ),
        (ContainerSpec { mounts: vec![mount(&not_a_program, "/p")], ..command(&["/p"]) }, "exec /p: exec format error"),
    ];
    for (attempt, (spec, want)) in table.into_iter().enumerate() {
        let spec = ContainerSpec { attempt: attempt as u32, ..spec };
        let result = async { host.runtime.start(&host.runtime.create_container(&spec).await?).await };
        match result.await {
            Err(Error::Shim { message, .. }) => assert_eq!(message, want),
            other => panic!("{want}: {other:?}"),
        }
        assert!(!spec.log_path.exists(), "{want}: no log file is created");
        host.runtime
            .remove(&ContainerId { pod_uid: "words".into(), name: "main".into(), attempt: spec.attempt })
            .await
            .unwrap();
    }
    // libcontainer's other errors have a cause, without debug structs or repetition.
    let libcontainer_cases = [
        (
            ContainerSpec { mounts: vec![mount(&host.dir.join("gone"), "/m")], ..base.clone() },
            "No such file or directory",
        ),
        (
            ContainerSpec { mounts: vec![mount(&not_a_program, "/bin")], ..base.clone() },
            "failed to mount /bin: invalid argument",
        ),
        (
            ContainerSpec { working_dir: Some("/etc/passwd/x".into()), ..base.clone() },
            "failed to chdir: not a directory",
        ),
    ];
    for (attempt, (spec, want)) in libcontainer_cases.into_iter().enumerate() {
        let spec = ContainerSpec { attempt: attempt as u32 + 100, ..spec };
        let error = host.runtime.create_container(&spec).await.unwrap_err().to_string();
        for struct_like in ["{ ", "Some(", "Nix(", "Os {", "MountError", "err="] {
            assert!(!error.contains(struct_like), "{error}");
        }
        assert!(error.ends_with(want), "{error}");
        assert!(error.to_lowercase().matches("directory").count() <= 1, "{error}");
    }
    // Exec reports the same errors, with shell exit codes.
    let id = host.run(&ContainerSpec { attempt: 200, ..host.container("words", "exec sleep 1000") }).await;
    for (program, code, want) in [
        ("nosuch", 127, "exec: \"nosuch\": executable file not found in $PATH"),
        ("/etc/passwd", 126, "exec: \"/etc/passwd\": permission denied"),
    ] {
        match host.runtime.exec_sync(&id, &strings(&[program]), DEADLINE).await {
            Err(error @ Error::Command { .. }) => {
                assert_eq!(error.to_string(), want);
                assert!(matches!(error, Error::Command { code: c, .. } if c == code), "{error:?}");
            }
            other => panic!("{program}: {other:?}"),
        }
    }
    host.runtime.remove_sandbox("words").await.unwrap();
    host.assert_gone("words");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn rejects_host_sysctls() {
    let host = host("sysctl").await;
    for name in ["vm.stat_interval", "kernel.core_pattern", "kernel/core_pattern"] {
        let spec = SandboxSpec { sysctls: [(name.to_owned(), "2".to_owned())].into(), ..host.sandbox("sysctl") };
        let error = host.runtime.create_sandbox(&spec).await.unwrap_err();
        assert!(error.to_string().contains("forbidden sysctl"), "{error}");
        assert!(host.runtime.sandboxes().await.unwrap().is_empty());
    }
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn host_users_cannot_reach_container_files() {
    let host = host("suid").await;
    fs::set_permissions(&host.dir, fs::Permissions::from_mode(0o755)).unwrap();
    host.runtime.create_sandbox(&host.sandbox("suid")).await.unwrap();
    let id =
        host.run(&host.container("suid", "cp /bin/busybox /tmp/suid; chmod 4755 /tmp/suid; exec sleep 1000")).await;
    let upper = host.runtime.writable_dir(&id).join("upper");
    common::wait_until("the setuid program exists", || {
        fs::metadata(upper.join("tmp/suid")).is_ok_and(|m| m.permissions().mode() & 0o4000 != 0)
    })
    .await;
    let root = host.dir.join("run/pods/suid/containers").join(id.local_name()).join("rootfs");
    for program in [upper.join("tmp/suid"), root.join("tmp/suid")] {
        let is_inaccessible = program
            .ancestors()
            .take_while(|dir| dir.starts_with(&host.dir))
            .any(|dir| dir.is_dir() && fs::metadata(dir).unwrap().permissions().mode() & 0o011 == 0);
        assert!(program.exists() && is_inaccessible, "{}", program.display());
    }
    host.runtime.remove_sandbox("suid").await.unwrap();
    host.assert_gone("suid");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn enforces_pod_pid_limit() {
    let host = host("pids").await;
    let resources = Resources { pids_limit: Some(12), ..Default::default() };
    host.runtime.create_sandbox(&SandboxSpec { resources, ..host.sandbox("forks") }).await.unwrap();
    let script = "i=0; while [ $i -lt 30 ]; do sleep 1000 & i=$((i+1)); echo $i; done; echo all";
    let (_, text) = host.output(&host.container("forks", script)).await;
    assert!(!text.contains("all") && text.contains("fork"), "{text}");
    // All pods together are limited to three quarters of the node's PIDs.
    let pid_max: u64 = fs::read_to_string("/proc/sys/kernel/pid_max").unwrap().trim().parse().unwrap();
    let groups = common::find_cgroups(&host.name);
    let limits: Vec<String> = groups.iter().filter_map(|g| fs::read_to_string(g.join("pids.max")).ok()).collect();
    let is_bounded = |text: &String| text.trim().parse::<u64>().is_ok_and(|limit| limit <= pid_max / 4 * 3);
    assert!(!limits.is_empty() && limits.iter().all(is_bounded), "{limits:?}");
    host.runtime.remove_sandbox("forks").await.unwrap();
    host.assert_gone("forks");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn applies_localhost_seccomp_profile() {
    let host = host("filter").await;
    host.runtime.create_sandbox(&host.sandbox("filter")).await.unwrap();
    let file = host.dir.join("no-directories.json");
    let rule = r#"{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 1}"#;
    fs::write(&file, format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rule}]}}"#)).unwrap();
    let with_profile = |file: &std::path::Path| ContainerSpec {
        security: Security { seccomp: Seccomp::Profile(file.to_owned()), ..Default::default() },
        ..host.container("filter", "touch /x && mkdir /y || echo no directory; grep Seccomp: /proc/self/status")
    };
    let missing = host.runtime.create_container(&with_profile(&host.dir.join("none.json"))).await;
    assert!(matches!(missing, Err(Error::Io { operation: "read the seccomp profile", .. })), "{missing:?}");
    let (_, text) = host.output(&with_profile(&file)).await;
    assert!(text.contains("Operation not permitted") && text.contains("Seccomp:\t2"), "{text}");

    // The rule denies signal 10. With mask and value swapped, it would deny signal 15 too.
    let condition = r#"{"index": 1, "value": 15, "valueTwo": 10, "op": "SCMP_CMP_MASKED_EQ"}"#;
    let rule = format!(r#"{{"names": ["kill"], "action": "SCMP_ACT_ERRNO", "errnoRet": 1, "args": [{condition}]}}"#);
    fs::write(&file, format!(r#"{{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{rule}]}}"#)).unwrap();
    let script = "trap '' 10 15; for signal in 10 15; do kill -$signal $$ 2>/dev/null && echo sent $signal; done";
    let masked = ContainerSpec {
        name: "masked".into(),
        security: with_profile(&file).security,
        ..host.container("filter", script)
    };
    let (_, text) = host.output(&masked).await;
    assert!(text.contains("sent 15") && !text.contains("sent 10"), "{text}");
    host.runtime.remove_sandbox("filter").await.unwrap();
    host.assert_gone("filter");
    host.runtime.remove_node_resources().unwrap();
}

fn bind(host_path: &std::path::Path, container_path: &str, access: Access) -> Mount {
    Mount {
        host_path: host_path.to_owned(),
        container_path: container_path.into(),
        access,
        propagation: Propagation::None,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn creates_mount_points_behind_symlinks_and_in_projected_volumes() {
    use node::volumes::atomic_writer::File;
    let host = host("points").await;
    host.runtime.create_sandbox(&host.sandbox("points")).await.unwrap();
    let [config, inner, outside] = ["config", "inner", "outside"].map(|name| host.dir.join(name));
    for dir in [&inner, &outside] {
        fs::create_dir(dir).unwrap();
    }
    let file = inner.join("file");
    fs::write(&file, "i").unwrap();
    let write = |text: &str| {
        let files =
            ["key", "dir/key"].map(|path| (path.to_owned(), File { content: text.into(), mode: 0o644, uid: None }));
        atomic_writer::write(&config, &files.into(), None).unwrap()
    };
    write("1");
    let mut tar = tar::Builder::new(Vec::new());
    let outside_target = outside.join("made").display().to_string();
    for (name, target) in [("var/run", "/run"), ("etc/resolv.conf", "../run/resolve/stub"), ("away", &outside_target)] {
        tar.append_link(&mut header(tar::EntryType::Symlink, 0o777), name, target).unwrap();
    }
    let archive = host.dir.join("links.tar");
    let layers: [&[u8]; 2] = [&archive::busybox_layer(), &tar.into_inner().unwrap()];
    fs::write(&archive, archive::docker_archive("links:1", &layers, "")).unwrap();
    let spec = ContainerSpec {
        image: host.runtime.images().import(&archive).await.unwrap().remove(0).into(),
        mounts: vec![
            bind(&inner, "/var/run/secrets/kubernetes.io/account", Access::Read),
            bind(&config, "/run/secrets", Access::Projected),
            bind(&file, "/run/secrets/file", Access::Read),
            bind(&file, "/run/secrets/dir/file", Access::Read),
            bind(&file, "/etc/resolv.conf", Access::Write),
            bind(&inner, "/away", Access::Write),
        ],
        ..host.container("points", "exec sleep 1000")
    };
    let id = host.run(&spec).await;
    let read_files = async |files: &str| {
        let command = strings(&["sh", "-c", &format!("cd /run/secrets; touch new && echo written; cat {files}")]);
        String::from_utf8(host.runtime.exec_sync(&id, &command, DEADLINE).await.unwrap().stdout).unwrap()
    };
    assert!(!write("1"), "mount points do not count as a change");
    // `cat` concatenates the files: `key` holds the text passed to `write`, and each of the others holds "i".
    assert_eq!(read_files("key dir/file /etc/resolv.conf /away/file").await, "1iii");
    assert!(write("2"));
    assert_eq!(read_files("key file kubernetes.io/account/file").await, "2ii");
    // No mount point is created in a read-only host directory.
    for (attempt, source, container_path) in [(1, &inner, "/host/dir"), (2, &file, "/host/file")] {
        let mounts = vec![bind(&outside, "/host", Access::Read), bind(source, container_path, Access::Write)];
        let error =
            host.runtime.create_container(&ContainerSpec { attempt, mounts, ..spec.clone() }).await.unwrap_err();
        assert!(
            error.to_string().ends_with(&format!("failed to mount {container_path}: read-only file system")),
            "{error}"
        );
    }
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    host.runtime.remove_sandbox("points").await.unwrap();
    host.assert_gone("points");
}

#[tokio::test(flavor = "multi_thread")]
async fn mount_over_device_grants_no_device_access() {
    use nix::sys::stat::{Mode, SFlag, makedev, mknod};
    let host = host("random").await;
    host.runtime.create_sandbox(&host.sandbox("random")).await.unwrap();
    let kmsg = host.dir.join("kmsg");
    mknod(&kmsg, SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(1, 11)).unwrap();
    // The final `grep` must print nothing: the staging directory `/dev/.waiting` is removed before the start.
    let script =
        "head -c 2 /dev/random | od -An -tx1; (: </dev/full) 2>/dev/null && echo opened; ls -a /dev | grep wait";
    for (attempt, privileged, expected) in [(0, false, " 00 00"), (1, true, " 00 00\nopened")] {
        let spec = ContainerSpec {
            attempt,
            security: Security { privileged, ..Default::default() },
            mounts: vec![
                bind("/dev/zero".as_ref(), "/dev/random", Access::Write),
                bind(&kmsg, "/dev/full", Access::Write),
            ],
            log_path: host.dir.join(format!("logs/random/{attempt}.log")),
            ..host.container("random", script)
        };
        assert_eq!(host.output(&spec).await.1, expected);
    }
    host.runtime.remove_sandbox("random").await.unwrap();
    host.assert_gone("random");
}

#[tokio::test(flavor = "multi_thread")]
async fn delivers_and_reports_realtime_signals() {
    let host = host("signals").await;
    // Share the PID namespace, since PID 1 ignores unhandled signals.
    host.runtime
        .create_sandbox(&SandboxSpec { share_process_namespace: true, ..host.sandbox("signals") })
        .await
        .unwrap();
    let mut events = host.runtime.events();
    let id = host.run(&host.container("signals", "exec sleep 1000")).await;
    // 64 is the highest signal number, and 37 is a real-time signal.
    assert!(host.runtime.signal(&id, 65).await.is_err());
    host.runtime.signal(&id, 37).await.unwrap();
    let exit = host.exit(&id, &mut events).await;
    assert_eq!((exit.code, exit.signal), (128 + 37, Some(37)));
    host.runtime.remove_sandbox("signals").await.unwrap();
    host.assert_gone("signals");
}

/// Returns the lines of the mount table for /dev, /sys and the test's directory. Mounts of other tests come and go.
fn mount_table(host: &Host) -> Vec<String> {
    let is_watched = |line: &&str| {
        let point = std::path::Path::new(line.split(' ').nth(4).unwrap());
        point.starts_with("/dev") || point.starts_with("/sys") || point.starts_with(&host.dir)
    };
    fs::read_to_string("/proc/self/mountinfo").unwrap().lines().filter(is_watched).map(str::to_owned).collect()
}

fn mount_tmpfs(dir: &std::path::Path) {
    fs::create_dir_all(dir).unwrap();
    nix::mount::mount(Some("tmpfs"), dir, Some("tmpfs"), nix::mount::MsFlags::empty(), None::<&str>).unwrap();
}

fn privileged() -> Security {
    Security { privileged: true, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn storage_driver_restarts_without_leaking_mounts() {
    use Propagation::{Bidirectional, HostToContainer};
    use nix::sys::stat::{Mode, SFlag, makedev, mknod};
    if !rerun_with_shared_mounts("storage_driver_restarts_without_leaking_mounts") {
        return;
    }
    let host = host("driver").await;
    // `dev` stands in for the host's /dev, in which the runtime would create the termination log's mount point.
    let [dev, pods, termination_log] = ["dev", "pods", "termination-log"].map(|name| host.dir.join(name));
    mount_tmpfs(&dev);
    mknod(&dev.join("null"), SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(1, 3)).unwrap();
    fs::create_dir_all(pods.join("volume")).unwrap();
    let pods_mount = Mount { propagation: Bidirectional, ..bind(&pods, "/pods", Access::Write) };
    let before = mount_table(&host);
    // The first start and five restarts, by the propagation of /dev and /sys.
    let starts = [Propagation::None, HostToContainer, Bidirectional].repeat(2);
    for (start, propagation) in starts.into_iter().enumerate() {
        let uid = format!("driver-{start}");
        host.runtime.create_sandbox(&SandboxSpec { host_ipc: true, ..host.sandbox(&uid) }).await.unwrap();
        fs::write(&termination_log, "").unwrap();
        let driver = ContainerSpec {
            security: privileged(),
            mounts: vec![
                pods_mount.clone(),
                Mount { propagation, ..bind(&dev, "/dev", Access::Write) },
                Mount { propagation, ..bind("/sys".as_ref(), "/sys", Access::Write) },
                bind(&termination_log, "/dev/termination-log", Access::Write),
            ],
            ..host.container(&uid, "mount -t tmpfs volume /pods/volume && touch /pods/volume/data")
        };
        // Its mounts on the runtime's own bind mounts stay in the container.
        let sidecar = ContainerSpec {
            name: "sidecar".into(),
            security: privileged(),
            mounts: vec![pods_mount.clone()],
            ..host.container(&uid, "mount -t tmpfs cache /dev/shm")
        };
        for spec in [driver, sidecar] {
            let (exit, text) = host.output(&spec).await;
            assert_eq!(exit.code, 0, "{text}");
        }
        assert!(pods.join("volume/data").exists(), "the driver's volume reaches the host");
        nix::mount::umount(&pods.join("volume")).unwrap();
        host.runtime.remove_sandbox(&uid).await.unwrap();
        fs::remove_file(&termination_log).unwrap();
        assert_eq!(mount_table(&host), before, "{propagation:?}");
    }
    nix::mount::umount(&dev).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_bidirectional_mount_of_private_host_mount() {
    if !rerun_with_shared_mounts("refuses_bidirectional_mount_of_private_host_mount") {
        return;
    }
    let host = host("private").await;
    host.runtime.create_sandbox(&host.sandbox("private")).await.unwrap();
    let (disk, link, none) = (host.dir.join("a disk"), host.dir.join("link"), None::<&str>);
    mount_tmpfs(&disk);
    nix::mount::mount(none, &disk, none, nix::mount::MsFlags::MS_PRIVATE, none).unwrap();
    fs::create_dir(disk.join("pods")).unwrap();
    std::os::unix::fs::symlink(disk.join("pods"), &link).unwrap();
    let spec = ContainerSpec {
        security: privileged(),
        mounts: vec![Mount { propagation: Propagation::Bidirectional, ..bind(&link, "/pods", Access::Write) }],
        ..host.container("private", "true")
    };
    let result = host.runtime.create_container(&spec).await;
    nix::mount::umount(&disk).unwrap();
    let Err(Error::Io { source, .. }) = result else { panic!("{result:?}") };
    let expected = format!("mounted on {}, which is not a shared mount", disk.display());
    assert!(source.to_string().contains(&expected), "{source}");
}

#[tokio::test(flavor = "multi_thread")]
async fn privileged_container_gets_the_hosts_cgroup2_mount() {
    if !rerun_on_cgroup_v2("privileged_container_gets_the_hosts_cgroup2_mount") {
        return;
    }
    let host = host("nsdelegate").await;
    host.runtime.create_sandbox(&host.sandbox("nsdelegate")).await.unwrap();
    let spec = ContainerSpec { security: privileged(), ..host.container("nsdelegate", "cat /proc/self/mountinfo") };
    // The type, source and options. The source tells a bind mount from a new one, even on a host without options.
    let filesystem = |table: &str| {
        let line = table.lines().rfind(|line| line.contains(" /sys/fs/cgroup ")).unwrap();
        line.split_once(" - ").unwrap().1.to_owned()
    };
    let before = filesystem(&fs::read_to_string("/proc/self/mountinfo").unwrap());
    assert_eq!(filesystem(&host.output(&spec).await.1), before);
}

/// Makes system calls whose invalid arguments keep them from having an effect, and checks which the filter refuses.
fn assert_default_filter_errors() {
    use nix::{errno::Errno, libc};
    let (alg, vsock) = (i64::from(libc::AF_ALG), i64::from(libc::AF_VSOCK));
    for (name, number, first_argument, expected) in [
        ("a future call", 600, 0, Errno::ENOSYS),
        ("clone3", libc::SYS_clone3, 0, Errno::ENOSYS),
        ("keyctl", libc::SYS_keyctl, -1, Errno::EPERM),
        ("setns", libc::SYS_setns, -1, Errno::EPERM),
        ("vmsplice", libc::SYS_vmsplice, -1, Errno::EINVAL),
        ("AF_INET", libc::SYS_socket, i64::from(libc::AF_INET), Errno::EINVAL),
        ("AF_XDP", libc::SYS_socket, i64::from(libc::AF_XDP), Errno::EINVAL),
        ("AF_ALG", libc::SYS_socket, alg, Errno::EPERM),
        ("AF_ALG with high bits", libc::SYS_socket, (1 << 32) | alg, Errno::EPERM),
        ("AF_VSOCK", libc::SYS_socket, vsock, Errno::EPERM),
        ("clone", libc::SYS_clone, i64::from(libc::CLONE_THREAD), Errno::EINVAL),
        ("clone of a namespace", libc::SYS_clone, i64::from(libc::CLONE_THREAD | libc::CLONE_NEWUSER), Errno::EPERM),
    ] {
        // SAFETY: the kernel rejects each call for its arguments, none of which is a valid pointer.
        let result = unsafe { libc::syscall(number, first_argument, -1i64, 0i64, -1i64, 0i64) };
        assert_eq!(Errno::result(result), Err(expected), "{name}");
    }
}

#[test]
fn default_seccomp_filter_tells_denied_calls_from_unknown_ones() {
    if std::env::var_os(IN_CONTAINER_ENV).is_some() {
        return assert_default_filter_errors();
    }
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let host = host("syscalls").await;
        host.runtime.create_sandbox(&host.sandbox("syscalls")).await.unwrap();
        // This binary is static, so it runs in any image.
        let script = "/test --exact confined::default_seccomp_filter_tells_denied_calls_from_unknown_ones";
        let spec = ContainerSpec {
            env: vec![(IN_CONTAINER_ENV.to_owned(), "1".to_owned())],
            mounts: vec![bind(&std::env::current_exe().unwrap(), "/test", Access::Read)],
            ..host.container("syscalls", script)
        };
        let (_, text) = host.output(&spec).await;
        assert!(text.contains("ok. 1 passed"), "{text}");
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn masks_the_power_meters() {
    let host = host("powercap").await;
    host.runtime.create_sandbox(&host.sandbox("powercap")).await.unwrap();
    // Stands in for the meters, which virtual machines lack.
    let devices = host.dir.join("devices");
    for name in ["powercap", "thermal"] {
        fs::create_dir_all(devices.join(name))
            .and_then(|()| fs::write(devices.join(name).join("value"), name))
            .unwrap();
    }
    let spec = ContainerSpec {
        mounts: vec![bind(&devices, "/sys/devices/virtual", Access::Read)],
        ..host.container("powercap", "cat /sys/devices/virtual/*/value 2>/dev/null")
    };
    assert_eq!(host.output(&spec).await.1, "thermal");
}

#[tokio::test(flavor = "multi_thread")]
async fn created_container_has_its_filter_and_final_capabilities() {
    let host = host("compiled").await;
    host.runtime.create_sandbox(&host.sandbox("compiled")).await.unwrap();
    for (name, home) in [("with-home", "/"), ("without-home", "")] {
        let env = vec![("HOME".into(), home.into())];
        let spec = ContainerSpec { name: name.into(), env, ..host.container("compiled", "true") };
        let id = host.runtime.create_container(&spec).await.unwrap();
        let containers = host.runtime.status("compiled").await.unwrap();
        let pid = containers.iter().find(|container| container.id == id).unwrap().pid.unwrap();
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        for line in [
            "Seccomp:\t2",
            "NoNewPrivs:\t0",
            "CapBnd:\t00000000a80425fb",
            "CapPrm:\t00000000a80425fb",
            "CapEff:\t00000000a80425fb",
        ] {
            assert!(status.contains(line), "{name}: {status}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_process_starts_without_its_apparmor_profile() {
    let host = host("apparmor").await;
    host.runtime.create_sandbox(&host.sandbox("apparmor")).await.unwrap();
    let plain = host.container("apparmor", "exec sleep 1000");
    let security = Security { apparmor: AppArmor::Localhost("not-loaded".to_owned()), ..Default::default() };
    let confined = ContainerSpec { name: "confined".into(), security, ..plain.clone() };
    let result = host.runtime.create_container(&confined).await;
    assert!(matches!(result, Err(Error::Io { operation: "apply the AppArmor profile of", .. })), "{result:?}");
    // An exec'd process takes the profile from its container's config.
    let id = host.run(&plain).await;
    let pod_dir = host.dir.join("run/pods/apparmor");
    let config_file = pod_dir.join("containers").join(id.local_name()).join("config.json");
    let mut config: serde_json::Value = serde_json::from_slice(&fs::read(&config_file).unwrap()).unwrap();
    config["process"]["apparmorProfile"] = "not-loaded".into();
    fs::write(&config_file, config.to_string()).unwrap();
    let error = host.runtime.exec_sync(&id, &strings(&["true"]), DEADLINE).await.unwrap_err();
    assert!(error.to_string().contains("apply the AppArmor profile \"not-loaded\""), "{error}");
}

/// A rolled-back agent confines a pod fully only if it finds both. See `api::release_0_3_0`.
#[tokio::test(flavor = "multi_thread")]
async fn shim_writes_both_marker_files() {
    let host = host("markers").await;
    host.runtime.create_sandbox(&host.sandbox("markers")).await.unwrap();
    for marker in ["shim.apparmor", "shim.keyring"] {
        assert!(host.dir.join("run/pods/markers").join(marker).exists(), "{marker}");
    }
}
