//! Audit policy evaluation: the first matching rule decides. Pure.

use api::validation::names;
use serde::{Deserialize, Serialize};

use crate::{
    authz::rbac::Attributes,
    request::user::{AUTHENTICATED, Identity},
    util::reloadable_file::{self, ConfigFile},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Policy {
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<Resources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs", default)]
    urls: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
#[derive(Default)]
struct Resources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The policy's decision for one request.
#[derive(Debug, PartialEq, Eq)]
pub struct AuditDecision {
    pub level: Level,
    pub omitted_stages: Vec<Stage>,
    pub omits_managed_fields: bool,
}

impl ConfigFile for Policy {
    const FLAG: &'static str = "audit-policy-file";

    fn read(text: &str) -> Result<Self, String> {
        let policy: Policy = reloadable_file::parse(text, "audit.k8s.io", &["v1"], "Policy")?;
        for (index, rule) in policy.rules.iter().enumerate() {
            let is_resource_rule = !rule.resources.is_empty() || !rule.namespaces.is_empty();
            if is_resource_rule && !rule.urls.is_empty() {
                return Err(format!(
                    "rules[{index}].nonResourceURLs: rules cannot apply to both regular resources and non-resource URLs"
                ));
            }
            rule.validate().map_err(|error| format!("rules[{index}].{error}"))?;
        }
        Ok(policy)
    }
}

impl Policy {
    /// Returns `None` if the request is not audited.
    pub fn evaluate(&self, identity: &Identity, attributes: &Attributes<'_>) -> Option<AuditDecision> {
        let rule = self.rules.iter().find(|rule| rule.matches(identity, attributes))?;
        let omitted_stages = self.omit_stages.iter().chain(&rule.omit_stages).copied().collect();
        let omits_managed_fields = rule.omit_managed_fields.unwrap_or(self.omit_managed_fields);
        (rule.level != Level::None).then_some(AuditDecision { level: rule.level, omitted_stages, omits_managed_fields })
    }
}

/// Requests that matter in an incident: verb, group, resource, subresource.
const SENSITIVE_REQUESTS: [(&str, &str, &str, &str); 6] = [
    ("get", "", "secrets", ""),
    ("create", "", "pods", ""),
    ("patch", "apps", "deployments", ""),
    ("create", "", "pods", "exec"),
    ("create", "", "pods", "portforward"),
    ("create", "", "services", "proxy"),
];

impl Policy {
    /// Lists the important requests that are not audited for an ordinary user.
    pub fn unaudited_requests(&self) -> Vec<String> {
        // The user, namespace and object name are placeholders for an arbitrary request.
        let user = Identity { user: "somebody".into(), groups: vec![AUTHENTICATED.into()], ..Identity::default() };
        let is_unaudited = |(verb, group, resource, subresource): &(&str, &str, &str, &str)| {
            let (version, namespace, name) = ("v1", "default", "some");
            let attributes = Attributes::Resource { verb, group, version, resource, subresource, namespace, name };
            self.evaluate(&user, &attributes).is_none()
        };
        let describe = |(verb, _, resource, subresource_name): (&str, &str, &str, &str)| match subresource_name {
            "" => format!("{verb} {resource}"),
            subresource_name => format!("{verb} {resource}/{subresource_name}"),
        };
        SENSITIVE_REQUESTS.into_iter().filter(is_unaudited).map(describe).collect()
    }
}

/// An empty list matches everything.
fn list_matches(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|it| it == value)
}

impl Rule {
    /// Rejects a pattern that no request can match: the requests that it was meant for would go unlogged.
    fn validate(&self) -> Result<(), String> {
        for (index, Resources { group, .. }) in self.resources.iter().enumerate() {
            if !["", "*"].contains(&group.as_str()) && !names::dns1123_subdomain(group).is_empty() {
                return Err(format!("resources[{index}].group: {group:?} must be an API group without a version"));
            }
        }
        for (index, url) in self.urls.iter().enumerate() {
            let prefix = url.strip_suffix('*').unwrap_or(url);
            if url != "*" && (!prefix.starts_with('/') || prefix.contains('*')) {
                return Err(format!(
                    "nonResourceURLs[{index}]: {url:?} must begin with '/', and may have '*' only at its end"
                ));
            }
        }
        Ok(())
    }

    fn matches(&self, identity: &Identity, attributes: &Attributes<'_>) -> bool {
        let user_matches = list_matches(&self.users, &identity.user)
            && (self.user_groups.is_empty() || self.user_groups.iter().any(|group| identity.in_group(group)));
        let is_resource_rule = !self.resources.is_empty() || !self.namespaces.is_empty();
        user_matches
            && match *attributes {
                Attributes::Resource { verb, namespace, .. } => {
                    self.urls.is_empty()
                        && list_matches(&self.verbs, verb)
                        && list_matches(&self.namespaces, namespace)
                        && (self.resources.is_empty() || self.resources.iter().any(|it| it.matches(attributes)))
                }
                Attributes::NonResource { verb, path } => {
                    let url_matches = |url: &String| match url.strip_suffix('*') {
                        Some(start) => path.starts_with(start),
                        None => path == url,
                    };
                    !is_resource_rule
                        && list_matches(&self.verbs, verb)
                        && (self.urls.is_empty() || self.urls.iter().any(url_matches))
                }
            }
    }
}

impl Resources {
    fn matches(&self, attributes: &Attributes<'_>) -> bool {
        let Attributes::Resource { group, resource, subresource, name, .. } = *attributes else { return false };
        let matches_pattern = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || pattern == resource && subresource.is_empty(),
            Some((resource_pattern, subresource_name)) => {
                !subresource.is_empty()
                    && (resource_pattern == "*" || resource_pattern == resource)
                    && (subresource_name == "*" || subresource_name == subresource)
            }
        };
        (self.group == "*" || self.group == group)
            && list_matches(&self.resource_names, name)
            && (self.resources.is_empty() || self.resources.iter().any(matches_pattern))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_rule(rule: &str) -> Result<Policy, String> {
        Policy::read(&format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- {{level: Metadata, {rule}}}"))
    }

    #[test]
    fn rejects_rules_that_can_match_no_request() {
        for (rule, field) in [
            ("resources: [{group: apps/v1}]", "rules[0].resources[0].group"),
            ("resources: [{group: ''}, {group: Apps}]", "rules[0].resources[1].group"),
            ("nonResourceURLs: [metrics]", "rules[0].nonResourceURLs[0]"),
            ("nonResourceURLs: ['*', '/a/*/b']", "rules[0].nonResourceURLs[1]"),
        ] {
            assert!(with_rule(rule).is_err_and(|error| error.starts_with(field)), "{rule}");
        }
    }

    #[test]
    fn wildcard_group_matches_every_group() {
        assert_eq!(with_rule("resources: [{group: '*'}]").unwrap().unaudited_requests(), [""; 0]);
    }

    #[test]
    fn first_matching_rule_wins() {
        let policy = Policy::read(
            "
apiVersion: audit.k8s.io/v1
kind: Policy
metadata: {name: p}
omitStages: [RequestReceived]
rules:
- {level: None, users: ['system:kube-proxy'], verbs: [watch]}
- {level: None, nonResourceURLs: ['/livez*', /version]}
- {level: Metadata, resources: [{resources: [secrets, pods/*]}], omitManagedFields: true}
- {level: RequestResponse, userGroups: [devs], namespaces: [prod], omitStages: [ResponseStarted]}
- {level: Request, resources: [{group: apps, resources: ['*'], resourceNames: [web]}]}
",
        )
        .unwrap();
        let object = |verb, group, resource, subresource, namespace, name| Attributes::Resource {
            verb,
            group,
            version: "v1",
            resource,
            subresource,
            namespace,
            name,
        };
        let url = |path| Attributes::NonResource { verb: "get", path };
        for (user, group, attributes, want) in [
            ("system:kube-proxy", "", object("watch", "", "secrets", "", "", ""), None),
            ("system:kube-proxy", "", object("list", "", "secrets", "", "", ""), Some(Level::Metadata)),
            ("a", "", url("/livez/ping"), None),
            ("a", "", url("/metrics"), None),
            ("a", "", object("get", "", "pods", "log", "n", "p"), Some(Level::Metadata)),
            ("a", "", object("get", "", "pods", "", "n", "p"), None),
            ("a", "devs", object("get", "", "pods", "", "prod", "p"), Some(Level::RequestResponse)),
            ("a", "devs", object("get", "", "pods", "", "test", "p"), None),
            ("a", "", object("patch", "apps", "deployments", "scale", "n", "web"), Some(Level::Request)),
            ("a", "", object("patch", "apps", "deployments", "", "n", "db"), None),
        ] {
            let identity = Identity { user: user.into(), groups: vec![group.into()], ..Identity::default() };
            let decision = policy.evaluate(&identity, &attributes);
            assert_eq!(decision.as_ref().map(|decision| decision.level), want, "{user} {attributes:?}");
            assert!(decision.is_none_or(|decision| decision.omitted_stages[0] == Stage::RequestReceived
                && decision.omits_managed_fields == (decision.level == Level::Metadata)));
        }
        let unaudited = ["create pods", "patch deployments", "create services/proxy"];
        assert_eq!(policy.unaudited_requests(), unaudited);
        let broken = "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- {level: Metadata, namespaces: [a], nonResourceURLs: [/]}";
        assert!(Policy::read(broken).is_err_and(|error| error.starts_with("rules[0].nonResourceURLs")));
        assert!(Policy::read("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n- {level: All}").is_err());
    }
}
