//! CIS benchmark section 5: RBAC, Pod Security, NetworkPolicies and Secrets. Pure.
//!
//! Only user-created objects are checked: bootstrap RBAC objects and pods in system namespaces are skipped.

use std::collections::BTreeSet;

use api::{
    components::{self, Component, Disabled},
    json::{is_true, items, non_empty_str, str_field},
    well_known::BOOTSTRAPPING_LABEL,
};
use serde_json::Value;

use super::facts::{
    Check, Cluster,
    Evaluator::{self, NotApplicable},
    Verdict, name, namespace, pass, qualified_name, row, skip, summarize, warn,
};

pub const ALL: &[Check] = &[
    row(&["5.1.1"], "the cluster-admin role is used only where required", Evaluator::Cluster(admins)),
    row(
        &["5.1.2"],
        "access to Secrets is minimized",
        Evaluator::Cluster(|cluster| permission(cluster, &["get", "list", "watch"], "", "secrets")),
    ),
    row(&["5.1.3"], "wildcard use in Roles and ClusterRoles is minimized", Evaluator::Cluster(wildcards)),
    row(
        &["5.1.4"],
        "access to create pods is minimized",
        Evaluator::Cluster(|cluster| permission(cluster, &["create"], "", "pods")),
    ),
    row(&["5.1.5"], "default service accounts are not actively used", Evaluator::Cluster(default_accounts)),
    row(&["5.1.6"], "service account tokens are mounted only where necessary", Evaluator::Cluster(unneeded_tokens)),
    row(
        &["5.1.8"],
        "use of the bind, impersonate and escalate permissions is limited",
        Evaluator::Cluster(|cluster| permission(cluster, ESCALATING_VERBS, ANY, ANY)),
    ),
    row(
        &["5.1.9"],
        "access to create PersistentVolumes is minimized",
        Evaluator::Cluster(|cluster| permission(cluster, &["create"], "", "persistentvolumes")),
    ),
    row(
        &["5.1.10"],
        "access to the proxy subresource of nodes is minimized",
        Evaluator::Cluster(|cluster| permission(cluster, &["get", "create"], "", "nodes/proxy")),
    ),
    row(
        &["5.1.11"],
        "access to approve CertificateSigningRequests is minimized",
        Evaluator::Cluster(|cluster| {
            permission(cluster, &["update", "patch"], "certificates.k8s.io", "certificatesigningrequests/approval")
        }),
    ),
    row(&["5.1.12"], "access to webhook configurations is minimized", Evaluator::Cluster(webhook_permissions)),
    row(
        &["5.1.13"],
        "access to create service account tokens is minimized",
        Evaluator::Cluster(|cluster| permission(cluster, &["create"], "", "serviceaccounts/token")),
    ),
    row(&["5.2.1"], "a pod security policy mechanism is active in every namespace", Evaluator::Cluster(pod_security)),
    row(
        &["5.2.2"],
        "no container is privileged",
        Evaluator::Cluster(|cluster| {
            pods(cluster, |pod| any_security_context(pod, |context| is_true(context, "privileged")))
        }),
    ),
    row(
        &["5.2.3"],
        "no pod shares the host PID namespace",
        Evaluator::Cluster(|cluster| pods(cluster, |pod| is_true(pod, "hostPID"))),
    ),
    row(
        &["5.2.4"],
        "no pod shares the host IPC namespace",
        Evaluator::Cluster(|cluster| pods(cluster, |pod| is_true(pod, "hostIPC"))),
    ),
    row(
        &["5.2.5"],
        "no pod shares the host network namespace",
        Evaluator::Cluster(|cluster| pods(cluster, |pod| is_true(pod, "hostNetwork"))),
    ),
    row(
        &["5.2.6"],
        "no container allows privilege escalation",
        Evaluator::Cluster(|cluster| {
            pods(cluster, |pod| any_security_context(pod, |context| context["allowPrivilegeEscalation"] != false))
        }),
    ),
    row(&["5.2.7"], "no container can run as root", Evaluator::Cluster(|cluster| pods(cluster, may_be_root))),
    row(
        &["5.2.8"],
        "no container has the NET_RAW capability",
        Evaluator::Cluster(|cluster| {
            pods(cluster, |pod| any_security_context(pod, |context| !drops(context, "NET_RAW")))
        }),
    ),
    row(
        &["5.2.9"],
        "containers drop all capabilities",
        Evaluator::Cluster(|cluster| pods(cluster, |pod| any_security_context(pod, |context| !drops(context, "ALL")))),
    ),
    row(
        &["5.2.10"],
        "no container is a Windows HostProcess container",
        NotApplicable("Windows nodes are not supported"),
    ),
    row(
        &["5.2.11"],
        "no pod uses hostPath volumes",
        Evaluator::Cluster(|cluster| {
            pods(cluster, |pod| items(pod, "volumes").iter().any(|volume| volume.get("hostPath").is_some()))
        }),
    ),
    row(&["5.2.12"], "no pod uses host ports", Evaluator::Cluster(|cluster| pods(cluster, uses_host_ports))),
    row(&["5.3.1"], "the pod network supports NetworkPolicies", Evaluator::Cluster(policy_enforcement)),
    row(&["5.3.2"], "namespaces with pods have NetworkPolicies", Evaluator::Cluster(network_policies)),
    row(
        &["5.4.1"],
        "Secrets are mounted as files, not environment variables",
        Evaluator::Cluster(|cluster| pods(cluster, uses_secret_env)),
    ),
    row(&["5.4.2"], "external secret storage is considered", NotApplicable("this needs manual review")),
    row(&["5.5.1"], "image provenance is checked at admission", Evaluator::Cluster(images)),
    row(&["5.6.1", "5.6.4"], "workloads do not use the default namespace", Evaluator::Cluster(default_namespace)),
    row(
        &["5.6.2"],
        "containers use a seccomp profile",
        Evaluator::Cluster(|cluster| pods(cluster, is_seccomp_unconfined)),
    ),
    row(
        &["5.6.3"],
        "pods or containers set a securityContext",
        Evaluator::Cluster(|cluster| {
            pods(cluster, |pod| {
                pod["securityContext"].as_object().is_none_or(|context| context.is_empty())
                    && any_security_context(pod, |context| context.is_null())
            })
        }),
    ),
];

