//! Static cost estimation for CEL validation rules, bounded by the maximum request size. Follows Kubernetes' cost
//! model. Where its cost for an operation is not known here, the estimate errs on the low side.

use std::cmp::Reverse;

use cel::common::ast::{ComprehensionExpr, Expr, IdedExpr, LiteralValue, operators};
use serde_json::Value;

use super::schema::{fields, required};
use crate::{
    cel::{MacroCall, MacroKind, additional_properties, property_by_cel_name},
    validation::field::{Errors, Path, is_true, items, str_field},
};

/// The limit for one rule, summed over all values that a request can hold.
const RULE_COST_LIMIT: u64 = 10_000_000;
/// The limit for all rules of a schema.
const SCHEMA_COST_LIMIT: u64 = 100_000_000;
const MAX_REQUEST_BYTES: u64 = 3 << 20;
/// Cost per character of a string traversal.
const STRING_COST_FACTOR: f64 = 0.1;
/// Cost per character of a regular expression.
const REGEX_COST_FACTOR: f64 = 0.25;

/// How many of the costliest rules are reported when the total is over the limit.
const MAX_REPORTED_RULES: usize = 4;

/// The total cost of a schema's rules, and the costliest ones.
#[derive(Default)]
pub struct CostTotal {
    cost: u64,
    /// The cost and field path of the costliest rules, highest first.
    highest: Vec<(u64, String)>,
}

impl CostTotal {
    /// Adds a rule's cost, and reports the rule if it is over the limit.
    pub fn add(&mut self, errors: &mut Errors, path: &Path<'_>, cost: u64) {
        if cost > RULE_COST_LIMIT {
            errors.forbidden(path, &format!("estimated rule cost {}", excess(cost, RULE_COST_LIMIT)));
        }
        self.cost = self.cost.saturating_add(cost);
        if self.highest.len() < MAX_REPORTED_RULES || self.highest.last().is_some_and(|(lowest, _)| cost > *lowest) {
            self.highest.push((cost, path.to_string()));
            self.highest.sort_by_key(|(cost, _)| Reverse(*cost));
            self.highest.truncate(MAX_REPORTED_RULES);
        }
    }

    /// Reports an error if the total is over the limit.
    pub fn check(&self, errors: &mut Errors, path: &Path<'_>) {
        if self.cost <= SCHEMA_COST_LIMIT {
            return;
        }
        for (_, field) in &self.highest {
            errors.forbidden(
                &Path::root(field),
                "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema",
            );
        }
        let excess = excess(self.cost, SCHEMA_COST_LIMIT);
        errors.forbidden(path, &format!("estimated cost of all rules {excess}"));
    }
}

/// The estimated size and cost of a subexpression.
#[derive(Clone, Copy)]
struct Estimate<'s> {
    /// Set if the value is part of `self` or `oldSelf`.
    schema: Option<&'s Value>,
    /// The maximum number of characters, items or entries.
    size: u64,
    cost: u64,
}

/// Estimates a rule's cost over all the values that it runs on. There are `cardinality` such values or, if that is
/// unbounded, as many as fit into a request.
pub fn estimate_rule(expression: &IdedExpr, schema: &Value, cardinality: Option<u64>) -> u64 {
    let self_estimate = Estimate::from_schema(Some(schema), 1);
    let cost = estimate_expression(expression, &[("self", self_estimate), ("oldSelf", self_estimate)]).cost;
    cost.saturating_mul(cardinality.unwrap_or_else(|| MAX_REQUEST_BYTES / (min_json_bytes(schema) + 1)))
}

/// Describes by how much a cost exceeds a limit.
fn excess(cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100x".to_owned(),
        // Avoid rounding to a factor of 1.0.
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!("exceeds budget by factor of {factor}; try adding maxItems, maxProperties and maxLength")
}

impl<'s> Estimate<'s> {
    fn from_schema(schema: Option<&'s Value>, cost: u64) -> Estimate<'s> {
        Estimate { schema, size: schema.map_or(1, max_size), cost }
    }

    fn computed(size: u64, cost: u64) -> Estimate<'s> {
        Estimate { schema: None, size, cost }
    }

    /// Returns the schema of a list's items or a map's values.
    fn item(self) -> Option<&'s Value> {
        self.schema.and_then(|schema| schema.get("items").or_else(|| additional_properties(schema)))
    }
}

/// The variables in scope, innermost last.
type Scope<'a, 's> = &'a [(&'a str, Estimate<'s>)];

