//! Tests of device allocation from slices, classes and claims.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, from_value, json};

use super::*;

/// A slice of driver `v.com`, in a pool named after its node. `pool` overrides fields of the pool.
fn slice(name: &str, node: &str, pool: Value, devices: Value) -> Arc<ResourceSlice> {
    let mut spec = json!({"driver": "v.com", "nodeName": node, "devices": devices,
        "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}});
    for (key, value) in pool.as_object().expect("an object") {
        spec["pool"][key] = value.clone();
    }
    let metadata = json!({"name": name, "uid": name, "resourceVersion": "1"});
    Arc::new(from_value(json!({"metadata": metadata, "spec": spec})).expect("a slice"))
}

fn gpu(name: &str, model: &str, board: i64) -> Value {
    json!({"name": name, "attributes": {"model": {"string": model}, "v.com/board": {"int": board}},
        "capacity": {"memory": {"value": "40Gi"}}})
}

fn claim(spec: Value) -> Arc<ResourceClaim> {
    Arc::new(
        from_value(json!({"metadata": {"name": "c", "namespace": "n"}, "spec": {"devices": spec}})).expect("a claim"),
    )
}

/// Four devices of node `a`, two models on two boards.
fn inventory() -> Inventory {
    let devices = json!([gpu("0", "small", 0), gpu("1", "small", 1), gpu("2", "large", 1), gpu("3", "large", 0)]);
    Inventory::new(vec![slice("a", "a", json!({}), devices)])
}

/// `taken` names the devices of node `a` that other claims hold.
fn problem_of_claim(inventory: Inventory, taken: &[&str], devices: Value) -> AllocationProblem {
    let (inventory, claim, mut selector_cache) = (Arc::new(inventory), claim(devices), SelectorCache::default());
    selector_cache.start_claim(&claim, Timestamp::UNIX_EPOCH);
    let mut requests = Vec::new();
    for request in requested_devices(&claim).into_iter().flat_map(|devices| devices.requests.iter().flatten()) {
        let class: DeviceClass = from_value(json!({"metadata": {"name": "gpu"}, "spec": {"selectors": [
            {"cel": {"expression": "device.driver == 'v.com'"}}]}}))
        .expect("a class");
        let class = Arc::new(class);
        let choices = DeviceAlternative::all(request)
            .into_iter()
            .map(|item| selector_cache.choice(&inventory, &claim, item, Arc::clone(&class)).expect("a choice"));
        requests.push(Request { claim_index: 0, choices: choices.collect() });
    }
    let taken = taken.iter().flat_map(|device| inventory.find(&id("v.com", "a", device)).to_vec()).collect();
    AllocationProblem {
        inventory,
        exclusively_allocated: taken,
        existing_shares: HashMap::new(),
        claims: vec![claim],
        requests,
    }
}

/// Returns a claim's allocation on node `a` as `request:device` pairs, or the error.
fn allocate_on_node(inventory: Inventory, taken: &[&str], devices: Value) -> String {
    let labels = BTreeMap::new();
    let node = api::scheduling::node_affinity::Node { name: "a", labels: &labels };
    let got = allocate(&problem_of_claim(inventory, taken, devices), &[], node);
    let describe = |allocation: &AllocationResult| {
        let results = allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten());
        results.map(|item| format!("{}:{}", item.request, item.device)).collect::<Vec<_>>().join(" ")
    };
    got.map_or_else(|reason| reason.to_string(), |allocations| allocations.iter().map(describe).collect())
}

#[test]
fn allocates_matching_devices() {
    let exactly = |name: &str, extra: Value| {
        let mut exactly = json!({"deviceClassName": "gpu", "count": 1});
        exactly.as_object_mut().expect("an object").extend(extra.as_object().expect("an object").clone());
        json!({"name": name, "exactly": exactly})
    };
    let cel = |text: &str| json!([{"cel": {"expression": text}}]);
    let large = || json!({"selectors": cel("device.attributes['v.com'].model == 'large'")});
    let all = |extra: Value| {
        let mut all = json!({"allocationMode": "All", "count": null});
        all.as_object_mut().expect("an object").extend(extra.as_object().expect("an object").clone());
        exactly("r", all)
    };
    let pair = json!([
        exactly("s", json!({"selectors": cel("device.attributes['v.com'].model == 'small'")})),
        exactly("l", large())
    ]);
    let board = |key: &str| json!([{key: "v.com/board", "requests": ["s", "l"]}]);
    let first = json!([{"name": "r", "firstAvailable": [{"name": "best", "deviceClassName": "gpu", "count": 2, "selectors": large()["selectors"]},
        {"name": "any", "deviceClassName": "gpu", "count": 1}]}]);
    let no_allocation = "cannot allocate all claims";
    for (taken, devices, expected) in [
        (vec![], json!({"requests": [exactly("r", json!({}))]}), "r:0"),
        (vec!["0"], json!({"requests": [exactly("r", json!({"count": 2}))]}), "r:1 r:2"),
        (vec!["2"], json!({"requests": [exactly("r", large())]}), "r:3"),
        (vec!["2", "3"], json!({"requests": [exactly("r", large())]}), no_allocation),
        (vec![], json!({"requests": [exactly("r", json!({"count": 5}))]}), no_allocation),
        (vec![], json!({"requests": [all(large())]}), "r:2 r:3"),
        (vec!["3"], json!({"requests": [all(large())]}), no_allocation),
        (vec!["3"], json!({"requests": [all(json!({"adminAccess": true}))]}), "r:0 r:1 r:2 r:3"),
        (vec!["0"], json!({"requests": pair, "constraints": board("matchAttribute")}), "s:1 l:2"),
        (vec!["0"], json!({"requests": pair, "constraints": board("distinctAttribute")}), "s:1 l:3"),
        (vec!["0", "2"], json!({"requests": pair, "constraints": board("matchAttribute")}), no_allocation),
        (vec![], json!({"requests": first}), "r/best:2 r/best:3"),
        (vec!["2"], json!({"requests": first}), "r/any:0"),
        (
            vec![],
            json!({"requests": [exactly("r", json!({"capacity": {"requests": {"v.com/memory": "80Gi"}}}))]}),
            no_allocation,
        ),
        (
            vec![],
            json!({"requests": [exactly("r", json!({"selectors": cel("device.attributes['v.com'].speed > 1")}))]}),
            "claim n/c, request r: device.attributes['v.com'].speed > 1: CEL runtime error: no such key: speed",
        ),
    ] {
        assert_eq!(allocate_on_node(inventory(), &taken, devices.clone()), expected, "{devices} without {taken:?}");
    }
}

#[test]
fn selector_cost_is_limited_per_claim() {
    let devices = (0..12).map(|index| gpu(&index.to_string(), "small", 0)).collect::<Vec<_>>();
    let inventory = Inventory::new(vec![slice("a", "a", json!({}), json!(devices))]);
    let mut selector_cache = SelectorCache::default();
    let mut has_choice = |name: &str, text: &str| {
        let selectors = json!([{"cel": {"expression": text}}]);
        let exactly = json!({"deviceClassName": "gpu", "count": 1, "selectors": selectors});
        let mut claim = claim(json!({"requests": [{"name": "r", "exactly": exactly}]}));
        Arc::make_mut(&mut claim).metadata.uid = Some(name.to_owned());
        selector_cache.start_claim(&claim, Timestamp::UNIX_EPOCH);
        let alternatives = requested_devices(&claim)
            .into_iter()
            .flat_map(|devices| devices.requests.iter().flatten())
            .flat_map(DeviceAlternative::all);
        alternatives
            .map(|alternative| selector_cache.choice(&inventory, &claim, alternative, Arc::default()).is_some())
            .collect::<Vec<_>>()
    };
    // Rows are (claim, selector, within budget). Once claim `a` has exceeded its budget, even `true` fails for it.
    let costly = "lists.range(3000).distinct().size() > 0";
    for (name, text, expected) in
        [("a", costly, false), ("a", "true", false), ("b", "true", true), ("b", costly, false), ("c", "true", true)]
    {
        assert_eq!(has_choice(name, text), [expected], "{name}: {text}");
    }
}

#[test]
fn skips_unavailable_devices() {
    let one_device = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 1}}]});
    let all = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "All"}}]});
    let mut tainted = gpu("0", "small", 0);
    tainted["taints"] = json!([{"key": "broken", "effect": "NoSchedule"}]);
    let mut tolerant = one_device.clone();
    tolerant["requests"][0]["exactly"]["tolerations"] = json!([{"key": "broken", "operator": "Exists"}]);
    let no_allocation = "cannot allocate all claims";
    let pool_slice = |pool: Value, device: &Value| slice("s", "a", pool, json!([device]));
    let mut needs_attaching = gpu("0", "small", 0);
    needs_attaching["bindingConditions"] = json!(["attached"]);
    let with_second_gpu = |device: &Value| slice("s", "a", json!({}), json!([device, gpu("1", "small", 0)]));
    let old = pool_slice(json!({}), &gpu("old", "small", 0));
    let newer = slice("t", "a", json!({"generation": 2}), json!([gpu("new", "small", 0)]));
    let foreign = slice("t", "b", json!({"name": "a", "generation": 9}), json!([gpu("0", "small", 0)]));
    let incomplete_pool =
        "claim n/c, request r: asks for all devices, but resource pool v.com/a is currently being updated";
    for (slices, request, expected) in [
        (vec![pool_slice(json!({}), &tainted)], &one_device, no_allocation),
        (vec![pool_slice(json!({}), &tainted)], &tolerant, "r:0"),
        (vec![with_second_gpu(&tainted)], &one_device, "r:1"),
        (vec![with_second_gpu(&tainted)], &all, no_allocation),
        // Devices without binding conditions are preferred.
        (vec![with_second_gpu(&needs_attaching)], &one_device, "r:1"),
        (vec![pool_slice(json!({}), &needs_attaching)], &one_device, "r:0"),
        (vec![pool_slice(json!({"resourceSliceCount": 2}), &gpu("0", "small", 0))], &one_device, no_allocation),
        (vec![pool_slice(json!({"resourceSliceCount": 2}), &gpu("0", "small", 0))], &all, incomplete_pool),
        (vec![newer, old], &all, "r:new"),
        (vec![slice("s", "b", json!({}), json!([gpu("0", "small", 0)]))], &one_device, no_allocation),
        // Another node cannot override this node's pool.
        (vec![pool_slice(json!({}), &gpu("0", "small", 0)), foreign], &one_device, "r:0"),
    ] {
        assert_eq!(allocate_on_node(Inventory::new(slices), &[], request.clone()), expected, "{request}");
    }
}

