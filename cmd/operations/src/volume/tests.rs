//! Tests of a move's decisions.

use api::{
    volume_move::{MOVE_ANNOTATION, MoveRecord, Phase, is_switch},
    well_known::{LOCAL_PROVISIONER, VOLUME_NODE_LABEL},
};
use serde_json::{Value, json};

use super::{
    images::pull_pod,
    plan::{self, Step},
    state::{ClusterState, Group},
};

/// The nodes a, b and c have two CPUs each. The claims are on a, and each pod there requests one CPU.
fn cluster(claims: &[&str], pods: &[&[&str]]) -> ClusterState {
    let mut state = ClusterState::default();
    let ready = json!([{"type": "Ready", "status": "True"}]);
    for name in ["a", "b", "c"] {
        let status = json!({"conditions": ready, "allocatable": {"cpu": "2", "pods": "9"}});
        state.nodes.push(json!({"metadata": {"name": name}, "status": status}));
    }
    for name in claims {
        let metadata = json!({"namespace": "n", "name": name, "uid": name});
        state.claims.push(json!({"metadata": metadata, "spec": {"volumeName": name}}));
        let spec = json!({"claimRef": metadata, "csi": {"driver": LOCAL_PROVISIONER, "volumeHandle": name}});
        state.volumes.push(json!({"metadata": {"name": name, "labels": {VOLUME_NODE_LABEL: "a"}}, "spec": spec}));
    }
    for (index, claims) in pods.iter().enumerate() {
        let volumes = claims.iter().map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
        let container = json!({"name": "c", "image": "db:1", "resources": {"requests": {"cpu": "1"}}});
        state.pods.push(json!({
            "metadata": {"namespace": "n", "name": format!("p{index}")},
            "spec": {"nodeName": "a", "containers": [container], "volumes": Vec::from_iter(volumes)},
            "status": {"phase": "Running", "conditions": ready, "containerStatuses": [{"name": "c", "imageID": "i"}]},
        }));
    }
    state
}

fn group(state: &ClusterState, claim: &str) -> Group {
    state.group_of("n", claim).expect("a group")
}

#[test]
fn claims_that_pods_connect_move_together() {
    let mut state = cluster(&["x", "z", "y", "data-db-0", "data-db-1", "wal-db-0"], &[&["x", "y"], &["y", "z"]]);
    let templates = ["data", "wal"].map(|name| json!({"metadata": {"name": name}}));
    let set = json!({"metadata": {"namespace": "n", "name": "db"}, "spec": {"volumeClaimTemplates": templates}});
    state.workloads.push(set);
    let groups = Vec::from_iter(state.groups_on("a").iter().map(Group::to_string));
    assert_eq!(groups, ["n/data-db-0, wal-db-0", "n/data-db-1", "n/x, y, z"]);
}

