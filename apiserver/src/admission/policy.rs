//! ValidatingAdmissionPolicy and MutatingAdmissionPolicy: compiled CEL policies and their bindings.

use std::{collections::BTreeMap, sync::Arc};

use api::json::{items, str_field};
use cel::{Activation, EvalError, PolicyVariables, Program};
use kinds::{
    catalog::{Catalog, built_in},
    kind::Kind,
    status::Reason,
};
use serde_json::{Value, json};
use store::KeyValue;

use super::{AdmissionRequest, GROUP, MatchConditions, MatchResources, Phase, mutating_policy::Mutation, owned_name};
use crate::storage::{index::Index, keys};

#[derive(Debug)]
pub struct Policy {
    name: String,
    match_resources: MatchResources,
    conditions: MatchConditions,
    variables: PolicyVariables,
    body: PolicyBody,
    /// `auditAnnotations`, by key.
    annotations: Vec<(String, Result<Program, String>)>,
    /// `failurePolicy: Fail`.
    fail_closed: bool,
    /// The API version and kind of its params.
    pub param_kind: Option<(String, String)>,
}

#[derive(Debug)]
enum PolicyBody {
    Validations(Vec<Validation>),
    Mutations {
        mutations: Vec<Mutation>,
        /// `reinvocationPolicy: IfNeeded`.
        reinvokes: bool,
    },
}

#[derive(Debug)]
struct Validation {
    text: String,
    program: Result<Program, String>,
    message: String,
    message_expression: Option<Result<Program, String>>,
    reason: Reason,
}

impl Policy {
    fn read(phase: Phase, policy: &Value) -> Policy {
        let spec = &policy["spec"];
        let validation = |json: &Value| Validation {
            text: str_field(json, "expression").to_owned(),
            program: Program::parse(str_field(json, "expression")),
            message: str_field(json, "message").to_owned(),
            message_expression: json["messageExpression"].as_str().map(Program::parse),
            reason: serde_json::from_value(json["reason"].clone()).unwrap_or(Reason::Invalid),
        };
        let variable =
            |json: &Value| (str_field(json, "name").to_owned(), Program::parse(str_field(json, "expression")));
        let annotation =
            |json: &Value| (str_field(json, "key").to_owned(), Program::parse(str_field(json, "valueExpression")));
        let body = match phase {
            Phase::Validating => PolicyBody::Validations(items(spec, "validations").iter().map(validation).collect()),
            Phase::Mutating => PolicyBody::Mutations {
                mutations: items(spec, "mutations").iter().map(Mutation::read).collect(),
                reinvokes: str_field(spec, "reinvocationPolicy") == "IfNeeded",
            },
        };
        let param_kind = spec.get("paramKind").filter(|kind| kind.is_object());
        Policy {
            name: owned_name(policy),
            match_resources: MatchResources::read(&spec["matchConstraints"]),
            conditions: MatchConditions::read(spec),
            variables: Arc::new(items(spec, "variables").iter().map(variable).collect()),
            body,
            annotations: items(spec, "auditAnnotations").iter().map(annotation).collect(),
            fail_closed: str_field(spec, "failurePolicy") != "Ignore",
            param_kind: param_kind
                .map(|kind| (str_field(kind, "apiVersion").to_owned(), str_field(kind, "kind").to_owned())),
        }
    }

    /// Applies the mutations in order, rebuilding the activation after each.
    fn mutate(&self, kind: &Kind, object: &Value, activation: impl Fn(&Value) -> Activation) -> Result<Value, String> {
        let PolicyBody::Mutations { mutations, .. } = &self.body else { return Ok(object.clone()) };
        let mutated = self.conditions.evaluate(&activation(object)).and_then(|conditions_match| {
            mutations.iter().filter(|_| conditions_match).try_fold(object.clone(), |object, mutation| {
                let mut activation = activation(&object);
                activation.set_policy_variables(&self.variables);
                mutation.apply(kind, object, &activation)
            })
        });
        mutated.or_else(|error| if self.fail_closed { Err(error) } else { Ok(object.clone()) })
    }
}

