//! Converts a pod spec to sandbox and container specs for the runtime. Pure.

mod resources;
mod security;

use std::{path::PathBuf, sync::Arc};

use k8s_openapi::api::core::v1::{Container, Pod};
use nix::sys::signal::Signal;
use resources::oom_score;
pub use resources::{container_cgroup, container_limits, effective_resources, pod_cgroup, qos_of, same_resources};
use security::security;
pub(crate) use security::user;
pub(super) use security::{needs_selinux_label, requires_apparmor};

use host::paths::Paths;
use image::Image;
use runtime::{ContainerSpec, Mount, SandboxSpec};

use crate::{
    plugins::devices::DeviceEdits,
    podenv::{
        env::{ConfigError, Environment},
        ephemeral_containers, etc_files,
    },
};

/// The real-time signals, as the C library of most images numbers them.
const SIGRTMIN: i32 = 34;
const SIGRTMAX: i32 = 64;

/// Builds the sandbox spec, except for its runtime handler.
pub fn sandbox(pod: &Pod, log_dir: PathBuf, domain: &str) -> Result<SandboxSpec, String> {
    let meta = &pod.metadata;
    let spec = pod.spec.clone().unwrap_or_default();
    let security = spec.security_context.as_ref();
    let sysctls = security.and_then(|s| s.sysctls.as_ref()).into_iter().flatten();
    let hostname = etc_files::kernel_hostname(pod, domain);
    if hostname.len() > etc_files::FQDN_MAX {
        let (max, length) = (etc_files::FQDN_MAX, hostname.len());
        return Err(format!(
            "Failed to construct FQDN from pod hostname and cluster domain, FQDN {hostname} is too long ({max} characters is the \
             max, {length} characters requested)"
        ));
    }
    Ok(SandboxSpec {
        uid: meta.uid.clone().unwrap_or_default(),
        name: meta.name.clone().unwrap_or_default(),
        namespace: meta.namespace.clone().unwrap_or_default(),
        hostname,
        host_network: spec.host_network.unwrap_or(false),
        host_pid: spec.host_pid.unwrap_or(false),
        host_ipc: spec.host_ipc.unwrap_or(false),
        share_process_namespace: spec.share_process_namespace.unwrap_or(false),
        sysctls: sysctls.map(|s| (s.name.clone(), s.value.clone())).collect(),
        log_dir,
        qos: qos_of(pod),
        resources: pod_cgroup(&spec),
        user_namespace: spec.host_users == Some(false),
        ..SandboxSpec::default()
    })
}

/// A container's inputs other than its spec.
pub struct ContainerInputs {
    pub attempt: u32,
    pub image: Arc<Image>,
    pub env: Environment,
    pub mounts: Vec<Mount>,
    pub devices: DeviceEdits,
    pub log_path: PathBuf,
    /// Bytes of memory that the node has; the out-of-memory score is relative to it.
    pub node_memory_bytes: i64,
    pub paths: Paths,
}

pub fn container(pod: &Pod, container: &Container, inputs: ContainerInputs) -> Result<ContainerSpec, ConfigError> {
    let spec = pod.spec.as_ref().ok_or_else(|| ConfigError("the pod has no spec".to_owned()))?;
    let (command, args) = inputs.env.expand_command(container)?;
    let unexpanded = container.command.iter().chain(&container.args).flatten().next();
    // Errors name the program as the spec does, since its expansion may contain a Secret's value.
    let program_name = unexpanded.filter(|unexpanded| Some(*unexpanded) != command.first().or(args.first())).cloned();
    Ok(ContainerSpec {
        pod_uid: pod.metadata.uid.clone().unwrap_or_default(),
        name: container.name.clone(),
        attempt: inputs.attempt,
        image: inputs.image,
        command,
        args,
        program_name,
        working_dir: container.working_dir.clone().filter(|d| !d.is_empty()).map(PathBuf::from),
        mounts: inputs.mounts,
        edits: inputs.devices.edits,
        user: user(spec, container),
        security: security(pod, container, &inputs.paths)?,
        resources: container_cgroup(pod, container),
        oom_score_adj: Some(oom_score(pod, container, inputs.node_memory_bytes)),
        tty: container.tty.unwrap_or(false),
        stdin: container.stdin.unwrap_or(false),
        stdin_once: container.stdin_once.unwrap_or(false),
        target_container: ephemeral_containers::find(spec, &container.name)
            .and_then(|c| c.target_container_name.clone()),
        log_path: inputs.log_path,
        env: inputs.devices.env.into_iter().chain(inputs.env.into_pairs()).collect(),
    })
}

