//! The table columns of `kubectl get pods`.

use api::{
    json::{int, is_true, items, non_empty_str, str_field},
    meta::{self, time},
    pod::is_sidecar,
};
use serde_json::Value;

use crate::{built_in::printer, table::Column};

/// The only fields that [`cells`] gets to see.
pub const CELL_FIELDS: &[&str] = &[
    "metadata.deletionTimestamp",
    "spec.containers.name",
    "spec.initContainers.name",
    "spec.initContainers.restartPolicy",
    "spec.nodeName",
    "spec.readinessGates",
    "status.conditions.reason",
    "status.conditions.status",
    "status.conditions.type",
    "status.containerStatuses.lastState.terminated.finishedAt",
    "status.containerStatuses.ready",
    "status.containerStatuses.restartCount",
    "status.containerStatuses.state",
    "status.initContainerStatuses.lastState.terminated.finishedAt",
    "status.initContainerStatuses.name",
    "status.initContainerStatuses.ready",
    "status.initContainerStatuses.restartCount",
    "status.initContainerStatuses.started",
    "status.initContainerStatuses.state",
    "status.nominatedNodeName",
    "status.phase",
    "status.podIP",
    "status.podIPs",
    "status.reason",
];

pub fn columns() -> Vec<Column> {
    vec![
        Column::name(),
        Column::string("Ready", "Ready containers out of the total."),
        Column::string("Status", "The aggregate status of the containers."),
        Column::string("Restarts", "How often containers were restarted, and when last."),
        Column::age(),
        Column::string("IP", "The pod's IP address.").wide(),
        Column::string("Node", "The node that the pod runs on.").wide(),
        Column::string("Nominated Node", "The node nominated after preemption.").wide(),
        Column::string("Readiness Gates", "Passed readiness gates out of the total.").wide(),
    ]
}

pub fn cells(object: &Value, now: i64) -> Vec<Value> {
    let pod = PodView::new(object);
    let summary = pod.summary();
    let ip = items(pod.status, "podIPs").first().map(|ip| str_field(ip, "ip")).filter(|ip| !ip.is_empty());
    vec![
        format!("{}/{}", summary.ready, summary.total).into(),
        pod.reason(&summary).into(),
        summary.restarts.format(now).into(),
        ip.map_or_else(|| printer::text_or_none(pod.status, "podIP"), str::to_owned).into(),
        printer::text_or_none(pod.spec, "nodeName").into(),
        printer::text_or_none(pod.status, "nominatedNodeName").into(),
        pod.readiness_gates().into(),
    ]
}

struct PodView<'v> {
    object: &'v Value,
    spec: &'v Value,
    status: &'v Value,
}

/// The aggregate of the container states.
struct Summary {
    ready: usize,
    total: usize,
    reason: String,
    restarts: Restarts,
}

#[derive(Default)]
struct Restarts {
    count: i64,
    /// When a container last terminated before a restart, in seconds since the epoch.
    last: Option<i64>,
}

impl Restarts {
    fn add(&mut self, status: &Value) {
        self.count += int(status, "restartCount").unwrap_or_default();
        let finished = status.pointer("/lastState/terminated/finishedAt").and_then(Value::as_str);
        self.last = self.last.max(finished.and_then(time::parse));
    }

    /// `3 (2m ago)`
    fn format(&self, now: i64) -> String {
        match self.last {
            Some(last) if self.count > 0 => format!("{} ({} ago)", self.count, time::human_duration(now - last)),
            _ => self.count.to_string(),
        }
    }
}

/// The init containers' state: still initializing, or done with some sidecars ready.
enum InitState {
    Running(Summary),
    Done { ready_sidecars: usize, sidecar_restarts: Restarts },
}

impl<'v> PodView<'v> {
    fn new(object: &'v Value) -> Self {
        let section = |key| object.get(key).unwrap_or(&Value::Null);
        Self { object, spec: section("spec"), status: section("status") }
    }

    /// Returns the status reason, or else the phase.
    fn phase(&self) -> String {
        non_empty_str(self.status, "reason").unwrap_or_else(|| str_field(self.status, "phase")).to_owned()
    }