#[test]
fn taint_rule_excludes_devices() {
    let one_device = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 1}}]});
    for (selector, expected) in [
        (json!({"driver": "v.com", "device": "0"}), "r:1"),
        (json!({"pool": "b"}), "r:0"),
        (json!({}), "cannot allocate all claims"),
        (Value::Null, "r:0"),
    ] {
        let spec = json!({"deviceSelector": selector, "taint": {"key": "broken", "effect": "NoExecute"}});
        let rule = from_value(json!({"metadata": {"name": "x"}, "spec": spec})).expect("a rule");
        assert_eq!(
            allocate_on_node(inventory().with_taint_rules(&[Arc::new(rule)]), &[], one_device.clone()),
            expected,
            "{selector}"
        );
    }
}

#[test]
fn claims_share_device_capacity() {
    let nic = json!({"name": "nic", "allowMultipleAllocations": true, "capacity": {"bandwidth": {"value": "10",
        "requestPolicy": {"default": "1", "validRange": {"min": "1", "step": "1"}}}}});
    let inventory = Arc::new(Inventory::new(vec![slice("a", "a", json!({}), json!([nic]))]));
    let labels = BTreeMap::new();
    let node = api::scheduling::node_affinity::Node { name: "a", labels: &labels };
    let request = |name: &str, amount: &str| {
        let capacity = json!({"requests": {"v.com/bandwidth": amount}});
        json!({"name": name, "exactly": {"deviceClassName": "gpu", "count": 1, "capacity": capacity}})
    };
    // Columns: existing shares, two requests, their allocations.
    for (existing_shares, requested, expected) in [
        (vec![], ["4", "6"], Some(["4", "6"])),
        (vec![], ["4", "7"], None),
        (vec!["2", "1"], ["3.5", "3"], Some(["4", "3"])),
        (vec!["2", "2"], ["3.5", "3"], None),
    ] {
        let claim = claim(json!({"requests": [request("x", requested[0]), request("y", requested[1])]}));
        let (mut selector_cache, mut requests) = (SelectorCache::default(), Vec::new());
        for request in requested_devices(&claim).into_iter().flat_map(|devices| devices.requests.iter().flatten()) {
            let alternatives = DeviceAlternative::all(request).into_iter();
            selector_cache.start_claim(&claim, Timestamp::UNIX_EPOCH);
            let choices = alternatives
                .map(|alternative| {
                    selector_cache.choice(&inventory, &claim, alternative, Arc::default()).expect("a choice")
                })
                .collect();
            requests.push(Request { claim_index: 0, choices });
        }
        let share = |amount: &&str| Share::from([("bandwidth".to_owned(), amount.parse().expect("a quantity"))]);
        let shared = HashMap::from([(0, existing_shares.iter().map(share).collect())]);
        let problem = AllocationProblem {
            inventory: Arc::clone(&inventory),
            exclusively_allocated: HashSet::new(),
            existing_shares: shared,
            claims: vec![claim],
            requests,
        };
        let got = allocate(&problem, &[], node).ok().map(|all| {
            let results = all.iter().flat_map(devices);
            results
                .map(|item| item.consumed_capacity.as_ref().expect("consumed capacity")["bandwidth"].0.clone())
                .collect::<Vec<_>>()
        });
        assert_eq!(
            got,
            expected.map(|all| all.map(str::to_owned).to_vec()),
            "{requested:?} with existing shares {existing_shares:?}"
        );
    }
}