const ESCALATING_VERBS: &[&str] = &[
    "bind",
    "escalate",
    "impersonate",
    "impersonate:arbitrary-node",
    "impersonate:associated-node",
    "impersonate:serviceaccount",
    "impersonate:user-info",
];
const ANY: &str = "*";

/// Whether the object is part of the bootstrap RBAC policy.
fn is_bootstrap(object: &Value) -> bool {
    object["metadata"]["labels"][BOOTSTRAPPING_LABEL] == "rbac-defaults"
}

fn is_user_namespace(namespace: &str) -> bool {
    !["kube-system", "kube-public", "kube-node-lease"].contains(&namespace)
}

/// Whether a rule's `list` has `expected` or a wildcard. An `expected` of [`ANY`] matches every rule.
fn rule_includes(rule: &Value, list: &str, expected: &str) -> bool {
    expected == ANY || items(rule, list).iter().any(|value| value == ANY || value == expected)
}

/// Warns about non-default ClusterRoleBindings that grant any of `verbs` on all objects of a resource.
fn permission(cluster: &Cluster, verbs: &[&str], group: &str, resource: &str) -> Verdict {
    let grants = |rule: &Value| {
        let verb = items(rule, "verbs").iter().any(|verb| verb == ANY || verbs.iter().any(|expected| verb == expected));
        verb && rule_includes(rule, "apiGroups", group)
            && rule_includes(rule, "resources", resource)
            && items(rule, "resourceNames").is_empty()
    };
    let granting_roles = cluster.list("clusterroles").iter().filter(|role| items(role, "rules").iter().any(grants));
    let granting_roles: BTreeSet<&str> = granting_roles.map(name).collect();
    let bound =
        |binding: &&Value| !is_bootstrap(binding) && granting_roles.contains(str_field(&binding["roleRef"], "name"));
    let found: Vec<String> = cluster.list("clusterrolebindings").iter().filter(bound).map(qualified_name).collect();
    match found.is_empty() {
        true => pass("only default bindings grant it"),
        false => warn(
            format!("granted by: {}", summarize(&found)),
            "review the subjects with `kubectl describe clusterrolebinding NAME`, then use a RoleBinding or a narrower role",
        ),
    }
}

