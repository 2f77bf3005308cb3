//! The CEL interpreter. Every step is charged against a runtime cost budget, which bounds the time for any expression
//! and input.

use std::{cell::Cell, collections::HashMap, sync::Arc};

use cel::common::ast::{
    CallExpr, EntryExpr, Expr, IdedEntryExpr, LiteralValue,
    operators::{ADD, CONDITIONAL, EQUALS, IN, INDEX, LOGICAL_AND, LOGICAL_OR, NOT_EQUALS, OPT_INDEX, OPT_SELECT},
};
use serde_json::Value;

use super::{
    CelAuthorizer, Expression, checker,
    library::{regex_cache::PaidPatterns, standard::sorted},
    macros::{MacroCall, MacroKind},
    parse_expression,
    signatures::namespaced_function,
    value::{Cel, NO_OVERLOAD},
};
use crate::cel::library::standard;

/// The budget of one expression: about a tenth of a second.
const MAX_EXPRESSION_COST: u64 = 1_000_000;
/// The budget of all expressions evaluated against one activation.
const MAX_TOTAL_COST: u64 = 10_000_000;
const COST_LIMIT_EXCEEDED: &str = "operation cancelled: actual cost limit exceeded";
/// Deeper than any API object; bounds recursion.
const MAX_VALUE_DEPTH: usize = 250;
/// The number of string bytes that cost one step, which is the unit of all costs and budgets.
const BYTES_PER_STEP: usize = 10;
/// The cost of a number written by `format`: up to 309 digits, and 255 after the point.
const FORMAT_NUMBER_COST: usize = 57;
/// The cost of an `authorizer` check, each of which is a separate authorization.
const AUTHZ_CHECK_COST: usize = 10_000;

/// A parsed expression.
#[derive(Debug)]
pub struct Program(Expression);

impl Program {
    pub fn parse(text: &str) -> Result<Program, String> {
        parse_expression(text).map(Program).map_err(|error| format!("compilation error: {error}"))
    }

    pub fn references(&self, variable: &str) -> bool {
        self.0.references().has_variable(variable)
    }
}

impl From<Expression> for Program {
    fn from(expression: Expression) -> Program {
        Program(expression)
    }
}

/// The variables that expressions are evaluated against.
#[derive(Default)]
pub struct Activation {
    variables: HashMap<&'static str, Cel>,
    authorizer: Option<CelAuthorizer>,
    /// The cost of all evaluations so far.
    steps: Cell<u64>,
    patterns: PaidPatterns,
    /// Whether any variable holds a Secret, in which case errors must not quote operands.
    has_secret: bool,
}

impl Activation {
    pub fn new<'v>(variables: impl IntoIterator<Item = (&'static str, &'v Value)>) -> Activation {
        let mut activation = Activation::default();
        for (name, value) in variables {
            activation.has_secret |= value["kind"] == "Secret" && value["apiVersion"] == "v1";
            activation.set(name, Cel::from(value));
        }
        activation
    }

    /// Binds `authorizer`. `resource` becomes `authorizer.requestResource`.
    pub fn with_authorizer(mut self, authorizer: &CelAuthorizer, resource: &Value) -> Activation {
        self.set("authorizer", CelAuthorizer::root_value(resource));
        self.authorizer = Some(authorizer.clone());
        self
    }

    /// Binds `name` to an object of already evaluated values.
    pub fn set_object(&mut self, name: &'static str, values: HashMap<String, Cel>) {
        self.set(name, Cel::object(values));
    }

    /// Binds or replaces a variable.
    pub fn set(&mut self, name: &'static str, value: Cel) {
        self.variables.insert(name, value);
    }

    pub fn cost(&self) -> u64 {
        self.steps.get()
    }

    /// Resets the cost budget.
    pub fn reset_cost(&self) {
        self.steps.set(0);
        self.patterns.clear();
    }

    pub fn eval(&self, program: &Program) -> Result<Cel, String> {
        let remaining_budget = MAX_EXPRESSION_COST.min(MAX_TOTAL_COST.saturating_sub(self.steps.get()));
        let evaluator = Evaluator { activation: self, remaining_budget: Cell::new(remaining_budget) };
        // Charge for the result's size, since later expressions can nest it repeatedly.
        let value = evaluator
            .eval(&program.0, None)
            .and_then(|value| evaluator.charge_size(&value, MAX_VALUE_DEPTH).map(|_| value));
        self.steps.set(self.steps.get() + remaining_budget - evaluator.remaining_budget.get());
        value.map_err(|error| if self.has_secret { without_operands(error) } else { error })
    }

    pub fn eval_bool(&self, program: &Program) -> Result<bool, String> {
        match self.eval(program)? {
            Cel::Bool(is_true) => Ok(is_true),
            _ => Err("expression did not evaluate to a bool".to_owned()),
        }
    }

    pub fn eval_string(&self, program: &Program) -> Result<String, String> {
        match self.eval(program)? {
            Cel::String(text) => Ok(text.to_string()),
            _ => Err("expression did not evaluate to a string".to_owned()),
        }
    }

    /// Evaluates an expression and converts the result to JSON.
    pub fn eval_json(&self, program: &Program) -> Result<Value, String> {
        self.eval(program)?.json().ok_or_else(|| "result cannot be converted to JSON".to_owned())
    }
}