#[test]
fn constraints_apply_to_shared_devices() {
    let nic = |name: &str, port: i64| {
        let attributes = json!({"port": {"int": port}});
        json!({"name": name, "allowMultipleAllocations": true, "attributes": attributes})
    };
    let nics = json!([nic("0", 0), nic("1", 0), nic("2", 1)]);
    for (constraint, expected) in [
        (json!({"matchAttribute": "v.com/port"}), "r:0 r:0"),
        (json!({"distinctAttribute": "v.com/port"}), "r:0 r:2"),
        (json!({"distinctAttribute": "v.com/speed"}), "cannot allocate all claims"),
    ] {
        let requests = json!([{"name": "r", "exactly": {"deviceClassName": "gpu", "count": 2}}]);
        let inventory = Inventory::new(vec![slice("a", "a", json!({}), nics.clone())]);
        assert_eq!(
            allocate_on_node(inventory, &[], json!({"requests": requests, "constraints": [constraint]})),
            expected
        );
    }
}

#[test]
fn rejects_nodes_with_tainted_or_failed_devices() {
    let (labels, failed) = (BTreeMap::new(), "resourceclaim has devices that cannot be made ready");
    for (tainted, has_failed, on_a, on_b) in [
        (vec![], false, "", ""),
        // Both nodes may have a device of this name.
        (vec![0], false, "resourceclaim has tainted devices", ""),
        (vec![], true, failed, failed),
    ] {
        let (taken, shared, claims, requests) = (HashSet::new(), HashMap::new(), Vec::new(), Vec::new());
        let problem = AllocationProblem {
            inventory: Arc::new(inventory()),
            exclusively_allocated: taken,
            existing_shares: shared,
            claims,
            requests,
        };
        let claim_state = ClaimState {
            allocated_claims: Vec::new(),
            tainted_devices: tainted,
            binding_failed: has_failed,
            extended: ExtendedResources::default(),
            problem,
        };
        let error_on = |name: &str| {
            let facts = NodeFacts { name: name.to_owned(), labels: labels.clone(), ..NodeFacts::default() };
            claim_state.check(&facts).err().map(|error| error.to_string()).unwrap_or_default()
        };
        assert_eq!((&*error_on("a"), &*error_on("b")), (on_a, on_b));
    }
}

