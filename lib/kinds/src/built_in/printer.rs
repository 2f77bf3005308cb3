//! Cells that several kinds' tables share.

use api::json::{entries, items, non_empty_str, str_field};
use serde_json::Value;

pub const NONE: &str = "<none>";
pub const UNSET: &str = "<unset>";

/// A number, zero when it is unset.
pub fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

/// The fields that the table cells of workloads read.
pub const WORKLOAD_CELL_FIELDS: &[&str] = &[
    "metadata.deletionTimestamp",
    "spec.completions",
    "spec.parallelism",
    "spec.replicas",
    "spec.selector",
    "spec.template.spec.containers.image",
    "spec.template.spec.containers.name",
    "spec.template.spec.nodeSelector",
    "status",
];

/// The names and the images of a template's containers, each joined by commas.
pub fn containers_and_images(template: &Value) -> (String, String) {
    let joined =
        |key| items(&template["spec"], "containers").iter().map(|c| str_field(c, key)).collect::<Vec<_>>().join(",");
    (joined("name"), joined("image"))
}

/// `a=b,c=d`, or `<none>`.
pub fn labels(value: &Value, key: &str) -> String {
    let formatted: Vec<String> = entries(value, key).map(|(key, value)| format!("{key}={value}")).collect();
    or_none(formatted.join(","))
}

/// A label selector in the form that `kubectl -l` reads.
pub fn selector(selector: &Value) -> String {
    let mut formatted: Vec<(&str, String)> =
        entries(selector, "matchLabels").map(|(key, value)| (key, format!("{key}={value}"))).collect();
    for expression in items(selector, "matchExpressions") {
        let key = str_field(expression, "key");
        let mut values: Vec<&str> = items(expression, "values").iter().filter_map(Value::as_str).collect();
        values.sort_unstable();
        let values = values.join(",");
        formatted.push((
            key,
            match str_field(expression, "operator") {
                "In" => format!("{key} in ({values})"),
                "NotIn" => format!("{key} notin ({values})"),
                "Exists" => key.to_owned(),
                "DoesNotExist" => format!("!{key}"),
                other => format!("{key} {other} ({values})"),
            },
        ));
    }
    formatted.sort_by_key(|(key, _)| *key);
    or_none(formatted.into_iter().map(|(_, text)| text).collect::<Vec<_>>().join(","))
}

/// Returns `status.loadBalancer.ingress`.
pub fn load_balancer_ingress(object: &Value) -> &[Value] {
    let ingresses = object.pointer("/status/loadBalancer").map(|balancer| items(balancer, "ingress"));
    ingresses.unwrap_or_default()
}

/// Returns the sorted load balancer IPs or hostnames.
pub fn balancer_addresses(object: &Value) -> Vec<&str> {
    let addresses = load_balancer_ingress(object).iter();
    let mut sorted: Vec<&str> =
        addresses.filter_map(|ingress| non_empty_str(ingress, "ip").or(non_empty_str(ingress, "hostname"))).collect();
    sorted.sort_unstable();
    sorted.dedup();
    sorted
}

pub fn or_none(text: String) -> String {
    if text.is_empty() { NONE.to_owned() } else { text }
}

/// Formats an owner as `statefulset.apps/web`, or `node/a` in the core group.
pub fn owner(owner: &Value) -> String {
    let group =
        str_field(owner, "apiVersion").rsplit_once('/').map(|(group, _)| format!(".{group}")).unwrap_or_default();
    format!("{}{group}/{}", str_field(owner, "kind").to_lowercase(), str_field(owner, "name"))
}

/// Returns the string, or `fallback` if it is empty.
pub fn or_text(text: &str, fallback: &str) -> String {
    if text.is_empty() { fallback.to_owned() } else { text.to_owned() }
}

/// The text of a field, or `<none>`.
pub fn text_or_none(value: &Value, key: &str) -> String {
    non_empty_str(value, key).unwrap_or(NONE).to_owned()
}

/// The text of a field, even if empty, or `<unset>` if the field is absent.
pub fn text_or_unset<'v>(value: &'v Value, key: &str) -> &'v str {
    value.get(key).and_then(Value::as_str).unwrap_or(UNSET)
}

/// Abbreviates access modes: `RWO,ROX`.
pub fn access_modes(value: &Value) -> String {
    const ABBREVIATIONS: [(&str, &str); 4] =
        [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];
    let modes = items(value, "accessModes");
    let formatted = ABBREVIATIONS.iter().filter(|(mode, _)| modes.iter().any(|listed| listed == mode));
    formatted.map(|(_, short)| *short).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn formats_label_selectors() {
        let table = [
            (json!({"matchLabels": {"b": "1", "a": "2"}}), "a=2,b=1"),
            (
                json!({"matchExpressions": [
                    {"key": "x", "operator": "In", "values": ["q", "p"]},
                    {"key": "g", "operator": "DoesNotExist"},
                    {"key": "f", "operator": "Exists"}]}),
                "f,!g,x in (p,q)",
            ),
            (json!({}), "<none>"),
        ];
        for (input, formatted) in table {
            assert_eq!(selector(&input), formatted);
        }
    }
}
