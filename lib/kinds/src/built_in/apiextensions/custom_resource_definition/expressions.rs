//! Static validation of a CRD schema's CEL rules (`x-kubernetes-validations`).

use api::{
    json::{items, non_empty_str, str_field},
    validation::field::{Errors, Path},
};
use cel::{Type, compile, estimate_cost, max_cardinality};
use serde_json::Value;

use super::{cost::CostTotal, schema::schema_at_path};

const VALIDATIONS_KEY: &str = "x-kubernetes-validations";
const REASONS: [&str; 4] = ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// A schema node and the context that its rules depend on.
pub struct Node<'s> {
    pub schema: &'s Value,
    /// The node is a resource, with `apiVersion`, `kind` and `metadata`.
    pub is_resource: bool,
    /// The value cannot be correlated with an old value.
    pub is_uncorrelatable: bool,
    /// The schema is valid enough to compile rules against.
    pub can_compile: bool,
    /// The maximum number of such values in an object, if bounded.
    pub max_cardinality: Option<u64>,
}

pub fn check(errors: &mut Errors, total: &mut CostTotal, field_path: &Path<'_>, node: &Node<'_>) {
    let list_path = field_path.child(VALIDATIONS_KEY);
    for (index, rule) in items(node.schema, VALIDATIONS_KEY).iter().enumerate() {
        let field_path = list_path.index(index);
        validate_rule_fields(errors, &field_path, rule, node.schema);
        if node.can_compile && !str_field(rule, "rule").trim().is_empty() {
            validate_expression(errors, total, &field_path, rule, node);
        }
    }
}

/// Validates a rule's fields other than the expression.
fn validate_rule_fields(errors: &mut Errors, field_path: &Path<'_>, rule: &Value, schema: &Value) {
    let has_breaks = |text: &str| text.trim().contains(['\n', '\r']);
    let is_blank = |key: &str| non_empty_str(rule, key).is_some_and(|text| text.trim().is_empty());
    let (expression, message) = (str_field(rule, "rule"), str_field(rule, "message"));
    if expression.trim().is_empty() {
        errors.required(&field_path.child("rule"), "");
    } else if is_blank("message") {
        errors.invalid_str(&field_path.child("message"), message, "must not be blank");
    } else if has_breaks(message) {
        errors.invalid_str(&field_path.child("message"), message, "must be one line");
    } else if has_breaks(expression) && message.is_empty() {
        errors.required(&field_path.child("message"), "message must be specified if rule contains line breaks");
    }
    if is_blank("messageExpression") {
        errors.required(&field_path.child("messageExpression"), "must not be blank");
    }
    errors.one_of(&field_path.child("reason"), rule.get("reason").and_then(Value::as_str), &REASONS);
    if let Some(path) = non_empty_str(rule, "fieldPath") {
        let field_path = field_path.child("fieldPath");
        let checks = [
            (path.trim().is_empty(), "must not be blank"),
            (path.contains(['\n', '\r']), "must be one line"),
            (schema_at_path(schema, path).is_none(), "must be a valid path in the schema"),
        ];
        let checks = checks.into_iter().filter(|(applies, _)| *applies);
        errors.invalid_each(&field_path, path, checks.map(|(_, detail)| detail.to_owned()));
    }
}

fn validate_expression(
    errors: &mut Errors,
    total: &mut CostTotal,
    field_path: &Path<'_>,
    rule: &Value,
    node: &Node<'_>,
) {
    let optional = rule.get("optionalOldSelf");
    let self_type = Type::from_schema(node.schema, node.is_resource);
    let old_self_type =
        if optional == Some(&Value::Bool(true)) { Type::optional(self_type.clone()) } else { self_type.clone() };
    let scope = [("self", self_type), ("oldSelf", old_self_type)];
    let (rule_path, expression) = (field_path.child("rule"), str_field(rule, "rule"));
    let compiled = match compile(expression, &scope, &[Type::BOOL]) {
        Ok(compiled) => compiled,
        Err(reason) => return errors.invalid_str(&rule_path, expression, &reason),
    };
    let cardinality = node.max_cardinality.unwrap_or_else(|| max_cardinality(node.schema));
    total.add(
        errors,
        &rule_path,
        estimate_cost(&compiled, &scope, node.schema, node.is_resource).saturating_mul(cardinality),
    );
    let uses_old = compiled.references("oldSelf");
    if uses_old && node.is_uncorrelatable {
        errors.invalid_str(
            &rule_path,
            expression,
            "oldSelf cannot be used on the uncorrelatable portion of the schema",
        );
    }
    if let Some(optional) = optional.filter(|_| !uses_old) {
        errors.invalid(&field_path.child("optionalOldSelf"), optional, "may not be set if oldSelf is not used in rule");
    }
    if let Some(message) = non_empty_str(rule, "messageExpression").filter(|message| !message.trim().is_empty()) {
        let field_path = field_path.child("messageExpression");
        match compile(message, &scope, &[Type::STRING]) {
            Ok(compiled) => {
                total.add(errors, &field_path, estimate_cost(&compiled, &scope, node.schema, node.is_resource))
            }
            Err(reason) => errors.invalid_str(&field_path, message, &reason),
        }
    }
}
