//! Compiles, caches and charges for the regular expressions in CEL expressions.
//!
//! An evaluation pays for compiling a pattern whether or not the thread has it cached, so its cost does not depend on
//! earlier requests. `COMPILED` and `PaidPatterns` evict in the same order, so a pattern that is still paid for is
//! still cached.

use std::cell::RefCell;

use api::validation;
use regex::Regex;
use regex_syntax::ast::{Ast, RepetitionKind, RepetitionRange, parse::Parser};

use crate::EvalError;

/// The cache size. It is small because a compiled pattern may take megabytes.
const MAX_PATTERNS: usize = 16;
/// The cost of compiling one byte of a pattern.
const BYTE_COST: usize = 4;
/// A Unicode class such as `\pL` consists of hundreds of ranges.
const UNICODE_CLASS_COST: usize = 500;
/// The cost of an invalid pattern: a tenth of an expression's steps, because compilation may have run up to the regex
/// size limit before it failed.
const INVALID_PATTERN_COST: usize = 300_000;

#[derive(Clone)]
struct Compiled {
    /// None for an invalid pattern.
    regex: Option<Regex>,
    cost: usize,
}

thread_local! {
    static COMPILED: RefCell<RecentPatterns<Compiled>> = const { RefCell::new(RecentPatterns(Vec::new())) };
}

/// A value for each of the most recently used patterns, oldest first.
#[derive(Default)]
struct RecentPatterns<T>(Vec<(String, T)>);

impl<T: Clone> RecentPatterns<T> {
    fn get(&mut self, source: &str) -> Option<T> {
        let index = self.0.iter().position(|(pattern, _)| pattern == source)?;
        self.0[index..].rotate_left(1);
        self.0.last().map(|(_, value)| value.clone())
    }

    fn insert(&mut self, source: &str, value: T) {
        if self.0.len() >= MAX_PATTERNS {
            self.0.remove(0);
        }
        self.0.push((source.to_owned(), value));
    }
}

pub fn compile(source: &str) -> Result<Regex, String> {
    cached(source).regex.ok_or_else(|| format!("{source:?} is not a valid regular expression"))
}

fn cached(source: &str) -> Compiled {
    COMPILED.with_borrow_mut(|cache| {
        cache.get(source).unwrap_or_else(|| {
            let regex = validation::regex::compile_pattern(source);
            let text = regex.as_ref().map(Regex::as_str);
            let cost = text.and_then(|text| Some(compile_cost(&Parser::new().parse(text).ok()?, text)));
            let compiled = Compiled { regex, cost: cost.unwrap_or(INVALID_PATTERN_COST) };
            cache.insert(source, compiled.clone());
            compiled
        })
    })
}

/// Estimates the cost of compiling a pattern. The body of `x{n}` is compiled `n` times, so nested repetition counts
/// multiply.
fn compile_cost(ast: &Ast, text: &str) -> usize {
    let sum = |parts: &[Ast]| parts.iter().map(|part| compile_cost(part, text)).fold(0, usize::saturating_add);
    match ast {
        Ast::Repetition(repetition) => {
            let count = match &repetition.op.kind {
                RepetitionKind::Range(
                    RepetitionRange::Exactly(count)
                    | RepetitionRange::AtLeast(count)
                    | RepetitionRange::Bounded(_, count),
                ) => *count,
                _ => 1,
            };
            compile_cost(&repetition.ast, text).saturating_mul(count.max(1) as usize)
        }
        Ast::Group(group) => compile_cost(&group.ast, text).saturating_add(BYTE_COST),
        Ast::Alternation(parts) => sum(&parts.asts),
        Ast::Concat(parts) => sum(&parts.asts),
        leaf => {
            let source = text.get(leaf.span().start.offset..leaf.span().end.offset).unwrap_or_default();
            let classes = source.matches(r"\p").count() + source.matches(r"\P").count();
            source.len().max(1) * BYTE_COST + classes * UNICODE_CLASS_COST
        }
    }
}

/// The patterns whose compilation an evaluation has paid for.
#[derive(Default)]
pub struct PaidPatterns(RefCell<RecentPatterns<()>>);

impl PaidPatterns {
    /// Passes the cost of compiling a pattern to `spend`, unless it has been paid.
    pub fn charge(&self, source: &str, spend: impl Fn(usize) -> Result<(), EvalError>) -> Result<(), EvalError> {
        let mut paid = self.0.borrow_mut();
        if paid.get(source).is_none() {
            // An exhausted budget fails here, before any compiling.
            spend(source.len() + 1)?;
            spend(cached(source).cost)?;
            paid.insert(source, ());
        }
        Ok(())
    }

    pub fn clear(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use crate::{Activation, Program};

    fn cost(expression: &str) -> u64 {
        let activation = Activation::new([]);
        activation.eval(&Program::parse(expression).unwrap()).unwrap();
        activation.spent.steps.get()
    }

    #[test]
    fn cost_does_not_depend_on_the_cache() {
        let expression = "'a'.matches('^[a-z]{1,63}$')";
        let cold = cost(expression);
        assert_eq!(cost(expression), cold);
        assert!(cost(&format!("lists.range(100).all(x, {expression})")) < 3 * cold, "a loop compiles it once");
    }
}