fn webhook_permissions(cluster: &Cluster) -> Verdict {
    let kinds = ["validatingwebhookconfigurations", "mutatingwebhookconfigurations"];
    let found =
        kinds.map(|kind| permission(cluster, &["create", "update", "patch"], "admissionregistration.k8s.io", kind));
    let [first, second] = found;
    if matches!(first, Verdict::Pass { .. }) { second } else { first }
}

fn admins(cluster: &Cluster) -> Verdict {
    let bindings = ["clusterrolebindings", "rolebindings"].into_iter().flat_map(|kind| cluster.list(kind));
    let is_bound =
        |binding: &&Value| !is_bootstrap(binding) && str_field(&binding["roleRef"], "name") == "cluster-admin";
    let found: Vec<String> = bindings.filter(is_bound).map(qualified_name).collect();
    match found.is_empty() {
        true => pass("only system:masters is bound to it"),
        false => warn(format!("granted by: {}", summarize(&found)), "bind these subjects to least-privilege roles"),
    }
}

fn wildcards(cluster: &Cluster) -> Verdict {
    let has_wildcard = |rule: &Value| {
        ["verbs", "apiGroups", "resources"].iter().any(|list| items(rule, list).iter().any(|value| value == ANY))
    };
    let roles = ["clusterroles", "roles"].into_iter().flat_map(|kind| cluster.list(kind));
    let found = roles.filter(|role| !is_bootstrap(role) && items(role, "rules").iter().any(has_wildcard));
    let found: Vec<String> = found.map(qualified_name).collect();
    match found.is_empty() {
        true => pass("no custom role uses a wildcard"),
        false => warn(format!("roles with wildcards: {}", summarize(&found)), "list verbs and resources explicitly"),
    }
}

/// Returns the pods outside the system namespaces.
fn user_pods(cluster: &Cluster) -> impl Iterator<Item = &Value> {
    cluster.list("pods").iter().filter(|pod| is_user_namespace(namespace(pod)))
}

/// Warns about user pods whose spec matches `violates`.
fn pods(cluster: &Cluster, violates: impl Fn(&Value) -> bool) -> Verdict {
    let found: Vec<String> = user_pods(cluster).filter(|pod| violates(&pod["spec"])).map(qualified_name).collect();
    match found.is_empty() {
        true => pass("all pods comply"),
        false => warn(
            format!("violated by: {}", summarize(&found)),
            "fix these pods, then enforce the standard: kubectl label namespace NAME pod-security.kubernetes.io/enforce=restricted",
        ),
    }
}

fn containers(pod_spec: &Value) -> impl Iterator<Item = &Value> {
    ["containers", "initContainers"].into_iter().flat_map(move |list| items(pod_spec, list))
}

/// Whether any container's security context matches `predicate`.
fn any_security_context(pod_spec: &Value, predicate: impl Fn(&Value) -> bool) -> bool {
    containers(pod_spec).any(|container| predicate(&container["securityContext"]))
}

fn drops(context: &Value, capability: &str) -> bool {
    items(&context["capabilities"], "drop").iter().any(|dropped| dropped == "ALL" || dropped == capability)
}

fn may_be_root(pod_spec: &Value) -> bool {
    let pod_context = &pod_spec["securityContext"];
    any_security_context(pod_spec, |context| {
        // A container's context overrides the pod's field by field.
        let non_root = context["runAsNonRoot"].as_bool().or(pod_context["runAsNonRoot"].as_bool());
        let user = context["runAsUser"].as_i64().or(pod_context["runAsUser"].as_i64());
        non_root != Some(true) && user.is_none_or(|user| user == 0)
    })
}

