//! Estimates the worst-case cost of a CRD validation rule. The result equals Kubernetes' estimate.

use serde_json::Value;

use super::{
    LIST_COST, MAP_COST, STRUCT_COST,
    calls::{self, Operand},
    runtime::size_of,
    sizes::{Path, Size, Sizes, Step},
    sum,
};
use crate::{
    checker::{Typed, check},
    syntax::{
        Access, Expr, Macro, Op, macro_parts,
        operators::{ADD, CONDITIONAL, INDEX},
    },
    types::{OPTIONAL, Scope, Type},
};

/// Estimates one evaluation of an expression that compiles in `scope`. `schema` describes `self`.
pub fn estimate_cost(expr: &Expr, scope: Scope<'_, '_>, schema: &Value, is_resource: bool) -> u64 {
    Estimator { sizes: Sizes::new(schema, is_resource), locals: Vec::new() }.visit(&check(expr, scope).0).cost
}

#[derive(Clone, Copy, Default)]
struct Estimate<'s> {
    cost: u64,
    size: Option<Size>,
    /// Known for literals, and for lists that are built from them.
    entries: Option<Entries>,
    path: Path<'s>,
}

#[derive(Clone, Copy)]
struct Entries {
    is_list: bool,
    key: Size,
    value: Size,
}

impl Estimate<'_> {
    fn new(cost: u64, size: Option<Size>) -> Self {
        Estimate { cost, size, ..Estimate::default() }
    }

    fn size(&self) -> Size {
        self.size.unwrap_or(Size::UNKNOWN)
    }

    fn merged_entries(&self, other: &Self) -> Option<Entries> {
        let (lhs, rhs) = self.entries.zip(other.entries)?;
        Some(Entries { key: lhs.key.union(rhs.key), value: lhs.value.union(rhs.value), ..lhs })
    }
}

impl Entries {
    fn of_list(value: Size) -> Entries {
        Entries { is_list: true, key: Size::exactly(1), value }
    }
}

struct Estimator<'e, 's> {
    sizes: Sizes<'s>,
    /// The variables of the enclosing macros, innermost last.
    locals: Vec<(&'e str, Estimate<'s>)>,
}

