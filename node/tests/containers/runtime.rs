//! Tests of the container runtime through a real shim. Needs root.

use std::{
    fs,
    os::unix::fs::FileTypeExt,
    time::{Duration, Instant},
};

use harness::archive;
use runtime::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::common::{self, DEADLINE, host, is_cgroup_v2, wait_until};

#[tokio::test(flavor = "multi_thread")]
async fn container_runs_logs_and_is_cleaned_up() {
    let host = host("basic").await;
    let started = Instant::now();
    let sandbox = host.runtime.create_sandbox(&host.sandbox("u1")).await.unwrap();
    println!("sandbox: {:?}", started.elapsed());
    assert!(sandbox.netns.as_ref().unwrap().exists());
    let spec = ContainerSpec {
        env: vec![("FROM_POD".into(), "two words".into())],
        ..host.container(
            "u1",
            "hostname; echo $FROM_IMAGE $FROM_POD; echo err >&2; ip link show lo | grep -c UP; printf end; exit 7",
        )
    };
    let started = Instant::now();
    let mut events = host.runtime.events();
    let id = host.runtime.create_container(&spec).await.unwrap();
    println!("create: {:?}", started.elapsed());
    assert!(matches!(host.runtime.status("u1").await.unwrap()[0].state, RunState::Created));
    let started = Instant::now();
    host.runtime.start(&id).await.unwrap();
    println!("start: {:?}", started.elapsed());
    let exit = host.exit(&id, &mut events).await;
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (7, None, false));
    let mut lines: Vec<String> = host.log_text(&host.log("u1")).lines().map(str::to_owned).collect();
    lines.sort();
    // The lone "1" is grep's count: `lo` is up. The other is the image's `FROM_IMAGE`.
    assert_eq!(lines, ["1", "1 two words", "end", "err", "pod-host"]);
    assert_eq!(host.runtime.images().in_use().unwrap().len(), 1);
    host.runtime.remove(&id).await.unwrap();
    assert!(host.runtime.status("u1").await.unwrap().is_empty());
    host.runtime.remove_sandbox("u1").await.unwrap();
    host.runtime.remove_sandbox("u1").await.unwrap();
    host.assert_gone("u1");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn container_is_confined_by_default() {
    let host = host("confined").await;
    host.runtime.create_sandbox(&host.sandbox("u2")).await.unwrap();
    let script = "grep -E '^(Cap|NoNew|Seccomp:|Sig(Ign|Blk))' /proc/self/status; ls /proc/self/fd | wc -l; \
         (mkdir /sys/fs/cgroup/memory/x || { [ -e /sys/fs/cgroup/cgroup.procs ] && mkdir /sys/fs/cgroup/x; }) \
         2>/dev/null && echo writable-cgroup; mount -t tmpfs x /tmp 2>/dev/null && echo mounted; \
         unshare -m true 2>/dev/null && echo unshared; readlink /proc/self/exe; \
         (echo x > /proc/sys/kernel/hostname) 2>/dev/null && echo renamed; head -c1 /proc/kcore | wc -c; echo done";
    let (exit, text) = host.output(&host.container("u2", script)).await;
    assert_eq!(exit.code, 0, "{text}");
    let value =
        |field: &str| text.lines().find_map(|l| l.strip_prefix(field)).map(|v| v.trim().to_owned()).unwrap_or_default();
    assert_eq!(value("CapInh:"), "0000000000000000", "{text}");
    assert_eq!(value("CapAmb:"), "0000000000000000", "{text}");
    // The bit mask of the default capabilities of Docker and containerd.
    assert!(value("CapEff:").ends_with("a80425fb"), "{text}");
    assert_eq!(value("Seccomp:"), "2", "{text}");
    assert_eq!(value("NoNewPrivs:"), "0", "{text}");
    assert_eq!(value("SigIgn:"), "0000000000000000", "{text}");
    assert_eq!(value("SigBlk:"), "0000000000000000", "{text}");
    for forbidden in ["writable-cgroup", "mounted", "unshared", "renamed"] {
        assert!(!text.contains(forbidden), "{text}");
    }
    // 0, 1, 2 and the directory `ls` itself has open.
    assert!(text.lines().any(|l| l == "4"), "{text}");
    let strict = ContainerSpec {
        name: "strict".into(),
        user: UserSpec { uid: Some(101), ..Default::default() },
        security: Security {
            no_new_privs: true,
            capabilities_drop: vec!["ALL".into()],
            read_only_rootfs: true,
            ..Default::default()
        },
        log_path: host.dir.join("logs/u2/strict.log"),
        ..host.container(
            "u2",
            "id -u; id -G; grep -E '^(CapBnd|NoNew|Seccomp:)' /proc/self/status; touch /tmp/x || echo read-only; \
             echo ports from $(cat /proc/sys/net/ipv4/ip_unprivileged_port_start)",
        )
    };
    let (_, text) = host.output(&strict).await;
    assert!(text.lines().any(|l| l == "101"), "{text}");
    // In the image, user 101 has the primary group 102 and the supplementary group 200.
    assert!(text.contains("102 200") && text.contains("read-only"), "{text}");
    assert!(text.contains("ports from 0"), "any user in a pod may bind low ports: {text}");
    assert!(
        text.contains("CapBnd:\t0000000000000000") && text.contains("NoNewPrivs:\t1") && text.contains("Seccomp:\t2"),
        "{text}"
    );
    let privileged_spec = ContainerSpec {
        name: "privileged".into(),
        security: Security { privileged: true, ..Default::default() },
        log_path: host.dir.join("logs/u2/privileged.log"),
        ..host.container("u2", "grep Seccomp: /proc/self/status; mount -t tmpfs x /tmp && echo mounted; ls /dev")
    };
    let (_, text) = host.output(&privileged_spec).await;
    assert!(text.contains("Seccomp:\t0") && text.contains("mounted"), "{text}");
    host.runtime.remove_sandbox("u2").await.unwrap();
    host.assert_gone("u2");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_inherits_container_confinement() {
    let host = host("exec").await;
    host.runtime.create_sandbox(&host.sandbox("u3")).await.unwrap();
    let spec = ContainerSpec {
        user: UserSpec { uid: Some(101), ..Default::default() },
        ..host.container("u3", "exec sleep 1000")
    };
    let id = host.run(&spec).await;
    let strings = |w: &[&str]| w.iter().map(|s| (*s).to_owned()).collect::<Vec<_>>();
    let script = "id -u; grep -E '^(Cap|NoNew|Seccomp:|SigIgn)' /proc/self/status; echo $FROM_IMAGE; ls /proc/self/fd | wc -l; exit 3";
    let started = Instant::now();
    let out = host.runtime.exec_sync(&id, &strings(&["sh", "-c", script]), DEADLINE).await.unwrap();
    println!("exec: {:?}", started.elapsed());
    let text = String::from_utf8(out.stdout).unwrap();
    assert_eq!(out.status.code, 3, "{text} {}", String::from_utf8_lossy(&out.stderr));
    assert!(text.starts_with("101\n"), "{text}");
    for want in [
        "Seccomp:\t2",
        "NoNewPrivs:\t0",
        "CapInh:\t0000000000000000",
        "CapBnd:\t00000000a80425fb",
        "SigIgn:\t0000000000000000",
    ] {
        assert!(text.contains(want), "{want} in {text}");
    }
    // The image's variable, then the open descriptors: the three streams and the directory that `ls` reads.
    assert!(text.ends_with("1\n4\n"), "{text}");
    let strict = ContainerSpec {
        name: "strict".into(),
        security: Security { no_new_privs: true, capabilities_drop: strings(&["ALL"]), ..Default::default() },
        log_path: host.dir.join("logs/u3/strict.log"),
        ..spec.clone()
    };
    let strict = host.run(&strict).await;
    let out = host.runtime.exec_sync(&strict, &strings(&["cat", "/proc/self/status"]), DEADLINE).await.unwrap();
    let text = String::from_utf8(out.stdout).unwrap();
    for want in ["Seccomp:\t2", "NoNewPrivs:\t1", "CapBnd:\t0000000000000000"] {
        assert!(text.contains(want), "{want} in {text}");
    }
    for slow in [&["sleep", "1000"][..], &["sh", "-c", "sleep 1000; true"]] {
        let slow = host.runtime.exec_sync(&id, &strings(slow), Duration::from_millis(300)).await;
        assert!(matches!(slow, Err(Error::Timeout { .. })), "{slow:?}");
    }
    let missing = host.runtime.exec_sync(&id, &strings(&["no-such-program"]), DEADLINE).await.unwrap_err().to_string();
    assert!(missing.contains("executable file not found in $PATH"), "{missing}");
    let ps = ["ps".to_owned()];
    let list_processes = || host.runtime.exec_sync(&id, &ps, DEADLINE);
    let deadline = Instant::now() + DEADLINE;
    while String::from_utf8(list_processes().await.unwrap().stdout).unwrap().matches("sleep 1000").count() > 1 {
        assert!(Instant::now() < deadline, "the timed-out process is still running");
    }
    // Stdin is echoed to stdout, and closing stdin ends the process.
    let mut session = host
        .runtime
        .exec(
            &id,
            ExecSpec { command: strings(&["cat"]), stdin: true, stdout: true, stderr: true, ..Default::default() },
        )
        .await
        .unwrap();
    let mut stdin = session.stdin.take().unwrap();
    stdin.write_all(b"echoed input").await.unwrap();
    drop(stdin);
    let mut text = String::new();
    session.stdout.take().unwrap().read_to_string(&mut text).await.unwrap();
    assert_eq!((text.as_str(), session.wait().await.unwrap().code), ("echoed input", 0));
    // A terminal, with a size.
    let mut session = host
        .runtime
        .exec(&id, ExecSpec { command: strings(&["sh"]), stdin: true, stdout: true, tty: true, ..Default::default() })
        .await
        .unwrap();
    session.resizer.as_ref().unwrap().resize(101, 33).await.unwrap();
    session.stdin.as_mut().unwrap().write_all(b"stty size; exit 5\n").await.unwrap();
    let mut text = String::new();
    session.stdout.take().unwrap().read_to_string(&mut text).await.unwrap();
    assert!(text.contains("33 101"), "{text}");
    assert_eq!(session.wait().await.unwrap().code, 5);
    host.runtime.remove_sandbox("u3").await.unwrap();
    host.assert_gone("u3");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_share_pod_namespaces() {
    let host = host("shared").await;
    let sandbox = SandboxSpec {
        share_process_namespace: true,
        sysctls: [("net.ipv4.ip_unprivileged_port_start", "7"), ("kernel.msgmax", "4321")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ..host.sandbox("u4")
    };
    host.runtime.create_sandbox(&sandbox).await.unwrap();
    let first = ContainerSpec {
        security: Security { capabilities_add: vec!["SYS_PTRACE".into()], ..Default::default() },
        ..host.container("u4", "echo from-first > /dev/shm/x; exec sleep 1000")
    };
    let first = host.run(&first).await;
    let second = ContainerSpec {
        name: "second".into(),
        log_path: host.dir.join("logs/u4/second.log"),
        security: Security { capabilities_add: vec!["SYS_PTRACE".into()], ..Default::default() },
        ..host.container("u4", "while ! cat /dev/shm/x 2>/dev/null; do true; done; ps; cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/kernel/msgmax; \
             echo root: $(ls /proc/1/root 2>/dev/null); echo fds: $(ls /proc/1/fd 2>/dev/null); readlink /proc/self/ns/net; readlink /proc/self/ns/ipc")
    };
    let (_, text) = host.output(&second).await;
    assert!(text.contains("from-first") && text.contains("sleep 1000"), "{text}");
    assert!(text.contains("\n7\n4321\n"), "{text}");
    // Even with CAP_SYS_PTRACE, PID 1 exposes nothing of the host.
    assert!(text.contains("root:\nfds:") || text.contains("root: \nfds: "), "{text}");
    let out = host.runtime.exec_sync(&first, &["readlink".into(), "/proc/self/ns/net".into()], DEADLINE).await.unwrap();
    assert!(text.contains(String::from_utf8(out.stdout).unwrap().trim()), "{text}");
    host.runtime.remove_sandbox("u4").await.unwrap();
    host.assert_gone("u4");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_survive_agent_restart() {
    let host = host("adopt").await;
    host.runtime.create_sandbox(&host.sandbox("u5")).await.unwrap();
    let script = "trap 'exit 9' TERM; : >/trapped; while true; do sleep 0.01; done";
    let id = host.run(&host.container("u5", script)).await;
    // PID 1 ignores signals that it has no handler for, so wait for the trap.
    let trapped = ["sh", "-c", "until [ -e /trapped ]; do sleep 0.01; done"].map(str::to_owned);
    host.runtime.exec_sync(&id, &trapped, DEADLINE).await.unwrap();
    let before = host.runtime.status("u5").await.unwrap()[0].pid;
    assert!(before.is_some());
    // A second runtime on the same directories simulates an agent restart.
    let restarted = Runtime::open(common::config(&host.dir, &host.name)).unwrap();
    let mut events = restarted.events();
    let found = restarted.sandboxes().await.unwrap();
    assert_eq!((found.len(), found[0].state, found[0].spec.hostname.as_str()), (1, SandboxState::Ready, "pod-host"));
    assert_eq!(restarted.status("u5").await.unwrap()[0].pid, before);
    restarted.signal(&id, 15).await.unwrap();
    let event = tokio::time::timeout(DEADLINE, events.recv()).await.unwrap().unwrap();
    assert_eq!(
        event,
        RuntimeEvent { pod_uid: "u5".into(), change: RuntimeChange::Exited { name: "main".into(), attempt: 0 } }
    );
    let RunState::Exited(exit) = &restarted.status("u5").await.unwrap()[0].state else {
        panic!("expected an exited container")
    };
    assert_eq!(exit.code, 9);
    // After the shim dies, recorded exits are still known and the pod can be removed.
    let pid: i32 = fs::read_to_string(host.dir.join("run/pods/u5/shim.pid")).unwrap().parse().unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL).unwrap();
    let event = tokio::time::timeout(DEADLINE, events.recv()).await.unwrap().unwrap();
    assert_eq!(event.change, RuntimeChange::ShimLost);
    assert_eq!(restarted.sandboxes().await.unwrap()[0].state, SandboxState::Dead);
    let RunState::Exited(exit) = &restarted.status("u5").await.unwrap()[0].state else {
        panic!("expected an exited container")
    };
    assert_eq!(exit.code, 9);
    restarted.remove_sandbox("u5").await.unwrap();
    host.assert_gone("u5");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn shims_share_a_template_and_outlive_it() {
    let host = host("template").await;
    let read_proc = |uid: &str, file: &str| {
        let pid = fs::read_to_string(host.dir.join("run/pods").join(uid).join("shim.pid")).unwrap();
        fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap()
    };
    let parent = |uid: &str| -> i32 { read_proc(uid, "stat").split(' ').nth(3).unwrap().parse().unwrap() };
    for uid in ["t1", "t2"] {
        host.runtime.create_sandbox(&host.sandbox(uid)).await.unwrap();
    }
    let template = parent("t1");
    assert_eq!(parent("t2"), template);
    assert!(fs::read_to_string(format!("/proc/{template}/cmdline")).unwrap().contains("--template"));

    nix::sys::signal::kill(nix::unistd::Pid::from_raw(template), nix::sys::signal::Signal::SIGKILL).unwrap();
    wait_until("the template ends", || {
        fs::read_to_string(format!("/proc/{template}/stat")).map_or(true, |stat| stat.contains(") Z"))
    })
    .await;
    let long_uid = "t".repeat(100);
    for uid in ["t3", &long_uid] {
        host.runtime.create_sandbox(&host.sandbox(uid)).await.unwrap();
    }
    for uid in ["t1", "t2", "t3", &long_uid] {
        let expected = format!("minik8s\0shim\0--dir\0{}/run/pods/{uid}\0--cgroup\0", host.dir.display());
        assert!(read_proc(uid, "cmdline").starts_with(&expected), "{uid}");
        host.run(&host.container(uid, "exec sleep 1000")).await;
        host.runtime.remove_sandbox(uid).await.unwrap();
        host.assert_gone(uid);
    }
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn removes_containers_of_dead_shim() {
    let host = host("orphans").await;
    host.runtime.create_sandbox(&host.sandbox("u6")).await.unwrap();
    host.run(&host.container("u6", "exec sleep 1000")).await;
    let container = host.runtime.status("u6").await.unwrap()[0].pid.unwrap();
    let pid: i32 = fs::read_to_string(host.dir.join("run/pods/u6/shim.pid")).unwrap().parse().unwrap();
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(pid), nix::sys::signal::Signal::SIGKILL).unwrap();
    host.runtime.remove_sandbox("u6").await.unwrap();
    host.assert_gone("u6");
    wait_until("the container's process ends", || {
        fs::read_to_string(format!("/proc/{container}/stat")).map_or(true, |s| s.contains(") Z"))
    })
    .await;
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn enforces_limits_and_reports_oom() {
    let host = host("limits").await;
    host.runtime.create_sandbox(&host.sandbox("u7")).await.unwrap();
    let spec = ContainerSpec {
        resources: Resources {
            memory_limit: Some(16 << 20),
            pids_limit: Some(10),
            cpu_shares: Some(512),
            ..Default::default()
        },
        ..host.container("u7", "dd if=/dev/zero of=/dev/shm/x bs=1M count=60; tail -c 60000000 /dev/zero | tail -n 1")
    };
    let (exit, text) = host.output(&spec).await;
    assert!(exit.oom_killed || exit.code == 137 || text.contains("Killed"), "{exit:?} {text}");
    let spec = ContainerSpec {
        name: "greedy".into(),
        resources: Resources { memory_limit: Some(16 << 20), ..Default::default() },
        log_path: host.dir.join("logs/u7/greedy.log"),
        ..host.container("u7", "exec tail -n 1 /dev/zero")
    };
    let (exit, text) = host.output(&spec).await;
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (137, Some(9), true), "{text}");
    // A shell that only propagates the exit status of its OOM-killed child.
    let spec = ContainerSpec {
        name: "shell".into(),
        command: vec!["/bin/sh".into(), "-c".into(), "tail -n 1 /dev/zero; exit $?".into()],
        log_path: host.dir.join("logs/u7/shell.log"),
        ..spec
    };
    let (exit, text) = host.output(&spec).await;
    assert_eq!((exit.code, exit.oom_killed), (137, true), "{text}");
    host.runtime.remove_sandbox("u7").await.unwrap();
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_create_reports_cause_and_leaves_nothing() {
    let host = host("broken").await;
    host.runtime.create_sandbox(&host.sandbox("u8")).await.unwrap();
    let base = host.container("u8", "true");
    let file = host.dir.join("a-file");
    fs::write(&file, "x").unwrap();
    let limit = |bytes| Resources { memory_limit: Some(bytes), ..Default::default() };
    let cases = [
        (ContainerSpec { resources: limit(128), ..base.clone() }, "memory limit of 128 bytes is too small"),
        (ContainerSpec { resources: limit(50_000), ..base.clone() }, "memory limit of 50000 bytes is too small"),
        (ContainerSpec { resources: limit(100_000), ..base.clone() }, "memory limit of 100000 bytes is too small"),
        (ContainerSpec { command: vec!["/no/such".into()], ..base.clone() }, "no such file"),
        (ContainerSpec { command: vec!["nothing-here".into()], ..base.clone() }, "executable file not found in $PATH"),
        (
            ContainerSpec {
                image: image::Image { layers: vec!["sha256:00".into()], ..host.image.clone() }.into(),
                ..base.clone()
            },
            "not on this node",
        ),
        (
            ContainerSpec { user: UserSpec { run_as_non_root: true, ..Default::default() }, ..base.clone() },
            "runAsNonRoot",
        ),
        (ContainerSpec { working_dir: Some("/etc/passwd/x".into()), ..base.clone() }, "chdir"),
        (
            ContainerSpec {
                mounts: vec![Mount {
                    host_path: "/no/such/path".into(),
                    container_path: "/x".into(),
                    access: Access::Write,
                    propagation: Propagation::None,
                }],
                ..base.clone()
            },
            "/no/such/path",
        ),
        (
            ContainerSpec {
                mounts: vec![Mount {
                    host_path: file.clone(),
                    container_path: "/x/../../proc/sys".into(),
                    access: Access::Write,
                    propagation: Propagation::None,
                }],
                ..base.clone()
            },
            "lies in /proc",
        ),
        (ContainerSpec { name: "../../etc".into(), ..base.clone() }, "not a valid name"),
        // A leaked descriptor must not serve as the working directory (CVE-2024-21626). Any error will do.
        (ContainerSpec { working_dir: Some("/proc/self/fd/7".into()), ..base.clone() }, ""),
    ];
    for (spec, want) in cases {
        let error = host.runtime.create_container(&spec).await.expect_err(want).to_string();
        let source = error.clone();
        assert!(source.contains(want), "{want:?} in {error:?}");
        assert!(host.runtime.status("u8").await.unwrap().is_empty(), "{want}");
    }
    let (exit, _) = host.output(&base).await;
    assert_eq!(exit.code, 0, "the sandbox is still usable");
    assert!(matches!(host.runtime.create_sandbox(&host.sandbox("u8")).await, Err(Error::Invalid { .. })));
    host.runtime.remove_sandbox("u8").await.unwrap();
    host.assert_gone("u8");
    let bad_sysctl =
        SandboxSpec { sysctls: [("net.ipv4.tcp_rmem".to_owned(), "some".to_owned())].into(), ..host.sandbox("u9") };
    let error = host.runtime.create_sandbox(&bad_sysctl).await.unwrap_err().to_string();
    assert!(error.contains("sysctl net.ipv4.tcp_rmem=some"), "{error}");
    host.assert_gone("u9");
    assert!(host.runtime.create_sandbox(&host.sandbox("../x")).await.is_err());
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn attach_streams_stdin_and_stdout() {
    let host = host("attach").await;
    host.runtime.create_sandbox(&host.sandbox("u10")).await.unwrap();
    for (name, tty) in [("plain", false), ("terminal", true)] {
        let spec = ContainerSpec {
            name: name.into(),
            stdin: true,
            stdin_once: true,
            tty,
            log_path: host.dir.join(format!("logs/u10/{name}.log")),
            ..host.container("u10", "read word; echo got $word; exit 4")
        };
        let id = host.runtime.create_container(&spec).await.unwrap();
        let mut session =
            host.runtime.attach(&id, AttachSpec { stdin: true, stdout: true, stderr: !tty }).await.unwrap();
        host.runtime.start(&id).await.unwrap();
        if tty {
            session.resizer.as_ref().unwrap().resize(80, 25).await.unwrap();
        }
        session.stdin.as_mut().unwrap().write_all(b"hello\n").await.unwrap();
        let mut text = String::new();
        let mut stdout = session.stdout.take().unwrap();
        tokio::time::timeout(DEADLINE, stdout.read_to_string(&mut text)).await.unwrap().unwrap();
        assert!(text.contains("got hello"), "{text:?}");
        assert_eq!(session.wait().await.unwrap().code, 4);
        assert!(host.log_text(&spec.log_path).contains("got hello"));
        host.runtime.remove(&id).await.unwrap();
    }
    // A late attach, as by `kubectl run -i` or `kubectl debug -i`, gets the earlier output.
    for (name, stdin_once) in [("run", true), ("debug", false)] {
        let spec = ContainerSpec {
            name: name.into(),
            stdin: true,
            stdin_once,
            log_path: host.dir.join(format!("logs/u10/{name}.log")),
            ..host.container("u10", "echo early; read word; echo $word")
        };
        let id = host.run(&spec).await;
        wait_until("the container has written output", || fs::metadata(&spec.log_path).is_ok_and(|m| m.len() > 0))
            .await;
        let mut session =
            host.runtime.attach(&id, AttachSpec { stdin: true, stdout: true, ..Default::default() }).await.unwrap();
        session.stdin.as_mut().unwrap().write_all(b"late\n").await.unwrap();
        let (mut text, mut stdout) = (String::new(), session.stdout.take().unwrap());
        tokio::time::timeout(DEADLINE, stdout.read_to_string(&mut text)).await.unwrap().unwrap();
        assert_eq!(text, "early\nlate\n");
    }
    // All of a large output arrives, however late it is read; the container waits meanwhile.
    let spec =
        ContainerSpec { name: "large".into(), ..host.container("u10", "head -c 3000000 /dev/zero; echo; echo end") };
    let id = host.runtime.create_container(&spec).await.unwrap();
    let mut session = host.runtime.attach(&id, AttachSpec { stdout: true, ..Default::default() }).await.unwrap();
    host.runtime.start(&id).await.unwrap();
    wait_until("output is in the log", || fs::metadata(&spec.log_path).is_ok_and(|m| m.len() > 0)).await;
    let mut bytes = Vec::new();
    let mut stdout = session.stdout.take().unwrap();
    tokio::time::timeout(DEADLINE, stdout.read_to_end(&mut bytes)).await.unwrap().unwrap();
    // The zeros, then "\nend\n".
    assert_eq!(bytes.len(), 3_000_005);
    assert_eq!(session.wait().await.unwrap().code, 0);
    host.runtime.remove_sandbox("u10").await.unwrap();
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn mounts_honor_access_modes() {
    let host = host("mounts").await;
    host.runtime.create_sandbox(&host.sandbox("u11")).await.unwrap();
    let (shared, config) = (host.dir.join("shared"), host.dir.join("config"));
    let submount = shared.join("below");
    fs::create_dir_all(&submount).unwrap();
    nix::mount::mount(Some("tmpfs"), &submount, Some("tmpfs"), nix::mount::MsFlags::empty(), None::<&str>).unwrap();
    fs::write(&config, "from the node").unwrap();
    let mount = |host_path: &std::path::Path, container_path: &str, access: Access, propagation: Propagation| Mount {
        host_path: host_path.to_owned(),
        container_path: container_path.into(),
        access,
        propagation,
    };
    let spec = ContainerSpec {
        mounts: vec![
            mount(&shared, "/made/on/the/way", Access::Write, Propagation::None),
            mount(&shared, "/ro", Access::Read, Propagation::HostToContainer),
            mount(&shared, "/all", Access::RecursiveRead, Propagation::None),
            mount(&config, "/etc/passwd", Access::Read, Propagation::None),
            mount(&config, "/new/file", Access::Write, Propagation::None),
        ],
        ..host.container("u11", "echo x > /made/on/the/way/a; cat /ro/a; (echo y > /ro/b) 2>/dev/null || echo read-only; \
             cat /etc/passwd; echo; echo changed > /new/file; (echo z > /etc/passwd) 2>/dev/null || echo read-only-file; \
             for d in /ro /all; do (echo w > $d/below/c) 2>/dev/null && echo written below $d; done; true")
    };
    let (_, text) = host.output(&spec).await;
    nix::mount::umount(&submount).unwrap();
    assert_eq!(text, "x\nread-only\nfrom the node\nread-only-file\nwritten below /ro");
    assert_eq!(fs::read_to_string(&config).unwrap(), "changed\n");
    assert!(shared.join("a").exists() && !shared.join("b").exists());
    host.runtime.remove_sandbox("u11").await.unwrap();
    host.assert_gone("u11");
    assert!(shared.join("a").exists(), "removing a pod does not reach through its mounts");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn mounting_host_dev_does_not_modify_it() {
    use nix::{
        mount::{MsFlags, mount, umount},
        sys::stat::{Mode, SFlag, makedev, mknod},
    };
    let host = host("dev").await;
    host.runtime.create_sandbox(&host.sandbox("u14")).await.unwrap();
    let (dev, termination_log) = (host.dir.join("dev"), host.dir.join("termination-log"));
    fs::create_dir(&dev).unwrap();
    mount(Some("tmpfs"), &dev, Some("tmpfs"), MsFlags::empty(), None::<&str>).unwrap();
    mknod(&dev.join("null"), SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(1, 3)).unwrap();
    fs::write(dev.join("ptmx"), "host file").unwrap();
    fs::write(&termination_log, "").unwrap();
    let mount = |host_path: &std::path::Path, container_path: &str, propagation: Propagation| Mount {
        host_path: host_path.to_owned(),
        container_path: container_path.into(),
        access: Access::Write,
        propagation,
    };
    let spec = ContainerSpec {
        mounts: vec![
            mount(&termination_log, "/dev/termination-log", Propagation::None),
            mount(&dev, "/dev", Propagation::HostToContainer),
        ],
        ..host.container("u14", "ls /dev; echo x >/dev/null; echo new >/dev/sda; echo last >/dev/termination-log")
    };
    for privileged in [false, true] {
        let name = if privileged { "privileged" } else { "default" };
        let security = Security { privileged, ..Default::default() };
        let (exit, text) = host.output(&ContainerSpec { name: name.into(), security, ..spec.clone() }).await;
        // The first run creates `sda` after its `ls`, so only the second run lists it.
        let found: Vec<&str> = text.lines().filter(|line| *line != "sda").collect();
        assert_eq!((exit.code, found), (0, vec!["null", "ptmx", "shm", "termination-log"]), "{text}");
        assert_eq!(fs::read_to_string(&termination_log).unwrap(), "last\n");
        fs::remove_file(host.log("u14")).unwrap();
    }
    let mut entries: Vec<_> =
        fs::read_dir(&dev).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    entries.sort();
    assert_eq!(entries, ["null", "ptmx", "sda", "shm", "termination-log"]);
    assert_eq!(fs::read_to_string(dev.join("ptmx")).unwrap(), "host file");
    host.runtime.remove_sandbox("u14").await.unwrap();
    host.assert_gone("u14");
    umount(&dev).unwrap();
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn host_namespace_pod_shares_host_namespaces() {
    let host = host("hostnet").await;
    let sandbox = SandboxSpec { host_network: true, host_pid: true, host_ipc: true, ..host.sandbox("u12") };
    assert_eq!(host.runtime.create_sandbox(&sandbox).await.unwrap().netns, None);
    let spec =
        host.container("u12", "for n in net uts ipc pid mnt; do readlink /proc/self/ns/$n; done; sleep 1000 & echo");
    let (exit, text) = host.output(&spec).await;
    assert_eq!(exit.code, 0, "{text}");
    for (kind, same) in [("net", true), ("uts", true), ("ipc", true), ("pid", true), ("mnt", false)] {
        let host_namespace = fs::read_link(format!("/proc/self/ns/{kind}")).unwrap().display().to_string();
        assert_eq!(text.contains(&host_namespace), same, "{kind}: {host_namespace} in {text}");
    }
    let hostname_check = host.container("u12", "[ $HOSTNAME = $(hostname) ]");
    assert_eq!(host.output(&hostname_check).await.0.code, 0, "HOSTNAME is the host's name");
    host.runtime.remove_sandbox("u12").await.unwrap();
    host.assert_gone("u12");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_images_do_not_reach_the_node() {
    let host = host("hostile").await;
    let outside = host.dir.join("outside");
    fs::create_dir(&outside).unwrap();
    let target = outside.display().to_string();
    host.runtime.create_sandbox(&host.sandbox("u13")).await.unwrap();
    for (n, name) in
        ["proc", "sys", "dev", "dev/pts", "dev/null", "dev/shm", "sys/fs/cgroup", "etc/hosts"].into_iter().enumerate()
    {
        for (m, link) in [target.as_str(), "/", "../../../../../../..", "loop"].into_iter().enumerate() {
            let mut tar = tar::Builder::new(Vec::new());
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Symlink);
            header.set_size(0);
            header.set_mode(0o777);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(1);
            tar.append_link(&mut header, name, link).unwrap();
            let layer = tar.into_inner().unwrap();
            let archive = host.dir.join("hostile.tar");
            let tag = format!("hostile:v{n}-{m}");
            fs::write(&archive, archive::docker_archive(&tag, &[&archive::busybox_layer(), &layer], "")).unwrap();
            let image = host.runtime.images().import(&archive).await.unwrap().remove(0);
            let hosts = host.dir.join("hosts");
            fs::write(&hosts, "hosts").unwrap();
            let mount = Mount {
                host_path: hosts,
                container_path: "/etc/hosts".into(),
                access: Access::Write,
                propagation: Propagation::None,
            };
            let spec = ContainerSpec {
                image: image.into(),
                mounts: vec![mount],
                attempt: (n * 10 + m) as u32,
                ..host.container("u13", "true")
            };
            // Whether such an image runs does not matter.
            if let Ok(id) = host.runtime.create_container(&spec).await {
                host.runtime.remove(&id).await.unwrap();
            }
            assert_eq!(fs::read_dir(&outside).unwrap().count(), 0, "{name} -> {link}");
        }
    }
    assert!(fs::metadata("/dev/null").unwrap().file_type().is_char_device());
    host.runtime.remove_sandbox("u13").await.unwrap();
    host.assert_gone("u13");
    host.runtime.remove_node_resources().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn creates_and_removes_many_pods_concurrently() {
    const PODS: usize = 30;
    let host = std::sync::Arc::new(host("many").await);
    let started = Instant::now();
    let pods: Vec<_> = (0..PODS)
        .map(|n| {
            let host = host.clone();
            tokio::spawn(async move {
                let uid = format!("many-{n}");
                host.runtime.create_sandbox(&host.sandbox(&uid)).await.unwrap();
                host.run(&host.container(&uid, "exec sleep 1000")).await
            })
        })
        .collect();
    let mut ids = Vec::new();
    for pod in pods {
        ids.push(pod.await.unwrap());
    }
    println!("{PODS} pods run after {:?}", started.elapsed());
    let started = Instant::now();
    let removals: Vec<_> = ids
        .iter()
        .map(|id| {
            let (host, uid) = (host.clone(), id.pod_uid.clone());
            tokio::spawn(async move { host.runtime.remove_sandbox(&uid).await })
        })
        .collect();
    for removal in removals {
        removal.await.unwrap().unwrap();
    }
    println!("{PODS} pods gone after {:?}", started.elapsed());
    for id in &ids {
        host.assert_gone(&id.pod_uid);
    }
    host.runtime.remove_node_resources().unwrap();
}

/// Reads a file of one of the node's cgroups.
fn read_cgroup(host: &common::Host, controller: &str, file: &str) -> String {
    let hierarchy = if is_cgroup_v2() { "" } else { controller };
    let path = format!("/sys/fs/cgroup/{hierarchy}/minik8s/{}/{file}", host.name);
    fs::read_to_string(&path).expect(&path).trim().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn qos_weights_follow_the_pods() {
    let host = host("qos").await;
    let shares = |shares| Resources { cpu_shares: Some(shares), ..Default::default() };
    for (uid, qos, amount) in [("a", Qos::Burstable, 100), ("b", Qos::Burstable, 200), ("c", Qos::BestEffort, 2)] {
        host.runtime
            .create_sandbox(&SandboxSpec { qos, resources: shares(amount), ..host.sandbox(uid) })
            .await
            .unwrap();
    }
    // On cgroup v2, the shares 2 to 262,144 are the weights 1 to 10,000.
    let (file, expected) = if is_cgroup_v2() {
        ("cpu.weight", [["12", "1"], ["27", "1"], ["19", "1"]])
    } else {
        ("cpu.shares", [["300", "2"], ["700", "2"], ["500", "2"]])
    };
    let weights = || ["burstable", "besteffort"].map(|class| read_cgroup(&host, "cpu", &format!("{class}/{file}")));
    assert_eq!(weights(), expected[0]);
    host.runtime.resize("a", &[], &shares(500)).await.unwrap();
    assert_eq!(weights(), expected[1]);
    host.runtime.remove_sandbox("b").await.unwrap();
    assert_eq!(weights(), expected[2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn container_cgroup_is_named_by_its_id_and_resized() {
    let host = host("named").await;
    host.runtime.create_sandbox(&host.sandbox("u")).await.unwrap();
    let limit = |mebibytes: i64| Resources { memory_limit: Some(mebibytes << 20), ..Default::default() };
    let id = host.run(&ContainerSpec { resources: limit(32), ..host.container("u", "exec sleep 1000") }).await;
    let read = |file: &str| read_cgroup(&host, "memory", &format!("besteffort/podu/{}/{file}", id.hex()));
    let assert_limit = |mebibytes: i64| {
        let bytes = (mebibytes << 20).to_string();
        if is_cgroup_v2() {
            assert_eq!(read("memory.max"), bytes);
            assert_eq!(read("memory.swap.max"), "0");
        } else {
            assert_eq!(read("memory.limit_in_bytes"), bytes);
            assert_eq!(read("memory.memsw.limit_in_bytes"), bytes, "no swap");
        }
    };
    assert_limit(32);
    for mebibytes in [64, 16] {
        host.runtime.resize("u", &[(id.clone(), limit(mebibytes))], &Resources::default()).await.unwrap();
        assert_limit(mebibytes);
    }
    assert!(host.runtime.usage("u").await.containers[0].1.usage_bytes > 0);
    // The shim is not among the pods' processes.
    assert_eq!(host.runtime.pods_usage().unwrap().pids, 1);
    assert_eq!(host.runtime.pod_cgroup_usage("u").unwrap().pids, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn ceiling_kills_container_without_limits() {
    let host = host("ceiling").await;
    let ceiling = AllocatableLimits { memory_bytes: 64 << 20, milli_cpu: 2000, ..Default::default() };
    host.runtime.set_pods_ceiling(&ceiling).unwrap();
    // On cgroup v1, a container without a limit would swap if the host has swap.
    if !is_cgroup_v2() {
        fs::write(host.runtime.pods_memory_cgroup().unwrap().join("memory.swappiness"), "0").unwrap();
    }
    host.runtime.create_sandbox(&host.sandbox("u")).await.unwrap();
    let (exit, text) = host.output(&host.container("u", "exec dd if=/dev/zero of=/dev/null bs=200M count=1")).await;
    assert_eq!((exit.code, exit.oom_killed), (137, true), "{text}");
}