/// Host network pods do not count: check 5.2.5 reports them.
fn uses_host_ports(pod_spec: &Value) -> bool {
    let has_host_port = |port: &Value| port["hostPort"].as_u64().is_some_and(|port| port != 0);
    !is_true(pod_spec, "hostNetwork")
        && containers(pod_spec).any(|container| items(container, "ports").iter().any(has_host_port))
}

fn uses_secret_env(pod_spec: &Value) -> bool {
    containers(pod_spec).any(|container| {
        items(container, "env").iter().any(|variable| variable["valueFrom"].get("secretKeyRef").is_some())
            || items(container, "envFrom").iter().any(|source| source.get("secretRef").is_some())
    })
}

/// Whether a container runs without seccomp. One that sets no profile gets the runtime's default and does not count.
fn is_seccomp_unconfined(pod_spec: &Value) -> bool {
    let is_unconfined =
        |context: &Value| context["seccompProfile"]["type"] == "Unconfined" || is_true(context, "privileged");
    is_unconfined(&pod_spec["securityContext"]) || any_security_context(pod_spec, is_unconfined)
}

fn has_token(pod: &Value) -> bool {
    let sources = items(&pod["spec"], "volumes").iter().flat_map(|volume| items(&volume["projected"], "sources"));
    // Tokens with an audience were requested explicitly and are not for the API server.
    sources
        .filter_map(|source| source.get("serviceAccountToken"))
        .any(|token| non_empty_str(token, "audience").is_none())
}

/// Returns the namespace and name of a pod's service account.
fn account(pod: &Value) -> (&str, &str) {
    (namespace(pod), non_empty_str(&pod["spec"], "serviceAccountName").unwrap_or("default"))
}

/// Returns the service accounts that are subjects of a role binding.
fn bound_accounts(cluster: &Cluster) -> BTreeSet<(&str, &str)> {
    let bindings = ["clusterrolebindings", "rolebindings"].into_iter().flat_map(|kind| cluster.list(kind));
    let accounts = bindings.flat_map(|binding| {
        let subjects =
            items(binding, "subjects").iter().filter(|subject| str_field(subject, "kind") == "ServiceAccount");
        subjects.map(move |subject| {
            (non_empty_str(subject, "namespace").unwrap_or(namespace(binding)), str_field(subject, "name"))
        })
    });
    accounts.collect()
}

fn default_accounts(cluster: &Cluster) -> Verdict {
    let bound_defaults: Vec<String> = bound_accounts(cluster)
        .iter()
        .filter(|(_, name)| *name == "default")
        .map(|(namespace, name)| format!("{namespace}/{name}"))
        .collect();
    match bound_defaults.is_empty() {
        true => pass("no role is bound to a default service account"),
        false => warn(
            format!("pods that set no service account get the permissions of {}", summarize(&bound_defaults)),
            "create a dedicated service account and bind the roles to it",
        ),
    }
}

fn unneeded_tokens(cluster: &Cluster) -> Verdict {
    let bound = bound_accounts(cluster);
    let found = user_pods(cluster).filter(|pod| has_token(pod) && !bound.contains(&account(pod)));
    let found: Vec<String> = found.map(qualified_name).collect();
    match found.is_empty() {
        true => pass("no pod mounts a token for an account without role bindings"),
        false => warn(
            format!("pods that mount a token but have no role bindings: {}", summarize(&found)),
            "set automountServiceAccountToken: false on these pods or their service accounts",
        ),
    }
}

/// Whether an admission rule matches pods.
fn matches_pods(rule: &Value) -> bool {
    rule_includes(rule, "apiGroups", "") && rule_includes(rule, "resources", "pods")
}

/// Whether a validating webhook or ValidatingAdmissionPolicy matches pods.
fn has_pod_admission(cluster: &Cluster) -> bool {
    let hooks = cluster
        .list("validatingwebhookconfigurations")
        .iter()
        .flat_map(|configuration| items(configuration, "webhooks"));
    let policies = cluster.list("validatingadmissionpolicies").iter();
    let rules = hooks.flat_map(|hook| items(hook, "rules"));
    let policy_rules = policies.flat_map(|policy| items(&policy["spec"]["matchConstraints"], "resourceRules"));
    rules.chain(policy_rules).any(matches_pods)
}