#[test]
fn search_is_bounded() {
    let devices: Vec<Value> = (0..8).map(|index| gpu(&index.to_string(), "small", index)).collect();
    let request = |index: i64| {
        let selectors = json!([{"cel": {"expression": format!("device.attributes['v.com'].board == {index}")}}]);
        let alternative = |alternative: i64| {
            let name = format!("w{alternative}");
            json!({"name": name, "deviceClassName": "gpu", "allocationMode": "All", "selectors": selectors})
        };
        json!({"name": format!("r{index}"), "firstAvailable": (0..8).map(alternative).collect::<Vec<_>>()})
    };
    // The last request needs two devices where only one is left, so the search would try all 8^7 combinations.
    let mut requests: Vec<Value> = (0..7).map(request).collect();
    requests.push(json!({"name": "last", "exactly": {"deviceClassName": "gpu", "count": 2}}));
    let inventory = Inventory::new(vec![slice("a", "a", json!({}), json!(devices))]);
    assert_eq!(allocate_on_node(inventory, &[], json!({"requests": requests})), "timed out trying to allocate devices");
}

#[test]
fn only_released_devices_wake_other_pods() {
    let claim = |allocation: Value| -> Option<Arc<ResourceClaim>> {
        let claim = json!({"metadata": {"name": "c"}, "spec": {}, "status": {"allocation": allocation}});
        Some(Arc::new(from_value(claim).expect("a claim")))
    };
    let (unallocated, allocated) = (|| claim(Value::Null), || claim(json!({"devices": {}})));
    // Columns: the claim before and after, and whether the change wakes the pods of other claims.
    for (old, new, expected) in [
        (None, unallocated(), false),
        (unallocated(), allocated(), false),
        (allocated(), allocated(), false),
        (allocated(), unallocated(), true),
        (allocated(), None, true),
        (unallocated(), None, false),
    ] {
        let change = Change { key: Key::new("n", "c"), old, new };
        assert_eq!(affected_claim(&change).is_none(), expected, "{change:?}");
    }
}

