//! The Eviction API. The PodDisruptionBudget is decremented in the transaction that deletes the pod.

use api::{
    conditions,
    json::{int, items, str_field},
    meta::{
        self,
        cause::{Cause, CauseReason},
        selector::Selector,
        time,
    },
    pod::is_terminal_phase,
};
use kinds::{
    catalog::built_in,
    kind::SubresourceAction,
    status::{Reason, Status},
};
use serde_json::{Value, json};

use super::change::{Change, WriteOutcome};
use crate::{subresource, util::clock};

/// `Retry-After` while the budget's status is outdated.
const RETRY_AFTER_SECONDS: u32 = 10;

pub fn run(change: &mut Change<'_>) -> Result<(), Status> {
    if !matches!(change.write.target.action(), Some(SubresourceAction::Evict)) {
        return Ok(());
    }
    let now = clock::seconds();
    if change.outcome == WriteOutcome::Present {
        // Lets controllers tell a disruption from a pod failure.
        let evicted = json!({"type": "DisruptionTarget", "status": "True", "reason": "EvictionByEvictionAPI",
            "message": "Eviction API: evicting", "lastTransitionTime": time::rfc3339(now)});
        subresource::set_condition(&mut change.new, evicted);
    }
    if ignores_budget(&change.old) {
        return Ok(());
    }
    let budgets = built_in().by_plural("policy", "v1", "poddisruptionbudgets").expect("budgets are built in");
    let mut matching = change.list_restrictions(budgets)?;
    matching.retain(|budget| selects(budget, &change.old));
    let budget = match matching.as_slice() {
        [] => return Ok(()),
        [budget] => budget,
        _ => {
            let detail =
                "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
            return Err(Status::new(Reason::InternalError, detail));
        }
    };
    match consume_budget(budget, &change.old, now)? {
        Some(updated) => change.update_related(budgets, &updated),
        None => Ok(()),
    }
}

/// Pending, finished and terminating pods do not count against a budget.
fn ignores_budget(pod: &Value) -> bool {
    let phase = str_field(&pod["status"], "phase");
    phase == "Pending" || is_terminal_phase(phase) || meta::deletion_timestamp(pod).is_some()
}

fn selects(budget: &Value, pod: &Value) -> bool {
    let selector = budget["spec"].get("selector").and_then(|selector| Selector::from_json(selector).ok());
    selector.is_some_and(|selector| selector.matches_object(pod))
}

/// Returns the budget after the eviction, or `None` if the pod is unready and `unhealthyPodEvictionPolicy` lets it go
/// without using the budget. Fails with 429 if the budget allows no disruption.
pub fn consume_budget(budget: &Value, pod: &Value, now: i64) -> Result<Option<Value>, Status> {
    let (spec, status, name) = (&budget["spec"], &budget["status"], meta::name(budget));
    let count = |key: &str| int(status, key).unwrap_or_default();
    let is_ready = conditions::is_ready(pod);
    let (healthy, desired) = (count("currentHealthy"), count("desiredHealthy"));
    if !is_ready
        && (str_field(spec, "unhealthyPodEvictionPolicy") == "AlwaysAllow" || healthy >= desired && desired > 0)
    {
        return Ok(None);
    }
    let reject = |detail: String, retry_after_seconds: u32| {
        let cause = Cause { reason: CauseReason::DisruptionBudget, message: detail, field: String::new() };
        let summary = "Cannot evict pod as it would violate the pod's disruption budget.";
        let mut status = Status::too_many_requests(summary, retry_after_seconds);
        status.details.causes.push(cause);
        Err(status)
    };
    if count("observedGeneration") < meta::generation(budget) {
        return reject(
            format!("The disruption budget {name} is still being processed by the server."),
            RETRY_AFTER_SECONDS,
        );
    }
    let allowed = count("disruptionsAllowed");
    if allowed <= 0 {
        let condition_detail =
            items(status, "conditions").iter().find(|condition| condition["type"] == "DisruptionAllowed");
        let condition_detail = condition_detail
            .filter(|condition| condition["status"] == "False")
            .map(|condition| (str_field(condition, "reason"), str_field(condition, "message")));
        let blocked = format!("The disruption budget {name} does not allow evicting pods currently");
        let detail = match condition_detail.filter(|(_, message)| !message.is_empty()) {
            // After a failed sync, `desiredHealthy` is unknown.
            Some(("SyncFailed", message)) => format!("{blocked} because it failed sync: {message}"),
            _ if healthy <= desired => {
                format!("The disruption budget {name} needs {desired} healthy pods and has {healthy} currently")
            }
            Some((reason, message)) => format!("{blocked} ({reason}): {message}"),
            None => blocked,
        };
        return reject(detail, 0);
    }
    let mut new = budget.clone();
    new["status"]["disruptionsAllowed"] = (allowed - 1).into();
    // Record the pod, so that the disruption controller does not count it as healthy while its cache still shows it.
    new["status"]["disruptedPods"][meta::name(pod)] = time::rfc3339(now).into();
    Ok(Some(new))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn budget_limits_evictions() {
        let budget = |generation: i64, allowed: i64| {
            json!({"metadata": {"name": "b", "generation": generation}, "spec": {"selector": {"matchLabels": {"a": "b"}}},
                "status": {"observedGeneration": 1, "disruptionsAllowed": allowed, "currentHealthy": 2, "desiredHealthy": 2}})
        };
        let pod = |ready: &str| {
            json!({"metadata": {"name": "p", "labels": {"a": "b"}},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": ready}]}})
        };
        let updated = consume_budget(&budget(1, 1), &pod("True"), 0).unwrap().unwrap();
        assert_eq!(updated["status"]["disruptionsAllowed"], 0);
        assert_eq!(updated["status"]["disruptedPods"], json!({"p": "1970-01-01T00:00:00Z"}));
        let mut sync_failed = budget(1, 0);
        sync_failed["status"]["conditions"] =
            json!([{"type": "DisruptionAllowed", "status": "False", "reason": "SyncFailed", "message": "no scale"}]);
        for (budget, cause) in [
            (budget(1, 0), "needs 2 healthy pods and has 2 currently"),
            (budget(2, 1), "still being"),
            (sync_failed, "because it failed sync: no scale"),
        ] {
            let rejection = consume_budget(&budget, &pod("True"), 0).unwrap_err();
            assert_eq!(rejection.code, 429);
            assert!(rejection.details.causes[0].message.contains(cause), "{rejection}");
        }
        assert_eq!(
            consume_budget(&budget(1, 0), &pod("False"), 0).unwrap(),
            None,
            "an unready pod is evictable while enough pods are healthy"
        );
        assert!(selects(&budget(1, 0), &pod("True")));
        assert!(!selects(&json!({"spec": {}}), &pod("True")));
        assert!(ignores_budget(&json!({"status": {"phase": "Pending"}})) && !ignores_budget(&pod("True")));
    }
}