impl<'e, 's> Estimator<'e, 's> {
    fn visit(&mut self, typed: &Typed<'e, '_>) -> Estimate<'s> {
        let (outer_scope, mut args) = (self.locals.len(), Vec::new());
        for arg in &typed.args {
            args.push(self.visit(arg));
            if let (Op::Macro(kind, names), [target]) = (&typed.expr.op, &args[..]) {
                self.declare(*kind, names, target, &arg.ty);
            }
        }
        self.locals.truncate(outer_scope);
        let mut estimate = self.combine(typed, &args);
        estimate.size = estimate.size.or_else(|| self.declared_size(estimate.path, &typed.ty));
        estimate
    }

    fn declared_size(&self, path: Path<'s>, ty: &Type<'_>) -> Option<Size> {
        self.sizes.at(path).or_else(|| scalar_size(ty))
    }

    fn combine(&self, typed: &Typed<'e, '_>, args: &[Estimate<'s>]) -> Estimate<'s> {
        let plus_args = |cost: u64| sum(args.iter().map(|arg| arg.cost).chain([cost]));
        let size_range = |first: usize, stride: usize| {
            args.iter().skip(first).step_by(stride).map(Estimate::size).reduce(Size::union).unwrap_or(Size::exactly(0))
        };
        let collection = |cost: u64, count: usize, entries: Entries| Estimate {
            entries: Some(entries),
            ..Estimate::new(plus_args(cost), Some(Size::exactly(count as u64)))
        };
        match &typed.expr.op {
            Op::Literal(value) => Estimate::new(0, Some(Size::exactly(size_of(value)))),
            Op::Ident(name) => match self.locals.iter().rev().find(|(local, _)| local == name) {
                Some((_, local)) => {
                    Estimate { cost: 1, size: self.declared_size(local.path, &typed.ty).or(local.size), ..*local }
                }
                None => {
                    Estimate { path: self.sizes.step(Path::default(), Step::Field(name)), ..Estimate::new(1, None) }
                }
            },
            Op::Select(_, Access::Test) => Estimate::new(plus_args(0), None),
            Op::Select(_, Access::Optional) => Estimate::new(plus_args(1), None),
            Op::Select(name, Access::Required) => Estimate {
                path: self.sizes.step(args[0].path, Step::Field(name)),
                ..Estimate::new(plus_args(matches!(typed.args[0].ty.name(), "object" | "map").into()), None)
            },
            Op::List(marks) => collection(LIST_COST, marks.len(), Entries::of_list(size_range(0, 1))),
            Op::Map(marks) => collection(
                MAP_COST,
                marks.len(),
                Entries { is_list: false, key: size_range(0, 2), value: size_range(1, 2) },
            ),
            Op::Struct(..) => Estimate::new(plus_args(STRUCT_COST), None),
            Op::Macro(kind, _) => macro_estimate(*kind, typed, args),
            // Unlike the function `ip`, the method parses nothing.
            Op::Call(call) if call.is_method && call.name == "ip" => Estimate::new(plus_args(1), None),
            Op::Call(call) => self.call(&call.name, typed, args),
        }
    }

    fn call(&self, name: &str, typed: &Typed<'e, '_>, args: &[Estimate<'s>]) -> Estimate<'s> {
        let plus_args = |cost: u64| sum(args.iter().map(|arg| arg.cost).chain([cost]));
        match (name, args) {
            ("dyn", [arg]) => Estimate { cost: plus_args(1), path: Path::default(), ..*arg },
            (CONDITIONAL, [condition, lhs, rhs]) => Estimate {
                entries: lhs.merged_entries(rhs),
                ..Estimate::new(sum([condition.cost, lhs.cost.max(rhs.cost)]), Some(lhs.size().union(rhs.size())))
            },
            (INDEX, [collection, _]) if typed.args[0].ty.name() != OPTIONAL => Estimate {
                path: self.sizes.step(collection.path, Step::Elements),
                ..Estimate::new(plus_args(1), collection.entries.map(|entries| entries.value))
            },
            _ => {
                let operands = typed.args.iter().zip(args).map(|(typed, arg)| Operand {
                    ty: &typed.ty,
                    literal: typed.expr.literal(),
                    known_size: arg.size,
                    item_size: self
                        .sizes
                        .at(self.sizes.step(arg.path, Step::Elements))
                        .filter(|_| arg.path.length > 0)
                        .unwrap_or(Size::UNKNOWN),
                });
                let (cost, size) = calls::estimate(name, &operands.collect::<Vec<_>>());
                let entries = if name == ADD { args[0].merged_entries(&args[1]) } else { None };
                Estimate { entries, ..Estimate::new(plus_args(cost), size) }
            }
        }
    }

    /// Brings a macro's variables into scope.
    fn declare(&mut self, kind: Macro, names: &'e [String], target: &Estimate<'s>, ty: &Type<'_>) {
        let part = |step, size| Estimate { path: self.sizes.step(target.path, step), ..Estimate::new(0, size) };
        let key = part(Step::Keys, target.entries.map(|entries| entries.key));
        let value = part(Step::Elements, target.entries.map(|entries| entries.value));
        let is_list = target.entries.map_or(ty.name() == "list", |entries| entries.is_list);
        let locals = match kind {
            Macro::Bind => vec![*target],
            Macro::OptMap | Macro::OptFlatMap => vec![Estimate::default()],
            _ if names.len() == 1 => vec![if is_list { value } else { key }],
            _ if target.path.length.is_power_of_two() => vec![key, value],
            // At other depths Kubernetes sizes the key like the value, because their paths share a buffer.
            _ => vec![Estimate { path: value.path, ..key }, value],
        };
        self.locals.extend(names.iter().map(String::as_str).zip(locals));
    }
}

/// A macro costs what its expansion into a loop with an accumulator would. Each call and each read of the accumulator
/// in that expansion costs 1.
fn macro_estimate<'s>(kind: Macro, typed: &Typed<'_, '_>, args: &[Estimate<'s>]) -> Estimate<'s> {
    let (target, filter, body) = macro_parts(args);
    let count = target.size();
    let looped = |once: u64, per_item: u64| {
        let step = sum([per_item, filter.map_or(0, |filter| filter.cost), body.cost]);
        sum([target.cost, once, step.saturating_mul(count.max)])
    };
    let mapped = looped(LIST_COST + 1, LIST_COST + 2);
    // The target is evaluated for `hasValue()`, and again for `value()`.
    let unwrapped = sum([target.cost, target.cost, LIST_COST + 2, body.cost]);
    match kind {
        Macro::All => Estimate::new(looped(1, 3), None),
        Macro::Exists => Estimate::new(looped(1, 4), None),
        Macro::ExistsOne => Estimate::new(looped(2, 2), None),
        Macro::TransformList => Estimate {
            entries: Some(Entries::of_list(Size::up_to(body.size().max))),
            ..Estimate::new(mapped, Some(count))
        },
        Macro::TransformMap => Estimate::new(looped(MAP_COST + 1, 3), Some(count)),
        Macro::TransformMapEntry => Estimate::new(looped(MAP_COST + 1, 2), Some(count)),
        Macro::SortBy => {
            let (cost, size) = calls::sort(count, &macro_parts(&typed.args).2.ty);
            Estimate::new(sum([mapped, LIST_COST + 2, cost]), size)
        }
        Macro::Bind => Estimate { cost: sum([target.cost, LIST_COST, body.cost]), path: Path::default(), ..*body },
        Macro::OptMap => Estimate::new(sum([unwrapped, 1]), None),
        Macro::OptFlatMap => Estimate::new(unwrapped, scalar_size(&typed.ty).map(|size| size.union(body.size()))),
    }
}

fn scalar_size(ty: &Type<'_>) -> Option<Size> {
    match ty.name() {
        "bool" | "int" | "uint" | "double" | "timestamp" | "duration" => Some(Size::exactly(1)),
        OPTIONAL => scalar_size(ty.unwrapped()),
        _ => None,
    }
}
