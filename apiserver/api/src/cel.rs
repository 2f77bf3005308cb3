//! Common Expression Language (CEL): parsing, type checking and the variable environments.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use cel::{IdedExpr as Expression, parser::Parser};
use regex::bytes::Regex;
use serde_json::{Value, json};

use crate::validation::field::{Errors, Path};

mod checker;
mod device_selector;
mod eval;
mod fields;
pub(crate) mod library;
mod macros;
mod signatures;
mod unknown_fields;
mod value;

use checker::{BIND_NAMESPACE, MUTATION_NAMES};
pub use checker::{Scope, Type};
pub use device_selector::{DeviceEvaluator, Selector};
pub use eval::{Activation, Program};
pub use fields::{additional_properties, escaped, is_reserved, property_by_cel_name};
pub use library::authz::CelAuthorizer;
pub use macros::{MacroCall, MacroKind};
use signatures::types_compatible;
pub use unknown_fields::undefined_field_errors;
pub use value::Cel;

/// Limits operators per expression, because the parser recurses along operator chains. Hand-written expressions have
/// fewer than half as many.
const MAX_OPERATORS: usize = 600;
/// A policy variable can wrap an earlier one in a list or map, again and again, so its type is truncated at this depth.
const MAX_TYPE_DEPTH: usize = 5;
/// Matches every CEL token. Operators that form chains are capture group 1.
/// <https://github.com/google/cel-spec/blob/master/doc/langdef.md#syntax>
static TOKENS: LazyLock<Regex> = LazyLock::new(|| {
    let escape = r#"\\(?:[abfnrtv?"'`\\]|[xX]H{2}|uH{4}|UH{8}|[0-3][0-7]{2})"#.replace('H', "[[:xdigit:]]");
    let strings = |quote: &str| {
        let triple_quote = quote.repeat(3);
        let raw = format!("{triple_quote}.*?{triple_quote}|{quote}[^{quote}\r\n]*{quote}");
        let plain =
            format!(r"{triple_quote}(?:{escape}|[^\\])*?{triple_quote}|{quote}(?:{escape}|[^{quote}\\\r\n])*{quote}");
        format!(r"\b[bB]?[rR](?:{raw})|(?:\b[bB]|\B)(?:{plain})")
    };
    let (operators, numbers) = (r"in\b|[=!<>]=|[-+*/%<>!?:.()\[\]{}]", r"[0-9][[:xdigit:]xXuU]*\b");
    let others = format!(r"//[^\n]*|`[\w./ -]+`|({operators})|{numbers}|[A-Za-z_]\w*|[ \t\r\n\x0c]+|,|&&|\|\|");
    let pattern = format!("(?s-u){}|{}|{others}", strings("\""), strings("'"));
    Regex::new(&pattern).unwrap_or_else(|error| panic!("{error}"))
});

fn parse_expression(text: &str) -> Result<Expression, String> {
    if !is_within_operator_limit(text) {
        return Err("expression is too long".to_owned());
    }
    Parser::default().enable_optional_syntax(true).parse(text).map_err(|error| error.to_string())
}

/// Parses and type-checks an expression. Its type must be one of `expected`, unless that is empty.
pub fn compile(text: &str, scope: Scope<'_, '_>, expected: &[Type<'_>]) -> Result<Expression, String> {
    compile_typed(text, scope, expected).map(|(expression, _)| expression)
}

fn compile_typed<'s>(
    text: &str,
    scope: Scope<'_, 's>,
    expected: &[Type<'_>],
) -> Result<(Expression, Type<'s>), String> {
    let compile_error = |reason: &str| format!("compilation failed: {reason}");
    let expression = parse_expression(text).map_err(|reason| compile_error(&reason))?;
    let found = Type::infer(&expression, scope).map_err(|reason| compile_error(&reason))?;
    if expected.is_empty() || expected.iter().any(|expected| types_compatible(expected, &found)) {
        return Ok((expression, found));
    }
    let expected = expected.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ");
    Err(compile_error(&format!("must evaluate to {expected}, not {found}")))
}

/// Compiles an expression over one variable: `device` in a device selector, `claims` or `user` in the authentication
/// configuration, or `request` in the authorization configuration.
pub fn program(text: &str, variable: &str, expected: &[Type<'_>]) -> Result<Program, String> {
    // In the authorization configuration, `request` is a SubjectAccessReview spec.
    let schema_name = if variable == "request" { "review" } else { variable };
    let bind = (variable == DEVICE).then_some((BIND_NAMESPACE, Type::Any));
    let scope: Vec<(&str, Type<'_>)> = [(variable, variable_type(schema_name))].into_iter().chain(bind).collect();
    compile(text, &scope, expected).map(Program::from)
}

/// Checks that operator chains cannot overflow the stack; the parser limits bracket depth itself. A long expression
/// with an unknown token fails the check: the parser would skip that token, and might then read as code what was
/// counted here as a string.
pub fn is_within_operator_limit(expression: &str) -> bool {
    if expression.len() <= MAX_OPERATORS {
        return true;
    }
    let (mut matched, mut operators) = (0, 0);
    for token in TOKENS.captures_iter(expression.as_bytes()) {
        matched += token[0].len();
        operators += usize::from(token.get(1).is_some());
    }
    matched == expression.len() && operators <= MAX_OPERATORS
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
    let (kind, resource) = (object("group version kind", json!({})), object("group version resource", json!({})));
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
            "status": object("phase", json!({})),
        })),
        "user": user,
        "device": object("driver", json!({
            "attributes": map(&map(&any)), "capacity": map(&map(&any)), "allowMultipleAllocations": {"type": "boolean"},
        })),
    })
});

#[cfg(test)]
mod tests;
