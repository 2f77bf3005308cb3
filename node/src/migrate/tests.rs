mod recorded;

use std::{
    io::Read,
    process::{Child, Command, Stdio},
};

use serde_json::json;

use super::*;

/// Returns the configuration of a node that has joined.
fn joined_node(data_dir: &Path) -> Config {
    bootstrap::record_name(&Paths::new(data_dir).agent_dir(), "a").expect("recorded");
    Config { data_dir: data_dir.to_owned(), run_dir: data_dir.to_owned(), ..Config::default() }
}

fn machine(memory_mib: u64) -> Capacity {
    Capacity {
        milli_cpu: 2000,
        memory_bytes: memory_mib * MIB,
        disk_bytes: 20 << 30,
        pids: 32_768,
        ..Capacity::default()
    }
}

/// Starts the node, and returns its allocatable memory. Amounts are in MiB.
fn start_node(config: &Config, memory: u64, demand: Option<i64>) -> i64 {
    let capacity = machine(memory);
    let kept = convert_reservations(config, &capacity, || demand.map(|mib| mib << 20)).expect("writable");
    let defaults = eviction::with_defaults(&config.eviction, &capacity, config.local_server.is_some());
    allocatable_memory(&kept.unwrap_or(defaults), &capacity) >> 20
}

#[test]
fn unreserved_node_gets_the_defaults_once_its_pods_fit() {
    let tmp = tempfile::tempdir().expect("a directory");
    let config = joined_node(tmp.path());
    // Successive starts. The defaults leave 780 MiB, of which 80% are 624.
    for (demand, allocatable) in [(None, 860), (Some(800), 860), (Some(630), 860), (Some(620), 780), (Some(800), 780)] {
        assert_eq!(start_node(&config, 960, demand), allocatable, "{demand:?}");
    }
    // 0.3.0 reads this as the same defaults.
    assert_eq!(fs::read_to_string(tmp.path().join("agent").join(RESERVATIONS_FILE)).expect("a file"), "2\n");
}

#[test]
fn new_node_keeps_the_defaults_after_it_has_joined() {
    let tmp = tempfile::tempdir().expect("a directory");
    assert_eq!(start_node(&Config { data_dir: tmp.path().to_owned(), ..Config::default() }, 960, None), 780);
    assert_eq!(start_node(&joined_node(tmp.path()), 960, None), 780);
}

#[test]
fn node_is_converted_whatever_its_pods_need_if_they_lose_no_memory() {
    let tmp = tempfile::tempdir().expect("a directory");
    let mut config = joined_node(tmp.path());
    let marker = tmp.path().join("agent").join(RESERVATIONS_FILE);
    fs::write(&marker, "").expect("written");
    assert_eq!(start_node(&config, 960, None), 780, "0.2.0's defaults left 680 MiB");

    fs::remove_file(&marker).expect("removed");
    config.eviction.system_reserved.insert(Resource::Memory, 0);
    config.eviction.kube_reserved.insert(Resource::Memory, 0);
    assert_eq!(start_node(&config, 960, None), 912, "the flags opt out");
}

#[test]
fn node_that_is_too_small_for_the_defaults_still_starts() {
    let tmp = tempfile::tempdir().expect("a directory");
    let config = Config { local_server: Some("https://m:6443".to_owned()), ..joined_node(tmp.path()) };
    assert_eq!(start_node(&config, 110, Some(0)), 10);
}

#[test]
fn demand_is_unknown_while_a_pod_has_yet_to_resume() {
    let tmp = tempfile::tempdir().expect("a directory");
    let config = joined_node(tmp.path());
    for (phase, expected) in [("Succeeded", Some(0)), ("Running", None)] {
        let pod = json!({"metadata": {"uid": "u"}, "status": {"phase": phase}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        checkpoint::save(&Paths::new(tmp.path()).pods().join("u"), &pod).expect("saved");
        assert_eq!(memory_demand(&config, || Some(1)), expected, "{phase}");
    }
}

/// Writes the checkpoint of a running pod, and returns a process that passes for its shim until it is waited for.
fn run_pod(config: &Config, uid: &str, request: &str) -> Child {
    let container = json!({"name": "c", "resources": {"requests": {"memory": request}}});
    let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": [container]}, "status": {"phase": "Running"}});
    let pod: Pod = serde_json::from_value(pod).expect("a pod");
    checkpoint::save(&Paths::new(&config.data_dir).pods().join(uid), &pod).expect("saved");

    let sandbox = fs::canonicalize(&config.run_dir).expect("a directory").join("pods").join(uid);
    fs::create_dir_all(&sandbox).expect("created");
    let mut command = Command::new("sh");
    command.args(["-c", "echo; read line", "sh", "--dir"]).arg(&sandbox);
    let mut shim = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a shell");
    // Its command line is complete once it has printed.
    shim.stdout.take().expect("a pipe").read_exact(&mut [0]).expect("a line");
    fs::write(sandbox.join("shim.pid"), shim.id().to_string()).expect("written");
    shim
}

#[test]
fn node_with_running_pods_is_converted_only_if_their_requests_and_usage_fit() {
    // In MiB. The defaults leave 780 in place of 860, and the pods may need 624.
    for (request, usage, allocatable) in
        [("300Mi", Some(600), 780), ("320Mi", Some(10), 860), ("10Mi", Some(630), 860), ("10Mi", None, 860)]
    {
        let tmp = tempfile::tempdir().expect("a directory");
        let config = joined_node(tmp.path());
        let shims = ["a", "b"].map(|uid| run_pod(&config, uid, request));
        let demand = memory_demand(&config, || usage.map(|mib: i64| mib << 20));
        for mut shim in shims {
            shim.wait().expect("it ends with its input");
        }
        assert_eq!(start_node(&config, 960, demand.map(|bytes| bytes >> 20)), allocatable, "{request} {usage:?}");
    }
}

#[test]
fn cgroup_is_marked_once() {
    let tmp = tempfile::tempdir().expect("a directory");
    let file = tmp.path().join(node_id::FILE);
    fs::write(&file, "a-1f2e3d4c\n").expect("written");
    let modified = || fs::metadata(&file).and_then(|meta| meta.modified()).expect("a time");
    let cgroup = || node_id::load(tmp.path()).expect("an ID").cgroup;
    let installed = modified();
    for _ in 0..2 {
        mark_cgroup(tmp.path(), &cgroup()).expect("marked");
        assert_eq!(cgroup(), "a-kubepods-1f2e3d4c");
        assert_eq!(modified(), installed);
    }
}
