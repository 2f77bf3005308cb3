//! Decides what a drain does with each pod and volume of a node. The filters are those of `kubectl drain`, and one
//! for data in the node's paths. Pure.

use api::{
    json::{items, str_field},
    meta::{self, time},
    pod::{is_terminal_phase, phase},
    volume_move::{MoveRecord, Phase},
    well_known::MIRROR_POD_ANNOTATION,
};
use serde_json::Value;
use utils::text::escape;

use super::{
    DrainOptions,
    host_paths::{self, HostData},
};
use crate::{
    eviction::describe_pod,
    local_volume::{is_reclaimed, node_of},
    volume::state::Group,
};

#[derive(Default)]
pub struct Input<'a> {
    pub nodes: &'a [Value],
    pub pods: &'a [Value],
    pub volumes: &'a [Value],
    pub daemon_sets: &'a [Value],
    /// The node's local volumes.
    pub groups: Vec<Group>,
    /// Unix seconds.
    pub now: i64,
}

#[derive(Default)]
pub struct Plan {
    /// All pods that leave the node, including those of `groups`.
    pub pods: Vec<Value>,
    /// The volumes to move.
    pub groups: Vec<Group>,
    pub warnings: Vec<String>,
    /// Each of these prevents the drain.
    pub obstacles: Vec<String>,
}

pub fn plan(input: Input<'_>, options: &DrainOptions) -> Plan {
    let mut plan = Plan::default();
    let is_on_node = |pod: &&Value| pod["spec"]["nodeName"] == options.node;
    let is_selected = |pod: &Value| options.pod_selector.as_ref().is_none_or(|it| it.matches_object(pod));
    let mut staying = Vec::new();
    for pod in input.pods.iter().filter(is_on_node).filter(|pod| !is_overdue(pod, options, input.now)) {
        if !is_selected(pod) || meta::annotation(pod, MIRROR_POD_ANNOTATION).is_some() {
            staying.push(pod);
        } else if is_terminal_phase(phase(pod)) {
            plan.pods.push(pod.clone());
        } else if has_daemon_set(pod, input.daemon_sets) {
            plan.require(options.ignore_daemonsets, "--ignore-daemonsets", pod, "belongs to a DaemonSet, and stays");
            staying.push(pod);
        } else {
            plan.add_active_pod(pod, &input, options);
        }
    }
    for volume in input.volumes.iter().filter(|it| node_of(it) == options.node && it["status"]["phase"] != "Bound") {
        if !is_reclaimed(volume) && !input.groups.iter().any(|group| contains(&group.volumes, volume)) {
            let name = meta::name(volume);
            plan.warnings
                .push(format!("not moving pv/{name}: it is being deleted, or another volume has its directory"));
        }
    }
    for group in input.groups {
        if options.pod_selector.is_some() && !group.pods.iter().any(is_selected) {
            continue;
        }
        if let Some(pod) = staying.iter().find(|pod| contains(&group.pods, pod)) {
            plan.warnings.push(format!("not moving {group}: {} stays, and uses the data", describe_pod(pod)));
        } else if options.keep_volumes {
            plan.warnings.push(format!("not moving {group}: --keep-volumes is set"));
        } else {
            plan.groups.push(group);
        }
    }
    plan.obstacles.extend(arriving_volumes(input.volumes, options));
    plan
}

/// Describes the moves to the node that have not switched yet, unless the drain leaves volumes there anyway.
pub fn arriving_volumes(volumes: &[Value], options: &DrainOptions) -> Vec<String> {
    if options.keep_volumes || options.pod_selector.is_some() {
        return Vec::new();
    }
    let is_arriving =
        |record: MoveRecord| record.to == options.node && matches!(record.phase, Phase::Copying | Phase::Held);
    let describe = |volume: &Value| {
        let owner = &volume["spec"]["claimRef"];
        let claim = if volume["status"]["phase"] == "Bound" {
            format!("{}/{}", str_field(owner, "namespace"), str_field(owner, "name"))
        } else {
            format!("pv/{}", meta::name(volume))
        };
        format!("{claim} is being moved to this node: wait for that, or run `minik8s volume move {claim} --abort`")
    };
    volumes.iter().filter(|volume| MoveRecord::of(volume).is_some_and(is_arriving)).map(describe).collect()
}

