//! Prepares and validates updates of a pod's status.

use std::{
    collections::{HashMap, HashSet},
    net::IpAddr,
};

use api::{
    json::{copy_field, get, int, items, items_mut, member, non_empty_str, object_mut, str_field},
    meta::cause::Cause,
    validation::{
        field::{Errors, Path},
        names,
    },
};
use serde_json::Value;

use crate::built_in::core::resource_names::amount;

static STATUS: Path<'static> = Path::root("status");
/// Each list of container statuses, and the list in the spec that it describes.
const CONTAINER_LISTS: [(&str, &str); 3] = [
    ("containerStatuses", "containers"),
    ("initContainerStatuses", "initContainers"),
    ("ephemeralContainerStatuses", EPHEMERAL),
];
const EPHEMERAL: &str = "ephemeralContainers";
const EXTENDED_CLAIM: &str = "extendedResourceClaimStatus";
const OBSERVED_GENERATION: &str = "observedGeneration";
const NO_RESTART: &str = "a terminated container cannot start again under its restart policy";

/// Keeps the fields that a client omits because it does not know them.
pub fn prepare(new: &mut Value, old: &Value) {
    let (status, old) = (object_mut(new, "status"), member(old, "status"));
    for key in ["qosClass", "resourceClaimStatuses", EXTENDED_CLAIM, OBSERVED_GENERATION] {
        if get(status, key).is_none() {
            copy_field(status, old, key);
        }
    }
    // Conditions of the same type are paired in order.
    let mut previous: HashMap<&str, Vec<&Value>> = HashMap::new();
    for condition in items(old, "conditions").iter().rev() {
        previous.entry(str_field(condition, "type")).or_default().push(condition);
    }
    for condition in items_mut(status, "conditions") {
        let before = previous.get_mut(str_field(condition, "type")).and_then(Vec::pop);
        if let Some(before) = before.filter(|_| get(condition, OBSERVED_GENERATION).is_none()) {
            copy_field(condition, before, OBSERVED_GENERATION);
        }
    }
}

/// Removes the errors about terminated containers that have started again.
pub fn waive_restart_errors(causes: &mut Vec<Cause>, new: &Value, old: &Value) {
    let mut waived = Errors::new();
    validate_restarts(&mut waived, new, old);
    causes.retain(|cause| !waived.causes.contains(cause));
}

/// Validates what the schema rules do not.
pub fn validate(errors: &mut Errors, new: &Value, old: &Value) {
    validate_nomination(errors, new, old);
    errors.immutable(&STATUS.child("qosClass"), get(&new["status"], "qosClass"), get(&old["status"], "qosClass"));
    validate_restarts(errors, new, old);
    let status = member(new, "status");
    for (index, condition) in items(status, "conditions").iter().enumerate() {
        let name = str_field(condition, "type");
        // Kubernetes' spelling.
        errors.invalid_each(&STATUS.child("conditions").index(index).child("Type"), name, names::qualified_name(name));
    }
    validate_ips(errors, status, "podIP", "podIPs");
    validate_ips(errors, status, "hostIP", "hostIPs");
    validate_claims(errors, new);
    validate_extended_claim(errors, new);
    validate_containers(errors, new);
}

/// Rejects a new `nominatedNodeName` on a bound pod.
fn validate_nomination(errors: &mut Errors, new: &Value, old: &Value) {
    const KEY: &str = "nominatedNodeName";
    let (node, previous) = (str_field(&new["status"], KEY), str_field(&old["status"], KEY));
    if !node.is_empty() && node != previous && !str_field(&old["spec"], "nodeName").is_empty() {
        errors.forbidden(&Path::root("status").child(KEY), "may not be set on pods that are already bound to a node");
    }
}

fn validate_ips(errors: &mut Errors, status: &Value, single: &str, list: &str) {
    let path = STATUS.child(list);
    let ips: Vec<&str> = items(status, list).iter().map(|entry| str_field(entry, "ip")).collect();
    for (index, ip) in ips.iter().enumerate() {
        errors.invalid_each(&path.index(index), ip, names::ip(ip));
    }
    if let Some(first) = ips.first().filter(|first| **first != str_field(status, single)) {
        errors.invalid_str(&path.index(0).child("ip"), first, &format!("must equal `{single}`"));
    }
    let is_ipv4 = |ip: &str| ip.parse::<IpAddr>().ok().map(|ip| ip.to_canonical().is_ipv4());
    let is_valid = match ips[..] {
        [""] => single != "podIP",
        [] | [_] => true,
        [first, second] => is_ipv4(first).zip(is_ipv4(second)).is_some_and(|(first, second)| first != second),
        _ => false,
    };
    if !is_valid {
        errors.invalid(&path, &status[list], "must be one address, or one of each IP family");
    }
}