impl Validation {
    fn failure_message(&self, activation: &Activation) -> String {
        let evaluated = self
            .message_expression
            .as_ref()
            .and_then(|message_expression| activation.eval_string(message_expression.as_ref().ok()?).ok());
        let evaluated = evaluated.filter(|text| !text.trim().is_empty() && !text.contains('\n'));
        match (evaluated, self.message.as_str()) {
            (Some(evaluated), _) => evaluated,
            (None, "") => format!("failed expression: {}", self.text.trim()),
            (None, message) => message.to_owned(),
        }
    }
}

/// A policy binding.
#[derive(Debug)]
pub struct Binding {
    name: String,
    policy_name: String,
    match_resources: Option<MatchResources>,
    /// `paramRef`.
    pub param_ref: Value,
    /// `validationActions`.
    actions: Vec<String>,
}

impl Binding {
    fn read(binding: &Value) -> Binding {
        let spec = &binding["spec"];
        let actions = items(spec, "validationActions").iter().filter_map(Value::as_str);
        Binding {
            name: owned_name(binding),
            policy_name: str_field(spec, "policyName").to_owned(),
            match_resources: spec.get("matchResources").filter(|json| json.is_object()).map(MatchResources::read),
            param_ref: spec["paramRef"].clone(),
            actions: actions.map(str::to_owned).collect(),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct PolicyDenial {
    pub reason: Reason,
    pub message: String,
}

/// One result of a validating policy.
#[derive(Debug, PartialEq, Eq)]
pub enum Finding {
    Denial(PolicyDenial),
    Warning(String),
    /// A failed validation, in its audit log form.
    Failure(Value),
    /// An audit annotation's key and value.
    Annotation(String, String),
}

/// A policy with one of its bindings.
#[derive(Clone)]
pub struct BoundPolicy {
    pub policy: Arc<Policy>,
    pub binding: Arc<Binding>,
    /// The matched version of the request's kind.
    pub kind: Arc<Kind>,
}

impl BoundPolicy {
    /// Whether the selectors of both policy and binding match.
    pub fn selects(&self, namespace: Option<&Value>, objects: [&Value; 2]) -> bool {
        let binding_resources = self.binding.match_resources.as_ref();
        self.policy.match_resources.selects(namespace, objects)
            && binding_resources.is_none_or(|candidate| candidate.selects(namespace, objects))
    }

    pub fn reinvokes(&self) -> bool {
        matches!(self.policy.body, PolicyBody::Mutations { reinvokes: true, .. })
    }

    pub fn mutate(&self, object: &Value, activation: impl Fn(&Value) -> Activation) -> Result<Value, PolicyDenial> {
        self.policy.mutate(&self.kind, object, activation).map_err(|error| self.denial(&error))
    }

    pub fn fail_closed(&self) -> bool {
        self.policy.fail_closed
    }

    pub fn denial(&self, error: &str) -> PolicyDenial {
        let message = format!("{} denied request: {error}", self.display_name());
        PolicyDenial { reason: Reason::Invalid, message }
    }

    /// Names the policy and binding in messages.
    pub fn display_name(&self) -> String {
        let kind = match self.policy.body {
            PolicyBody::Validations(_) => "ValidatingAdmissionPolicy",
            PolicyBody::Mutations { .. } => "MutatingAdmissionPolicy",
        };
        format!("{kind} '{}' with binding '{}'", self.policy.name, self.binding.name)
    }

    /// Evaluates the validations and audit annotations.
    pub fn findings(&self, mut activation: Activation) -> Vec<Finding> {
        let policy = &*self.policy;
        let PolicyBody::Validations(validations) = &policy.body else { return Vec::new() };
        match policy.conditions.evaluate(&activation) {
            Ok(true) => {}
            Ok(false) => return Vec::new(),
            Err(error) => return self.on_evaluation_error(0, &error),
        }
        // Match conditions, validations and audit annotations each have a budget.
        activation.reset_cost();
        activation.set_policy_variables(&policy.variables);
        let mut results = Vec::new();
        for (index, validation) in validations.iter().enumerate() {
            results.extend(
                match validation
                    .program
                    .as_ref()
                    .map_err(EvalError::from)
                    .and_then(|compiled| activation.eval_bool(compiled))
                {
                    Ok(true) => continue,
                    Ok(false) => self.apply_actions(index, validation.reason, &validation.failure_message(&activation)),
                    Err(error) => self.on_evaluation_error(
                        index,
                        &format!("expression '{}' resulted in error: {error}", validation.text),
                    ),
                },
            );
        }
        activation.reset_cost();
        for (key, program) in &policy.annotations {
            match program.as_ref().map_err(EvalError::from).and_then(|program| activation.eval_json(program)) {
                Ok(Value::String(value)) if !value.trim().is_empty() => {
                    results.push(Finding::Annotation(format!("{}/{key}", policy.name), value.trim().to_owned()));
                }
                Err(error) if policy.fail_closed => {
                    results.push(Finding::Denial(
                        self.denial(&format!("failed to evaluate audit annotation {key:?}: {error}")),
                    ));
                }
                Ok(_) | Err(_) => {}
            }
        }
        results
    }

    /// Applies the failure policy to an evaluation error. `index` is the validation's position, reported as
    /// `expressionIndex`; it is 0 for an error in the params or match conditions.
    pub fn on_evaluation_error(&self, index: usize, error: &str) -> Vec<Finding> {
        if self.policy.fail_closed { self.apply_actions(index, Reason::Invalid, error) } else { Vec::new() }
    }

    /// Applies the binding's `validationActions` to a failed validation.
    fn apply_actions(&self, index: usize, reason: Reason, error: &str) -> Vec<Finding> {
        let Binding { name, actions, .. } = &*self.binding;
        let finding = |action: &String| match &**action {
            "Deny" => Finding::Denial(PolicyDenial { reason, ..self.denial(error) }),
            "Warn" => Finding::Warning(format!("Validation failed for {}: {error}", self.display_name())),
            _ => Finding::Failure(json!({"message": error, "policy": self.policy.name, "binding": name,
                "expressionIndex": index, "validationActions": actions})),
        };
        actions.iter().map(finding).collect()
    }
}

/// An index of policies and bindings, with their revisions.
#[derive(Debug, Default)]
pub struct Policies {
    policies: BTreeMap<PolicyKey, (u64, Arc<Policy>)>,
    bindings: BTreeMap<PolicyKey, (u64, Arc<Binding>)>,
}

/// The phase and the object's name.
type PolicyKey = (Phase, String);

impl Index for Policies {
    fn ranges() -> Vec<keys::Range> {
        let kind = |plural| built_in().by_plural(GROUP, "v1", plural).expect("policies are built in");
        let policies = ["validatingadmissionpolicies", "mutatingadmissionpolicies"];
        let bindings = ["validatingadmissionpolicybindings", "mutatingadmissionpolicybindings"];
        policies.into_iter().chain(bindings).map(|plural| keys::collection(kind(plural), "")).collect()
    }

    fn add(&mut self, object: &KeyValue) {
        let json: Value = serde_json::from_slice(&object.value).unwrap_or_default();
        let (name @ (phase, _), revision) = (policy_key(&json), object.mod_revision);
        if is_binding(&json) {
            self.bindings.insert(name, (revision, Arc::new(Binding::read(&json))));
        } else {
            self.policies.insert(name, (revision, Arc::new(Policy::read(phase, &json))));
        }
    }

    fn remove(&mut self, object: &KeyValue) {
        let json: Value = serde_json::from_slice(&object.value).unwrap_or_default();
        let name = policy_key(&json);
        // Remove only this revision of the object, since a newer one may already be indexed.
        if is_binding(&json) {
            self.bindings.retain(|candidate, (revision, _)| *candidate != name || *revision != object.mod_revision);
        } else {
            self.policies.retain(|candidate, (revision, _)| *candidate != name || *revision != object.mod_revision);
        }
    }
}

fn policy_key(object: &Value) -> PolicyKey {
    let phase = if str_field(object, "kind").starts_with("Mutating") { Phase::Mutating } else { Phase::Validating };
    (phase, owned_name(object))
}

fn is_binding(object: &Value) -> bool {
    str_field(object, "kind").ends_with("Binding")
}

impl Policies {
    /// Returns the bound policies that match a request.
    pub fn matching(&self, phase: Phase, catalog: &Catalog, request: &AdmissionRequest<'_>) -> Vec<BoundPolicy> {
        // A delete has no object to mutate.
        if phase == Phase::Mutating && request.operation == "DELETE" {
            return Vec::new();
        }
        let bound = |(_, binding): &(u64, Arc<Binding>)| {
            let (_, policy) = self.policies.get(&(phase, binding.policy_name.clone()))?;
            let kind = policy.match_resources.matching_kind(catalog, request)?;
            let is_bound = binding.match_resources.as_ref().is_none_or(|it| it.matches_as_binding(catalog, request));
            is_bound.then(|| BoundPolicy { policy: policy.clone(), binding: binding.clone(), kind })
        };
        self.bindings
            .iter()
            .filter(|((binding_phase, _), _)| *binding_phase == phase)
            .filter_map(|(_, binding)| bound(binding))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bound_policy_yields_findings() {
        let policy = |spec: Value| {
            Arc::new(Policy::read(Phase::Validating, &json!({"metadata": {"name": "replica-limit"}, "spec": spec})))
        };
        let binding = |actions: Value| {
            let spec = json!({"policyName": "replica-limit", "validationActions": actions});
            Arc::new(Binding::read(&json!({"metadata": {"name": "prod"}, "spec": spec})))
        };
        let (object, request) = (json!({"spec": {"replicas": 7}}), json!({"operation": "CREATE"}));
        let findings_of = |spec: Value, actions: Value| {
            let kind = kinds::catalog::core("pods").clone();
            let bound_policy = BoundPolicy { policy: policy(spec), binding: binding(actions), kind };
            bound_policy.findings(Activation::new([("object", &object), ("request", &request)]))
        };
        let replica_limit = |extra_fields: Value| {
            let mut validation = json!({"expression": "object.spec.replicas <= variables.max"});
            validation.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
            json!({"variables": [{"name": "max", "expression": "5"}], "validations": [validation]})
        };
        let denied = "ValidatingAdmissionPolicy 'replica-limit' with binding 'prod' denied request: ";
        let deny = || json!(["Deny"]);
        let denial = |error: &str| {
            Finding::Denial(PolicyDenial { reason: Reason::Invalid, message: format!("{denied}{error}") })
        };
        let annotation = |expression: &str| json!({"auditAnnotations": [{"key": "k", "valueExpression": expression}]});
        for (spec, actions, want) in [
            (
                replica_limit(json!({})),
                deny(),
                vec![denial("failed expression: object.spec.replicas <= variables.max")],
            ),
            (replica_limit(json!({"message": "too many"})), deny(), vec![denial("too many")]),
            (
                replica_limit(json!({"messageExpression": "'not ' + string(object.spec.replicas)"})),
                json!(["Warn"]),
                vec![Finding::Warning(
                    "Validation failed for ValidatingAdmissionPolicy 'replica-limit' with binding 'prod': not 7".into(),
                )],
            ),
            (
                replica_limit(json!({"message": "too many"})),
                json!(["Audit"]),
                vec![Finding::Failure(json!({"message": "too many", "policy": "replica-limit", "binding": "prod",
                    "expressionIndex": 0, "validationActions": ["Audit"]}))],
            ),
            (
                annotation("string(object.spec.replicas)"),
                deny(),
                vec![Finding::Annotation("replica-limit/k".into(), "7".into())],
            ),
            (annotation("null"), deny(), vec![]),
            (
                json!({"matchConditions": [{"expression": "request.operation == 'UPDATE'"}], "validations": [{"expression": "false"}]}),
                deny(),
                vec![],
            ),
            (
                json!({"failurePolicy": "Ignore", "validations": [{"expression": "object.spec.missing > 1"}]}),
                deny(),
                vec![],
            ),
        ] {
            assert_eq!(findings_of(spec.clone(), actions), want, "{spec}");
        }
        assert_eq!(findings_of(json!({"validations": [{"expression": "object.spec.missing > 1"}]}), deny()).len(), 1);
        assert!(matches!(findings_of(annotation("object.spec.missing"), deny())[..], [Finding::Denial(_)]));
    }
}