/// Reduces an evaluation error to the part that cannot contain a value.
fn without_operands(error: String) -> String {
    if error == COST_LIMIT_EXCEEDED || error == NO_OVERLOAD {
        return error;
    }
    let mut classes = ["no such key", "index out of bounds", "type conversion error"].into_iter();
    let class = classes.find(|class| error.starts_with(*class)).unwrap_or("evaluation failed");
    format!("{class} (details are omitted because the input contains a Secret)")
}

type EvalResult = Result<Cel, String>;

struct Evaluator<'r> {
    activation: &'r Activation,
    remaining_budget: Cell<u64>,
}

/// A variable bound by a macro, linked to the enclosing scope.
struct LocalBinding<'s> {
    name: &'s str,
    value: Cel,
    outer: Scope<'s>,
}

type Scope<'s> = Option<&'s LocalBinding<'s>>;

impl Evaluator<'_> {
    /// Charges the budget. Once exhausted it always fails, so `||` and `&&` cannot absorb the error.
    fn charge(&self, steps: usize) -> Result<(), String> {
        let remaining_budget = self.remaining_budget.get().checked_sub(steps as u64);
        self.remaining_budget.set(remaining_budget.unwrap_or_default());
        remaining_budget.map(drop).ok_or_else(|| COST_LIMIT_EXCEEDED.to_owned())
    }

    /// Charges for traversing a whole value and returns that cost.
    fn charge_size(&self, value: &Cel, depth: usize) -> Result<usize, String> {
        let child_depth = depth.checked_sub(1).ok_or("value is nested too deeply")?;
        let own_cost = value.length() / BYTES_PER_STEP + 1;
        self.charge(own_cost)?;
        let mut total = own_cost;
        match value {
            Cel::List(items) | Cel::Set(items, _) => {
                for item in items.iter() {
                    total += self.charge_size(item, child_depth)?;
                }
            }
            Cel::Map(map) => {
                for (key, value) in map.entries() {
                    total += self.charge_size(key, child_depth)? + self.charge_size(value, child_depth)?;
                }
            }
            Cel::Optional(Some(value)) => total += self.charge_size(value, child_depth)?,
            _ => {}
        }
        Ok(total)
    }

    fn eval(&self, expression: &Expression, scope: Scope<'_>) -> EvalResult {
        self.charge(1)?;
        match &expression.expr {
            Expr::Literal(literal) => {
                let value = literal_value(literal);
                self.charge(value.length() / BYTES_PER_STEP).map(|()| value)
            }
            Expr::Ident(name) => self.resolve(name, scope),
            Expr::Select(select) => {
                let operand = self.eval(&select.operand, scope)?;
                // `test` is set for `has(operand.field)`.
                if !select.test {
                    return field(&operand, &select.field);
                }
                let operand = if let Cel::Optional(Some(value)) = &operand { &**value } else { &operand };
                match operand {
                    Cel::Map(map) => Ok(Cel::Bool(map.get_by_name(&select.field).is_some())),
                    Cel::Optional(None) => Ok(Cel::Bool(false)),
                    _ => Err(NO_OVERLOAD.to_owned()),
                }
            }
            Expr::List(list) => {
                let mut items = Vec::with_capacity(list.elements.len());
                for (index, element) in list.elements.iter().enumerate() {
                    items.extend(unwrap_optional(self.eval(element, scope)?, list.optional_indices.contains(&index))?);
                }
                Ok(Cel::list(items))
            }
            Expr::Map(map) => self.entries(&map.entries, scope),
            // `Object{a: b}` evaluates to `{'a': b}`.
            Expr::Struct(object) => self.check_type_names(&object.type_name, self.entries(&object.entries, scope)?),
            Expr::Call(call) => match MacroCall::recognize(&expression.expr) {
                Some(macro_call) => self.eval_macro(&macro_call, scope),
                None => self.call(call, scope),
            },
            Expr::Comprehension(_) => {
                let macro_call = MacroCall::recognize(&expression.expr).ok_or("unsupported comprehension")?;
                self.eval_macro(&macro_call, scope)
            }
            Expr::Unspecified => Err("empty expression".to_owned()),
        }
    }

    fn resolve(&self, name: &str, scope: Scope<'_>) -> EvalResult {
        let mut inner = scope;
        while let Some(binding) = inner {
            if binding.name == name {
                return Ok(binding.value.clone());
            }
            inner = binding.outer;
        }
        let as_type = || checker::TYPES.iter().find(|ty| **ty == name).map(|ty| Cel::Type(ty));
        let value = self.activation.variables.get(name).cloned().or_else(as_type);
        value.ok_or_else(|| format!("undeclared reference to '{name}'"))
    }

    fn entries(&self, entries: &[IdedEntryExpr], scope: Scope<'_>) -> EvalResult {
        let mut pairs = Vec::with_capacity(entries.len());
        for entry in entries {
            let (key, value, is_optional) = match &entry.expr {
                EntryExpr::MapEntry(entry) => (self.eval(&entry.key, scope)?, &entry.value, entry.optional),
                EntryExpr::StructField(field) => (Cel::string(&field.field), &field.value, field.optional),
            };
            pairs.extend(unwrap_optional(self.eval(value, scope)?, is_optional)?.map(|value| (key, value)));
        }
        self.map(pairs)
    }

    /// Checks that type names match their position: objects under `spec` of an `Object`, also within lists and maps,
    /// must be `Object.spec`.
    fn check_type_names(&self, name: &str, object: Cel) -> EvalResult {
        let steps = self.charge_size(&object, MAX_VALUE_DEPTH)?;
        self.charge((name.len() / BYTES_PER_STEP).saturating_mul(steps))?;
        if let Cel::Map(fields) = &object
            && name != checker::JSON_PATCH
        {
            for (field, value) in fields.entries() {
                let expected = format!("{name}.{}", field.display_string());
                if let Some(found) = value.mismatched_type_name(&expected) {
                    return Err(format!("type mismatch: unexpected type name {found:?}, expected {expected:?}"));
                }
            }
        }
        Ok(object.with_type_name(name))
    }

    /// Builds a map, charging for sorting its keys.
    fn map(&self, entries: Vec<(Cel, Cel)>) -> EvalResult {
        entries.iter().try_for_each(|(key, _)| self.charge_size(key, MAX_VALUE_DEPTH).map(drop))?;
        Cel::map(entries)
    }

    fn call(&self, call: &CallExpr, scope: Scope<'_>) -> EvalResult {
        let name = &*call.func_name;
        match (name, &call.args[..]) {
            (CONDITIONAL, [test, if_true, if_false]) => match self.eval(test, scope)? {
                Cel::Bool(is_true) => return self.eval(if is_true { if_true } else { if_false }, scope),
                _ => return Err(NO_OVERLOAD.to_owned()),
            },
            (LOGICAL_OR | LOGICAL_AND, [lhs, rhs]) => {
                return self
                    .eval_logical(name == LOGICAL_OR, [lhs, rhs].into_iter().map(|part| self.eval(part, scope)));
            }
            (OPT_SELECT | OPT_INDEX, [operand, key]) => {
                let (operand, key) = (self.eval(operand, scope)?, self.eval(key, scope)?);
                self.charge_size(&key, MAX_VALUE_DEPTH)?;
                let operand = match &operand {
                    Cel::Optional(None) => return Ok(Cel::NONE),
                    Cel::Optional(Some(value)) => &**value,
                    value => value,
                };
                return match operand {
                    Cel::Map(_) | Cel::List(_) | Cel::Set(..) => {
                        Ok(operand.index_by(&key).map_or(Cel::NONE, Cel::some))
                    }
                    _ => Err(NO_OVERLOAD.to_owned()),
                };
            }
            _ => {}
        }
        let qualified_name = namespaced_function(call);
        let mut args = Vec::with_capacity(call.args.len() + 1);
        if let Some(target) = call.target.as_deref().filter(|_| qualified_name.is_none()) {
            args.push(self.eval(target, scope)?);
        }
        if let ("or" | "orValue", [Cel::Optional(optional)], [rhs]) = (name, &args[..], &call.args[..]) {
            return match optional {
                None => self.eval(rhs, scope),
                Some(value) if name == "orValue" => Ok(Cel::clone(value)),
                Some(_) => Ok(args[0].clone()),
            };
        }
        for arg in &call.args {
            args.push(self.eval(arg, scope)?);
        }
        self.apply(qualified_name.as_deref().unwrap_or(name), &args)
    }

    /// Charges for a function call, then makes it.
    fn apply(&self, name: &str, args: &[Cel]) -> EvalResult {
        let length = |value: &Cel| value.items().map_or(0, |items| items.len());
        match (name, args) {
            // Charge for the string whose characters are counted, or for the key that is looked up.
            ("size", [operand @ Cel::String(_)]) | (INDEX, [_, operand]) | (IN, [operand, Cel::Map(_)]) => {
                self.charge_size(operand, MAX_VALUE_DEPTH)?;
            }
            ("size" | "type" | "dyn" | "first" | "last" | "value" | "hasValue" | "optional.of", _) => {}
            (EQUALS | NOT_EQUALS, [lhs, rhs]) => {
                // Lists of different lengths compare unequal at once.
                if length(lhs) == length(rhs) && self.charge_size(lhs, MAX_VALUE_DEPTH)? > 1 {
                    self.charge_size(rhs, MAX_VALUE_DEPTH)?;
                }
                return Ok(Cel::Bool((lhs == rhs) == (name == EQUALS)));
            }
            (ADD, [lhs, rhs]) if lhs.items().is_some() => {
                let is_set = matches!(lhs, Cel::Set(..));
                self.charge(if is_set { length(lhs).saturating_mul(length(rhs)) } else { length(lhs) + length(rhs) })?;
            }
            ("lists.range", [Cel::Int(count)]) => self.charge(usize::try_from(*count).unwrap_or(0))?,
            ("matches" | "find" | "findAll", [Cel::String(text), Cel::String(pattern), ..]) => {
                self.activation.patterns.charge(pattern, |steps| self.charge(steps))?;
                self.charge((text.len() / BYTES_PER_STEP + 1).saturating_mul(pattern.len() / 4 + 1))?;
                // Every character may be a separate match.
                self.charge(if name == "findAll" { text.len() } else { 0 })?;
            }
            ("replace" | "split", [Cel::String(text), Cel::String(part), rest @ ..]) => {
                self.charge(text.len() / BYTES_PER_STEP)?;
                let new_cost = if let [Cel::String(new), ..] = rest { new.len() / BYTES_PER_STEP } else { 0 };
                self.charge(text.matches(&**part).count().saturating_mul(new_cost + 1))?;
            }
            _ => {
                let sizes =
                    args.iter().map(|arg| self.charge_size(arg, MAX_VALUE_DEPTH)).collect::<Result<Vec<_>, _>>()?;
                self.charge(match (name, args, &sizes[..]) {
                    // Quadratic in the number of items.
                    ("distinct", _, [list_cost]) => list_cost.saturating_mul(*list_cost),
                    ("sets.contains" | "sets.equivalent" | "sets.intersects", _, [lhs, rhs]) => {
                        lhs.saturating_mul(*rhs)
                    }
                    ("join", [list, _], [_, separator_cost]) => length(list).saturating_mul(*separator_cost),
                    ("format", [_, values], _) => length(values).saturating_mul(FORMAT_NUMBER_COST),
                    // One step per byte of the URL, since every few bytes may be a separate parameter.
                    ("getQuery", _, [url_cost]) => url_cost.saturating_mul(BYTES_PER_STEP),
                    ("check", [Cel::AuthzCheck(_), _], _) => AUTHZ_CHECK_COST,
                    _ => 0,
                })?;
            }
        }
        match self.activation.authorizer.as_ref().map(|authorizer| authorizer.call(name, args)).transpose()?.flatten() {
            Some(found) => Ok(found),
            None => standard::call(name, args),
        }
    }

    /// Evaluates a logical OR (`deciding_value` is true) or AND (false). If any operand equals `deciding_value`, that
    /// is the result, and errors in the other operands are ignored.
    fn eval_logical(&self, deciding_value: bool, parts: impl Iterator<Item = EvalResult>) -> EvalResult {
        let mut failure = None;
        for part in parts {
            match part {
                Ok(Cel::Bool(truth)) if truth == deciding_value => return Ok(Cel::Bool(deciding_value)),
                Ok(Cel::Bool(_)) => {}
                Ok(_) => failure = Some(NO_OVERLOAD.to_owned()),
                Err(error) => failure = Some(error),
            }
        }
        failure.map_or(Ok(Cel::Bool(!deciding_value)), Err)
    }

    fn eval_macro(&self, macro_call: &MacroCall<'_>, scope: Scope<'_>) -> EvalResult {
        let target = self.eval(macro_call.target, scope)?;
        let eval_body =
            |value: Cel| self.eval(macro_call.body, Some(&LocalBinding { name: macro_call.name, value, outer: scope }));
        match (macro_call.kind, &target) {
            (MacroKind::Bind, _) => return eval_body(target.clone()),
            (MacroKind::OptMap | MacroKind::OptFlatMap, Cel::Optional(None)) => return Ok(Cel::NONE),
            (MacroKind::OptMap, Cel::Optional(Some(value))) => return eval_body(Cel::clone(value)).map(Cel::some),
            (MacroKind::OptFlatMap, Cel::Optional(Some(value))) => return eval_body(Cel::clone(value)),
            (MacroKind::OptMap | MacroKind::OptFlatMap, _) => return Err(NO_OVERLOAD.to_owned()),
            _ => {}
        }
        let (entries, items) = match &target {
            Cel::Map(map) => (map.entries(), &[][..]),
            list => (&[][..], &list.items().ok_or(NO_OVERLOAD)?[..]),
        };
        let entries = entries.iter().cloned();
        let items = items.iter().enumerate().map(|(index, item)| (Cel::Int(index as i64), item.clone()));
        let eval_with_entry = |part: &Expression, (key, item): &(Cel, Cel)| match macro_call.second_name {
            None => {
                let value = if matches!(target, Cel::Map(_)) { key } else { item }.clone();
                self.eval(part, Some(&LocalBinding { name: macro_call.name, value, outer: scope }))
            }
            Some(second) => {
                let outer = LocalBinding { name: macro_call.name, value: key.clone(), outer: scope };
                self.eval(part, Some(&LocalBinding { name: second, value: item.clone(), outer: Some(&outer) }))
            }
        };
        let eval_condition = |part: &Expression, pair: &(Cel, Cel)| match eval_with_entry(part, pair)? {
            Cel::Bool(truth) => Ok(truth),
            _ => Err(NO_OVERLOAD.to_owned()),
        };
        if let MacroKind::Exists | MacroKind::All = macro_call.kind {
            return self.eval_logical(
                macro_call.kind == MacroKind::Exists,
                entries.chain(items).map(|pair| eval_with_entry(macro_call.body, &pair)),
            );
        }
        let mut results = Vec::new();
        for pair in entries.chain(items) {
            let condition =
                if macro_call.kind == MacroKind::ExistsOne { Some(macro_call.body) } else { macro_call.filter };
            if condition.map_or(Ok(true), |filter| eval_condition(filter, &pair))? {
                let value = if macro_call.kind == MacroKind::ExistsOne {
                    Cel::Null
                } else {
                    eval_with_entry(macro_call.body, &pair)?
                };
                results.push((pair, value));
            }
        }
        match macro_call.kind {
            MacroKind::ExistsOne => Ok(Cel::Bool(results.len() == 1)),
            MacroKind::Map => self.map(results.into_iter().map(|((key, _), value)| (key, value)).collect()),
            MacroKind::Entries => {
                let entries = results.iter().map(|(_, value)| match value {
                    Cel::Map(map) => self.charge(map.entries().len()).map(|()| map.entries()),
                    _ => Err(NO_OVERLOAD.to_owned()),
                });
                self.map(entries.collect::<Result<Vec<_>, _>>()?.concat())
            }
            MacroKind::SortBy => {
                results.iter().try_for_each(|(_, key)| self.charge_size(key, MAX_VALUE_DEPTH).map(drop))?;
                sorted(results.into_iter().map(|((_, item), key)| (key, item)).collect())
            }
            _ => Ok(Cel::list(results.into_iter().map(|(_, value)| value).collect())),
        }
    }
}

