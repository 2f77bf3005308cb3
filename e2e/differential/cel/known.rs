//! Defects of Kubernetes that minik8s does not reproduce. `docs/reference/compatibility.md` lists them.

use crate::outcome::{Aspect, Outcome};

/// Names the defect that explains a difference. Only the first affects compilation or the estimate.
pub fn explain(text: &str, aspect: Aspect, ours: Option<&Outcome>, theirs: &Outcome) -> Option<&'static str> {
    let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    let fails_with = |part: &str| matches!(theirs, Outcome::Error(error) if error.contains(part));
    if matches!(theirs, Outcome::Rejected(error) if error.contains("instantiation failed: reference to undefined type"))
    {
        Some("a macro's variable cannot hold a type")
    } else if aspect == Aspect::RuleEstimate
        || matches!((ours, theirs), (Some(Outcome::Rejected(_)), _) | (_, Outcome::Rejected(_)))
    {
        None
    } else if fails_with("internal error: interface conversion") {
        Some("a list function panics on an operand that is an error")
    } else if has_any(&["? has(self.?", "}[has(self.?", ": has(self.?labels.none))"]) {
        Some("has() of an optional path is not a bool as an index or a branch of a conditional")
    } else if has_any(&[".sub((-9223372036854775808))"]) {
        Some("subtracting the least int from a quantity adds it")
    } else if fails_with("no such overload") && has_any(&[" == "]) && has_any(&[".add(", ".sub("]) {
        Some("a computed quantity cannot be the right operand of ==")
    } else if fails_with("no such key")
        && has_any(&["[optional.", ": optional."])
        && has_any(&["0][", "1][", "'][", "].a", ".a[", ".a.a"])
    {
        Some("an optional that is read from a list or map does not chain")
    } else if ["min", "max", "sum", "isSorted"]
        .iter()
        .any(|name| fails_with(&format!("no such overload: {name}(list)")) && text.contains(&format!(").{name}()")))
    {
        Some("a list that is computed from a dyn value is taken for a list of ints")
    } else {
        None
    }
}