fn validate_claims(errors: &mut Errors, pod: &Value) {
    const KEY: &str = "resourceClaimStatuses";
    let claims = by_name(&pod["spec"], "resourceClaims");
    for (index, status) in items(&pod["status"], KEY).iter().enumerate() {
        let name = str_field(status, "name");
        if !claims.contains_key(name) {
            errors.invalid_str(&STATUS.child(KEY).index(index).child("name"), name, "is not in `spec.resourceClaims`");
        }
    }
}

fn validate_extended_claim(errors: &mut Errors, pod: &Value) {
    const KEYS: [&str; 3] = ["containerName", "resourceName", "requestName"];
    let Some(claim) = get(&pod["status"], EXTENDED_CLAIM) else { return };
    let mut containers = by_name(&pod["spec"], "initContainers");
    containers.extend(by_name(&pod["spec"], "containers"));
    let path = STATUS.child(EXTENDED_CLAIM);
    let (list_path, mut seen) = (path.child("requestMappings"), HashSet::new());
    for (index, mapping) in items(claim, "requestMappings").iter().enumerate() {
        let field_path = list_path.index(index);
        let [container, resource, request] = KEYS.map(|key| str_field(mapping, key));
        match containers.get(container).map(|container| amount(&container["resources"], "requests", resource)) {
            None => errors.invalid_str(&field_path.child("containerName"), container, "is not a container of the pod"),
            Some(None) => {
                errors.invalid_str(&field_path.child("resourceName"), resource, "is not requested by the container")
            }
            Some(Some(_)) => {}
        }
        errors.invalid_each(&path.child("requestName"), request, names::dns1123_label(request));
        if !seen.insert([container, resource, request]) {
            KEYS.into_iter().for_each(|key| errors.duplicate(&field_path.child(key), &mapping[key]));
        }
    }
}

fn validate_containers(errors: &mut Errors, pod: &Value) {
    const ALLOCATED: &str = "allocatedResourcesStatus";
    for (statuses, list) in CONTAINER_LISTS {
        let (list_path, mut containers) = (STATUS.child(statuses), by_name(&pod["spec"], list));
        for (index, status) in items(&pod["status"], statuses).iter().enumerate() {
            let path = list_path.index(index);
            if let Some(user) = get(member(status, "user"), "linux") {
                validate_user(errors, &path.child("user.linux"), user, &pod["spec"]);
            }
            let (path, allocated) = (path.child(ALLOCATED), items(status, ALLOCATED));
            if allocated.is_empty() {
                continue;
            }
            if list == EPHEMERAL {
                errors.forbidden(&path, "an ephemeral container has no resources");
            } else if let Some(container) = containers.remove(str_field(status, "name")) {
                let known = allocatable_names(container, &pod["status"][EXTENDED_CLAIM]);
                let names = allocated.iter().map(|resource| str_field(resource, "name"));
                for (index, name) in names.enumerate().filter(|(_, name)| !known.contains(*name)) {
                    let detail = "must be one of the container's requests, or its claim:NAME[/REQUEST]";
                    errors.invalid_str(&path.index(index).child("name"), name, detail);
                }
            }
        }
    }
}

/// Returns the names that a container's `allocatedResourcesStatus` may have.
fn allocatable_names(container: &Value, extended_claim: &Value) -> HashSet<String> {
    let resources = &container["resources"];
    let requests = resources["requests"].as_object().into_iter().flat_map(|requests| requests.keys().cloned());
    let claims =
        items(resources, "claims").iter().map(|claim| (str_field(claim, "name"), non_empty_str(claim, "request")));
    let is_used = |mapping: &&Value| {
        mapping["containerName"] == container["name"]
            && amount(resources, "requests", str_field(mapping, "resourceName")).is_some_and(|amount| !amount.is_zero())
    };
    let mappings = items(extended_claim, "requestMappings").iter().filter(is_used);
    let extended = mappings
        .map(|mapping| (str_field(extended_claim, "resourceClaimName"), Some(str_field(mapping, "requestName"))));
    let claims = claims.chain(extended).map(|(claim, request)| match request {
        Some(request) => format!("claim:{claim}/{request}"),
        None => format!("claim:{claim}"),
    });
    requests.chain(claims).collect()
}