#[test]
fn partitions_consume_shared_counters() {
    let partition = |name: &str, memory: &str| {
        let counters = json!({"memory": {"value": memory}});
        json!({"name": name, "consumesCounters": [{"counterSet": "gpu0", "counters": counters}]})
    };
    let counters = json!([{"name": "gpu0", "counters": {"memory": {"value": "40Gi"}}}]);
    let inventory = || {
        let devices = slice(
            "s",
            "a",
            json!({"resourceSliceCount": 2}),
            json!([partition("all", "40Gi"), partition("half", "20Gi"), partition("other", "20Gi")]),
        );
        let mut shared = ResourceSlice::clone(&slice("t", "a", json!({"resourceSliceCount": 2}), json!([])));
        shared.spec.shared_counters = from_value(counters.clone()).expect("counters");
        Inventory::new(vec![devices, Arc::new(shared)])
    };
    let requesting =
        |count: i64| json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "count": count}}]});
    assert_eq!(allocate_on_node(inventory(), &[], requesting(1)), "r:all");
    assert_eq!(allocate_on_node(inventory(), &[], requesting(2)), "r:half r:other");
    assert_eq!(allocate_on_node(inventory(), &["half"], requesting(1)), "r:other");
    assert_eq!(allocate_on_node(inventory(), &["all"], requesting(1)), "cannot allocate all claims");
}