    fn condition(&self, kind: &str) -> Option<&'v Value> {
        items(self.status, "conditions").iter().find(|condition| str_field(condition, "type") == kind)
    }

    fn is_sidecar(&self, name: &str) -> bool {
        let init = items(self.spec, "initContainers").iter().find(|container| str_field(container, "name") == name);
        init.is_some_and(|container| is_sidecar(container["restartPolicy"].as_str()))
    }

    fn summary(&self) -> Summary {
        let sidecars = items(self.spec, "initContainers").iter().filter(|c| is_sidecar(c["restartPolicy"].as_str()));
        let total = items(self.spec, "containers").len() + sidecars.count();
        let gated = self.condition("PodScheduled").is_some_and(|c| str_field(c, "reason") == "SchedulingGated");
        let reason = if gated { "SchedulingGated".to_owned() } else { self.phase() };
        let (ready_sidecars, restarts) = match self.init(total) {
            InitState::Running(summary) => return summary,
            InitState::Done { ready_sidecars, sidecar_restarts } => (ready_sidecars, sidecar_restarts),
        };
        self.main_containers(Summary { ready: ready_sidecars, total, reason, restarts })
    }

    fn init(&self, total: usize) -> InitState {
        let count = items(self.spec, "initContainers").len();
        let mut restarts = Restarts::default();
        let mut sidecar_restarts = Restarts::default();
        let mut ready_sidecars = 0;
        let initialized = self.condition("Initialized").is_some_and(|c| str_field(c, "status") == "True");
        for (index, status) in items(self.status, "initContainerStatuses").iter().enumerate() {
            restarts.add(status);
            let sidecar = self.is_sidecar(str_field(status, "name"));
            if sidecar {
                sidecar_restarts.add(status);
            }
            match init_reason(status, sidecar, index, count) {
                None => {
                    if sidecar && is_true(status, "ready") {
                        ready_sidecars += 1;
                    }
                }
                // Once initialized, init containers no longer determine the status.
                Some(_) if initialized => {}
                Some(reason) => return InitState::Running(Summary { ready: ready_sidecars, total, reason, restarts }),
            }
        }
        InitState::Done { ready_sidecars, sidecar_restarts }
    }

    fn main_containers(&self, mut summary: Summary) -> Summary {
        let mut running = false;
        // Iterate in reverse so that the first container's reason wins.
        for status in items(self.status, "containerStatuses").iter().rev() {
            summary.restarts.add(status);
            let state = status.get("state").unwrap_or(&Value::Null);
            let (waiting, terminated) = (&state["waiting"], &state["terminated"]);
            if let Some(reason) = non_empty_str(waiting, "reason") {
                summary.reason = reason.to_owned();
            } else if terminated.is_object() {
                summary.reason = termination_reason(terminated);
            } else if is_true(status, "ready") && state.get("running").is_some() {
                running = true;
                summary.ready += 1;
            }
        }
        if summary.reason == "Completed" && running {
            let ready = self.condition("Ready").is_some_and(|c| str_field(c, "status") == "True");
            summary.reason = if ready { "Running" } else { "NotReady" }.to_owned();
        }
        summary
    }

    fn reason(&self, summary: &Summary) -> String {
        if meta::deletion_timestamp(self.object).is_none() {
            return summary.reason.clone();
        }
        if str_field(self.status, "reason") == "NodeLost" {
            return "Unknown".to_owned();
        }
        match str_field(self.status, "phase") {
            "Succeeded" | "Failed" => summary.reason.clone(),
            _ => "Terminating".to_owned(),
        }
    }

    fn readiness_gates(&self) -> String {
        let gates = items(self.spec, "readinessGates");
        if gates.is_empty() {
            return printer::NONE.to_owned();
        }
        let met = gates.iter().filter(|gate| {
            self.condition(str_field(gate, "conditionType"))
                .is_some_and(|condition| str_field(condition, "status") == "True")
        });
        format!("{}/{}", met.count(), gates.len())
    }
}

/// Returns the Status cell for init container `index` of `count`, such as `Init:0/2` or `Init:Error`. Returns `None` if
/// it has succeeded or is a started sidecar.
fn init_reason(status: &Value, sidecar: bool, index: usize, count: usize) -> Option<String> {
    let state = status.get("state").unwrap_or(&Value::Null);
    let terminated = &state["terminated"];
    if terminated.is_object() {
        return match int(terminated, "exitCode") {
            None | Some(0) => None,
            Some(_) => Some(format!("Init:{}", termination_reason(terminated))),
        };
    }
    if sidecar && is_true(status, "started") {
        return None;
    }
    match non_empty_str(&state["waiting"], "reason") {
        Some(reason) if reason != "PodInitializing" => Some(format!("Init:{reason}")),
        _ => Some(format!("Init:{index}/{count}")),
    }
}

