//! The CEL interpreter. Everything that it does is charged to a budget, which bounds the time for any expression and
//! input.

use std::cell::Cell;

use super::{
    Activation, EvalError,
    checker::JSON_PATCH,
    cost::{
        LIST_COST, MAP_COST, STRUCT_COST,
        budget::{BYTES_PER_STEP, Budget},
        runtime::{call_cost, result_cost},
    },
    library::standard,
    syntax::{Access, Call, Expr, Op, operators::*},
    value::Cel,
};

mod macros;

pub type EvalResult = Result<Cel, EvalError>;

pub fn evaluate(expr: &Expr, activation: &Activation) -> EvalResult {
    let evaluator = Evaluator { activation, budget: Budget::new(&activation.spent) };
    let result = evaluator.eval(expr, None);
    evaluator.budget.check()?;
    // Later expressions can nest the result repeatedly.
    result.and_then(|value| evaluator.budget.traverse(&value).map(|_| value))
}

struct Evaluator<'a> {
    activation: &'a Activation,
    budget: Budget<'a>,
}

/// A variable bound by a macro, linked to the enclosing scope.
struct Local<'s> {
    name: &'s str,
    value: &'s Cel,
    outer: Scope<'s>,
    /// Charged when the variable is first read.
    deferred_cost: Cell<u64>,
}

impl<'s> Local<'s> {
    fn new(name: &'s str, value: &'s Cel, outer: Scope<'s>) -> Local<'s> {
        Local { name, value, outer, deferred_cost: Cell::new(0) }
    }
}

type Scope<'s> = Option<&'s Local<'s>>;

impl Evaluator<'_> {
    fn eval(&self, expr: &Expr, scope: Scope<'_>) -> EvalResult {
        self.budget.charge(path_cost(expr))?;
        self.eval_in_path(expr, scope)
    }

    /// Evaluates without [`path_cost`], which the operands of selections, indexes and conditionals do not pay.
    fn eval_in_path(&self, expr: &Expr, scope: Scope<'_>) -> EvalResult {
        self.budget.step(1)?;
        match &expr.op {
            Op::Literal(value) => Ok(value.clone()),
            Op::Ident(name) => self.resolve(name, scope),
            Op::Select(name, access) => self
                .eval_in_path(&expr.args[0], scope)
                .and_then(|operand| self.select(&expr.args[0], &operand, name, *access)),
            Op::List(marks) => self.list(marks, &expr.args, scope),
            Op::Map(marks) => self.map(marks, &expr.args, scope),
            Op::Struct(name, fields) => self.object(name, fields, &expr.args, scope),
            Op::Macro(kind, names) => self.eval_macro(*kind, names, &expr.args, scope),
            Op::Call(call) => match (&*call.name, &expr.args[..]) {
                (CONDITIONAL, [condition, lhs, rhs]) => self
                    .eval_bool(condition, scope)
                    .and_then(|is_true| self.eval_in_path(if is_true { lhs } else { rhs }, scope)),
                (LOGICAL_OR | LOGICAL_AND, args) => {
                    self.logical(call.name == LOGICAL_OR, args.iter().map(|arg| self.eval(arg, scope)))
                }
                (INDEX | OPT_INDEX, [operand, key]) => self.index(operand, key, call.name == OPT_INDEX, scope),
                ("or" | "orValue", [optional, default]) => self.or(optional, default, call.name == "orValue", scope),
                (_, args) => self.call(call, args, scope),
            },
        }
    }

    fn eval_bool(&self, expr: &Expr, scope: Scope<'_>) -> Result<bool, EvalError> {
        self.eval(expr, scope).and_then(as_bool)
    }

    fn eval_all(&self, args: &[Expr], scope: Scope<'_>) -> Result<Vec<Cel>, EvalError> {
        let mut values = Vec::with_capacity(args.len());
        for arg in args {
            values.push(self.eval(arg, scope)?);
        }
        Ok(values)
    }

    fn resolve(&self, name: &str, scope: Scope<'_>) -> EvalResult {
        let local = std::iter::successors(scope, |local| local.outer).find(|local| local.name == name);
        self.budget.charge(local.map_or(0, |local| local.deferred_cost.take()))?;
        let value = local.map(|local| local.value).or_else(|| self.activation.variables.get(name)).cloned();
        value.ok_or_else(|| format!("undeclared reference to '{name}'").into())
    }

