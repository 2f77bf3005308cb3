//! Maps OIDC claims to a user, and applies claim and user validation rules. Pure.

use api::json::{items, non_empty_str, str_field};
use cel::{Activation, Program, Type, program};
use serde::Deserialize;
use serde_json::{Value, json};

use super::JwtAuthenticatorConfig;
use crate::request::user::{AUTHENTICATED, CREDENTIAL, Extra, Identity};

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RuleConfig {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ClaimMappingsConfig {
    username: SourceConfig,
    groups: SourceConfig,
    uid: SourceConfig,
    extra: Vec<ExtraConfig>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct SourceConfig {
    claim: String,
    prefix: Option<String>,
    expression: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ExtraConfig {
    key: String,
    value_expression: String,
}

/// Compiled claim mappings and validation rules.
pub struct Mapping {
    /// Each rule with its failure message.
    claim_rules: Vec<(Program, String)>,
    username: Source,
    groups: Option<Source>,
    uid: Option<Source>,
    /// Each `extra` key with the expression for its values.
    extra: Vec<(String, Program)>,
    user_rules: Vec<(Program, String)>,
}

/// Where a user attribute (user name, groups or UID) comes from.
enum Source {
    Claim { name: String, prefix: String },
    Expression(Program),
}

const EMAIL: &str = "email";
const EMAIL_VERIFIED: &str = "email_verified";

impl Mapping {
    /// Compiles the configuration. Errors name the invalid field.
    pub fn new(config: &JwtAuthenticatorConfig) -> Result<Mapping, String> {
        let (rules, mappings) = (&config.claim_validation_rules, &config.claim_mappings);
        let with_field = |field: &str, source_result: Result<Source, String>| {
            source_result.map_err(|detail| format!("claimMappings.{field}: {detail}"))
        };
        let optional = |field: &str, source: &SourceConfig| {
            let is_set = !source.claim.is_empty() || !source.expression.is_empty();
            is_set.then(|| with_field(field, source.read(field != "uid"))).transpose()
        };
        let extra = mappings.extra.iter().enumerate().map(|(index, item)| {
            let invalid = |detail: String| format!("claimMappings.extra[{index}]: {detail}");
            if !item.key.contains('/') || item.key.chars().any(char::is_uppercase) {
                return Err(invalid(format!("key {:?} must be a path with a domain, in lower case", item.key)));
            }
            Ok((item.key.clone(), program(&item.value_expression, "claims", &[]).map_err(invalid)?))
        });
        let username = with_field("username", mappings.username.read(true))?;
        mappings.check_email_verified(rules)?;
        Ok(Mapping {
            claim_rules: read_rules("claimValidationRules", "claims", rules)?,
            username,
            groups: optional("groups", &mappings.groups)?,
            uid: optional("uid", &mappings.uid)?,
            extra: extra.collect::<Result<_, _>>()?,
            user_rules: read_rules("userValidationRules", "user", &config.user_validation_rules)?,
        })
    }

    /// The claim that holds the groups, unless an expression gives them.
    pub fn groups_claim(&self) -> Option<&str> {
        match &self.groups {
            Some(Source::Claim { name, .. }) => Some(name),
            _ => None,
        }
    }

    /// Maps claims to a user. Fails if a claim is missing or a rule is violated.
    pub fn identity(&self, claims: &Value) -> Result<Identity, String> {
        let activation = Activation::new([("claims", claims)]);
        check_rules(&self.claim_rules, &activation)?;
        let single_string = |source: &Source| match <[String; 1]>::try_from(source.strings(claims, &activation)?) {
            Ok([text]) if !text.is_empty() => Ok(text),
            _ => Err(format!("{} is not a non-empty string", source.describe())),
        };
        if matches!(&self.username, Source::Claim { name, .. } if name == EMAIL)
            && claims.get(EMAIL_VERIFIED).is_some_and(|item| item != true)
        {
            return Err("the email address is not verified".to_owned());
        }
        let user = single_string(&self.username).map_err(|detail| format!("username: {detail}"))?;
        let mut groups = match &self.groups {
            Some(source) => source.strings(claims, &activation).map_err(|detail| format!("groups: {detail}"))?,
            None => Vec::new(),
        };
        let uid = self
            .uid
            .as_ref()
            .map(single_string)
            .transpose()
            .map_err(|detail| format!("uid: {detail}"))?
            .unwrap_or_default();
        let credential = non_empty_str(claims, "jti").map(|id| (CREDENTIAL.to_owned(), vec![format!("JTI={id}")]));
        let mut extra: Extra = credential.into_iter().collect();
        for (key, program) in &self.extra {
            let values = activation
                .eval_json(program)
                .map_err(|error| error.to_string())
                .and_then(|item| strings(&item))
                .map_err(|detail| format!("extra {key:?}: {detail}"))?;
            if !values.is_empty() {
                extra.push((key.clone(), values));
            }
        }
        let extra_json: Value = extra.iter().map(|(key, values)| (key.clone(), json!(values))).collect();
        let user_json = json!({"username": user, "groups": groups, "uid": uid, "extra": extra_json});
        check_rules(&self.user_rules, &Activation::new([("user", &user_json)]))?;
        groups.push(AUTHENTICATED.to_owned());
        Ok(Identity { user, groups, uid, extra, ..Identity::default() })
    }
}

impl ClaimMappingsConfig {
    /// Requires `email_verified` to be checked when the username expression uses `email`. For `claim: email`,
    /// [`Mapping::identity`] checks it instead.
    fn check_email_verified(&self, rules: &[RuleConfig]) -> Result<(), String> {
        let mentions = |text: &str, claim: &str| {
            let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
            words.into_iter().any(|word| word == claim)
        };
        let extra = self.extra.iter().map(|item| &item.value_expression);
        let mut expressions = rules.iter().map(|rule| &rule.expression).chain(extra).chain([&self.username.expression]);
        if mentions(&self.username.expression, EMAIL) && !expressions.any(|text| mentions(text, EMAIL_VERIFIED)) {
            return Err(format!(
                "claimMappings.username.expression: claims.{EMAIL_VERIFIED} must be used there, in extra or in \
                 claimValidationRules when claims.{EMAIL} is"
            ));
        }
        Ok(())
    }
}

fn read_rules(field: &str, variable: &str, rules: &[RuleConfig]) -> Result<Vec<(Program, String)>, String> {
    let read = |(index, rule): (usize, &RuleConfig)| {
        let RuleConfig { claim, required_value, expression, message } = rule;
        let invalid = |detail: &str| format!("{field}[{index}]: {detail}");
        let (expression, message) = match (claim.as_str(), expression.as_str()) {
            (claim, "") if !claim.is_empty() && variable == "claims" => {
                let failure = format!("the claim {claim:?} is not {required_value:?}");
                // JSON string literals are valid CEL.
                (format!("claims[?{}].orValue('') == {}", json!(claim), json!(required_value)), failure)
            }
            ("", expression) if !expression.is_empty() => {
                let failure =
                    if message.is_empty() { format!("{expression} evaluated to false") } else { message.clone() };
                (expression.to_owned(), failure)
            }
            _ if variable == "claims" => return Err(invalid("either claim or expression is required")),
            _ => return Err(invalid("expression is required")),
        };
        Ok((program(&expression, variable, &[Type::BOOL]).map_err(|detail| invalid(&detail))?, message))
    };
    rules.iter().enumerate().map(read).collect()
}

fn check_rules(rules: &[(Program, String)], activation: &Activation) -> Result<(), String> {
    rules.iter().try_for_each(|(program, message)| match activation.eval_bool(program) {
        Ok(true) => Ok(()),
        Ok(false) => Err(message.clone()),
        Err(detail) => Err(format!("{message}: {detail}")),
    })
}

impl SourceConfig {
    fn read(&self, requires_prefix: bool) -> Result<Source, String> {
        match (self.claim.as_str(), self.expression.as_str(), &self.prefix) {
            ("", "", _) => Err("either claim or expression is required".to_owned()),
            ("", _, Some(_)) => Err("prefix can only be used with claim".to_owned()),
            ("", expression, None) => program(expression, "claims", &[]).map(Source::Expression),
            (_, "", None) if requires_prefix => Err("prefix is required with claim; it may be empty".to_owned()),
            (name, "", prefix) => {
                Ok(Source::Claim { name: name.to_owned(), prefix: prefix.clone().unwrap_or_default() })
            }
            _ => Err("claim and expression are mutually exclusive".to_owned()),
        }
    }
}

impl Source {
    fn strings(&self, claims: &Value, activation: &Activation) -> Result<Vec<String>, String> {
        match self {
            Source::Claim { name, prefix } => {
                let found =
                    strings(claims.get(name).unwrap_or(&Value::Null)).map_err(|detail| format!("{name:?} {detail}"))?;
                Ok(found.into_iter().map(|text| format!("{prefix}{text}")).collect())
            }
            Source::Expression(program) => strings(&activation.eval_json(program).map_err(|error| error.to_string())?),
        }
    }

    fn describe(&self) -> String {
        match self {
            Source::Claim { name, .. } => format!("the claim {name:?}"),
            Source::Expression(_) => "the expression's result".to_owned(),
        }
    }
}

/// Reads a string, a list of strings, or null.
fn strings(value: &Value) -> Result<Vec<String>, String> {
    let single_string =
        |value: &Value| value.as_str().map(str::to_owned).ok_or_else(|| format!("has {value}, which is not a string"));
    match value {
        Value::Null => Ok(Vec::new()),
        Value::String(text) if text.is_empty() => Ok(Vec::new()),
        Value::Array(values) => values.iter().map(single_string).collect(),
        other => Ok(vec![single_string(other)?]),
    }
}

pub fn has_audience(claims: &Value, audiences: &[String]) -> bool {
    let is_accepted = |audience: &str| audiences.iter().any(|item| item == audience);
    is_accepted(str_field(claims, "aud")) || items(claims, "aud").iter().filter_map(Value::as_str).any(is_accepted)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mapping(config: Value) -> Result<Mapping, String> {
        Mapping::new(&serde_json::from_value(config).unwrap())
    }

    #[test]
    fn maps_claims_to_user() {
        let claims = json!({
            "sub": "1", "email": "ada@example.com", "email_verified": true, "groups": ["dev", "ops"], "team": "a", "jti": "j"
        });
        let claim_mappings =
            json!({"username": {"claim": "sub", "prefix": "oidc:"}, "groups": {"claim": "groups", "prefix": "g:"}});
        let expressions = json!({
            "username": {"expression": "claims.email.split('@')[0]"},
            "groups": {"expression": "claims.?roles.orValue([]) + [claims.team]"},
            "uid": {"claim": "sub"},
            "extra": [{"key": "example.com/team", "valueExpression": "claims.team"}],
        });
        let verified = json!([{"expression": "claims.email_verified", "message": "not verified"}]);
        for (config, user, groups, uid) in [
            (json!({"claimMappings": claim_mappings}), "oidc:1", vec!["g:dev", "g:ops", AUTHENTICATED], ""),
            (
                json!({"claimMappings": expressions, "claimValidationRules": verified}),
                "ada",
                vec!["a", AUTHENTICATED],
                "1",
            ),
        ] {
            let identity = mapping(config).unwrap().identity(&claims).unwrap();
            assert_eq!((identity.user.as_str(), identity.uid.as_str()), (user, uid));
            assert_eq!(identity.groups, groups);
            assert_eq!(identity.extra[0], (CREDENTIAL.to_owned(), vec!["JTI=j".to_owned()]));
            assert_eq!(identity.extra.len(), if uid.is_empty() { 1 } else { 2 });
        }
    }

    #[test]
    fn rejects_invalid_claims() {
        let email = || json!({"username": {"claim": "email", "prefix": ""}});
        let claims = json!({"email": "a@b", "email_verified": false, "hd": "b", "n": 1});
        let username_or_error = |config: Value| mapping(config).unwrap().identity(&claims).map(|item| item.user);
        for (config, want) in [
            (json!({"claimMappings": email()}), "the email address is not verified"),
            (
                json!({"claimMappings": {"username": {"claim": "sub", "prefix": ""}}}),
                "username: the claim \"sub\" is not a non-empty string",
            ),
            (
                json!({"claimMappings": {"username": {"claim": "n", "prefix": ""}}}),
                "username: \"n\" has 1, which is not a string",
            ),
            (
                json!({
                    "claimMappings": {"username": {"expression": "claims.hd"}},
                    "claimValidationRules": [{"claim": "hd", "requiredValue": "c"}],
                }),
                "the claim \"hd\" is not \"c\"",
            ),
            (
                json!({
                    "claimMappings": {"username": {"expression": "'system:' + claims.hd"}},
                    "userValidationRules": [{"expression": "!user.username.startsWith('system:')", "message": "reserved"}],
                }),
                "reserved",
            ),
        ] {
            assert_eq!(username_or_error(config), Err(want.to_owned()));
        }
    }

    #[test]
    fn rejects_invalid_configuration() {
        for (config, want) in [
            (json!({}), "claimMappings.username: either claim or expression is required"),
            (
                json!({"claimMappings": {"username": {"claim": "sub"}}}),
                "claimMappings.username: prefix is required with claim; it may be empty",
            ),
            (json!({"claimMappings": {"username": {"expression": "claims.email"}}}), "must be used there"),
            (
                json!({"claimMappings": {"username": {"expression": "clams.sub"}}}),
                "claimMappings.username: compilation failed",
            ),
            (
                json!({
                    "claimMappings": {"username": {"expression": "claims.sub"}},
                    "userValidationRules": [{"expression": "user.uid == ''"}, {"expression": "user.name == ''"}],
                }),
                "userValidationRules[1]: compilation failed: ERROR: <input>:1:5: undefined field 'name'",
            ),
        ] {
            let error = mapping(config).err().unwrap_or_default();
            assert!(error.contains(want), "{error:?}");
        }
    }
}
