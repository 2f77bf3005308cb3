//! The simulated pod lifecycle on a hollow node. Pure.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use api::util::hollow::EXIT_CODE_ANNOTATION;
use client::object;
use host::util::pod_object::{is_ready, is_terminal};
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{Container, Pod, PodStatus},
    apimachinery::pkg::apis::meta::v1::Time,
};
use netdata::Family;
use serde_json::{Value, json};

/// The exit code after SIGTERM.
const SIGTERM_EXIT_CODE: i32 = 143;

#[derive(Debug, PartialEq)]
pub enum Action {
    /// The pod's new status.
    UpdateStatus(Value),
    Delete,
}

/// Plans the next action for a pod, given the cluster's IP families.
pub fn plan(pod: &Pod, families: &[Family], now: Timestamp) -> Option<Action> {
    let has_terminated = pod.status.as_ref().is_some_and(is_terminal);
    if object::is_deleting(pod) {
        let has_finalizers = pod.metadata.finalizers.as_ref().is_some_and(|finalizers| !finalizers.is_empty());
        return match pod.metadata.deletion_grace_period_seconds {
            // The finalizer's owner needs a terminal status.
            _ if has_finalizers && !has_terminated => {
                Some(Action::UpdateStatus(status(pod, families, Some(SIGTERM_EXIT_CODE), now)))
            }
            // Already deleted; only finalizers remain.
            Some(0) => None,
            _ => Some(Action::Delete),
        };
    }
    let is_running = |status: &PodStatus| status.phase.as_deref() == Some("Running") && is_ready(status);
    if has_terminated || pod.status.as_ref().is_some_and(is_running) {
        return None;
    }
    Some(Action::UpdateStatus(status(pod, families, exit_code(pod), now)))
}

/// Returns the exit code that a pod asks for by annotation, unless its restart policy is `Always`.
fn exit_code(pod: &Pod) -> Option<i32> {
    let policy = pod.spec.as_ref()?.restart_policy.as_deref();
    let restarts_always = policy.is_none_or(|policy| policy == "Always");
    object::annotation(pod, EXIT_CODE_ANNOTATION).filter(|_| !restarts_always)?.parse().ok()
}

/// Builds the status of a running pod, or of one that exited with `exit_status`.
fn status(pod: &Pod, families: &[Family], exit_status: Option<i32>, now: Timestamp) -> Value {
    let now = json!(Time(now));
    let terminated_state = |code: i32| {
        let reason = if code == 0 { "Completed" } else { "Error" };
        json!({"terminated": {"exitCode": code, "reason": reason, "startedAt": now, "finishedAt": now}})
    };
    let state = exit_status.map_or_else(|| json!({"running": {"startedAt": now}}), terminated_state);
    let is_running = exit_status.is_none();
    let container = |container: &Container, state: &Value, ready: bool| {
        json!({"name": container.name, "image": container.image.as_deref().unwrap_or_default(), "imageID": "",
            "ready": ready, "started": is_running, "restartCount": 0, "state": state})
    };
    let spec = pod.spec.as_ref();
    let main = spec.into_iter().flat_map(|spec| &spec.containers).map(|it| container(it, &state, is_running));
    let init = spec.into_iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let init = init.map(|it| match it.restart_policy.as_deref() {
        Some("Always") => container(it, &state, is_running),
        _ => container(it, &terminated_state(0), true),
    });
    let condition = |kind: &str, is_true: bool| {
        let (status, reason) = if is_true { ("True", None) } else { ("False", Some("PodCompleted")) };
        // Null clears the message left by the node lifecycle controller.
        json!({"type": kind, "status": status, "reason": reason, "message": null, "lastTransitionTime": now})
    };
    let start_time = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let ips: Vec<String> = families.iter().map(|family| pod_ip(object::uid(pod), *family).to_string()).collect();
    json!({
        "phase": match exit_status {
            None => "Running",
            Some(0) => "Succeeded",
            Some(_) => "Failed",
        },
        "startTime": start_time.map_or_else(|| now.clone(), |start_time| json!(start_time)),
        "podIP": ips.first(),
        "podIPs": ips.iter().map(|ip| json!({"ip": ip})).collect::<Vec<_>>(),
        "conditions": [condition("Initialized", true), condition("PodReadyToStartContainers", is_running),
            condition("ContainersReady", is_running), condition("Ready", is_running)],
        "containerStatuses": main.collect::<Vec<_>>(),
        "initContainerStatuses": init.collect::<Vec<_>>(),
    })
}