pub fn contains(objects: &[Value], object: &Value) -> bool {
    objects.iter().any(|other| meta::uid(other) == meta::uid(object))
}

/// Whether `--skip-wait-for-delete-timeout` applies to a pod.
pub fn is_overdue(pod: &Value, options: &DrainOptions, now: i64) -> bool {
    let limit = i64::from(options.skip_wait_for_delete_timeout);
    limit > 0 && meta::deletion_timestamp(pod).and_then(time::parse).is_some_and(|deleted| now - deleted > limit)
}

impl Plan {
    fn add_active_pod(&mut self, pod: &Value, input: &Input<'_>, options: &DrainOptions) {
        let sources = items(&pod["spec"], "volumes");
        if sources.iter().any(|source| source.get("emptyDir").is_some()) {
            self.require(options.delete_emptydir_data, "--delete-emptydir-data", pod, "loses its emptyDir data");
        }
        // A DaemonSet that is named here no longer exists.
        if meta::controller(pod).is_none_or(|owner| owner["kind"] == "DaemonSet") {
            self.require(options.force, "--force", pod, "has no controller to replace it");
        }
        for HostData { path, is_pinned } in host_paths::of_pod(pod, input.volumes, input.nodes) {
            let path = escape(&path);
            if is_pinned {
                self.warnings
                    .push(format!("{} waits for this node, which keeps its data in {path}", describe_pod(pod)));
            } else {
                let consequence = format!("would start on another node without its data in {path}");
                self.require(options.leave_hostpath_data, "--leave-hostpath-data", pod, &consequence);
            }
        }
        self.pods.push(pod.clone());
    }

    fn require(&mut self, is_set: bool, flag: &str, pod: &Value, consequence: &str) {
        let line = format!("{} {consequence}", describe_pod(pod));
        if is_set {
            self.warnings.push(line);
        } else {
            self.obstacles.push(format!("{line}: add {flag} to accept that"));
        }
    }
}

fn has_daemon_set(pod: &Value, daemon_sets: &[Value]) -> bool {
    let Some(owner) = meta::controller(pod).filter(|owner| owner["kind"] == "DaemonSet") else { return false };
    daemon_sets.iter().any(|set| meta::namespace(set) == meta::namespace(pod) && owner["name"] == meta::name(set))
}

#[cfg(test)]
mod tests {
    use api::meta::selector::Selector;
    use serde_json::json;

    use super::*;

    fn pod(kind: &str, name: &str) -> Value {
        let owners = [json!({"kind": kind, "name": name, "controller": !kind.is_empty()})];
        let metadata = json!({"name": name, "uid": name, "labels": {"app": name}, "ownerReferences": owners});
        json!({"metadata": metadata, "spec": {"nodeName": "a"}})
    }

    fn with(mut pod: Value, part: &str, field: &str, value: Value) -> Value {
        pod[part][field] = value;
        pod
    }

    fn options(accepts: bool) -> DrainOptions {
        DrainOptions {
            node: "a".to_owned(),
            ignore_daemonsets: accepts,
            delete_emptydir_data: accepts,
            leave_hostpath_data: accepts,
            force: accepts,
            skip_wait_for_delete_timeout: 10,
            ..DrainOptions::default()
        }
    }