/// Returns the container's stop signal.
pub fn stop_signal(container: &Container, image_signal: Option<&str>) -> i32 {
    let name =
        container.lifecycle.as_ref().and_then(|l| l.stop_signal.as_deref()).or(image_signal).unwrap_or("SIGTERM");
    signal(name).unwrap_or(Signal::SIGTERM as i32)
}

/// Parses a signal number or name, with or without `SIG`, in either case.
fn signal(text: &str) -> Option<i32> {
    let text = text.to_ascii_uppercase();
    let name = text.strip_prefix("SIG").unwrap_or(&text);
    if let Some((from, offset)) =
        [("RTMIN", SIGRTMIN), ("RTMAX", SIGRTMAX)].iter().find_map(|(end, n)| Some((n, name.strip_prefix(end)?)))
    {
        let offset: i8 = if offset.is_empty() { 0 } else { offset.parse().ok()? };
        return Some(from + i32::from(offset)).filter(|n| (SIGRTMIN..=SIGRTMAX).contains(n));
    }
    let name = match name {
        "CLD" => "CHLD",
        "IOT" => "ABRT",
        "POLL" => "IO",
        name => name,
    };
    let named = || format!("SIG{name}").parse::<Signal>().ok().map(|signal| signal as i32);
    text.parse().ok().filter(|n| (1..=SIGRTMAX).contains(n)).or_else(named)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn inputs() -> ContainerInputs {
        ContainerInputs {
            attempt: 2,
            image: Arc::default(),
            env: Environment::default(),
            mounts: Vec::new(),
            devices: DeviceEdits::default(),
            log_path: "/logs/c/2.log".into(),
            node_memory_bytes: 1 << 30,
            paths: Paths::new(std::path::Path::new("/data")),
        }
    }

    pub(super) fn build_specs(pod: serde_json::Value) -> (SandboxSpec, ContainerSpec) {
        let (pod, inputs): (Pod, _) = (serde_json::from_value(pod).expect("a pod"), inputs());
        let main = &pod.spec.as_ref().expect("a spec").containers[0];
        (
            sandbox(&pod, "/logs".into(), "cluster.local").expect("a sandbox"),
            container(&pod, main, inputs).expect("a container"),
        )
    }

    #[test]
    fn only_host_users_false_asks_for_a_user_namespace() {
        for (host_users, expected) in [(None, false), (Some(true), false), (Some(false), true)] {
            let (sandbox, _) = build_specs(json!({"spec": {"hostUsers": host_users, "containers": [{"name": "c"}]}}));
            assert_eq!(sandbox.user_namespace, expected, "{host_users:?}");
        }
    }

    #[test]
    fn stop_signals_by_name_and_number() {
        let table = [
            (None, 15),
            (Some("SIGQUIT"), 3),
            (Some("quit"), 3),
            (Some("10"), 10),
            (Some("nonsense"), 15),
            (Some("SIGIOT"), 6),
            (Some("SIGRTMIN"), 34),
            (Some("SIGRTMIN+3"), 37),
            (Some("RTMAX-1"), 63),
            (Some("SIGRTMAX+1"), 15),
            (Some("SIGRTMIN-25"), 15),
        ];
        for (image_signal, expected) in table {
            assert_eq!(stop_signal(&Container::default(), image_signal), expected, "{image_signal:?}");
        }
    }

    #[test]
    fn rejects_a_command_that_exec_would_refuse() {
        for (field, arguments, expected) in [
            ("command", vec!["sh".to_owned(), "$(V)$(V)".to_owned()], "command[1] is longer than"),
            ("args", vec!["$(V)".to_owned(); 30], "command, args and environment are larger than"),
        ] {
            let value = json!({"spec": {"containers": [{"name": "c", field: arguments}]}});
            let (pod, mut inputs): (Pod, _) = (serde_json::from_value(value).expect("a pod"), inputs());
            // 100 KiB: two copies exceed the limit for one argument, and thirty the limit for all.
            inputs.env.set("V".to_owned(), "x".repeat(100 << 10));
            let main = &pod.spec.as_ref().expect("a spec").containers[0];
            let error = container(&pod, main, inputs).map(drop).expect_err(expected);
            assert!(error.0.contains(expected), "{error}");
        }
    }
}
