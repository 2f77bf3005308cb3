//! The ResourceQuota admission plugin. Usage is charged in the transaction that writes the object, so concurrent writes
//! cannot overshoot. The quota controller releases usage.

use api::{
    json::{items, str_field},
    meta::{
        self,
        group_resource::{GroupResource, PERSISTENT_VOLUME_CLAIMS, PODS, SERVICES},
        quantity::Quantity,
    },
};
use kinds::{
    catalog::{built_in, core},
    kind::{Kind, SubresourceAction},
    policy::quota::{
        Amounts, DEVICE_CLASSES, RESOURCE_CLAIMS, amounts, consumer_of, extended_resource_usage, matches_scopes,
        missing_compute_resources, usage,
    },
    status::Status,
};
use serde_json::Value;

use crate::{
    admission::context::AdmissionContext,
    registry::change::{Change, WriteOp, WriteOutcome},
    util::clock,
};

/// Kinds whose usage can grow on update.
const GROWS_ON_UPDATE: [GroupResource<'static>; 2] = [PERSISTENT_VOLUME_CLAIMS, SERVICES];

fn is_counted(change: &Change<'_>) -> bool {
    let kind: &Kind = change.kind;
    let has_deadline = |pod: &Value| pod["spec"].get("activeDeadlineSeconds").is_some();
    let may_consume = match change.write.target.action() {
        None if change.is_new() => true,
        // A deadline moves a pod to the scope `Terminating`.
        None if kind.group_resource() == PODS => has_deadline(&change.old) != has_deadline(&change.new),
        None => GROWS_ON_UPDATE.contains(&kind.group_resource()),
        Some(SubresourceAction::Resize) => true,
        // A claim's status has its allocated size and its current VolumeAttributesClass.
        Some(_) => kind.group_resource() == PERSISTENT_VOLUME_CLAIMS,
    };
    // Events are exempt, so that an exhausted quota can still be reported.
    let is_counted = kind.namespaced() && !kind.is_event();
    may_consume
        && is_counted
        && change.outcome == WriteOutcome::Present
        && !matches!(change.write.op, WriteOp::Delete(_))
}

pub fn run(context: &AdmissionContext<'_>, change: &mut Change<'_>) -> Result<(), Status> {
    if !is_counted(change) {
        return Ok(());
    }
    let quotas = change.list_restrictions(core("resourcequotas"))?;
    if quotas.is_empty() {
        return Ok(());
    }
    let now = clock::seconds();
    let mut new_usage = usage(change.kind, &change.new, now);
    if (&*change.kind.group, &*change.kind.plural) == RESOURCE_CLAIMS {
        new_usage.extend(claim_extended_resources(context, &change.new, now)?);
    }
    let old_usage = (!change.is_new()).then(|| usage(change.kind, &change.old, now));
    let mut charged: Vec<Value> = Vec::new();
    for quota in quotas.iter() {
        // An update may move the object into or out of the quota's scopes.
        let in_scope = |object: &Value| matches_scopes(&quota["spec"], change.kind, object);
        let (object, mut delta): (&Value, Amounts) =
            if in_scope(&change.new) { (&change.new, new_usage.clone()) } else { (&Value::Null, Amounts::new()) };
        for (name, old_amount) in old_usage.iter().filter(|_| in_scope(&change.old)).flatten() {
            let amount = delta.entry(name.clone()).or_default();
            *amount = *amount - *old_amount;
        }
        delta.retain(|_, amount| !amount.is_zero());
        if !delta.is_empty() {
            charged.extend(charge(change.kind, object, quota, &delta)?);
        }
    }
    charged.iter().try_for_each(|quota| change.update_related(core("resourcequotas"), quota))
}

fn claim_extended_resources(context: &AdmissionContext<'_>, claim: &Value, now: i64) -> Result<Amounts, Status> {
    let (group, plural) = DEVICE_CLASSES;
    let class_kind = built_in().by_plural(group, "v1", plural).expect("DeviceClasses are built in");
    let mut classes = Vec::new();
    for request in items(&claim["spec"]["devices"], "requests") {
        for option in items(request, "firstAvailable").iter().chain(request.get("exactly")) {
            classes.extend(context.storage.find(class_kind, "", str_field(option, "deviceClassName"))?);
        }
    }
    let owner = str_field(&claim["metadata"]["ownerReferences"][0], "name");
    let pod = context.storage.find(core("pods"), meta::namespace(claim), owner)?;
    Ok(extended_resource_usage(claim, &classes, pod.as_slice(), now))
}

/// Returns the quota with the usage charged, or `None` if it does not apply.
pub fn charge(kind: &Kind, object: &Value, quota: &Value, delta: &Amounts) -> Result<Option<Value>, Status> {
    let reject = |message: String| Err(Status::forbidden(kind, meta::name(object), &message));
    let (status, name) = (&quota["status"], meta::name(quota));
    let (hard, used) = (amounts(status, "hard"), amounts(status, "used"));
    let tracked =
        hard.keys().map(String::as_str).filter(|resource| consumer_of(resource) == (&*kind.group, &*kind.plural));
    if let Some(missing) = missing_compute_resources(tracked, object) {
        return reject(format!("failed quota: {name}: must specify {missing}"));
    }
    let spec_hard = amounts(&quota["spec"], "hard");
    let (mut new, mut exceeded, mut is_affected) = (quota.clone(), Amounts::new(), false);
    for (resource, amount) in delta {
        let Some(limit) = hard.get(resource) else {
            // The quota controller has not computed this resource's usage yet. Rewrite the quota anyway, so that a
            // concurrent first computation conflicts and is repeated.
            is_affected |= spec_hard.contains_key(resource);
            continue;
        };
        let sum = used.get(resource).copied().unwrap_or_default() + *amount;
        if *amount > Quantity::ZERO && sum > *limit {
            exceeded.insert(resource.clone(), *amount);
        }
        new["status"]["used"][resource] = sum.to_string().into();
        is_affected = true;
    }
    if !exceeded.is_empty() {
        let format_exceeded = |amounts: &Amounts| {
            let amount = |resource| amounts.get(resource).copied().unwrap_or_default();
            exceeded.keys().map(|resource| format!("{resource}={}", amount(resource))).collect::<Vec<_>>().join(",")
        };
        let (requested, used, limited) = (format_exceeded(&exceeded), format_exceeded(&used), format_exceeded(&hard));
        return reject(format!("exceeded quota: {name}, requested: {requested}, used: {used}, limited: {limited}"));
    }
    Ok(is_affected.then_some(new))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn charges_usage_or_rejects() {
        let quota = |hard: Value, used: Value| {
            json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "2", "cpu": "1"}},
                "status": {"hard": hard, "used": used}})
        };
        let pod = |cpu: Value| json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "resources": {"requests": cpu}}]}});
        let hard = json!({"pods": "2", "cpu": "1"});
        let pods = core("pods");
        let charge_pod = |pod: &Value, quota: &Value| charge(pods, pod, quota, &usage(pods, pod, 0));

        let small = pod(json!({"cpu": "400m"}));
        let charged = charge_pod(&small, &quota(hard.clone(), json!({"pods": "1", "cpu": "500m"}))).unwrap().unwrap();
        assert_eq!(charged["status"]["used"], json!({"pods": "2", "cpu": "900m"}));
        let refused = charge_pod(&small, &quota(hard.clone(), json!({"pods": "2", "cpu": "700m"}))).unwrap_err();
        assert_eq!(
            refused.message,
            "pods \"p\" is forbidden: exceeded quota: q, requested: cpu=400m,pods=1, used: cpu=700m,pods=2, \
             limited: cpu=1,pods=2"
        );
        let without_requests = charge_pod(&pod(json!({})), &quota(hard, json!({}))).unwrap_err();
        assert_eq!(without_requests.message, "pods \"p\" is forbidden: failed quota: q: must specify cpu for: c");
        let uncounted = quota(json!({}), json!({}));
        assert_eq!(charge_pod(&small, &uncounted).unwrap(), Some(uncounted), "the quota is rewritten unchanged");
        let unrelated = json!({"metadata": {"name": "q"}, "spec": {"hard": {"services": "1"}}});
        assert_eq!(charge_pod(&small, &unrelated).unwrap(), None);
    }
}