/// Returns why a container terminated.
fn termination_reason(terminated: &Value) -> String {
    if let Some(reason) = non_empty_str(terminated, "reason") {
        return reason.to_owned();
    }
    match int(terminated, "signal") {
        Some(signal) if signal != 0 => format!("Signal:{signal}"),
        _ => format!("ExitCode:{}", int(terminated, "exitCode").unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{built_in::core::pod::kind, table};

    fn pod(init: Value, statuses: Value, init_statuses: Value, phase: &str) -> Value {
        let containers: Vec<Value> =
            statuses.as_array().expect("a list").iter().map(|_| json!({"name": "c"})).collect();
        json!({"metadata": {"name": "p"}, "spec": {"containers": containers, "initContainers": init},
            "status": {"phase": phase, "containerStatuses": statuses, "initContainerStatuses": init_statuses}})
    }

    /// Returns the Ready, Status and Restarts cells, 1000 seconds after the epoch.
    fn summary_cells(object: &Value) -> String {
        let row = table::cells(&kind(), object, 1000);
        let text = |index: usize| row[index].as_str().expect("text").to_owned();
        [text(1), text(2), text(3)].join(" ")
    }

    fn running(ready: bool) -> Value {
        json!({"ready": ready, "state": {"running": {}}})
    }

    fn waiting(reason: &str) -> Value {
        json!({"state": {"waiting": {"reason": reason}}})
    }

    fn terminated(code: i64, reason: &str) -> Value {
        json!({"state": {"terminated": {"exitCode": code, "reason": reason}}})
    }

    #[test]
    fn summarizes_status() {
        let none = json!([]);
        let plain = json!([{"name": "i"}, {"name": "j"}]);
        let sidecar = json!([{"name": "s", "restartPolicy": "Always"}]);
        let running_sidecar = json!([{"name": "s", "started": true, "ready": true, "state": {"running": {}}}]);
        let back_off = json!([{"restartCount": 3, "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"finishedAt": time::rfc3339(880)}}}]);
        let table = [
            (pod(none.clone(), json!([]), none.clone(), "Pending"), "0/0 Pending 0"),
            (pod(none.clone(), json!([running(true), running(false)]), none.clone(), "Running"), "1/2 Running 0"),
            (
                pod(none.clone(), json!([waiting("ContainerCreating")]), none.clone(), "Pending"),
                "0/1 ContainerCreating 0",
            ),
            (pod(none.clone(), back_off, none.clone(), "Running"), "0/1 CrashLoopBackOff 3 (2m ago)"),
            (pod(none.clone(), json!([terminated(0, "Completed")]), none.clone(), "Succeeded"), "0/1 Completed 0"),
            (pod(none.clone(), json!([terminated(2, "")]), none.clone(), "Failed"), "0/1 ExitCode:2 0"),
            (
                pod(none.clone(), json!([terminated(0, "Completed"), running(true)]), none.clone(), "Running"),
                "1/2 NotReady 0",
            ),
            (
                pod(plain.clone(), json!([waiting("PodInitializing")]), json!([running(false)]), "Pending"),
                "0/1 Init:0/2 0",
            ),
            (
                pod(
                    plain.clone(),
                    json!([waiting("PodInitializing")]),
                    json!([terminated(0, "Completed"), waiting("ErrImagePull")]),
                    "Pending",
                ),
                "0/1 Init:ErrImagePull 0",
            ),
            (
                pod(plain, json!([waiting("PodInitializing")]), json!([terminated(1, "Error")]), "Pending"),
                "0/1 Init:Error 0",
            ),
            (pod(sidecar, json!([running(true)]), running_sidecar, "Running"), "2/2 Running 0"),
        ];
        for (object, expected) in table {
            assert_eq!(summary_cells(&object), expected);
        }
    }

    #[test]
    fn deletion_and_eviction_take_precedence() {
        let mut object = pod(json!([]), json!([running(true)]), json!([]), "Running");
        object["metadata"]["deletionTimestamp"] = time::rfc3339(0).into();
        assert_eq!(summary_cells(&object), "1/1 Terminating 0");
        object["status"]["reason"] = "NodeLost".into();
        assert_eq!(summary_cells(&object), "1/1 Unknown 0");
        let evicted = json!({"status": {"phase": "Failed", "reason": "Evicted"}});
        assert_eq!(summary_cells(&evicted), "0/0 Evicted 0");
    }

    #[test]
    fn wide_columns() {
        let object = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n",
                "readinessGates": [{"conditionType": "a"}, {"conditionType": "b"}]},
            "status": {"podIPs": [{"ip": "10.0.0.1"}], "conditions": [{"type": "a", "status": "True"}]}});
        assert_eq!(json!(table::cells(&kind(), &object, 0)[5..]), json!(["10.0.0.1", "n", "<none>", "1/2"]));
    }
}