fn validate_user(errors: &mut Errors, path: &Path<'_>, user: &Value, spec: &Value) {
    if spec["os"]["name"] == "windows" {
        return errors.forbidden(path, "cannot be set for a pod with this `os`");
    }
    let mut check = |path: &Path<'_>, id: &Value, max: i64| {
        if id.as_i64().is_some_and(|id| !(0..=max).contains(&id)) {
            errors.invalid(path, id, &format!("must be between 0 and {max}"));
        }
    };
    check(&path.child("uid"), &user["uid"], u32::MAX.into());
    check(&path.child("gid"), &user["gid"], i32::MAX.into());
    for (index, group) in items(user, "supplementalGroups").iter().enumerate() {
        check(&path.child("supplementalGroups").index(index), group, i32::MAX.into());
    }
}

/// A terminated container stays terminated, unless its restart policy or rules restart it.
fn validate_restarts(errors: &mut Errors, new: &Value, old: &Value) {
    for (statuses, list) in CONTAINER_LISTS {
        validate_restarts_in(errors, new, old, statuses, list);
    }
}

fn validate_restarts_in(errors: &mut Errors, new: &Value, old: &Value, statuses: &str, list: &str) {
    let exit_code =
        |status: &Value| get(member(status, "state"), "terminated").map(|state| int(state, "exitCode").unwrap_or(0));
    let spec = &old["spec"];
    let previous = items(&old["status"], statuses);
    let all_containers = items(spec, "containers").iter().chain(items(spec, "initContainers"));
    let mut rules = all_containers.flat_map(|container| items(container, "restartPolicyRules"));
    if previous.iter().all(|status| exit_code(status).is_none())
        || list != EPHEMERAL && rules.any(|rule| rule["action"] == "RestartAllContainers")
    {
        return;
    }
    let alive = items(&new["status"], statuses).iter().filter(|status| exit_code(status).is_none());
    let alive: HashSet<&str> = alive.map(|status| str_field(status, "name")).collect();
    let containers = by_name(spec, list);
    for (index, status) in previous.iter().enumerate() {
        let name = str_field(status, "name");
        let Some(code) = exit_code(status).filter(|_| alive.contains(name)) else { continue };
        if list == EPHEMERAL || !containers.get(name).is_some_and(|container| restarts(container, spec, code)) {
            errors.forbidden(&STATUS.child(statuses).index(index).child("state"), NO_RESTART);
        }
    }
}

fn restarts(container: &Value, spec: &Value, exit_code: i64) -> bool {
    let matches = |codes: &Value| items(codes, "values").contains(&exit_code.into()) == (codes["operator"] == "In");
    let by_policy = match non_empty_str(container, "restartPolicy").or(non_empty_str(spec, "restartPolicy")) {
        Some("Never") => false,
        Some("OnFailure") => exit_code != 0,
        _ => true,
    };
    by_policy || items(container, "restartPolicyRules").iter().any(|rule| matches(&rule["exitCodes"]))
}

fn by_name<'v>(parent: &'v Value, list: &str) -> HashMap<&'v str, &'v Value> {
    items(parent, list).iter().map(|item| (str_field(item, "name"), item)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn waives_only_restart_errors() {
        let spec = json!({"restartPolicy": "Never", "containers": [{"name": "c"}]});
        let pod = |state: Value, qos_class: &str| {
            let statuses = json!([{"name": "c", "state": state}]);
            json!({"spec": spec, "status": {"qosClass": qos_class, "containerStatuses": statuses}})
        };
        let old = pod(json!({"terminated": {"exitCode": 1}}), "BestEffort");
        let new = pod(json!({"running": {}}), "Burstable");
        let mut errors = Errors::new();
        validate(&mut errors, &new, &old);
        let fields = |errors: &Errors| errors.causes.iter().map(|cause| cause.field.clone()).collect::<Vec<_>>();
        assert_eq!(fields(&errors), ["status.qosClass", "status.containerStatuses[0].state"]);
        waive_restart_errors(&mut errors.causes, &new, &old);
        assert_eq!(fields(&errors), ["status.qosClass"]);
    }

    #[test]
    fn only_unbound_pods_can_be_nominated() {
        let pod = |node: &str, nominated: &str| json!({"spec": {"nodeName": node}, "status": {"nominatedNodeName": nominated}});
        for (new, old, count) in [
            (pod("", "a"), pod("", ""), 0),
            (pod("a", ""), pod("a", "a"), 0),
            (pod("a", "a"), pod("a", "a"), 0),
            (pod("a", "b"), pod("a", ""), 1),
        ] {
            let mut errors = Errors::new();
            validate_nomination(&mut errors, &new, &old);
            assert_eq!(errors.causes.len(), count, "{new} {old}");
        }
    }
}
