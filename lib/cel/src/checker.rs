//! The CEL type checker. It reports every error: a subexpression with an error is `dyn`, which always passes.

use super::{
    diagnostics::Issue,
    syntax::{
        Access, Call, Expr, Macro, Op, macro_parts,
        operators::{CONDITIONAL, LOGICAL_AND, LOGICAL_OR},
    },
    types::{OPTIONAL, Scope, Type, type_constant, type_names},
};

mod lints;
mod signatures;
mod unify;

pub use lints::lint;
pub use signatures::is_function;
use unify::{Bindings, MAX_TYPE_PARTS, part_count, substitute};

/// A scope that declares this name enables `cel.bind`. Only device selectors have it.
pub const BIND_NAMESPACE: &str = "cel";
/// A scope that declares these names enables the mutation types and `jsonpatch.escapeKey`.
pub const MUTATION_NAMES: [&str; 3] = ["Object", JSON_PATCH, "jsonpatch"];
pub const JSON_PATCH: &str = "JSONPatch";

/// An expression with the types of all its parts.
pub struct Typed<'e, 's> {
    pub expr: &'e Expr,
    pub ty: Type<'s>,
    pub args: Vec<Typed<'e, 's>>,
    /// Whether this is a call that exactly one overload matches.
    pub is_resolved: bool,
}

pub fn check<'e, 's>(expr: &'e Expr, scope: Scope<'e, 's>) -> (Typed<'e, 's>, Vec<Issue>) {
    let mut checker = Checker { scope: scope.to_vec(), bindings: Bindings::default(), issues: Vec::new() };
    let mut typed = checker.visit(expr);
    checker.finish(&mut typed);
    (typed, checker.issues)
}

impl<'s> Type<'s> {
    /// Infers the type of an expression, or returns its first type error.
    pub fn infer(expr: &Expr, scope: Scope<'_, 's>) -> Result<Type<'s>, String> {
        let (typed, issues) = check(expr, scope);
        issues.into_iter().next().map_or(Ok(typed.ty), |issue| Err(issue.message))
    }

    /// Returns whether a value of this type may turn out to have the other type.
    pub(super) fn is_compatible(&self, other: &Type<'s>) -> bool {
        Bindings::default().unify(self, other)
    }
}

type Inferred<'s> = Result<Type<'s>, String>;

struct Checker<'e, 's> {
    scope: Vec<(&'e str, Type<'s>)>,
    bindings: Bindings<'s>,
    issues: Vec<Issue>,
}

impl<'e, 's> Checker<'e, 's> {
    fn visit(&mut self, expr: &'e Expr) -> Typed<'e, 's> {
        let outer_scope = self.scope.len();
        let mut typed = Typed { expr, ty: Type::Any, args: Vec::with_capacity(expr.args.len()), is_resolved: false };
        for arg in &expr.args {
            typed.args.push(self.visit(arg));
            if let (Op::Macro(kind, names), [target]) = (&expr.op, &typed.args[..]) {
                self.declare(*kind, names, target);
            }
        }
        match self.infer(&mut typed) {
            // A literal keeps its type variables, which a later use may widen.
            Ok(ty) if matches!(expr.op, Op::List(_) | Op::Map(_)) && part_count(&ty) < MAX_TYPE_PARTS => typed.ty = ty,
            Ok(ty) => typed.ty = self.bindings.resolve(&ty),
            Err(message) => self.issues.push(Issue::new(expr.offset, message)),
        }
        self.scope.truncate(outer_scope);
        typed
    }

    fn finish(&self, typed: &mut Typed<'e, 's>) {
        typed.ty = self.bindings.finish(&typed.ty);
        for arg in &mut typed.args {
            self.finish(arg);
        }
    }