/// The fixed costs of list, map and struct literals (10, 30 and 40) are cel-go's.
fn estimate_expression<'s>(expression: &IdedExpr, scope: Scope<'_, 's>) -> Estimate<'s> {
    match &expression.expr {
        Expr::Literal(LiteralValue::String(text)) => Estimate::computed(text.inner().len() as u64, 0),
        Expr::Literal(_) | Expr::Unspecified => Estimate::computed(1, 0),
        Expr::Ident(name) => {
            let variable_entry = scope.iter().rev().find(|(variable, _)| *variable == name);
            variable_entry.map_or(Estimate::computed(1, 1), |(_, estimate)| Estimate { cost: 1, ..*estimate })
        }
        Expr::Select(select) => {
            let from = estimate_expression(&select.operand, scope);
            let field = from.schema.and_then(|schema| {
                additional_properties(schema).or_else(|| property_by_cel_name(schema, &select.field))
            });
            Estimate::from_schema(field.filter(|_| !select.test), from.cost.saturating_add(1))
        }
        Expr::List(list) => {
            let costs = list.elements.iter().map(|item| estimate_expression(item, scope).cost);
            Estimate::computed(list.elements.len() as u64, costs.fold(10, u64::saturating_add))
        }
        Expr::Map(map) => Estimate::computed(map.entries.len() as u64, 30),
        Expr::Struct(_) => Estimate::computed(1, 40),
        Expr::Call(call) => match MacroCall::recognize(&expression.expr) {
            Some(macro_call) => macro_cost(&macro_call, scope),
            None => {
                let args = call.target.as_deref().into_iter().chain(&call.args);
                call_cost(&call.func_name, &args.map(|part| estimate_expression(part, scope)).collect::<Vec<_>>())
            }
        },
        Expr::Comprehension(comprehension) => comprehension_cost(comprehension, scope),
    }
}

fn comprehension_cost<'s>(comprehension: &ComprehensionExpr, scope: Scope<'_, 's>) -> Estimate<'s> {
    let (range, start) =
        (estimate_expression(&comprehension.iter_range, scope), estimate_expression(&comprehension.accu_init, scope));
    let mut inner = scope.to_vec();
    let is_list = range.schema.is_some_and(|schema| schema.get("items").is_some());
    let item = Estimate::from_schema(range.item().filter(|_| is_list), 1);
    inner.extend([(&*comprehension.accu_var, Estimate::computed(1, 1)), (&*comprehension.iter_var, item)]);
    let step = estimate_expression(&comprehension.loop_cond, &inner)
        .cost
        .saturating_add(estimate_expression(&comprehension.loop_step, &inner).cost);
    let steps = step.saturating_mul(range.size);
    let end = estimate_expression(&comprehension.result, &inner).cost;
    let size = if matches!(comprehension.accu_init.expr, Expr::List(_)) { range.size } else { 1 };
    Estimate::computed(size, [range.cost, start.cost, steps, end].into_iter().fold(0, u64::saturating_add))
}

/// Estimates a macro that the parser leaves as a call.
fn macro_cost<'s>(macro_call: &MacroCall<'_>, scope: Scope<'_, 's>) -> Estimate<'s> {
    const ITERATION_COST: u64 = 4;
    let (target, mut inner) = (estimate_expression(macro_call.target, scope), scope.to_vec());
    let runs_once = matches!(macro_call.kind, MacroKind::Bind | MacroKind::OptMap | MacroKind::OptFlatMap);
    let item = if runs_once { Estimate { cost: 1, ..target } } else { Estimate::from_schema(target.item(), 1) };
    match macro_call.second_name {
        Some(second) => inner.extend([(macro_call.name, Estimate::computed(1, 1)), (second, item)]),
        None => inner.push((macro_call.name, item)),
    }
    let body = estimate_expression(macro_call.body, &inner);
    if runs_once {
        return Estimate { cost: target.cost.saturating_add(body.cost), ..body };
    }
    let filter = macro_call.filter.map_or(0, |filter| estimate_expression(filter, &inner).cost);
    let step = ITERATION_COST.saturating_add(filter).saturating_add(body.cost);
    let size = if matches!(macro_call.kind, MacroKind::Exists | MacroKind::All | MacroKind::ExistsOne) {
        1
    } else {
        target.size
    };
    Estimate::computed(size, target.cost.saturating_add(step.saturating_mul(target.size)))
}

