//! The Priority admission plugin. Messages match kube-apiserver's.

use std::sync::{Arc, LazyLock};

use api::{
    json::{copy_field, is_true, non_empty_str, object_mut},
    meta,
};
use kinds::{built_in::scheduling::priority_class, catalog::built_in, kind::Kind, status::Status};
use serde_json::Value;

use crate::{
    admission::{lookup::get_latest, plugins::reject_pod},
    registry::change::Change,
    storage::{Storage, keys},
};

static PRIORITY_CLASSES: LazyLock<Arc<Kind>> = LazyLock::new(|| {
    built_in().by_plural("scheduling.k8s.io", "v1", "priorityclasses").expect("priority classes are built in").clone()
});

/// Sets a new pod's priority from its PriorityClass, or the default one. Fails if the named class is missing.
pub async fn admit(storage: &Storage, change: &mut Change<'_>) -> Result<(), Status> {
    let class = match non_empty_str(&change.new["spec"], "priorityClassName") {
        None => default_priority_class(storage)?,
        Some(name) => match get_latest(storage, &keys::object(&PRIORITY_CLASSES, "", name)).await? {
            None => return Err(reject_pod(change, &format!("no PriorityClass with name {name} was found"))),
            found => found,
        },
    };
    apply_priority(&mut change.new, class.as_deref()).map_err(|message| reject_pod(change, &message))
}

/// Returns the `globalDefault` PriorityClass; if there are several, the one with the lowest value. System classes are
/// skipped, because they are never the default.
fn default_priority_class(storage: &Storage) -> Result<Option<Arc<Value>>, Status> {
    static KEY_RANGE: LazyLock<keys::Range> = LazyLock::new(|| keys::collection(&PRIORITY_CLASSES, ""));
    let mut found: Option<Arc<Value>> = None;
    for kv in storage.store.snapshot().range(&KEY_RANGE.start, &KEY_RANGE.end) {
        let kv = kv?;
        let name = &kv.key[KEY_RANGE.start.len()..];
        if priority_class::SYSTEM_CLASSES.iter().any(|(system, ..)| system.as_bytes() == name) {
            continue;
        }
        let class = storage.parse_cache.of(&kv);
        let value = |class: &Value| class["value"].as_i64();
        if is_true(&class, "globalDefault") && found.as_ref().is_none_or(|lowest| value(&class) < value(lowest)) {
            found = Some(class);
        }
    }
    Ok(found)
}

/// Sets the pod's priority from its class. Fails if the pod contradicts it.
fn apply_priority(pod: &mut Value, class: Option<&Value>) -> Result<(), String> {
    let spec = object_mut(pod, "spec");
    let computed = class.map_or(0, |class| class["value"].as_i64().unwrap_or_default());
    let policy = class.and_then(|class| non_empty_str(class, "preemptionPolicy")).unwrap_or("PreemptLowerPriority");
    if let Some(explicit) = spec["priority"].as_i64().filter(|explicit| *explicit != computed) {
        return Err(format!(
            "the integer value of priority ({explicit}) must not be provided in pod spec; priority admission \
             controller computed {computed} from the given PriorityClass name"
        ));
    }
    if let Some(explicit) = spec["preemptionPolicy"].as_str().filter(|explicit| *explicit != policy) {
        return Err(format!(
            "the string value of PreemptionPolicy ({explicit}) must not be provided in pod spec; priority admission \
             controller computed {policy} from the given PriorityClass name"
        ));
    }
    let Some(class) = class else { return Ok(()) };
    spec["priorityClassName"] = meta::name(class).into();
    spec["priority"] = computed.into();
    copy_field(spec, class, "preemptionPolicy");
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sets_priority_and_rejects_conflicts() {
        let urgent = json!({"metadata": {"name": "urgent"}, "value": 7, "preemptionPolicy": "Never"});
        let by_class = json!({"priorityClassName": "urgent", "priority": 7, "preemptionPolicy": "Never"});
        for (spec, class, want) in [
            (json!({}), None, Ok(json!({}))),
            (json!({"priority": 0}), None, Ok(json!({"priority": 0}))),
            (json!({"priority": 7}), None, Err("the integer value of priority (7) must not be provided in pod spec")),
            (json!({"preemptionPolicy": ""}), None, Err("the string value of PreemptionPolicy () must not")),
            (json!({}), Some(&urgent), Ok(by_class.clone())),
            (by_class.clone(), Some(&urgent), Ok(by_class)),
            (json!({"priority": 1}), Some(&urgent), Err("the integer value of priority (1) must not")),
            (
                json!({"preemptionPolicy": "PreemptLowerPriority"}),
                Some(&urgent),
                Err("the string value of PreemptionPolicy (PreemptLowerPriority) must not"),
            ),
        ] {
            let mut pod = json!({"spec": spec});
            match (apply_priority(&mut pod, class), want) {
                (Ok(()), Ok(want)) => assert_eq!(pod["spec"], want),
                (Err(message), Err(want)) => assert!(message.starts_with(want), "{message}"),
                (got, want) => panic!("{spec}: {got:?}, not {want:?}"),
            }
        }
    }
}
