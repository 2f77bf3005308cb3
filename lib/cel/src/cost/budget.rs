//! The two limits of an evaluation. The cost is Kubernetes' measure. It ignores some work, such as comparing nested
//! values or compiling a pattern, so steps measure the actual time and memory.

use std::cell::Cell;

use crate::{
    EvalError,
    library::{lists::MAX_RANGE, regex_cache::PaidPatterns},
    syntax::operators::*,
    value::Cel,
};

const MAX_EXPRESSION_COST: u64 = 1_000_000;
/// A few tenths of a second. Ordinary expressions reach the cost limit first.
const MAX_EXPRESSION_STEPS: u64 = 3_000_000;
/// All expressions of one activation may spend this multiple of an expression's limits.
const TOTAL_FACTOR: u64 = 10;

/// Deeper than any API object; bounds recursion.
const MAX_VALUE_DEPTH: usize = 250;
pub const BYTES_PER_STEP: usize = 10;
/// A number written by `format` has up to 309 digits with their separators, and 255 after the point.
const FORMAT_NUMBER_STEPS: usize = 67;
/// Building a list also pays for its memory.
const LIST_ITEM_STEPS: usize = 2;

#[derive(Default)]
pub struct Spent {
    pub cost: Cell<u64>,
    pub steps: Cell<u64>,
}

/// The budget of one expression. Once it is exhausted every charge fails, so `||` and `&&` cannot absorb the error.
pub struct Budget<'a> {
    own: Spent,
    total: &'a Spent,
}

impl<'a> Budget<'a> {
    pub fn new(total: &'a Spent) -> Budget<'a> {
        Budget { own: Spent::default(), total }
    }

    pub fn cost(&self) -> u64 {
        self.own.cost.get()
    }

    pub fn charge(&self, cost: u64) -> Result<(), EvalError> {
        self.add(|spent| &spent.cost, cost.min(MAX_EXPRESSION_COST + 1))
    }

    pub fn step(&self, steps: usize) -> Result<(), EvalError> {
        self.add(|spent| &spent.steps, (steps as u64).min(MAX_EXPRESSION_STEPS + 1))
    }

    fn add(&self, counter: impl Fn(&Spent) -> &Cell<u64>, amount: u64) -> Result<(), EvalError> {
        let own = counter(&self.own);
        let total = counter(self.total);
        own.set(own.get() + amount);
        total.set(total.get() + amount);
        self.check()
    }

    /// Fails if the budget is exhausted.
    pub fn check(&self) -> Result<(), EvalError> {
        let is_within = |spent: &Spent, factor: u64| {
            spent.cost.get() <= MAX_EXPRESSION_COST * factor && spent.steps.get() <= MAX_EXPRESSION_STEPS * factor
        };
        if is_within(&self.own, 1) && is_within(self.total, TOTAL_FACTOR) {
            Ok(())
        } else {
            Err(EvalError::CostLimitExceeded)
        }
    }

    /// Takes the steps for traversing a whole value, and returns their number.
    pub fn traverse(&self, value: &Cel) -> Result<usize, EvalError> {
        self.traverse_within(value, MAX_VALUE_DEPTH)
    }

    fn traverse_within(&self, value: &Cel, depth: usize) -> Result<usize, EvalError> {
        let depth = depth.checked_sub(1).ok_or("value is nested too deeply")?;
        let mut steps = value.length() / BYTES_PER_STEP + 1;
        self.step(steps)?;
        match value {
            Cel::List(items) | Cel::Set(items, _) => {
                for item in items.iter() {
                    steps += self.traverse_within(item, depth)?;
                }
            }
            Cel::Map(map) => {
                for (key, value) in map.entries() {
                    steps += self.traverse_within(key, depth)? + self.traverse_within(value, depth)?;
                }
            }
            Cel::Optional(Some(value)) => steps += self.traverse_within(value, depth)?,
            _ => {}
        }
        Ok(steps)
    }

    /// Takes the steps for a call before it is made.
    pub fn step_call(&self, name: &str, args: &[Cel], patterns: &PaidPatterns) -> Result<(), EvalError> {
        let steps = match (name, args) {
            ("size", [operand @ Cel::String(_)])
            | (IN, [operand, Cel::Map(_)])
            | ("startsWith" | "endsWith", [_, operand]) => operand.length() / BYTES_PER_STEP,
            ("size" | "type" | "dyn" | "first" | "last" | "value" | "hasValue" | "optional.of", _) => 0,
            // Comparing strings is covered by its cost. Lists of different lengths compare unequal at once.
            (EQUALS | NOT_EQUALS, [Cel::String(_), _] | [_, Cel::Null]) => 0,
            (EQUALS | NOT_EQUALS, [lhs, rhs]) => {
                if length(lhs) == length(rhs) && self.traverse(lhs)? > 1 {
                    self.traverse(rhs)?;
                }
                0
            }
            (IN, [Cel::String(text), list]) => length(list).saturating_mul(text.len() / 256 + 1),
            (ADD, [lhs @ Cel::List(_), rhs]) => (length(lhs) + length(rhs)) * LIST_ITEM_STEPS,
            ("lists.range", [Cel::Int(count @ 0..=MAX_RANGE)]) => *count as usize * LIST_ITEM_STEPS,
            ("matches" | "find" | "findAll", [Cel::String(text), Cel::String(pattern), ..]) => {
                patterns.charge(pattern, |steps| self.step(steps))?;
                // Every character may be a separate match.
                if name == "findAll" { text.len() * LIST_ITEM_STEPS } else { text.len() / BYTES_PER_STEP }
            }
            ("replace" | "split", [Cel::String(text), Cel::String(part), rest @ ..]) => {
                self.step((text.len() + part.len()) / BYTES_PER_STEP)?;
                let new_steps = rest.first().map_or(0, Cel::length) / BYTES_PER_STEP;
                text.matches(&**part).count().saturating_mul(new_steps + 1 + LIST_ITEM_STEPS)
            }
            _ => extra_steps(name, args, &args.iter().map(|arg| self.traverse(arg)).collect::<Result<Vec<_>, _>>()?),
        };
        self.step(steps)
    }
}

/// Returns the steps of a call beyond one traversal of its arguments, which takes `sizes`.
fn extra_steps(name: &str, args: &[Cel], sizes: &[usize]) -> usize {
    match (name, args, sizes) {
        ("distinct", [list], [size])
        | ("sets.contains" | "sets.equivalent" | "sets.intersects" | "join", [list, _], [_, size]) => {
            length(list).saturating_mul(*size) / 2
        }
        ("format", _, [_, size]) => size.saturating_mul(FORMAT_NUMBER_STEPS),
        // Every few bytes of the URL may be a separate parameter.
        ("getQuery", _, [size]) => size.saturating_mul(BYTES_PER_STEP),
        _ => 0,
    }
}

fn length(value: &Cel) -> usize {
    value.items().map_or(0, |items| items.len())
}
