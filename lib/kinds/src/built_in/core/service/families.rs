//! Dual-stack Services: defaults `ipFamilies` and checks them against the cluster's service CIDRs.
//!
//! <https://kubernetes.io/docs/concepts/services-networking/dual-stack/#services>

use api::{
    json::{items, object_mut, set_default, str_field},
    meta::cause::Cause,
    net::{
        cidr::Cidr,
        ip_family::{Dual, Family},
    },
    validation::field::{Errors, Path},
};
use serde_json::{Value, json};

use super::{EXTERNAL_NAME, defaults, is_headless_without_selector, validate};

const SINGLE_STACK: &str = "SingleStack";
const REQUIRE_DUAL_STACK: &str = "RequireDualStack";

/// Fills in the IP families, or returns errors if the request is invalid or the cluster cannot satisfy it. Runs before
/// all other validation.
pub fn init_ip_families(service: &mut Value, old: Option<&Value>, service_cidrs: Dual<Cidr>) -> Vec<Cause> {
    let mut errors = Errors::new();
    let spec = object_mut(service, "spec");
    let path = Path::root("spec");
    if str_field(spec, "type") == EXTERNAL_NAME {
        return errors.causes;
    }
    defaults::default_cluster_ips(spec);
    // An update that leaves these fields unchanged keeps its families, even if the cluster's families have changed
    // since.
    const FAMILY_FIELDS: [&str; 3] = ["ipFamilies", "ipFamilyPolicy", "clusterIPs"];
    let is_unchanged = |old: &Value| FAMILY_FIELDS.iter().all(|key| old.get(key) == spec.get(key));
    if !items(spec, "ipFamilies").is_empty() && old.and_then(|old| old.get("spec")).is_some_and(is_unchanged) {
        return errors.causes;
    }
    validate::validate_cluster_ips(&mut errors, &path, spec);
    if !errors.causes.is_empty() {
        return errors.causes;
    }
    // A headless service without a selector has manually managed endpoints, so it is not limited to the cluster's
    // families.
    let allows_any_family = is_headless_without_selector(spec);
    set_default(spec, "ipFamilyPolicy", if allows_any_family { REQUIRE_DUAL_STACK } else { SINGLE_STACK });
    let is_single = str_field(spec, "ipFamilyPolicy") == SINGLE_STACK;
    for field in ["ipFamilies", "clusterIPs"].iter().filter(|list| is_single && items(spec, list).len() > 1) {
        let detail = format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple `{field}` are specified");
        errors.invalid_str(&path.child("ipFamilyPolicy"), SINGLE_STACK, &detail);
    }
    let requested = items(spec, "ipFamilies").iter().filter_map(|name| Family::parse(name.as_str()?));
    let mut families: Vec<Family> = requested.collect();
    let ip_families = items(spec, "clusterIPs").iter().filter_map(|ip| ip.as_str()?.parse().ok()).map(Family::of);
    for (index, family) in ip_families.enumerate().skip(families.len()) {
        if service_cidrs.get(family).is_none() {
            let detail = format!("{} is not configured on this cluster", family.name());
            errors.invalid(&path.child("clusterIPs").index(index), &spec["clusterIPs"], &detail);
        }
        families.push(family);
    }
    if !errors.causes.is_empty() {
        return errors.causes;
    }
    let is_dual_stack = service_cidrs.families().count() > 1;
    if !allows_any_family {
        if str_field(spec, "ipFamilyPolicy") == REQUIRE_DUAL_STACK && !is_dual_stack {
            let detail = "this cluster is not configured for dual-stack services";
            errors.invalid_str(&path.child("ipFamilyPolicy"), REQUIRE_DUAL_STACK, detail);
        }
        for (index, family) in families.iter().enumerate().filter(|(_, family)| service_cidrs.get(**family).is_none()) {
            let list = path.child("ipFamilies");
            errors.invalid(&list.index(index), &family.name().into(), "not configured on this cluster");
        }
        if !errors.causes.is_empty() {
            return errors.causes;
        }
    }
    if families.is_empty() {
        families.push(service_cidrs.families().next().unwrap_or(Family::V4));
    }
    if let ([single_family], true) =
        (&families[..], str_field(spec, "ipFamilyPolicy") != SINGLE_STACK && (is_dual_stack || allows_any_family))
    {
        families.push(single_family.other());
    }
    spec["ipFamilies"] = families.iter().map(|family| json!(family.name())).collect();
    errors.causes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::built_in::core::service::kind;

    const V4: &str = "10.96.0.0/16";
    const PREFER_DUAL_STACK: &str = "PreferDualStack";
    const DUAL_STACK: &str = "10.96.0.0/16,fd00::/112";
    const V6_FIRST: &str = "fd00::/112,10.96.0.0/16";

    /// Returns the policy and families, or the invalid fields.
    fn resolved(spec: &Value, old: Option<Value>, cluster: &str) -> String {
        let mut object = json!({"metadata": {"name": "a"}, "spec": spec});
        kind().default(&mut object);
        let old = old.map(|spec| json!({"spec": spec}));
        match &init_ip_families(&mut object, old.as_ref(), cluster.parse().expect("networks"))[..] {
            [] => format!("{} {}", str_field(&object["spec"], "ipFamilyPolicy"), object["spec"]["ipFamilies"]),
            causes => causes.iter().map(|cause| &*cause.field).collect::<Vec<_>>().join(" "),
        }
    }

    #[test]
    fn defaults_families_from_spec_and_cluster() {
        let (v4, v6) = (r#"["IPv4"]"#, r#"["IPv6"]"#);
        let (both, v6_first) = (r#"["IPv4","IPv6"]"#, r#"["IPv6","IPv4"]"#);
        let (prefer, require) =
            (json!({"ipFamilyPolicy": PREFER_DUAL_STACK}), json!({"ipFamilyPolicy": REQUIRE_DUAL_STACK}));
        let headless = json!({"clusterIP": "None"});
        let table = [
            (json!({}), V4, format!("SingleStack {v4}")),
            (json!({}), DUAL_STACK, format!("SingleStack {v4}")),
            (json!({}), V6_FIRST, format!("SingleStack {v6}")),
            (json!({"ipFamilies": ["IPv6"]}), DUAL_STACK, format!("SingleStack {v6}")),
            (json!({"ipFamilies": ["IPv6"]}), V4, "spec.ipFamilies[0]".into()),
            // Invalid requests are reported before the cluster's families are checked.
            (json!({"ipFamilies": ["IPv5"], "clusterIP": "fd00::7"}), V4, "spec.ipFamilies[0]".into()),
            (json!({"ipFamilies": ["IPv4"], "clusterIP": "fd00::7"}), V4, "spec.clusterIPs[0]".into()),
            (json!({"ipFamilyPolicy": "x", "clusterIP": "fd00::7"}), V4, "spec.ipFamilyPolicy".into()),
            (
                json!({"clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7", "fd00::7"]}),
                V4,
                "spec.ipFamilyPolicy spec.clusterIPs[1]".into(),
            ),
            (json!({"ipFamilies": ["IPv4", "IPv6"]}), V4, "spec.ipFamilyPolicy".into()),
            (json!({"clusterIP": "fd00::7"}), DUAL_STACK, format!("SingleStack {v6}")),
            (json!({"clusterIP": "fd00::7"}), V4, "spec.clusterIPs[0]".into()),
            (prefer.clone(), V4, format!("PreferDualStack {v4}")),
            (prefer.clone(), DUAL_STACK, format!("PreferDualStack {both}")),
            (prefer, V6_FIRST, format!("PreferDualStack {v6_first}")),
            (require.clone(), V4, "spec.ipFamilyPolicy".into()),
            (require.clone(), DUAL_STACK, format!("RequireDualStack {both}")),
            (
                json!({"ipFamilyPolicy": REQUIRE_DUAL_STACK, "ipFamilies": ["IPv6"]}),
                DUAL_STACK,
                format!("RequireDualStack {v6_first}"),
            ),
            (
                json!({"clusterIP": "fd00::7", "ipFamilyPolicy": REQUIRE_DUAL_STACK}),
                DUAL_STACK,
                format!("RequireDualStack {v6_first}"),
            ),
            // A headless service without a selector may have any family.
            (headless.clone(), V4, format!("RequireDualStack {both}")),
            (json!({"clusterIP": "None", "ipFamilyPolicy": SINGLE_STACK}), V4, format!("SingleStack {v4}")),
            (json!({"clusterIP": "None", "ipFamilies": ["IPv6"]}), V4, format!("RequireDualStack {v6_first}")),
            (json!({"clusterIP": "None", "selector": {"a": "b"}}), DUAL_STACK, format!("SingleStack {v4}")),
            (
                json!({"clusterIP": "None", "selector": {"a": "b"}, "ipFamilyPolicy": REQUIRE_DUAL_STACK}),
                V4,
                "spec.ipFamilyPolicy".into(),
            ),
            // An ExternalName service gets neither a policy nor families.
            (json!({"type": "ExternalName"}), DUAL_STACK, " null".into()),
        ];
        for (spec, cluster, expected) in table {
            assert_eq!(resolved(&spec, None, cluster), expected, "{spec} {cluster}");
        }
    }

    #[test]
    fn new_cluster_family_leaves_services_unchanged() {
        let old = json!({"ipFamilyPolicy": PREFER_DUAL_STACK, "ipFamilies": ["IPv4"], "clusterIP": "10.96.0.7", "clusterIPs": ["10.96.0.7"]});
        assert_eq!(resolved(&old, Some(old.clone()), DUAL_STACK), r#"PreferDualStack ["IPv4"]"#);
        let mut updated = old.clone();
        updated["ipFamilyPolicy"] = REQUIRE_DUAL_STACK.into();
        assert_eq!(resolved(&updated, Some(old), DUAL_STACK), r#"RequireDualStack ["IPv4","IPv6"]"#);
    }
}