#[test]
fn allocation_has_node_selector() {
    let mut network = ResourceSlice::clone(&slice("s", "", json!({}), json!([{"name": "0"}])));
    let zone =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "zone", "operator": "In", "values": ["x"]}]}]});
    (network.spec.node_name, network.spec.node_selector) = (None, from_value(zone.clone()).expect("a selector"));
    let local_slice = slice("t", "a", json!({}), json!([{"name": "0"}]));
    let inventory = Inventory::new(vec![Arc::new(network), local_slice]);
    let accessible_from = |name: &str, zone: &str| {
        let labels = [("zone".to_owned(), zone.to_owned())].into();
        inventory.accessible_from(api::scheduling::node_affinity::Node { name, labels: &labels })
    };
    assert_eq!(
        (accessible_from("a", "x"), accessible_from("a", "y"), accessible_from("b", "x")),
        (vec![1, 0], vec![1], vec![0])
    );
    assert_eq!(json!(inventory.node_selector_for(&[0], "b")), zone);
    let node_a_selector =
        json!({"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["a"]}]}]});
    assert_eq!(json!(inventory.node_selector_for(&[0, 1], "a")), node_a_selector);
}

#[test]
fn claim_gets_at_most_32_devices() {
    let shared = json!([{"name": "0", "allowMultipleAllocations": true}]);
    let request = |name: &str, count: i64| json!({"name": name, "exactly": {"deviceClassName": "gpu", "count": count}});
    let limit_error = "claim n/c: exceeds the claim limit of 32 devices";
    for (requests, expected) in [
        (json!([request("r", 32)]), &*["r:0"; 32].join(" ")),
        (json!([request("r", 33)]), limit_error),
        (json!([request("r", 20), request("s", 20)]), limit_error),
        (json!([request("r", i64::MAX)]), limit_error),
    ] {
        let inventory = Inventory::new(vec![slice("a", "a", json!({}), shared.clone())]);
        assert_eq!(allocate_on_node(inventory, &[], json!({ "requests": requests })), expected, "{requests}");
    }
}

#[test]
fn selector_error_counts_unless_its_device_is_taken() {
    let selectors = json!([{"cel": {"expression": "device.attributes['v.com'].model == 'large'"}}]);
    let devices = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "selectors": selectors}}]});
    let inventory = || Inventory::new(vec![slice("a", "a", json!({}), json!([{"name": "0"}, gpu("1", "large", 0)]))]);
    assert!(allocate_on_node(inventory(), &[], devices.clone()).contains("CEL runtime error"));
    assert_eq!(allocate_on_node(inventory(), &["0"], devices), "r:1");
}

#[test]
fn selector_error_on_one_node_keeps_the_pod_off_the_others() {
    use crate::{
        cycle::{Cursor, Decision, decide},
        pod_info::PodInfo,
        snapshot::Snapshot,
    };
    let selectors = json!([{"cel": {"expression": "device.attributes['v.com'].model == 'large'"}}]);
    let devices = json!({"requests": [{"name": "r", "exactly": {"deviceClassName": "gpu", "selectors": selectors}}]});
    let slices = vec![
        slice("a", "a", json!({}), json!([gpu("0", "large", 0)])),
        slice("b", "b", json!({}), json!([{"name": "0"}])),
    ];
    let mut pod = PodInfo::new(&Arc::default());
    pod.devices = Some(Arc::new(ClaimState {
        allocated_claims: Vec::new(),
        tainted_devices: Vec::new(),
        binding_failed: false,
        extended: ExtendedResources::default(),
        problem: problem_of_claim(Inventory::new(slices), &[], devices),
    }));
    let mut snapshot = Snapshot::default();
    let mut decide_with = |name: &str| {
        let node = json!({"metadata": {"name": name}, "status": {"allocatable": {"pods": "1"}}});
        snapshot.set_node(NodeFacts::new(&from_value(node).expect("a node")));
        decide(&snapshot, &pod, &mut Cursor::default())
    };
    assert!(matches!(decide_with("a"), Decision::Node(node) if node == "a"));
    assert!(matches!(decide_with("b"), Decision::Unschedulable(message, _) if message.contains("CEL runtime error")));
}

#[test]
fn claim_status_without_a_name_means_not_needed() {
    let claims = ["unneeded", "pending"].map(|name| json!({"name": name, "resourceClaimTemplateName": "t"}));
    let pod = json!({"spec": {"containers": [], "resourceClaims": claims},
        "status": {"resourceClaimStatuses": [{"name": "unneeded"}]}});
    assert_eq!(pod_claims(&from_value(pod).expect("a pod")), [PodClaim { name: None, is_generated: true }]);
}