/// Returns the non-system namespaces that contain pods.
fn used_namespaces(cluster: &Cluster) -> BTreeSet<&str> {
    user_pods(cluster).map(namespace).collect()
}

fn pod_security(cluster: &Cluster) -> Verdict {
    let default_level = &cluster.settings.pod_security;
    if !default_level.is_empty() && !default_level.starts_with("privileged") {
        return pass(format!("the PodSecurity default for unlabeled namespaces is {default_level}"));
    }
    if has_pod_admission(cluster) {
        return pass("an admission webhook or policy validates pods");
    }
    let used = used_namespaces(cluster);
    let is_unenforced = |namespace: &&Value| {
        let level = &namespace["metadata"]["labels"]["pod-security.kubernetes.io/enforce"];
        used.contains(name(namespace)) && (level.is_null() || level == "privileged")
    };
    let found: Vec<String> = cluster.list("namespaces").iter().filter(is_unenforced).map(qualified_name).collect();
    match found.is_empty() {
        true => pass("every namespace with pods enforces a Pod Security Standard"),
        false => warn(
            format!("no Pod Security Standard is enforced in {}", summarize(&found)),
            "kubectl label namespace NAME pod-security.kubernetes.io/enforce=baseline",
        ),
    }
}

fn policy_enforcement(cluster: &Cluster) -> Verdict {
    let system = cluster.list("namespaces").iter().find(|it| name(it) == components::NAMESPACE);
    let disabled = system.and_then(|it| api::meta::annotation(it, components::ANNOTATION)).unwrap_or_default();
    if Disabled::parse(disabled).contains(Component::NetworkPolicy) {
        return warn("the servers have --disable-network-policy", "make sure that a CNI plugin enforces them");
    }
    pass("each node enforces them for its pods")
}

fn network_policies(cluster: &Cluster) -> Verdict {
    let covered: BTreeSet<&str> = cluster.list("networkpolicies").iter().map(namespace).collect();
    let found: Vec<String> = used_namespaces(cluster).difference(&covered).map(|name| (*name).to_owned()).collect();
    match found.is_empty() {
        true => pass("every namespace with pods has one"),
        false => warn(
            format!("pod traffic is unrestricted in {}", summarize(&found)),
            "add a default-deny NetworkPolicy, then allow the required traffic",
        ),
    }
}

fn images(cluster: &Cluster) -> Verdict {
    match (has_pod_admission(cluster), used_namespaces(cluster).is_empty()) {
        (true, _) => pass("an admission webhook or policy validates pods"),
        (false, true) => skip("there are no pods"),
        (false, false) => warn(
            "images from any registry are admitted",
            "restrict images to trusted registries with a ValidatingAdmissionPolicy",
        ),
    }
}