/// Unwraps an optional element of a literal. Returns `None` if it is to be omitted.
fn unwrap_optional(value: Cel, is_optional: bool) -> Result<Option<Cel>, String> {
    match value {
        value if !is_optional => Ok(Some(value)),
        Cel::Optional(value) => Ok(value.map(|value| Cel::clone(&value))),
        _ => Err(NO_OVERLOAD.to_owned()),
    }
}

/// Evaluates `operand.name`.
fn field(operand: &Cel, name: &str) -> EvalResult {
    match operand {
        Cel::Map(map) => {
            map.get_by_name(name).or(map.fallback()).cloned().ok_or_else(|| format!("no such key: {name}"))
        }
        Cel::Optional(None) => Ok(Cel::NONE),
        Cel::Optional(Some(value)) => Ok(field(value, name).map_or(Cel::NONE, Cel::some)),
        Cel::AuthzCheck(check) => check.field(name).ok_or_else(|| format!("no such key: {name}")),
        // `google.protobuf.Timestamp`
        Cel::Type(qualified_name) => {
            let full_name = format!("{qualified_name}.{name}");
            checker::TYPES
                .iter()
                .find(|ty| **ty == full_name)
                .map(|ty| Cel::Type(ty))
                .ok_or_else(|| NO_OVERLOAD.to_owned())
        }
        _ => Err(NO_OVERLOAD.to_owned()),
    }
}

fn literal_value(literal: &LiteralValue) -> Cel {
    match literal {
        LiteralValue::Boolean(is_true) => Cel::Bool(*is_true.inner()),
        LiteralValue::Bytes(bytes) => Cel::Bytes(Arc::from(bytes.inner())),
        LiteralValue::Double(number) => Cel::Double(*number.inner()),
        LiteralValue::Int(number) => Cel::Int(*number.inner()),
        LiteralValue::Null => Cel::Null,
        LiteralValue::String(text) => Cel::string(text.inner()),
        LiteralValue::UInt(number) => Cel::Uint(*number.inner()),
    }
}
