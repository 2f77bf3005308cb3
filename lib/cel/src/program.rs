//! Prepares an expression for evaluation: folds its constants, and records what evaluation needs to know of its types.

use api::validation::regex::is_valid_pattern;

use super::{
    checker::{Typed, check},
    diagnostics::Issue,
    eval::{list_literal, map_literal},
    library::standard,
    syntax::{self, Expr, Op, operators::IN},
    types::{Scope, type_constant},
    value::Cel,
};

const CONVERSIONS: [&str; 10] =
    ["bool", "bytes", "double", "duration", "dyn", "int", "string", "timestamp", "type", "uint"];

/// An expression that is ready to run.
#[derive(Debug)]
pub struct Program(pub(super) Expr);

impl Program {
    /// Prepares a stored expression whose variables are `dyn`.
    pub fn parse(text: &str) -> Result<Program, String> {
        Program::parse_in(text, &[])
    }

    /// Prepares a stored expression. Only a syntax error fails, since it may not pass today's other checks.
    pub fn parse_in(text: &str, scope: Scope<'_, '_>) -> Result<Program, String> {
        let expr = syntax::parse(text).map_err(|issue| format!("compilation error: {}", issue.render(text)))?;
        Ok(Program::new(&check(&expr, scope).0))
    }

    pub(super) fn new(typed: &Typed<'_, '_>) -> Program {
        Program(plan(typed))
    }

    pub fn references(&self, variable: &str) -> bool {
        self.0.references(variable)
    }

    /// Finds the constant patterns that are invalid, and the conversions of constants that failed to fold.
    pub(super) fn invalid_constants(&self) -> Vec<Issue> {
        let (mut issues, mut pending) = (Vec::new(), vec![&self.0]);
        while let Some(expr) = pending.pop() {
            pending.extend(&expr.args);
            let name = expr.function().unwrap_or_default();
            let invalid = match (name, &expr.args[..]) {
                ("matches" | "find" | "findAll", [_, pattern, ..]) => {
                    matches!(pattern.literal(), Some(Cel::String(text)) if !is_valid_pattern(text)).then_some(pattern)
                }
                (_, [arg]) if CONVERSIONS.contains(&name) && arg.literal().is_some() => Some(arg),
                _ => None,
            };
            issues.extend(invalid.map(|arg| Issue::new(arg.offset, format!("invalid {name} argument"))));
        }
        issues
    }
}

fn plan(typed: &Typed<'_, '_>) -> Expr {
    let mut args = Vec::with_capacity(typed.args.len());
    for arg in &typed.args {
        args.push(plan(arg));
    }
    plan_node(typed, args)
}

fn plan_node(typed: &Typed<'_, '_>, mut args: Vec<Expr>) -> Expr {
    let (mut op, offset) = (typed.expr.op.clone(), typed.expr.offset);
    let literal = |value: Cel| Expr::new(Op::Literal(value), Vec::new(), offset);
    if let Some((name, ty)) = typed.expr.ident().and_then(type_constant)
        && typed.ty.name() == "type"
        && typed.ty.params() == [ty]
    {
        return literal(Cel::Type(name));
    }
    if let Op::Call(call) = &mut op {
        call.is_resolved = typed.is_resolved;
        match (&*call.name, typed.ty.name()) {
            // The sum of an empty list depends on its static type, so it becomes a second argument.
            ("sum", "uint") => args.push(literal(Cel::Uint(0))),
            ("sum", "double") => args.push(literal(Cel::Double(0.0))),
            ("sum", "duration") => args.push(literal(Cel::Duration(0))),
            (IN, _)
                if call.is_resolved && args[1].literal().and_then(Cel::items).is_some_and(|items| items.is_empty()) =>
            {
                return literal(Cel::Bool(false));
            }
            _ => {}
        }
    }
    fold(&op, &args).map_or_else(|| Expr::new(op, args, offset), literal)
}

fn fold(op: &Op, args: &[Expr]) -> Option<Cel> {
    let values = args.iter().map(|arg| arg.literal().cloned()).collect::<Option<Vec<_>>>()?;
    match op {
        Op::List(marks) => list_literal(values, marks).ok(),
        Op::Map(marks) => map_literal(&values, marks).ok(),
        Op::Call(call) if CONVERSIONS.contains(&&*call.name) => standard::call(&call.name, &values).ok(),
        _ => None,
    }
}
