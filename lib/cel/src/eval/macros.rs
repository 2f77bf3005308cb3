//! Evaluates macros. A macro costs what its expansion into a loop with an accumulator would.

use super::{EvalResult, Evaluator, Local, Scope, as_bool};
use crate::{
    EvalError,
    cost::{LIST_COST, runtime::sort_cost},
    library::lists::sorted,
    syntax::{Expr, Macro, macro_parts},
    value::Cel,
};

/// A macro that iterates over a list or a map.
struct Comprehension<'a> {
    evaluator: &'a Evaluator<'a>,
    names: &'a [String],
    range: Range<'a>,
    scope: Scope<'a>,
}

#[derive(Clone, Copy)]
enum Range<'a> {
    Items(&'a [Cel]),
    Entries(&'a [(Cel, Cel)]),
}

impl Evaluator<'_> {
    pub(super) fn eval_macro(&self, kind: Macro, names: &[String], args: &[Expr], scope: Scope<'_>) -> EvalResult {
        let cost_before = self.budget.cost();
        self.eval(&args[0], scope).and_then(|target| {
            let (_, filter, body) = macro_parts(args);
            let eval_body = |value: &Cel, cost: u64| {
                self.eval(body, Some(&Local { deferred_cost: cost.into(), ..Local::new(&names[0], value, scope) }))
            };
            let range = match (kind, &target) {
                (Macro::Bind, value) => return eval_body(value, 0),
                (Macro::OptMap | Macro::OptFlatMap, Cel::Optional(None)) => {
                    return self.budget.charge(2).map(|()| Cel::NONE);
                }
                (Macro::OptMap | Macro::OptFlatMap, Cel::Optional(Some(value))) => {
                    // The expansion evaluates the target again if the body reads the variable.
                    let unwrap_cost = self.budget.cost() - cost_before + 1;
                    self.budget.charge(1 + u64::from(kind == Macro::OptMap))?;
                    return eval_body(value, unwrap_cost)
                        .map(|value| if kind == Macro::OptMap { Cel::some(value) } else { value });
                }
                (Macro::OptMap | Macro::OptFlatMap, _) => return Err(EvalError::NoSuchOverload),
                (_, Cel::Map(map)) => Range::Entries(map.entries()),
                (_, Cel::List(items) | Cel::Set(items, _)) => Range::Items(items),
                (_, other) => return Err(format!("cannot iterate over a value of type {}", other.type_name()).into()),
            };
            Comprehension { evaluator: self, names, range, scope }.run(kind, filter, body)
        })
    }
}

impl Comprehension<'_> {
    fn run(&self, kind: Macro, filter: Option<&Expr>, body: &Expr) -> EvalResult {
        let budget = &self.evaluator.budget;
        budget.charge(1)?;
        let append_cost = if body.literal().is_some() { 2 } else { 2 + LIST_COST };
        match kind {
            Macro::All | Macro::Exists => self.quantify(kind == Macro::Exists, body),
            Macro::ExistsOne => {
                budget.charge(1)?;
                Ok(Cel::Bool(self.collect(Some(body), 2, |_| Ok(()))?.len() == 1))
            }
            Macro::TransformMap => {
                self.map(self.collect(filter, 3, |index| Ok((self.entry(index).0, self.eval(body, index)?)))?)
            }
            Macro::TransformMapEntry => {
                let entries = |index| match self.eval(body, index)? {
                    Cel::Map(map) => budget.step(map.entries().len() * 4).map(|()| map.entries().to_vec()),
                    _ => Err(EvalError::NoSuchOverload),
                };
                self.map(self.collect(filter, 2, entries)?.into_iter().flatten().collect())
            }
            Macro::SortBy => self.sort_by(&self.collect(None, append_cost, |index| self.eval(body, index))?),
            _ => self.collect(filter, append_cost, |index| self.eval(body, index)).map(Cel::list),
        }
    }

    fn quantify(&self, deciding_value: bool, body: &Expr) -> EvalResult {
        let budget = &self.evaluator.budget;
        let condition_cost = 2 + u64::from(deciding_value);
        let mut indexes = 0..self.len();
        let operands =
            indexes.by_ref().map(|index| budget.charge(condition_cost + 1).and_then(|()| self.eval(body, index)));
        let result = self.evaluator.logical(deciding_value, operands);
        // The loop condition is evaluated once more to end the loop early.
        budget.charge(if indexes.is_empty() { 0 } else { condition_cost })?;
        result
    }

    /// Transforms the entries that pass the filter, at `cost` each.
    fn collect<T>(
        &self,
        filter: Option<&Expr>,
        cost: u64,
        transform: impl Fn(usize) -> Result<T, EvalError>,
    ) -> Result<Vec<T>, EvalError> {
        let mut results = Vec::new();
        for index in 0..self.len() {
            if filter.map_or(Ok(true), |filter| self.eval(filter, index).and_then(as_bool))? {
                self.evaluator.budget.charge(cost)?;
                results.push(transform(index)?);
            }
        }
        Ok(results)
    }

    fn map(&self, entries: Vec<(Cel, Cel)>) -> EvalResult {
        entries.iter().try_for_each(|(key, _)| self.evaluator.budget.traverse(key).map(drop))?;
        Cel::map(entries)
    }

    fn sort_by(&self, keys: &[Cel]) -> EvalResult {
        let Range::Items(items) = self.range else { return Err(EvalError::NoSuchOverload) };
        keys.iter().try_for_each(|key| self.evaluator.budget.traverse(key).map(drop))?;
        self.evaluator.budget.charge(2 + sort_cost(keys))?;
        sorted(items, keys)
    }

    fn len(&self) -> usize {
        match self.range {
            Range::Items(items) => items.len(),
            Range::Entries(entries) => entries.len(),
        }
    }

    fn entry(&self, index: usize) -> (Cel, &Cel) {
        match self.range {
            Range::Items(items) => (Cel::Int(index as i64), &items[index]),
            Range::Entries(entries) => (entries[index].0.clone(), &entries[index].1),
        }
    }

    /// Evaluates an expression with the variables bound to an entry.
    fn eval(&self, expr: &Expr, index: usize) -> EvalResult {
        let (key, value) = self.entry(index);
        let is_item = self.names.len() == 1 && matches!(self.range, Range::Items(_));
        let first = Local::new(&self.names[0], if is_item { value } else { &key }, self.scope);
        let second = self.names.get(1).map(|name| Local::new(name, value, Some(&first)));
        self.evaluator.eval(expr, Some(second.as_ref().unwrap_or(&first)))
    }
}