#[test]
fn claims_that_pod_templates_connect_move_together() {
    let mut state = cluster(&["x", "y", "data-db-0"], &[&["x", "y"]]);
    let template = state.pods.remove(0);
    for (owner, spec, expected_groups) in [
        ("", json!({"jobTemplate": {"spec": {"template": template}}}), 2),
        ("", json!({"replicas": 0, "template": template}), 2),
        ("Deployment", json!({"replicas": 0, "template": template}), 3),
        ("", json!({"template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}), 1),
    ] {
        let metadata =
            json!({"namespace": "n", "name": "db", "ownerReferences": [{"kind": owner, "controller": true}]});
        state.workloads = vec![json!({"metadata": metadata, "spec": spec})];
        assert_eq!(state.groups_on("a").len(), expected_groups, "{spec}");
    }
}

#[test]
fn move_is_found_by_a_claim_whose_record_is_already_removed() {
    let mut state = cluster(&["x", "y"], &[&["x", "y"]]);
    let record = MoveRecord { from: "b".into(), to: "a".into(), phase: Phase::Switched, ..MoveRecord::default() };
    state.volumes[1]["metadata"]["annotations"] = json!({MOVE_ANNOTATION: record.encode()});
    let found = group(&state, "x");
    assert_eq!(format!("{found} from {}", found.node), "n/y from b");
}

#[test]
fn only_a_bound_local_claim_has_a_group() {
    let mut state = cluster(&["foreign", "csi", "scratch"], &[]);
    state.claims[0]["spec"]["volumeName"] = "scratch".into();
    state.volumes[1]["spec"]["csi"]["driver"] = "other".into();
    state.claims[2]["metadata"]["ownerReferences"] = json!([{"kind": "Pod", "controller": true}]);
    for (claim, expected) in
        [("foreign", "not bound"), ("csi", "not a local volume"), ("scratch", "ephemeral"), ("none", "there is no")]
    {
        let error = state.group_of("n", claim).expect_err(claim).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn volume_without_a_claim_moves_alone_unless_it_is_reclaimed_or_shares_its_directory() {
    for (policy, handle, expected) in
        [("Retain", "old", &["n/x", "pv/old"][..]), ("Delete", "old", &["n/x"]), ("Retain", "x", &["n/x"])]
    {
        let mut state = cluster(&["x"], &[&["x"]]);
        let mut released = state.volumes[0].clone();
        released["metadata"]["name"] = "old".into();
        released["spec"]["claimRef"]["uid"] = "earlier".into();
        released["spec"]["csi"]["volumeHandle"] = handle.into();
        released["spec"]["persistentVolumeReclaimPolicy"] = policy.into();
        state.volumes.push(released);
        let groups = state.all_groups_on("a");
        assert_eq!(Vec::from_iter(groups.iter().map(Group::to_string)), expected);
        assert_eq!(state.groups_on("a").len(), 1);
        if let Some(unclaimed) = groups.get(1) {
            let current = state.current_group(unclaimed).expect("a group");
            assert_eq!((current.command().as_str(), current.pods.len()), ("minik8s volume move pv/old", 0));
            plan::check_group(&state, &current, false).expect("movable");
        }
    }
}

#[test]
fn pods_must_fit_together_beside_those_placed_before() {
    let mut state = cluster(&["x", "y", "unused"], &[&["x"], &["x"], &["y"]]);
    let [x, y, unused] = ["x", "y", "unused"].map(|claim| group(&state, claim));
    assert_eq!(state.fitting_nodes(&x, None).expect("nodes"), ["b", "c"]);
    state.assume(&y, "b");
    assert_eq!(state.fitting_nodes(&unused, None).expect("nodes"), ["c", "b"]);
    let error = state.fitting_nodes(&x, Some("b")).expect_err("no room");
    assert_eq!(format!("{error:#}"), "n/x does not fit on node b: pod p1: Insufficient cpu");
    state.nodes[2]["spec"]["unschedulable"] = true.into();
    assert_eq!(state.fitting_nodes(&unused, None).expect("nodes"), ["b"]);
    assert!(state.fitting_nodes(&unused, Some("c")).is_err());
}

#[test]
fn pod_that_would_not_come_back_is_refused() {
    for (kind, expected) in [
        (Some("StatefulSet"), [true, true]),
        (Some("DaemonSet"), [false, false]),
        (Some("Node"), [false, false]),
        (None, [false, true]),
    ] {
        let owners = Vec::from_iter(kind.map(|kind| json!({"kind": kind, "controller": true})));
        let pod = json!({"metadata": {"ownerReferences": owners}, "spec": {"nodeName": "a"}});
        assert_eq!([false, true].map(|force| plan::check_pod(&pod, force).is_ok()), expected, "{kind:?}");
    }
}

#[test]
fn budget_must_allow_all_pods_to_stop_at_once() {
    let mut state = cluster(&["x"], &[&["x"], &["x"]]);
    for (allowed, is_violated) in [(1, true), (2, false)] {
        let status = json!({"disruptionsAllowed": allowed});
        state.budgets = vec![json!({"metadata": {"namespace": "n"}, "spec": {"selector": {}}, "status": status})];
        assert_eq!(plan::budget_violation(&state, &group(&state, "x")).is_some(), is_violated);
    }
}

#[test]
fn switch_follows_only_a_final_copy_under_the_hold() {
    let [copying, held, switched, aborting] = [Phase::Copying, Phase::Held, Phase::Switched, Phase::Aborting].map(Some);
    for (phases, last, expected) in [
        ([copying, copying], None, Step::Copy),
        ([copying, copying], Some(Step::Copy), Step::StopPods),
        ([held, held], Some(Step::StopPods), Step::FinalCopy),
        ([held, held], Some(Step::FinalCopy), Step::Switch),
        ([switched, switched], Some(Step::Switch), Step::DeleteSource),
        // After an interruption.
        ([held, held], None, Step::StopPods),
        ([held, copying], Some(Step::FinalCopy), Step::Copy),
        ([switched, held], None, Step::StopPods),
        ([switched, copying], None, Step::Copy),
        ([switched, None], None, Step::DeleteSource),
        ([aborting, held], None, Step::RollBack),
        ([held, None], Some(Step::FinalCopy), Step::RollBack),
    ] {
        assert_eq!(plan::next_step(&phases, last), expected, "{phases:?} {last:?}");
    }
}

#[test]
fn live_passes_end_when_they_are_small_or_stop_shrinking() {
    for (mebibytes, expected) in [
        (&[1_u64][..], false),
        (&[900], true),
        (&[900, 100], true),
        (&[900, 100, 90], false),
        (&[3200, 1600, 800, 400, 200, 100], false),
    ] {
        let sent = Vec::from_iter(mebibytes.iter().map(|amount| amount << 20));
        assert_eq!(plan::needs_another_pass(&sent), expected, "{mebibytes:?}");
    }
}

#[test]
fn server_recognizes_the_switch() {
    let state = cluster(&["x"], &[]);
    let record = MoveRecord { from: "a".into(), to: "b".into(), ..MoveRecord::default() };
    assert!(is_switch(&plan::switch_patch(record, &state.nodes[1]), &state.volumes[0]));
}

#[test]
fn volume_that_its_node_may_reclaim_is_not_held() {
    for (phase, policy, is_held) in
        [("Bound", "Delete", true), ("Released", "Retain", true), ("Released", "Delete", false)]
    {
        let volume = json!({"spec": {"persistentVolumeReclaimPolicy": policy}, "status": {"phase": phase}});
        let record = plan::hold_patch(&volume, MoveRecord::default()).ok().and_then(|patch| MoveRecord::of(&patch));
        assert_eq!(record.map(|record| record.phase), is_held.then_some(Phase::Held), "{phase} {policy}");
    }
}

#[test]
fn only_missing_images_are_pulled() {
    let mut group = group(&cluster(&["x"], &[&["x"], &["x"], &["x"]]), "x");
    group.pods[2] = json!({"spec": {"containers": [{"name": "c", "image": "never-pulled"}]}});
    let pod = pull_pod(&group, &Value::Null, "1").expect("a pod");
    assert_eq!(api::meta::controller(&pod).map(|owner| &owner["kind"]), Some(&json!("Node")));
    assert_eq!(pod["spec"]["containers"].as_array().map(Vec::len), Some(1));
    let node = json!({"status": {"images": [{"names": ["docker.io/library/db:1"]}]}});
    assert_eq!(pull_pod(&group, &node, "1"), None);
}