    fn select(&self, path: &Expr, operand: &Cel, name: &str, access: Access) -> EvalResult {
        let found = match operand.unwrapped() {
            Cel::Map(map) => map.get_by_name(name).or(map.fallback().filter(|_| access != Access::Test)).cloned(),
            Cel::AuthzCheck(check) => check.field(name),
            Cel::Variables => self.activation.policy_variable(name).transpose()?,
            Cel::List(_) | Cel::Set(..) => return Err("unsupported index type 'string' in list".into()),
            _ => None,
        };
        if access == Access::Test {
            let is_free = found.is_none() && matches!(operand, Cel::Optional(_))
                || path_start(path).function() == Some(CONDITIONAL);
            self.budget.charge((!is_free).into())?;
            return Ok(Cel::Bool(found.is_some()));
        }
        self.accessed(operand, found, access == Access::Optional)?.ok_or_else(|| EvalError::NoSuchKey(name.into()))
    }

    fn index(&self, operand: &Expr, key: &Expr, is_optional: bool, scope: Scope<'_>) -> EvalResult {
        match self.eval_in_path(operand, scope)? {
            Cel::Optional(None) => Ok(Cel::NONE),
            operand => self.eval_in_path(key, scope).and_then(|key| self.look_up(&operand, &key, is_optional)),
        }
    }

    fn look_up(&self, operand: &Cel, key: &Cel, is_optional: bool) -> EvalResult {
        if !key.is_key() && key.double().is_none() {
            return Err("unsupported key type".into());
        }
        self.budget.traverse(key)?;
        let found = match (operand.unwrapped(), key) {
            (Cel::Map(map), _) => map.get(key).or(map.fallback()).cloned(),
            (Cel::List(items) | Cel::Set(items, _), _) => {
                let index =
                    key.double().filter(|index| index.fract() == 0.0).ok_or("unsupported index type in list")?;
                items.get(index as usize).filter(|_| index >= 0.0).cloned()
            }
            (Cel::Variables, Cel::String(name)) => self.activation.policy_variable(name).transpose()?,
            _ => None,
        };
        let not_found = if operand.items().is_some() { EvalError::IndexOutOfBounds } else { EvalError::NoSuchKey };
        self.accessed(operand, found, is_optional)?.ok_or_else(|| not_found(key.display_string().into()))
    }

    /// Completes a selection or an index. Every access that follows an optional one is optional, too.
    fn accessed(&self, operand: &Cel, found: Option<Cel>, is_optional: bool) -> Result<Option<Cel>, EvalError> {
        let is_optional = is_optional || matches!(operand, Cel::Optional(_));
        self.budget.charge((found.is_some() || !is_optional).into())?;
        Ok(if is_optional { Some(found.map_or(Cel::NONE, Cel::some)) } else { found })
    }

    fn or(&self, optional: &Expr, default: &Expr, unwraps: bool, scope: Scope<'_>) -> EvalResult {
        match self.eval(optional, scope)? {
            Cel::Optional(None) => self.eval(default, scope),
            Cel::Optional(Some(value)) if unwraps => Ok(Cel::clone(&value)),
            some @ Cel::Optional(_) => Ok(some),
            _ => Err(EvalError::NoSuchOverload),
        }
    }

    fn list(&self, marks: &[bool], args: &[Expr], scope: Scope<'_>) -> EvalResult {
        self.budget.charge(LIST_COST)?;
        list_literal(self.eval_all(args, scope)?, marks)
    }

    fn map(&self, marks: &[bool], args: &[Expr], scope: Scope<'_>) -> EvalResult {
        self.budget.charge(MAP_COST)?;
        let values = self.eval_all(args, scope)?;
        values.iter().step_by(2).try_for_each(|key| self.budget.traverse(key).map(drop))?;
        map_literal(&values, marks)
    }

    /// Evaluates `Object{a: b}` to `{'a': b}`. Type names must match their position: objects under `spec` of an
    /// `Object`, also within lists and maps, must be `Object.spec`.
    fn object(&self, name: &str, fields: &[(String, bool)], args: &[Expr], scope: Scope<'_>) -> EvalResult {
        self.budget.charge(STRUCT_COST)?;
        let mut entries = Vec::new();
        for ((field, is_optional), value) in fields.iter().zip(self.eval_all(args, scope)?) {
            let Some(value) = element(value, *is_optional)? else { continue };
            let expected = format!("{name}.{field}");
            self.budget.step((expected.len() / BYTES_PER_STEP).saturating_mul(self.budget.traverse(&value)?))?;
            if let Some(found) = value.mismatched_type_name(&expected).filter(|_| name != JSON_PATCH) {
                return Err(format!("type mismatch: unexpected type name {found:?}, expected {expected:?}").into());
            }
            entries.push((Cel::string(field), value));
        }
        self.budget.step(name.len() / BYTES_PER_STEP)?;
        Ok(Cel::map(entries)?.with_type_name(name))
    }

    fn call(&self, call: &Call, args: &[Expr], scope: Scope<'_>) -> EvalResult {
        let mut operands = Vec::with_capacity(args.len());
        for arg in args {
            match self.eval(arg, scope) {
                Err(error) if operands.len() + 1 < args.len() && !evaluates_both_operands(call, args) => {
                    return Err(error);
                }
                operand => operands.push(operand),
            }
        }
        self.apply(call, args, operands)
    }