    #[test]
    fn pods_are_filtered_as_by_kubectl() {
        let daemon_sets = [json!({"metadata": {"name": "set"}})];
        let nodes = [json!({"metadata": {"name": "b"}})];
        let with_host_path = |pod| {
            let pod = with(pod, "spec", "volumes", json!([{"name": "v", "hostPath": {"path": "/mnt/notes"}}]));
            with(pod, "spec", "containers", json!([{"volumeMounts": [{"name": "v"}]}]))
        };
        for (pod, flag, is_evicted) in [
            (with_host_path(pod("ReplicaSet", "p")), Some("--leave-hostpath-data"), true),
            (with(with_host_path(pod("ReplicaSet", "p")), "spec", "nodeSelector", json!({"host": "a"})), None, true),
            (with_host_path(pod("DaemonSet", "set")), Some("--ignore-daemonsets"), false),
            (pod("ReplicaSet", "p"), None, true),
            (pod("", "p"), Some("--force"), true),
            (pod("DaemonSet", "set"), Some("--ignore-daemonsets"), false),
            (pod("DaemonSet", "deleted"), Some("--force"), true),
            (with(pod("Job", "p"), "spec", "volumes", json!([{"emptyDir": {}}])), Some("--delete-emptydir-data"), true),
            (with(pod("", "p"), "status", "phase", json!("Succeeded")), None, true),
            (with(pod("", "p"), "spec", "nodeName", json!("b")), None, false),
            (with(pod("", "p"), "metadata", "annotations", json!({MIRROR_POD_ANNOTATION: "x"})), None, false),
            (with(pod("Job", "p"), "metadata", "deletionTimestamp", json!(time::rfc3339(80))), None, false),
            (with(pod("Job", "p"), "metadata", "deletionTimestamp", json!(time::rfc3339(95))), None, true),
        ] {
            let pods = [pod];
            let input =
                || Input { nodes: &nodes, pods: &pods, daemon_sets: &daemon_sets, now: 100, ..Input::default() };
            let obstacles = plan(input(), &options(false)).obstacles.concat();
            assert_eq!(obstacles.split(' ').find(|word| word.starts_with("--")), flag, "{pods:?}");
            let accepted = plan(input(), &options(true));
            assert_eq!((accepted.obstacles.len(), accepted.pods.len()), (0, usize::from(is_evicted)), "{pods:?}");
        }
    }

    #[test]
    fn volumes_move_unless_one_of_their_pods_stays() {
        let daemon_sets = [json!({"metadata": {"name": "set"}})];
        let pods = [pod("StatefulSet", "db"), pod("Job", "x"), pod("Job", "y"), pod("DaemonSet", "set")];
        let groups = [("db", 0..1), ("shared", 1..3), ("daemon", 3..4), ("unused", 0..0)].map(|(name, users)| Group {
            namespace: name.to_owned(),
            pods: pods[users].to_vec(),
            ..Group::default()
        });
        let selector = Selector::parse("app in (db, x)").expect("valid");
        for (options, expected) in [
            (options(true), "db shared unused"),
            (DrainOptions { pod_selector: Some(selector), ..options(true) }, "db"),
            (DrainOptions { keep_volumes: true, ..options(true) }, ""),
        ] {
            let input = Input { pods: &pods, daemon_sets: &daemon_sets, groups: groups.to_vec(), ..Input::default() };
            let moved = Vec::from_iter(plan(input, &options).groups.into_iter().map(|group| group.namespace));
            assert_eq!(moved.join(" "), expected);
        }
    }

    #[test]
    fn volume_on_its_way_to_the_node_prevents_the_drain() {
        for (to, phase, expected) in
            [("a", Phase::Copying, 1), ("a", Phase::Held, 1), ("a", Phase::Aborting, 0), ("c", Phase::Held, 0)]
        {
            let record = MoveRecord { from: "b".into(), to: to.into(), phase, ..MoveRecord::default() };
            let volumes = [json!({"metadata": {"annotations": {api::volume_move::MOVE_ANNOTATION: record.encode()}}})];
            let obstacles = plan(Input { volumes: &volumes, ..Input::default() }, &options(true)).obstacles;
            assert_eq!(obstacles.len(), expected, "{record:?}");
        }
    }
}