/// Estimates a call, including its arguments.
fn call_cost<'s>(name: &str, args: &[Estimate<'s>]) -> Estimate<'s> {
    use operators::{
        ADD, CONDITIONAL, EQUALS, GREATER, GREATER_EQUALS, IN, INDEX, LESS, LESS_EQUALS, LOGICAL_AND, LOGICAL_OR,
        NOT_EQUALS,
    };
    let cost = args.iter().fold(0, |sum: u64, estimate| sum.saturating_add(estimate.cost));
    let computed = |size: u64, call_cost: u64| Estimate::computed(size, cost.saturating_add(call_cost));
    match (name, args) {
        (LOGICAL_AND | LOGICAL_OR, _) => computed(1, 0),
        (CONDITIONAL, [test, left, right]) => {
            let longer = if left.size > right.size { left } else { right };
            Estimate { cost: test.cost.saturating_add(left.cost.max(right.cost)), ..*longer }
        }
        (EQUALS | NOT_EQUALS | LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, [left, right]) => {
            computed(1, scaled(left.size.min(right.size), STRING_COST_FACTOR))
        }
        (IN, [_, list]) if list.schema.is_none_or(|schema| additional_properties(schema).is_none()) => {
            computed(1, list.size)
        }
        (INDEX, [from, _]) => Estimate { cost: cost.saturating_add(1), ..Estimate::from_schema(from.item(), 0) },
        (ADD, [left, right]) => computed(left.size.saturating_add(right.size), 1),
        ("startsWith" | "endsWith", [_, part]) => computed(1, scaled(part.size, STRING_COST_FACTOR)),
        ("contains", [receiver, part]) => {
            computed(1, scaled(receiver.size, STRING_COST_FACTOR).saturating_mul(scaled(part.size, STRING_COST_FACTOR)))
        }
        ("matches" | "find" | "findAll", [receiver, pattern, ..]) => computed(
            1,
            scaled(receiver.size.saturating_add(1), STRING_COST_FACTOR)
                .saturating_mul(scaled(pattern.size, REGEX_COST_FACTOR)),
        ),
        ("lowerAscii" | "upperAscii" | "trim" | "substring" | "replace" | "split" | "join", [receiver, ..]) => {
            computed(1, scaled(receiver.size, STRING_COST_FACTOR))
        }
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", [receiver, ..]) => computed(1, receiver.size),
        _ => computed(1, 1),
    }
}

fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// Returns the tightest size bound in a schema and its `allOf`.
pub fn bound(schema: &Value, key: &str) -> Option<u64> {
    let schemas = std::iter::once(schema).chain(items(schema, "allOf"));
    schemas.filter_map(|schema| schema.get(key)?.as_u64()).min()
}

/// Returns the maximum number of characters, items or entries. Without a declared bound, it is what fits into a request
/// after JSON punctuation: 2 bytes of quotes or brackets, 1 per item and 6 per map entry.
fn max_size(schema: &Value) -> u64 {
    let declared = |key: &str| bound(schema, key);
    match str_field(schema, "type") {
        _ if is_true(schema, "x-kubernetes-int-or-string") => MAX_REQUEST_BYTES - 2,
        "string" => {
            let longest = items(schema, "enum").iter().filter_map(Value::as_str).map(|text| text.len() as u64).max();
            // A character has up to four bytes.
            let declared = declared("maxLength").map(|max_length| max_length.saturating_mul(4));
            declared.or(longest).unwrap_or(if schema.get("format").is_some() { 1 } else { MAX_REQUEST_BYTES - 2 })
        }
        "array" => declared("maxItems")
            .unwrap_or_else(|| (MAX_REQUEST_BYTES - 2) / (schema.get("items").map_or(0, min_json_bytes) + 1)),
        "object" => match additional_properties(schema) {
            Some(value_schema) => declared("maxProperties")
                .unwrap_or_else(|| (MAX_REQUEST_BYTES - 2) / (min_json_bytes(value_schema) + 6)),
            None => 1,
        },
        _ => 1,
    }
}

/// Returns the minimum JSON size in bytes. Each required field adds its name, two quotes, a colon and a comma.
fn min_json_bytes(schema: &Value) -> u64 {
    match str_field(schema, "type") {
        "boolean" => 4,
        "string" | "array" => 2,
        "object" => {
            let required = required(schema);
            let must_be_sent = |name: &str, field: &Value| required.contains(name) && field.get("default").is_none();
            let must_be_sent = fields(schema).filter(|(name, field)| must_be_sent(name, field));
            must_be_sent
                .fold(2, |sum: u64, (name, field)| sum.saturating_add(name.len() as u64 + 4 + min_json_bytes(field)))
        }
        _ => 1,
    }
}
