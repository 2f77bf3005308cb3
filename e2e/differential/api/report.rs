//! Groups and prints the differences of a run.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    known,
    request::Request,
    response::{Aspect, NormalizedResponse},
};

/// Keeps long lists and strings from flooding the output. A recording has the whole request.
const MAX_LINE_CHARS: usize = 400;

#[derive(Default)]
pub struct Report {
    requests: usize,
    differences: BTreeMap<(Aspect, String), Occurrences>,
    /// How often each documented difference occurred.
    known: BTreeMap<String, usize>,
}

#[derive(Default)]
struct Occurrences {
    count: usize,
    kinds: BTreeSet<String>,
    /// The shortest request, and the values or messages of its responses.
    example: Option<(String, String)>,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Outcome {
    Matching,
    Known,
    Differing,
}

impl Report {
    pub fn add(&mut self, request: &Request, found: &NormalizedResponse, expected: &NormalizedResponse) -> Outcome {
        self.requests += 1;
        let Some(difference) = found.difference(expected, request) else { return Outcome::Matching };
        if let Some(name) = known::explain(found, expected, request) {
            *self.known.entry(name).or_default() += 1;
            return Outcome::Known;
        }
        let entry = self.differences.entry((difference.aspect, difference.shape)).or_default();
        entry.count += 1;
        entry.kinds.insert(request.kind().to_owned());
        let example = format!("{} {}", request.what, request.example);
        if entry.example.as_ref().is_none_or(|(shortest, _)| example.len() < shortest.len()) {
            entry.example = Some((example, difference.values));
        }
        Outcome::Differing
    }

    pub fn is_clean(&self) -> bool {
        self.differences.is_empty()
    }

    pub fn print(&self) {
        for (name, count) in &self.known {
            println!("{count:5} known difference: {name}");
        }
        for ((aspect, shape), Occurrences { count, kinds, example }) in &self.differences {
            println!("{count:5} {aspect:?} {kinds:?} {shape:.MAX_LINE_CHARS$}");
            for line in example.iter().flat_map(|(request, values)| [request, values]) {
                println!("        {:.MAX_LINE_CHARS$}", line.replace('\n', " "));
            }
        }
        let [verdict, object, causes] = [Aspect::Verdict, Aspect::Object, Aspect::Causes].map(|aspect| {
            self.differences.iter().filter(|(key, _)| key.0 == aspect).map(|(_, found)| found.count).sum::<usize>()
        });
        let (requests, known) = (self.requests, self.known.values().sum::<usize>());
        println!("{requests} requests: {verdict} verdicts, {object} objects and {causes} lists of causes differ");
        println!("{} groups of differences; {known} more responses differ in known ways", self.differences.len());
    }
}
