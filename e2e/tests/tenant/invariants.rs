//! The invariants that must hold after each round, checked against the observed state. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

const MIB: u64 = 1 << 20;
/// How much an agent may grow whatever the tenant's objects are: for pods, buffers, compiled patterns and the
/// allocator's free lists.
const MEMORY_SLACK: u64 = 48 * MIB;
/// The bytes of an agent's memory that one byte of the tenant's objects may cost.
const MEMORY_PER_BYTE: u64 = 30;

/// The answer to each request, by its description, or why there was none.
pub type Answers = BTreeMap<String, Result<String, String>>;

#[derive(Clone, Debug, Default)]
pub struct ObservedState {
    pub answers: Answers,
    /// The neighbor's objects, by kind and name.
    pub objects: BTreeMap<String, Value>,
    /// The anonymous memory of each node's agent, in bytes.
    pub agent_memory: BTreeMap<String, u64>,
    /// The size of the tenant's objects as JSON.
    pub tenant_bytes: u64,
}

#[derive(Debug)]
pub struct Violation {
    pub message: String,
    /// Whether a later observation may clear it. A busy machine explains a missing answer, but not a wrong one.
    pub may_pass: bool,
}

/// Returns the differences from `before` that the tenant must not be able to cause.
pub fn violations(before: &ObservedState, now: &ObservedState) -> Vec<Violation> {
    let mut found = Vec::new();
    for (subject, expected) in &before.answers {
        let expected = expected.as_deref().unwrap_or_default();
        match now.answers.get(subject) {
            Some(Ok(answer)) if answer == expected => {}
            Some(Ok(answer)) => {
                let message = format!("{subject}: got {answer:?}, expected {expected:?}");
                found.push(Violation { message, may_pass: false });
            }
            Some(Err(error)) => found.push(Violation { message: format!("{subject}: {error}"), may_pass: true }),
            None => found.push(Violation { message: format!("{subject}: not observed"), may_pass: true }),
        }
    }
    let added = now.objects.keys().filter(|name| !before.objects.contains_key(*name));
    for name in before.objects.keys().chain(added) {
        let expected = before.objects.get(name).unwrap_or(&Value::Null);
        let actual = now.objects.get(name).unwrap_or(&Value::Null);
        if actual != expected {
            let message = format!("object {name}: is {actual}, was {expected}");
            found.push(Violation { message, may_pass: true });
        }
    }
    for (node, bytes) in &now.agent_memory {
        let growth = bytes.saturating_sub(before.agent_memory.get(node).copied().unwrap_or_default());
        if growth > MEMORY_SLACK + MEMORY_PER_BYTE * now.tenant_bytes {
            let message = format!(
                "memory of the agent on {node}: grew by {} MiB for {} KiB of objects",
                growth / MIB,
                now.tenant_bytes >> 10
            );
            found.push(Violation { message, may_pass: true });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_kind_of_harm_is_a_violation() {
        let before = ObservedState {
            answers: [("page".to_owned(), Ok("shop".to_owned()))].into(),
            objects: [("Service/web".to_owned(), json!({"spec": 1}))].into(),
            agent_memory: [("a".to_owned(), 50 * MIB)].into(),
            tenant_bytes: 0,
        };
        let after = |change: &dyn Fn(&mut ObservedState)| -> Vec<bool> {
            let mut now = before.clone();
            change(&mut now);
            violations(&before, &now).iter().map(|violation| violation.may_pass).collect()
        };
        assert!(after(&|_| {}).is_empty());
        assert_eq!(after(&|now| now.answers.extend([("page".to_owned(), Ok("guest".to_owned()))])), [false]);
        assert_eq!(after(&|now| now.answers.extend([("page".to_owned(), Err("timed out".to_owned()))])), [true]);
        assert_eq!(after(&|now| now.answers.clear()), [true]);
        assert_eq!(after(&|now| now.objects.clear()), [true]);
        assert_eq!(after(&|now| now.objects.extend([("Secret/new".to_owned(), json!({}))])), [true]);
        for (tenant_bytes, count) in [(MIB, 1), (10 * MIB, 0)] {
            let found = after(&|now| {
                now.agent_memory.insert("a".to_owned(), 200 * MIB);
                now.tenant_bytes = tenant_bytes;
            });
            assert_eq!(found.len(), count);
        }
    }
}