fn default_namespace(cluster: &Cluster) -> Verdict {
    match used_namespaces(cluster).contains("default") {
        false => pass("it contains no pods"),
        true => warn("it contains pods", "create a namespace for each application"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster(lists: Value) -> Cluster {
        let mut cluster = Cluster::default();
        for plural in [
            "pods",
            "namespaces",
            "clusterroles",
            "clusterrolebindings",
            "rolebindings",
            "networkpolicies",
            "validatingwebhookconfigurations",
        ] {
            cluster.lists.insert(plural, lists[plural].as_array().cloned().unwrap_or_default());
        }
        cluster
    }

    fn pod(namespace: &str, spec: Value) -> Value {
        json!({"metadata": {"name": "p", "namespace": namespace}, "spec": spec})
    }

    /// Returns the IDs of the checks that warn or fail.
    fn flagged_ids(cluster: &Cluster) -> Vec<&'static str> {
        let flagged = ALL.iter().filter(|check| match check.evaluator {
            Evaluator::Cluster(evaluate) => matches!(evaluate(cluster), Verdict::Warn { .. } | Verdict::Fail { .. }),
            _ => false,
        });
        flagged.map(|check| check.ids[0]).collect()
    }

    #[test]
    fn fresh_cluster_passes() {
        let bootstrap_labels = json!({"kubernetes.io/bootstrapping": "rbac-defaults"});
        let wildcard_rule = json!({"verbs": ["*"], "apiGroups": ["*"], "resources": ["*"]});
        let fresh = cluster(json!({
            "clusterroles": [{"metadata": {"name": "cluster-admin", "labels": bootstrap_labels}, "rules": [wildcard_rule]}],
            "clusterrolebindings": [{"metadata": {"name": "cluster-admin", "labels": bootstrap_labels}, "roleRef": {"name": "cluster-admin"}}],
            "namespaces": [{"metadata": {"name": "default"}}],
            "pods": [pod("kube-system", json!({"hostNetwork": true, "containers": [{"securityContext": {"privileged": true}}]}))],
        }));
        assert!(flagged_ids(&fresh).is_empty(), "{:?}", flagged_ids(&fresh));
    }

    #[test]
    fn flags_risky_role_bindings() {
        let role_with_rule = |verb: &str, group: &str, resource: &str| {
            json!({"metadata": {"name": "r"}, "rules": [
            {"verbs": [verb], "apiGroups": [group], "resources": [resource]}]})
        };
        let binding = json!({"metadata": {"name": "b"}, "roleRef": {"name": "r"},
            "subjects": [{"kind": "ServiceAccount", "namespace": "n", "name": "default"}]});
        for (role, want) in [
            (role_with_rule("list", "", "secrets"), &["5.1.2", "5.1.5"][..]),
            (role_with_rule("update", "", "secrets"), &["5.1.5"]),
            (role_with_rule("impersonate", "", "users"), &["5.1.5", "5.1.8"]),
            (role_with_rule("*", "", "nodes/proxy"), &["5.1.3", "5.1.5", "5.1.8", "5.1.10"]),
            (
                role_with_rule("patch", "admissionregistration.k8s.io", "mutatingwebhookconfigurations"),
                &["5.1.5", "5.1.12"],
            ),
        ] {
            let cluster = cluster(json!({"clusterroles": [role], "clusterrolebindings": [binding]}));
            assert_eq!(flagged_ids(&cluster), want, "{role}");
        }
    }

    #[test]
    fn flags_insecure_pods() {
        let restricted =
            json!({"runAsNonRoot": true, "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}});
        let cluster_with = |extra_spec: Value| {
            let mut spec = json!({"containers": [{"securityContext": restricted}]});
            spec.as_object_mut().expect("a map").extend(extra_spec.as_object().expect("a map").clone());
            cluster(json!({
                "pods": [pod("n", spec)],
                "namespaces": [{"metadata": {"name": "n", "labels": {"pod-security.kubernetes.io/enforce": "baseline"}}}],
                "networkpolicies": [{"metadata": {"name": "x", "namespace": "n"}}],
                "validatingwebhookconfigurations": [{"webhooks": [{"rules": [{"apiGroups": [""], "resources": ["pods"]}]}]}],
            }))
        };
        let token = json!([{"projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}}]);
        for (extra_spec, want) in [
            (json!({}), &[][..]),
            (json!({"hostPID": true}), &["5.2.3"]),
            (json!({"hostNetwork": true}), &["5.2.5"]),
            (json!({"volumes": [{"hostPath": {"path": "/"}}]}), &["5.2.11"]),
            (json!({"volumes": token}), &["5.1.6"]),
            (json!({"containers": [{"securityContext": restricted, "ports": [{"hostPort": 80}]}]}), &["5.2.12"]),
            (
                json!({"containers": [{"securityContext": restricted, "envFrom": [{"secretRef": {"name": "s"}}]}]}),
                &["5.4.1"],
            ),
            (json!({"containers": [{}]}), &["5.2.6", "5.2.7", "5.2.8", "5.2.9", "5.6.3"]),
        ] {
            assert_eq!(flagged_ids(&cluster_with(extra_spec.clone())), want, "{extra_spec}");
        }
        let unprotected =
            cluster(json!({"pods": [pod("default", json!({"containers": [{"securityContext": restricted}]}))],
            "namespaces": [{"metadata": {"name": "default"}}]}));
        assert_eq!(flagged_ids(&unprotected), ["5.2.1", "5.3.2", "5.5.1", "5.6.1"]);
    }
}
