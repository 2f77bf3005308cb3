//! Common Expression Language (CEL): parsing, type checking and the variable environments.
//! Pure, including its submodules.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use api::validation::field::{Errors, Path};
use serde_json::{Value, json};

mod activation;
mod checker;
mod cost;
mod crd_rules;
mod device_selector;
mod diagnostics;
mod error;
mod eval;
mod fields;
mod library;
mod objects;
mod program;
mod syntax;
mod types;
mod value;

pub use activation::{Activation, PolicyVariables};
use checker::{BIND_NAMESPACE, MUTATION_NAMES};
pub use cost::{estimate_cost, max_cardinality};
pub use crd_rules::CrdRules;
pub use device_selector::{DeviceEvaluator, Selector};
use diagnostics::Issue;
pub use error::EvalError;
pub use fields::{additional_properties, escaped, is_reserved, property_by_cel_name};
pub use library::authz::CelAuthorizer;
pub use program::Program;
use syntax::Expr;
pub use types::{Scope, Type};
pub use value::Cel;

/// Kubernetes' limit for a new expression.
const MAX_EXPRESSION_CHARS: usize = 100_000;
/// A policy variable can wrap an earlier one in a list or map, again and again, so its type is truncated at this depth.
const MAX_TYPE_DEPTH: usize = 5;

/// Parses and checks a new expression. Its type must be one of `expected`, unless that is empty.
pub fn compile(text: &str, scope: Scope<'_, '_>, expected: &[Type<'_>]) -> Result<Expr, String> {
    compile_typed(text, scope, expected).map(|(expr, _)| expr)
}

fn compile_typed<'s>(text: &str, scope: Scope<'_, 's>, expected: &[Type<'_>]) -> Result<(Expr, Type<'s>), String> {
    let (expr, found) = analyze(text, scope).map_err(|issues| compile_error(text, &issues[0]))?;
    if expected.is_empty() || expected.contains(&found) { Ok((expr, found)) } else { Err(wrong_type(expected, &found)) }
}

/// Fails with at least one issue, in source order.
fn analyze<'s>(text: &str, scope: Scope<'_, 's>) -> Result<(Expr, Type<'s>), Vec<Issue>> {
    let expr = parse_new(text).map_err(|issue| vec![issue])?;
    let (typed, mut issues) = checker::check(&expr, scope);
    if issues.is_empty() {
        issues = checker::lint(text, &typed);
        issues.extend(Program::new(&typed).invalid_constants());
    }
    issues.sort_by_key(|issue| issue.offset);
    let found = typed.ty;
    if issues.is_empty() { Ok((expr, found)) } else { Err(issues) }
}

fn parse_new(text: &str) -> Result<Expr, Issue> {
    if text.chars().count() > MAX_EXPRESSION_CHARS {
        return Err(Issue::new(0, format!("expression is longer than {MAX_EXPRESSION_CHARS} characters")));
    }
    syntax::parse(text)
}

fn compile_error(text: &str, issue: &Issue) -> String {
    format!("compilation failed: {}", issue.render(text))
}