/// Derives an unroutable, nearly unique pod IP from the UID: reserved IPv4 space (RFC 1112) or the IPv6 discard prefix
/// (RFC 6666).
fn pod_ip(uid: &str, family: Family) -> IpAddr {
    let digits = uid.bytes().filter_map(|byte| char::from(byte).to_digit(16));
    match family {
        Family::V4 => {
            // 240.0.0.0/4, with 28 bits of the UID.
            Ipv4Addr::from(0xF000_0000 | digits.take(7).fold(0u32, |accumulated, digit| accumulated << 4 | digit))
                .into()
        }
        Family::V6 => {
            let number = digits.take(12).fold(0u128, |accumulated, digit| accumulated << 4 | u128::from(digit));
            // 100::/64, with 48 bits of the UID.
            Ipv6Addr::from(0x0100u128 << 112 | number).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UID: &str = "1234567a-bcde-4000-8000-000000000000";

    /// Builds a freshly bound pod.
    fn pod(metadata: &Value, policy: &str, status: &Value) -> Pod {
        let mut pod = json!({"metadata": {"name": "p", "uid": UID}, "status": status, "spec": {"restartPolicy": policy,
            "containers": [{"name": "c", "image": "i"}],
            "initContainers": [{"name": "first"}, {"name": "sidecar", "restartPolicy": "Always"}]}});
        for (field, value) in metadata.as_object().into_iter().flatten() {
            pod["metadata"][field] = value.clone();
        }
        serde_json::from_value(pod).expect("a pod")
    }

    fn describe_plan(pod: &Pod) -> String {
        match plan(pod, &[Family::V4, Family::V6], Timestamp::UNIX_EPOCH) {
            None => "nothing".to_owned(),
            Some(Action::Delete) => "delete".to_owned(),
            Some(Action::UpdateStatus(status)) => {
                let ready =
                    status["containerStatuses"][0]["ready"] == true && status["conditions"][3]["status"] == "True";
                let phase = status["phase"].as_str().unwrap_or_default();
                format!("{phase}{}", if ready { ", ready" } else { "" })
            }
        }
    }

    #[test]
    fn pods_start_and_terminate_immediately() {
        let ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
        let not_ready = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "False"}]});
        let failed = json!({"phase": "Failed"});
        let deleting = |grace: i64, finalizers: &[&str]| {
            json!({"deletionTimestamp": "2030-01-01T00:00:00Z", "deletionGracePeriodSeconds": grace,
                "finalizers": finalizers})
        };
        let exits = |code: &str| json!({"annotations": {EXIT_CODE_ANNOTATION: code}});
        let (new, plain) = (json!({"phase": "Pending"}), json!({}));
        for (metadata, policy, status, expected) in [
            (&plain, "Always", &new, "Running, ready"),
            (&plain, "Always", &plain, "Running, ready"),
            (&plain, "Always", &ready, "nothing"),
            (&plain, "Always", &not_ready, "Running, ready"),
            (&plain, "Never", &new, "Running, ready"),
            (&exits("0"), "Never", &new, "Succeeded"),
            (&exits("3"), "OnFailure", &new, "Failed"),
            (&exits("0"), "Always", &new, "Running, ready"),
            (&exits("not-a-number"), "Never", &new, "Running, ready"),
            (&plain, "Never", &failed, "nothing"),
            (&deleting(30, &[]), "Always", &ready, "delete"),
            (&deleting(30, &[]), "Always", &new, "delete"),
            (&deleting(30, &["x/y"]), "Never", &ready, "Failed"),
            (&deleting(30, &["x/y"]), "Never", &failed, "delete"),
            (&deleting(0, &["x/y"]), "Never", &failed, "nothing"),
        ] {
            assert_eq!(describe_plan(&pod(metadata, policy, status)), expected, "{metadata} {policy} {status}");
        }
    }

    #[test]
    fn status_deserializes_as_pod_status() {
        let status =
            status(&pod(&json!({}), "Always", &json!({})), &[Family::V4, Family::V6], None, Timestamp::UNIX_EPOCH);
        let ready = &status["conditions"][3];
        let cleared = ["reason", "message"].map(|field| ready.get(field) == Some(&Value::Null));
        assert_eq!(cleared, [true, true], "reason and message must be cleared: {ready}");
        let status: k8s_openapi::api::core::v1::PodStatus = serde_json::from_value(status).expect("a status");
        let ips: Vec<String> = status.pod_ips.into_iter().flatten().map(|ip| ip.ip).collect();
        assert_eq!(
            (ips.join(" "), status.pod_ip),
            ("241.35.69.103 100::1234:567a:bcde".to_owned(), Some(ips[0].clone()))
        );
        let init: Vec<bool> = status.init_container_statuses.into_iter().flatten().map(|it| it.ready).collect();
        assert_eq!(init, [true, true]);
    }
}