    /// A call is charged even if an operand is an error, which has the size of a null.
    fn apply(&self, call: &Call, args: &[Expr], operands: Vec<EvalResult>) -> EvalResult {
        let failure = operands.iter().find_map(|operand| operand.as_ref().err().cloned());
        for error in operands.iter().filter_map(|operand| operand.as_ref().err()) {
            self.budget.step(error.length() / BYTES_PER_STEP)?;
        }
        let values: Vec<Cel> = operands.into_iter().map(|operand| operand.unwrap_or(Cel::Null)).collect();
        self.charge_call(call, args, &values)?;
        let result = failure.map_or_else(|| self.dispatch(&call.name, &values), Err);
        self.budget.charge(result_cost(call, result.as_ref().ok()))?;
        result
    }

    fn charge_call(&self, call: &Call, args: &[Expr], values: &[Cel]) -> Result<(), EvalError> {
        self.budget.step_call(&call.name, values, &self.activation.patterns)?;
        // Searching a constant list of primitives is free.
        let is_primitive = |item: &Cel| item.is_key() || item.double().is_some();
        let is_free = call.name == IN
            && call.is_resolved
            && args[1].literal().and_then(Cel::items).is_some_and(|items| items.iter().all(is_primitive));
        self.budget.charge(if is_free { 0 } else { call_cost(call, values) })
    }

    fn dispatch(&self, name: &str, values: &[Cel]) -> EvalResult {
        if let Some(authorizer) = &self.activation.authorizer
            && let Some(found) = authorizer.call(name, values)?
        {
            return Ok(found);
        }
        standard::call(name, values)
    }

    /// Evaluates a logical OR (`deciding_value` is true) or AND (false). If any operand equals `deciding_value`, that
    /// is the result, and errors in the other operands are ignored.
    fn logical(&self, deciding_value: bool, operands: impl Iterator<Item = EvalResult>) -> EvalResult {
        let mut failure = None;
        for operand in operands {
            match operand.and_then(as_bool) {
                Ok(value) if value == deciding_value => return Ok(Cel::Bool(value)),
                Ok(_) => {}
                Err(error) => {
                    self.budget.step(error.length() / BYTES_PER_STEP)?;
                    failure.get_or_insert(error);
                }
            }
        }
        failure.map_or(Ok(Cel::Bool(!deciding_value)), Err)
    }
}

/// Whether Kubernetes runs a call as a binary function, which goes on to its second operand if the first is an error.
fn evaluates_both_operands(call: &Call, args: &[Expr]) -> bool {
    match (&*call.name, args) {
        ("format", _) => false,
        ("matches" | "find" | "findAll", [_, pattern]) => pattern.literal().is_none(),
        _ => args.len() == 2 && (call.is_resolved || !call.is_method),
    }
}

/// A path such as `a.b[c]` costs 1 besides its steps, unless it is a presence test or starts at a conditional.
fn path_cost(expr: &Expr) -> u64 {
    let start = path_start(expr);
    let is_path = start.height < expr.height || expr.ident().is_some();
    (is_path && start.function() != Some(CONDITIONAL)).into()
}

fn path_start(expr: &Expr) -> &Expr {
    let mut start = expr;
    while matches!(start.op, Op::Select(_, Access::Required | Access::Optional))
        || matches!(start.function(), Some(INDEX | OPT_INDEX))
    {
        start = &start.args[0];
    }
    start
}

fn as_bool(value: Cel) -> Result<bool, EvalError> {
    if let Cel::Bool(value) = value { Ok(value) } else { Err(EvalError::NoSuchOverload) }
}

pub fn list_literal(values: Vec<Cel>, marks: &[bool]) -> EvalResult {
    let items = values.into_iter().zip(marks).filter_map(|(value, mark)| element(value, *mark).transpose());
    items.collect::<Result<_, _>>().map(Cel::list)
}

/// Builds a map from alternating keys and values.
pub fn map_literal(values: &[Cel], marks: &[bool]) -> EvalResult {
    let mut entries = Vec::with_capacity(marks.len());
    for ([key, value], is_optional) in values.as_chunks().0.iter().zip(marks) {
        entries.push((key.clone(), element(value.clone(), *is_optional)?));
    }
    Cel::map_of_updates(entries)
}

/// Unwraps an optional element of a literal. Returns `None` if it is to be omitted.
fn element(value: Cel, is_optional: bool) -> Result<Option<Cel>, EvalError> {
    match value {
        value if !is_optional => Ok(Some(value)),
        Cel::Optional(value) => Ok(value.as_deref().cloned()),
        _ => Err("an element marked with '?' must be an optional".into()),
    }
}
