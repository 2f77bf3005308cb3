//! Compiles each regular expression once, and limits the memory of each namespace's. Pure.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    mem,
    sync::Arc,
};

use api::validation::regex::Budget;
use ingress_config::MAX_NAMESPACE_PATTERN_BYTES;
use regex::Regex;

/// Ten bytes of text can compile to a megabyte, so a larger pattern counts several times.
const USUAL_PATTERN_BYTES: usize = 32 << 10;
const LARGE_PATTERN_WEIGHT: usize = 4;

type Source = (String, Budget);

/// The result of compiling a pattern, and its size in bytes. Routes share it, because a clone of a `Regex` has match
/// caches of its own.
type Compiled = (Option<Arc<Regex>>, usize);

/// Outlives the route tables. Its results do not depend on what is cached, so all nodes get the same.
#[derive(Default)]
pub struct Patterns {
    /// Those of the previous table.
    previous: HashMap<Source, Compiled>,
    /// Which namespaces use `previous`.
    previous_usage: HashMap<String, Usage>,
    current: HashMap<Source, Compiled>,
    by_namespace: HashMap<String, Usage>,
    /// How often a pattern was refused because of its namespace's limit.
    refusals: usize,
}

#[derive(Default)]
struct Usage {
    counted: HashSet<Source>,
    bytes: usize,
}

impl Patterns {
    /// Returns `None` if the pattern is invalid, exceeds the budget, or its namespace has reached its limit.
    pub fn compile(&mut self, namespace: &str, text: &str, budget: Budget) -> Option<Arc<Regex>> {
        let source = (text.to_owned(), budget);
        let usage = self.by_namespace.entry(namespace.to_owned()).or_default();
        if usage.bytes >= MAX_NAMESPACE_PATTERN_BYTES && !usage.counted.contains(&source) {
            self.refusals += 1;
            return None;
        }
        let compile = || {
            let (pattern, bytes) = budget.compile_and_measure(text);
            (pattern.map(Arc::new), bytes)
        };
        let reuse = |source: &Source| self.previous.remove(source).unwrap_or_else(compile);
        let (pattern, bytes) = self.current.entry(source.clone()).or_insert_with_key(reuse);
        if usage.counted.insert(source) {
            usage.bytes += *bytes * if *bytes > USUAL_PATTERN_BYTES { LARGE_PATTERN_WEIGHT } else { 1 };
        }
        pattern.clone()
    }

    /// Returns whether a namespace's limit has refused a pattern since the last call.
    pub fn take_refusal(&mut self) -> bool {
        mem::take(&mut self.refusals) > 0
    }

    /// Drops the patterns that the finished table does not use.
    pub fn finish_table(&mut self) {
        let Patterns { current, by_namespace, .. } = mem::take(self);
        *self = Patterns { previous: current, previous_usage: by_namespace, ..Patterns::default() };
    }

    /// Like [`Patterns::finish_table`], if only these namespaces were compiled and the others keep their patterns.
    pub fn finish_namespaces(&mut self, namespaces: &BTreeSet<String>) {
        let replaced: Vec<Usage> = namespaces.iter().filter_map(|it| self.previous_usage.remove(it)).collect();
        for source in replaced.iter().flat_map(|usage| &usage.counted) {
            let is_used = self.current.contains_key(source)
                || self.previous_usage.values().any(|usage| usage.counted.contains(source));
            if !is_used {
                self.previous.remove(source);
            }
        }
        self.previous.extend(mem::take(&mut self.current));
        self.previous_usage.extend(mem::take(&mut self.by_namespace));
        self.refusals = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_table_reuses_patterns() {
        let mut patterns = Patterns::default();
        let mut address = |text: &str| {
            let pattern = patterns.compile("n", text, Budget::shared_by(1)).expect("a pattern");
            patterns.finish_table();
            (Arc::as_ptr(&pattern), pattern)
        };
        let [first, again, _, after_gap] = ["/a.*", "/a.*", "/b.*", "/a.*"].map(&mut address);
        assert_eq!(first.0, again.0);
        assert_ne!(first.0, after_gap.0);
    }

    #[test]
    fn replaced_namespace_drops_only_the_patterns_that_no_other_uses() {
        let budget = Budget::shared_by(1);
        let mut patterns = Patterns::default();
        for (namespace, text) in [("a", "/old"), ("a", "/both"), ("b", "/both"), ("b", "/other")] {
            patterns.compile(namespace, text, budget);
        }
        patterns.finish_table();
        patterns.compile("a", "/new", budget);
        patterns.finish_namespaces(&BTreeSet::from(["a".to_owned()]));
        let kept: BTreeSet<&str> = patterns.previous.keys().map(|(text, _)| text.as_str()).collect();
        assert_eq!(kept, BTreeSet::from(["/both", "/new", "/other"]));
    }

    #[test]
    fn namespace_at_its_limit_affects_no_other() {
        let budget = Budget::shared_by(1);
        let large = |index: usize| format!("/{index}/.{{700}}");
        // Saves compiling them.
        let compiled = (0..16).map(|index| ((large(index), budget), (Regex::new("").ok().map(Arc::new), 1 << 20)));
        let mut patterns = Patterns { previous: compiled.collect(), ..Patterns::default() };
        let served = (0..16).filter(|index| patterns.compile("tenant", &large(*index), budget).is_some()).count();
        assert_eq!((served, patterns.take_refusal()), (8, true));
        assert!(patterns.compile("shop", "/a.*", budget).is_some() && !patterns.take_refusal());
    }

    #[test]
    fn usual_patterns_are_not_large() {
        for text in ["(?i)^(?:/api(/|$)(.*))", "(?i)^(?:/users/([^/]+)/files/([^/]+)/(.*))"] {
            let (pattern, bytes) = Budget::shared_by(1).compile_and_measure(text);
            assert!(pattern.is_some() && bytes <= USUAL_PATTERN_BYTES, "{text}: {bytes}");
        }
        assert!(Budget::shared_by(1).compile_and_measure("/.{100}").1 > USUAL_PATTERN_BYTES);
    }
}