fn wrong_type(expected: &[Type<'_>], found: &Type<'_>) -> String {
    let expected = expected.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ");
    format!("compilation failed: must evaluate to {expected}, not {found}")
}

/// Returns every error of a policy's expression. Variables that `scope` lacks have their usual types.
pub fn type_errors(text: &str, scope: Scope<'_, '_>) -> impl Iterator<Item = String> {
    let names = AdmissionEnv::request().names.into_iter().chain(["params", "variables"]);
    let mut full_scope: Vec<(&str, Type<'_>)> = names.map(|name| (name, variable_type(name))).collect();
    full_scope.extend_from_slice(scope);
    analyze(text, &full_scope).err().into_iter().flatten().map(move |issue| issue.render(text))
}

/// Compiles an expression over one variable: `device` in a device selector, `claims` or `user` in the authentication
/// configuration, or `request` in the authorization configuration. Its type may also be `dyn`.
pub fn program(text: &str, variable: &str, expected: &[Type<'_>]) -> Result<Program, String> {
    // In the authorization configuration, `request` is a SubjectAccessReview spec.
    let schema_name = if variable == "request" { "review" } else { variable };
    let bind = (variable == DEVICE).then_some((BIND_NAMESPACE, Type::Any));
    let scope: Vec<(&str, Type<'_>)> = [(variable, variable_type(schema_name))].into_iter().chain(bind).collect();
    let expr = parse_new(text).map_err(|issue| compile_error(text, &issue))?;
    let (typed, issues) = checker::check(&expr, &scope);
    let program = Program::new(&typed);
    if let Some(issue) = issues.into_iter().chain(program.invalid_constants()).next() {
        return Err(compile_error(text, &issue));
    }
    let is_expected = expected.is_empty() || expected.iter().any(|expected| expected.is_compatible(&typed.ty));
    if is_expected { Ok(program) } else { Err(wrong_type(expected, &typed.ty)) }
}

const AUTHORIZER: &str = "authorizer";
const DEVICE: &str = "device";

/// The variables visible to admission expressions.
pub struct AdmissionEnv {
    /// The variables in scope, other than `variables`.
    names: Vec<&'static str>,
    /// Types of the policy's `variables` declared so far.
    variables: Option<Arc<HashMap<String, Type<'static>>>>,
}

impl AdmissionEnv {
    pub fn request() -> AdmissionEnv {
        AdmissionEnv { names: vec!["object", "oldObject", "request", "namespaceObject", AUTHORIZER], variables: None }
    }

    /// Returns a policy's environment, which includes `params` if it has a `paramKind`.
    pub fn policy(spec: &Value) -> AdmissionEnv {
        let mut env = AdmissionEnv::request();
        env.names.extend(spec.get("paramKind").map(|_| "params"));
        env
    }

    pub fn without_authorizer(&self) -> AdmissionEnv {
        let names = self.names.iter().copied().filter(|name| *name != AUTHORIZER).collect();
        AdmissionEnv { names, variables: self.variables.clone() }
    }

    /// Adds the types that mutations construct.
    pub fn with_mutation_types(&self) -> AdmissionEnv {
        AdmissionEnv {
            names: self.names.iter().copied().chain(MUTATION_NAMES).collect(),
            variables: self.variables.clone(),
        }
    }

    /// Declares a variable for subsequent expressions.
    pub fn add(&mut self, name: &str, ty: &Type<'static>) {
        Arc::make_mut(self.variables.get_or_insert_default()).insert(name.to_owned(), ty.truncated(MAX_TYPE_DEPTH));
    }

    /// Type-checks an expression and returns its type, which must be one of `expected` unless that is empty.
    pub fn check(&self, errors: &mut Errors, path: &Path<'_>, text: &str, expected: &[Type<'_>]) -> Type<'static> {
        // Blank expressions are reported elsewhere.
        if text.trim().is_empty() {
            return Type::Any;
        }
        let named = self.names.iter().map(|name| (*name, variable_type(name)));
        let variables = self.variables.iter().map(|types| ("variables", Type::Named(Arc::clone(types))));
        let scope: Vec<(&str, Type<'static>)> = named.chain(variables).collect();
        compile_typed(text, &scope, expected).map(|(_, found)| found).unwrap_or_else(|reason| {
            errors.invalid_str(path, text, &reason);
            Type::Any
        })
    }
}

/// Validates a device selector expression.
pub fn validate_device_selector(errors: &mut Errors, path: &Path<'_>, expression: &Value) {
    let text = expression.as_str().unwrap_or_default();
    if let Err(reason) = program(text, DEVICE, &[Type::BOOL]) {
        errors.invalid_str(path, text, &reason);
    }
}

/// Returns the type of a variable. Those without a fixed schema, such as `object` and `params`, are `dyn`.
fn variable_type(variable: &str) -> Type<'static> {
    match VARIABLES.get(variable) {
        Some(schema) => Type::from_schema(schema, false),
        None if variable == AUTHORIZER => Type::plain(AUTHORIZER),
        None => Type::Any,
    }
}

/// Schemas of the variables whose types are fixed.
static VARIABLES: LazyLock<Value> = LazyLock::new(|| {
    let (text, any) = (json!({"type": "string"}), json!({"x-kubernetes-int-or-string": true}));
    let map = |element: &Value| json!({"type": "object", "additionalProperties": element});
    let list = |element: &Value| json!({"type": "array", "items": element});
    let object = |strings: &str, others: Value| {
        let strings = strings.split_whitespace().map(|name| (name.to_owned(), text.clone()));
        let others = others.as_object().cloned().unwrap_or_default();
        json!({"type": "object", "properties": strings.chain(others).collect::<serde_json::Map<_, _>>()})
    };
    let user = object("username uid", json!({"groups": list(&text), "extra": map(&list(&text))}));
    let (mut kind, mut resource) =
        (object("group version kind", json!({})), object("group version resource", json!({})));
    (kind["$id"], resource["$id"]) = ("GroupVersionKind".into(), "GroupVersionResource".into());
    let condition = object("type status reason message", json!({"lastTransitionTime": any}));
    json!({
        "request": object("subResource requestSubResource name namespace operation", json!({
            "kind": kind, "requestKind": kind, "resource": resource, "requestResource": resource,
            "userInfo": user, "dryRun": {"type": "boolean"}, "options": any,
        })),
        "review": object("user uid", json!({
            "groups": list(&text), "extra": map(&list(&text)), "nonResourceAttributes": object("path verb", json!({})),
            "resourceAttributes": object("namespace verb group version resource subresource name", json!({
                "fieldSelector": any, "labelSelector": any,
            })),
        })),
        "namespaceObject": object("", json!({
            "metadata": object("name generateName namespace resourceVersion", json!({
                "labels": map(&text), "annotations": map(&text), "finalizers": list(&text), "UID": any, "uid": any,
                "generation": any, "creationTimestamp": any, "deletionTimestamp": any, "deletionGracePeriodSeconds": any,
            })),
            "spec": object("", json!({"finalizers": list(&text)})),
            "status": object("phase", json!({"conditions": list(&condition)})),
        })),
        "user": user,
        "device": object("driver", json!({
            "attributes": map(&map(&any)), "capacity": map(&map(&any)), "allowMultipleAllocations": {"type": "boolean"},
        })),
    })
});

#[cfg(test)]
mod tests;