    /// Infers the type of an expression from those of its arguments.
    fn infer(&mut self, typed: &mut Typed<'e, 's>) -> Inferred<'s> {
        let args = &typed.args;
        Ok(match &typed.expr.op {
            Op::Literal(value) => type_constant(value.type_name()).map_or(Type::Any, |(_, ty)| ty),
            Op::Ident(name) => match (self.variable(name), type_constant(name)) {
                (Err(_), Some((_, ty))) => Type::Concrete("type", vec![ty]),
                (found, _) => found?,
            },
            Op::Select(name, access) => self.select(&args[0].ty, name, *access)?,
            Op::List(marks) => Type::list(self.element_type(args.iter().zip(marks))),
            Op::Map(marks) => Type::map(
                self.element_type(args.iter().step_by(2).map(|key| (key, &false))),
                self.element_type(args.iter().skip(1).step_by(2).zip(marks)),
            ),
            Op::Struct(name, fields) => self.object(name, fields, args)?,
            Op::Macro(kind, names) => self.macro_type(*kind, names, args)?,
            Op::Call(call) if matches!(&*call.name, LOGICAL_AND | LOGICAL_OR) => {
                args.iter().for_each(|arg| self.expect(&Type::BOOL, arg));
                Type::BOOL
            }
            Op::Call(Call { name, is_method, .. }) => {
                if name == "jsonpatch.escapeKey" {
                    self.variable("jsonpatch")?;
                }
                let types: Vec<_> = args.iter().map(|arg| arg.ty.clone()).collect();
                let results = self.overload_results(name, *is_method, &types)?;
                typed.is_resolved = results.len() == 1;
                results.into_iter().reduce(|lhs, rhs| if lhs == rhs { lhs } else { Type::Any }).unwrap_or(Type::Any)
            }
        })
    }

    fn variable(&self, name: &str) -> Inferred<'s> {
        let found = self.scope.iter().rev().find(|(variable, _)| *variable == name);
        found.map(|(_, ty)| ty.clone()).ok_or_else(|| undeclared(name))
    }

    fn select(&mut self, operand: &Type<'s>, name: &str, access: Access) -> Inferred<'s> {
        self.bindings.unify(&Type::Any, operand.unwrapped());
        let field = operand.unwrapped().field(name)?;
        Ok(match access {
            Access::Test => Type::BOOL,
            Access::Required if operand.name() != OPTIONAL => field,
            Access::Required | Access::Optional => Type::optional(field),
        })
    }

    fn expect(&mut self, expected: &Type<'s>, found: &Typed<'e, 's>) {
        if !self.bindings.unify(&found.ty, expected) {
            self.issues.push(mismatch(found.expr, expected, &found.ty));
        }
    }

    /// Returns the type that an element contributes to a literal.
    fn element(&mut self, element: &Typed<'e, 's>, is_optional: bool) -> Type<'s> {
        if is_optional && !matches!(element.ty, Type::Any | Type::Concrete(OPTIONAL, _)) {
            self.issues.push(mismatch(element.expr, &Type::optional(element.ty.clone()), &element.ty));
        }
        if is_optional { element.ty.unwrapped().clone() } else { element.ty.clone() }
    }

    fn element_type<'a>(&mut self, elements: impl Iterator<Item = (&'a Typed<'e, 's>, &'a bool)>) -> Type<'s>
    where
        'e: 'a,
        's: 'a,
    {
        let types: Vec<_> = elements.map(|(element, is_optional)| self.element(element, *is_optional)).collect();
        types.into_iter().reduce(|lhs, rhs| self.bindings.join(lhs, rhs)).unwrap_or_else(|| self.bindings.new_var())
    }

    /// `Object.spec{replicas: 1}`, `JSONPatch{op: 'remove', path: '/a'}`
    fn object(&mut self, name: &str, fields: &[(String, bool)], values: &[Typed<'e, 's>]) -> Inferred<'s> {
        self.variable(name.split('.').next().unwrap_or(name))?;
        let ty = match name {
            JSON_PATCH => JSON_PATCH,
            "Object" => "Object",
            _ if name.starts_with("Object.") => "part of an Object",
            _ => return Err(undeclared(name)),
        };
        for ((field, is_optional), value) in fields.iter().zip(values) {
            let found = self.element(value, *is_optional);
            if ty != JSON_PATCH || field == "value" {
                continue;
            }
            if !["op", "path", "from"].contains(&field.as_str()) {
                return Err(format!("undefined field '{field}'"));
            }
            if !self.bindings.unify(&Type::STRING, &found) {
                return Err(format!("expected type of field '{field}' is 'string' but provided type is '{found}'"));
            }
        }
        Ok(Type::plain(ty))
    }

    /// Returns the result type of each matching overload. Fails if there is none.
    fn overload_results(&mut self, name: &str, is_method: bool, args: &[Type<'s>]) -> Result<Vec<Type<'s>>, String> {
        let overloads = signatures::overloads(name).ok_or_else(|| undeclared(name))?;
        let (mut results, mut vars) = (Vec::new(), Vec::new());
        for overload in overloads.iter().filter(|it| it.is_method == is_method && it.args.len() == args.len()) {
            vars.resize_with(2, || self.bindings.new_var());
            let expected: Vec<_> = overload.args.iter().map(|ty| substitute(ty, &vars)).collect();
            if self.bindings.unify_all(args, &expected) {
                results.push(self.bindings.resolve(&substitute(&overload.result, &vars)));
                vars.clear();
            }
        }
        if !results.is_empty() {
            return Ok(results);
        }
        let args = match args {
            [receiver, args @ ..] if is_method => format!("{receiver}.({})", type_names(args)),
            _ => format!("({})", type_names(args)),
        };
        Err(format!("found no matching overload for '{name}' applied to '{args}'"))
    }

    /// Brings a macro's variables into scope.
    fn declare(&mut self, kind: Macro, names: &'e [String], target: &Typed<'e, 's>) {
        let types = match (kind, &target.ty) {
            (Macro::Bind, ty) => vec![ty.clone()],
            (Macro::OptMap | Macro::OptFlatMap, _) => {
                let value = self.bindings.new_var();
                self.expect(&Type::optional(value.clone()), target);
                vec![value]
            }
            (_, Type::Concrete("list", params)) if names.len() == 2 => vec![Type::plain("int"), params[0].clone()],
            (_, Type::Concrete("list" | "map", params)) => params.clone(),
            (_, ty) => {
                self.bindings.unify(&Type::Any, ty);
                if ty.name() != "dyn" {
                    let reason = "cannot be range of a comprehension (must be list, map, or dynamic)";
                    self.issues.push(Issue::new(target.expr.offset, format!("expression of type '{ty}' {reason}")));
                }
                vec![Type::Any; 2]
            }
        };
        self.scope.extend(names.iter().map(String::as_str).zip(types));
    }

    fn macro_type(&mut self, kind: Macro, names: &[String], args: &[Typed<'e, 's>]) -> Inferred<'s> {
        let (target, filter, body) = macro_parts(args);
        if let Some(filter) = filter {
            self.expect(&Type::BOOL, filter);
        }
        let body_type = body.ty.clone();
        Ok(match kind {
            Macro::All | Macro::Exists | Macro::ExistsOne => {
                self.expect(&Type::BOOL, body);
                Type::BOOL
            }
            Macro::TransformList => Type::list(body_type),
            Macro::TransformMap => Type::map(self.variable(&names[0])?, body_type),
            Macro::TransformMapEntry => {
                let map = Type::map(self.bindings.new_var(), self.bindings.new_var());
                self.expect(&map, body);
                map
            }
            Macro::SortBy => {
                let list = Type::list(self.bindings.new_var());
                self.expect(&list, target);
                let is_ambiguous = self.overload_results("sort", true, &[Type::list(body_type)])?.len() > 1;
                if is_ambiguous && target.ty.name() == "dyn" { Type::Any } else { list }
            }
            Macro::Bind => self.variable(BIND_NAMESPACE).map(|_| body_type)?,
            Macro::OptMap => Type::optional(body_type),
            Macro::OptFlatMap => {
                let none = Type::optional(self.bindings.new_var());
                self.overload_results(CONDITIONAL, false, &[Type::BOOL, body_type, none])?.remove(0)
            }
        })
    }
}

fn undeclared(name: &str) -> String {
    format!("undeclared reference to '{name}' (in container '')")
}

fn mismatch(expr: &Expr, expected: &Type<'_>, found: &Type<'_>) -> Issue {
    Issue::new(expr.offset, format!("expected type '{expected}' but found '{found}'"))
}
