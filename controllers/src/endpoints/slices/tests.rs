use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};

use super::*;
use crate::{
    framework::plan::{Action, value},
    testing::{labels as pairs, meta, running, time},
};

fn service() -> Service {
    Service {
        metadata: meta("web"),
        spec: Some(ServiceSpec {
            selector: Some(pairs(&[("app", "web")])),
            cluster_ip: Some("10.96.0.7".into()),
            ports: Some(vec![ServicePort { port: 80, ..ServicePort::default() }]),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}

fn web_pod(i: usize) -> Arc<Pod> {
    let mut pod = running(&format!("p{i:04}"), "n", Some(1));
    pod.metadata.labels = Some(pairs(&[("app", "web")]));
    pod.status.as_mut().expect("a status").pod_ip = Some(format!("10.1.{}.{}", i / 250, i % 250));
    Arc::new(pod)
}

fn edit(pod: &Arc<Pod>, change: impl FnOnce(&mut Pod)) -> Arc<Pod> {
    let mut pod = (**pod).clone();
    change(&mut pod);
    Arc::new(pod)
}

fn run(service: Option<&Service>, pods: &[Arc<Pod>], slices: &[Arc<EndpointSlice>]) -> Plan {
    let zones = BTreeMap::from([("n".to_owned(), "zone-a".to_owned())]);
    plan(&Input { service, pods, slices, zones: &zones, now: time(7).0 })
}

static NEXT_SLICE_ID: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);

/// Applies a plan as the API server would. Returns the number of writes.
fn apply(plan: &Plan, slices: &mut Vec<Arc<EndpointSlice>>) -> usize {
    for write in plan.writes() {
        match &write.action {
            Action::Create { object, .. } => {
                let mut created: EndpointSlice = serde_json::from_value(object.clone()).expect("a slice");
                let name = format!("web-{}", NEXT_SLICE_ID.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
                created.metadata.uid = Some(name.clone());
                created.metadata.name = Some(name);
                slices.push(Arc::new(created));
            }
            Action::Replace { target, object, .. } => {
                let index = slices.iter().position(|s| object::name(&**s) == target.name).expect("a known slice");
                slices[index] = Arc::new(serde_json::from_value(object.clone()).expect("a slice"));
            }
            Action::Delete { target, .. } => slices.retain(|s| object::name(&**s) != target.name),
            other => panic!("unexpected write: {other:?}"),
        }
    }
    plan.writes().count()
}

fn sizes(slices: &[Arc<EndpointSlice>]) -> Vec<usize> {
    slices.iter().map(|s| endpoints_of(s).len()).collect()
}

fn endpoints_of(slice: &EndpointSlice) -> &[Endpoint] {
    slice.endpoints.as_deref().unwrap_or_default()
}

#[test]
fn fills_slices_and_converges() {
    let service = service();
    let pods: Vec<_> = (0..250).map(web_pod).collect();
    let mut slices = Vec::new();
    assert_eq!(apply(&run(Some(&service), &pods, &slices), &mut slices), 3);
    assert_eq!(sizes(&slices), [100, 100, 50]);
    assert_eq!(run(Some(&service), &pods, &slices), Plan::nothing());
    let slice = value(&*slices[0]);
    assert_eq!(slice["metadata"]["labels"][SERVICE_NAME_LABEL], "web");
    assert_eq!(slice["metadata"]["labels"][MANAGED_BY], MANAGER);
    assert_eq!(slice["metadata"]["ownerReferences"][0]["kind"], "Service");
    assert_eq!(slice["addressType"], "IPv4");
    assert_eq!(slice["ports"][0]["port"], 80);
    assert_eq!(slice["endpoints"][0]["zone"], "zone-a");
    assert_eq!(slice["metadata"]["annotations"][LAST_CHANGE_ANNOTATION], time(7).0.to_string());
}

#[test]
fn adding_or_removing_pod_writes_one_slice() {
    let service = service();
    let mut pods: Vec<_> = (0..150).map(web_pod).collect();
    let mut slices = Vec::new();
    apply(&run(Some(&service), &pods, &slices), &mut slices);
    pods.push(web_pod(150));
    assert_eq!(apply(&run(Some(&service), &pods, &slices), &mut slices), 1);
    assert_eq!(sizes(&slices), [100, 51]);
    pods.remove(3);
    assert_eq!(apply(&run(Some(&service), &pods, &slices), &mut slices), 1);
    assert_eq!(sizes(&slices), [99, 51]);
    // One pod replaces another: the slice that changes anyway takes the new one.
    pods.remove(3);
    pods.push(web_pod(151));
    assert_eq!(apply(&run(Some(&service), &pods, &slices), &mut slices), 1);
    assert_eq!(sizes(&slices), [99, 51]);
}

#[test]
fn conditions() {
    let mut service = service();
    let ready = web_pod(0);
    let unready = edit(&ready, |p| {
        *p = {
            let mut q = running("p0000", "n", None);
            q.metadata.labels = p.metadata.labels.clone();
            q.status.as_mut().expect("a status").pod_ip = Some("10.1.0.0".into());
            q
        }
    });
    let terminating = edit(&ready, |p| p.metadata.deletion_timestamp = Some(time(5)));
    let mut publish = service.clone();
    publish.spec.as_mut().expect("a spec").publish_not_ready_addresses = Some(true);
    // Expected: the `ready`, `serving` and `terminating` conditions.
    let cases = [
        (&service, &ready, [true, true, false]),
        (&service, &unready, [false, false, false]),
        (&service, &terminating, [false, true, true]),
        (&publish, &unready, [true, false, false]),
        (&publish, &terminating, [true, true, true]),
    ];
    for (i, (service, pod, expected)) in cases.into_iter().enumerate() {
        let mut slices = Vec::new();
        apply(&run(Some(service), std::slice::from_ref(pod), &[]), &mut slices);
        let c = endpoints_of(&slices[0])[0].conditions.clone().expect("conditions");
        assert_eq!([c.ready, c.serving, c.terminating], expected.map(Some), "case {i}");
    }
    service.spec.as_mut().expect("a spec").cluster_ip = Some("None".into());
    let mut slices = Vec::new();
    apply(&run(Some(&service), &[ready], &[]), &mut slices);
    assert!(object::label(&*slices[0], super::super::HEADLESS).is_some());
}

#[test]
fn creates_placeholder_slice_when_service_has_no_endpoints() {
    let service = service();
    let mut slices = Vec::new();
    assert_eq!(apply(&run(Some(&service), &[], &slices), &mut slices), 1);
    assert_eq!(sizes(&slices), [0]);
    assert_eq!(run(Some(&service), &[], &slices), Plan::nothing());
    apply(&run(Some(&service), &[web_pod(1)], &slices), &mut slices);
    assert_eq!(sizes(&slices), [1]);
    apply(&run(Some(&service), &[], &slices), &mut slices);
    assert_eq!(sizes(&slices), [0]);
    assert_eq!(run(Some(&service), &[], &slices), Plan::nothing());
    assert_eq!(apply(&run(None, &[], &slices), &mut slices), 1);
    assert!(slices.is_empty());
}

#[test]
fn removing_selector_deletes_slices() {
    let mut service = service();
    let mut slices = Vec::new();
    let plan = run(Some(&service), &[web_pod(1)], &slices);
    apply(&plan, &mut slices);
    let events = plan.writes().next().and_then(|write| write.events.as_ref()).expect("an event");
    let failure_reason = events.on_failure.as_ref().map(|note| note.reason);
    assert_eq!((events.regarding.name.as_deref(), failure_reason), (Some("web"), Some("FailedToUpdateEndpointSlices")));
    service.spec.as_mut().expect("a spec").selector = None;
    assert_eq!(apply(&run(Some(&service), &[web_pod(1)], &slices), &mut slices), 1);
    assert!(slices.is_empty(), "its endpoints are now user-managed");
}

#[test]
fn slices_match_pods_after_random_churn() {
    // After any churn, every pod is in exactly one slice.
    let service = service();
    let (mut pods, mut slices, mut next, mut rng) = (Vec::new(), Vec::new(), 0, fastrand::Rng::with_seed(1));
    for _ in 0..60 {
        for _ in 0..rng.usize(..40) {
            pods.push(web_pod(next));
            next += 1;
        }
        for _ in 0..rng.usize(..35).min(pods.len()) {
            pods.remove(rng.usize(..pods.len()));
        }
        apply(&run(Some(&service), &pods, &slices), &mut slices);
        let mut seen: Vec<String> =
            slices.iter().flat_map(|s| endpoints_of(s)).map(|e| e.addresses[0].clone()).collect();
        let mut expected: Vec<String> =
            pods.iter().map(|p| p.status.as_ref().and_then(|s| s.pod_ip.clone()).expect("an ip")).collect();
        seen.sort();
        expected.sort();
        assert_eq!(seen, expected);
        assert!(slices.iter().all(|s| endpoints_of(s).len() <= MAX_ENDPOINTS));
        assert_eq!(run(Some(&service), &pods, &slices), Plan::nothing());
    }
}

#[test]
fn traffic_distribution_sets_hints() {
    let hints_for = |zone: Option<&str>, node: Option<&str>| {
        let for_zones = zone.map(|name| vec![ForZone { name: name.to_owned() }]);
        let for_nodes = node.map(|name| vec![ForNode { name: name.to_owned() }]);
        Some(EndpointHints { for_nodes, for_zones })
    };
    let (ready, zoneless) =
        (web_pod(0), edit(&web_pod(0), |p| p.spec.as_mut().expect("a spec").node_name = Some("m".into())));
    let terminating = edit(&ready, |p| p.metadata.deletion_timestamp = Some(time(5)));
    for (distribution, annotation, pod, expected) in [
        (None, None, &ready, None),
        (Some("PreferClose"), None, &ready, hints_for(Some("zone-a"), None)),
        (Some("PreferSameZone"), None, &ready, hints_for(Some("zone-a"), None)),
        (Some("PreferSameNode"), None, &ready, hints_for(Some("zone-a"), Some("n"))),
        // Its node is in no zone.
        (Some("PreferSameZone"), None, &zoneless, None),
        (Some("PreferSameNode"), None, &zoneless, hints_for(None, Some("m"))),
        (Some("PreferSameNode"), None, &terminating, None),
        (Some("example.com/other"), None, &ready, None),
        (Some("PreferClose"), Some("Auto"), &ready, None),
        (Some("PreferClose"), Some("Disabled"), &ready, hints_for(Some("zone-a"), None)),
    ] {
        let mut service = service();
        service.spec.as_mut().expect("a spec").traffic_distribution = distribution.map(str::to_owned);
        service.metadata.annotations = annotation.map(|mode| pairs(&[(TOPOLOGY_MODE_ANNOTATIONS[1], mode)]));
        let mut slices = Vec::new();
        apply(&run(Some(&service), std::slice::from_ref(pod), &[]), &mut slices);
        assert_eq!(endpoints_of(&slices[0])[0].hints, expected, "{distribution:?} {annotation:?}");
        // Unsetting the field removes the hints.
        service.spec.as_mut().expect("a spec").traffic_distribution = None;
        apply(&run(Some(&service), std::slice::from_ref(pod), &slices), &mut slices);
        assert_eq!(endpoints_of(&slices[0])[0].hints, None, "{distribution:?} {annotation:?}");
    }
}

#[test]
fn creates_slices_before_deleting() {
    let mut service = service();
    let pods = [web_pod(0)];
    let mut slices = Vec::new();
    apply(&run(Some(&service), &pods, &[]), &mut slices);
    let verbs = |plan: &Plan| -> Vec<Vec<&str>> {
        let verb = |write: &Write| match &write.action {
            Action::Create { .. } => "create",
            Action::Delete { .. } => "delete",
            other => panic!("unexpected write: {other:?}"),
        };
        plan.steps.iter().map(|step| step.writes.iter().map(verb).collect()).collect()
    };
    // The Service was re-created with the same name, so the old slice is replaced.
    let mut recreated = service.clone();
    recreated.metadata.uid = Some("another".to_owned());
    assert_eq!(verbs(&run(Some(&recreated), &pods, &slices)), [["create"], ["delete"]]);
    service.spec.as_mut().expect("a spec").ports = Some(vec![ServicePort { port: 81, ..ServicePort::default() }]);
    assert_eq!(verbs(&run(Some(&service), &pods, &slices)), [["create"], ["delete"]]);
}
