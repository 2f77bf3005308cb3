//! The AuthorizationConfiguration file and the webhook authorizer (SubjectAccessReview).

use std::{path::PathBuf, time::Duration};

use api::{json::str_field, meta::time};
use cel::{Activation, Program, Type, program};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{
    authz::rbac::Attributes,
    request::user::Identity,
    util::{
        kubeconfig_client::Endpoint,
        reloadable_file::{self, ConfigFile},
        ttl_cache::TtlCache,
    },
};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AuthorizationConfiguration {
    authorizers: Vec<AuthorizerConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AuthorizerConfig {
    r#type: String,
    name: String,
    webhook: Option<WebhookConfig>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WebhookConfig {
    #[serde(rename = "authorizedTTL", default)]
    authorized_ttl: Option<String>,
    #[serde(rename = "unauthorizedTTL", default)]
    unauthorized_ttl: Option<String>,
    #[serde(default)]
    cache_authorized_requests: Option<bool>,
    #[serde(default)]
    cache_unauthorized_requests: Option<bool>,
    timeout: String,
    subject_access_review_version: String,
    #[serde(default)]
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: Connection,
    #[serde(default)]
    match_conditions: Vec<Condition>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Connection {
    r#type: String,
    kube_config_file: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Condition {
    expression: String,
}

pub enum Authorizer {
    /// Grants a node what its pods need.
    Node,
    Rbac,
    Webhook(Box<Webhook>),
}

pub struct Authorizers(pub Vec<Authorizer>);

impl Default for Authorizers {
    fn default() -> Self {
        Self(vec![Authorizer::Node, Authorizer::Rbac])
    }
}

pub struct Webhook {
    name: String,
    kubeconfig: PathBuf,
    endpoint: Endpoint,
    timeout: Duration,
    /// `matchConditions`; all must be true.
    conditions: Vec<Program>,
    /// `failurePolicy: Deny`.
    fail_closed: bool,
    /// Cache TTLs for allowed and for other decisions.
    cache_ttls: [Duration; 2],
    /// Decisions by the digest of the review.
    cache: TtlCache<[u8; 32], Decision>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    Allow,
    Deny(String),
    /// No opinion: the next authorizer decides.
    NoOpinion(String),
}

impl ConfigFile for Authorizers {
    const FLAG: &'static str = "authorization-config";

    fn read(text: &str) -> Result<Self, String> {
        let config: AuthorizationConfiguration = reloadable_file::parse(
            text,
            reloadable_file::GROUP,
            reloadable_file::VERSIONS,
            "AuthorizationConfiguration",
        )?;
        let read = |(index, config): (usize, &AuthorizerConfig)| {
            let invalid = |reason: String| format!("authorizers[{index}].{reason}");
            match (config.r#type.as_str(), &config.webhook) {
                ("Node", None) => Ok(Authorizer::Node),
                ("RBAC", None) => Ok(Authorizer::Rbac),
                ("Webhook", Some(webhook)) => {
                    let webhook = Webhook::read(&config.name, webhook);
                    Ok(Authorizer::Webhook(Box::new(webhook.map_err(|reason| invalid(format!("webhook.{reason}")))?)))
                }
                ("Webhook", None) => Err(invalid("webhook: required for type Webhook".to_owned())),
                (other, _) => Err(invalid(format!(
                    "type: {other:?} must be Node, RBAC or Webhook, and only Webhook takes a webhook"
                ))),
            }
        };
        let authorizers = config.authorizers.iter().enumerate().map(read).collect::<Result<_, _>>()?;
        for required in ["Node", "RBAC"] {
            let count = config.authorizers.iter().filter(|it| it.r#type == required).count();
            if count != 1 {
                return Err(format!("authorizers: {required} is listed {count} times; it must be listed exactly once"));
            }
        }
        Ok(Authorizers(authorizers))
    }

    fn files(&self) -> Vec<PathBuf> {
        let files_of = |authorizer: &Authorizer| match authorizer {
            Authorizer::Webhook(webhook) => [vec![webhook.kubeconfig.clone()], webhook.endpoint.files.clone()].concat(),
            Authorizer::Node | Authorizer::Rbac => Vec::new(),
        };
        self.0.iter().flat_map(files_of).collect()
    }
}

impl Webhook {
    fn read(name: &str, config: &WebhookConfig) -> Result<Webhook, String> {
        let duration = |field: &str, duration_text: &str| {
            let nanos =
                time::duration(duration_text).and_then(|nanos| u64::try_from(nanos).ok()).filter(|nanos| *nanos > 0);
            nanos
                .map(Duration::from_nanos)
                .ok_or_else(|| format!("{field}: {duration_text:?} is not a positive duration such as 3s"))
        };
        let ttl = |field: &str, setting: &Option<String>, is_cached: Option<bool>, fallback: Duration| match setting {
            _ if is_cached == Some(false) => Ok(Duration::ZERO),
            Some(ttl_text) => duration(field, ttl_text),
            None => Ok(fallback),
        };
        if config.subject_access_review_version != "v1" {
            return Err("subjectAccessReviewVersion: only v1 is supported".to_owned());
        }
        if !config.match_conditions.is_empty() && config.match_condition_subject_access_review_version != "v1" {
            return Err("matchConditionSubjectAccessReviewVersion: only v1 is supported".to_owned());
        }
        let fail_closed = match config.failure_policy.as_str() {
            "Deny" => true,
            "NoOpinion" => false,
            other => return Err(format!("failurePolicy: {other:?} is neither Deny nor NoOpinion")),
        };
        let path = match (config.connection_info.r#type.as_str(), &config.connection_info.kube_config_file) {
            ("KubeConfigFile", Some(path)) => path,
            _ => return Err("connectionInfo: type must be KubeConfigFile, and kubeConfigFile is required".to_owned()),
        };
        let endpoint = input::read(path.as_ref()).map_err(|error| error.to_string());
        let endpoint = endpoint.and_then(|text| Endpoint::read(&text));
        let condition = |(index, condition): (usize, &Condition)| {
            let compiled = program(&condition.expression, "request", &[Type::BOOL]);
            compiled.map_err(|reason| format!("matchConditions[{index}].expression: {reason}"))
        };
        Ok(Webhook {
            name: name.to_owned(),
            kubeconfig: path.into(),
            endpoint: endpoint.map_err(|reason| format!("connectionInfo.kubeConfigFile: {path}: {reason}"))?,
            timeout: duration("timeout", &config.timeout)?,
            conditions: config.match_conditions.iter().enumerate().map(condition).collect::<Result<_, _>>()?,
            fail_closed,
            cache_ttls: [
                ttl(
                    "authorizedTTL",
                    &config.authorized_ttl,
                    config.cache_authorized_requests,
                    Duration::from_secs(300),
                )?,
                ttl(
                    "unauthorizedTTL",
                    &config.unauthorized_ttl,
                    config.cache_unauthorized_requests,
                    Duration::from_secs(30),
                )?,
            ],
            cache: TtlCache::default(),
        })
    }

    /// Authorizes a request through the cache or the webhook.
    pub async fn authorize(&self, identity: &Identity, access: &Attributes<'_>) -> Decision {
        let spec = spec(identity, access);
        let failed = |reason: String| {
            tracing::warn!(authorizer = self.name, reason, "failed to call the authorization webhook");
            let reason = format!("the authorizer {:?} failed", self.name);
            if self.fail_closed { Decision::Deny(reason) } else { Decision::NoOpinion(reason) }
        };
        match matches_conditions(&self.conditions, &spec) {
            Ok(true) => {}
            Ok(false) => return Decision::NoOpinion(String::new()),
            Err(reason) => return failed(reason),
        }
        let cache_key = Sha256::digest(spec.to_string().as_bytes()).into();
        if let Some(cached) = self.cache.get(&cache_key) {
            return cached;
        }
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SubjectAccessReview", "spec": spec});
        let decision = match self.endpoint.review(&review, self.timeout).await {
            Ok(response) => parse_decision(&response["status"]),
            Err(reason) => return failed(reason),
        };
        let ttl = self.cache_ttls[usize::from(decision != Decision::Allow)];
        self.cache.put(cache_key, decision.clone(), ttl);
        decision
    }
}

/// Evaluates a webhook's `matchConditions`.
fn matches_conditions(conditions: &[Program], request: &Value) -> Result<bool, String> {
    let activation = Activation::new([("request", request)]);
    let mut outcome = Ok(true);
    for condition in conditions {
        match activation.eval_bool(condition) {
            Ok(true) => {}
            // A false condition takes precedence over an error, as in Kubernetes.
            Ok(false) => return Ok(false),
            Err(error) => outcome = outcome.and(Err(error.to_string())),
        }
    }
    outcome
}

fn parse_decision(status: &Value) -> Decision {
    let reason = str_field(status, "reason").to_owned();
    match (status["allowed"] == true, status["denied"] == true) {
        (true, false) => Decision::Allow,
        (false, false) => Decision::NoOpinion(reason),
        (_, true) => Decision::Deny(reason),
    }
}

fn spec(identity: &Identity, access: &Attributes<'_>) -> Value {
    let mut spec = identity.info();
    // SubjectAccessReview calls this field `user`.
    spec["user"] = spec["username"].take();
    spec.as_object_mut().map(|spec| spec.remove("username"));
    match *access {
        Attributes::Resource { verb, .. } => {
            let mut attributes = access.object("group", "version").unwrap_or_default();
            attributes.insert("verb".to_owned(), verb.into());
            spec["resourceAttributes"] = attributes.into();
        }
        Attributes::NonResource { verb, path } => spec["nonResourceAttributes"] = json!({"verb": verb, "path": path}),
    }
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn false_match_condition_takes_precedence_over_an_error() {
        let evaluate = |expressions: [&str; 2]| {
            let conditions = expressions.map(|expression| Program::parse(expression).unwrap());
            matches_conditions(&conditions, &serde_json::json!({"user": "a"}))
        };
        assert_eq!(evaluate(["request.user == 'a'", "true"]), Ok(true));
        assert_eq!(evaluate(["request.missing == 'a'", "false"]), Ok(false));
        assert!(evaluate(["request.missing == 'a'", "true"]).is_err());
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let read = |authorizers: &str| {
            let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\nauthorizers:\n";
            Authorizers::read(&format!("{head}{authorizers}"))
        };
        let node_and_rbac = "- {type: Node, name: node}\n- {type: RBAC, name: rbac}\n";
        assert_eq!(read(node_and_rbac).map(|it| it.0.len()), Ok(2));
        let webhook = |extra_fields: &str| {
            format!(
                "{node_and_rbac}- type: Webhook\n  name: w\n  webhook: {{timeout: 3s, subjectAccessReviewVersion: v1, failurePolicy: \
                 Deny, connectionInfo: {{type: KubeConfigFile, kubeConfigFile: /nowhere}}{extra_fields}}}\n"
            )
        };
        for (text, want) in [
            ("- {type: Node, name: node}\n".to_owned(), "authorizers: RBAC is listed 0 times"),
            (format!("{node_and_rbac}- {{type: ABAC, name: a}}\n"), "authorizers[2].type: \"ABAC\""),
            (format!("{node_and_rbac}- {{type: Webhook, name: a}}\n"), "authorizers[2].webhook: "),
            (webhook(""), "authorizers[2].webhook.connectionInfo.kubeConfigFile: /nowhere: "),
            (webhook(", nonsense: 1"), "nonsense"),
        ] {
            let error = read(&text).err().unwrap_or_default();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
