//! What a cluster makes of an expression.

use std::{collections::BTreeMap, fmt};

/// By the index of the expression.
pub type Outcomes = BTreeMap<(usize, Aspect), Outcome>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aspect {
    /// Compiled as a CRD validation rule, with the types of the schema.
    RuleEstimate,
    RuleResult,
    RuleCost,
    /// As a variable of an admission policy, where the object is `dyn`.
    PolicyResult,
}

#[derive(Debug)]
pub enum Outcome {
    /// A compilation error.
    Rejected(String),
    Cost(u64),
    /// The factor by which a large estimate exceeds the limit.
    Excess(String),
    /// The type and the value.
    Value(String),
    /// A value that `format` or a message cannot hold.
    Unprintable,
    Error(String),
}

/// Errors may differ in wording, but not in which of these phrases they contain.
const ERROR_KINDS: [&str; 8] = [
    "no such key",
    "index out of bounds",
    "overflow",
    "by zero",
    "optional.none() dereference",
    "called on empty list",
    "NaN values",
    " cost ",
];

impl Outcome {
    /// Reads the message of a failed rule or validation.
    pub fn from_message(message: &str) -> Outcome {
        match message.split_once("<<").and_then(|(_, rest)| rest.rsplit_once(">>")) {
            Some((value, _)) => Outcome::Value(value.to_owned()),
            None if message.contains("evaluat")
                || message.contains("resulted in error")
                || message.contains("no such overload")
                || message.contains("cost") =>
            {
                Outcome::Error(message.to_owned())
            }
            None => Outcome::Unprintable,
        }
    }

    pub fn kind(&self) -> &'static str {
        match self {
            Outcome::Rejected(_) => "rejected",
            Outcome::Cost(_) => "exact",
            Outcome::Excess(_) => "large",
            Outcome::Value(_) => "value",
            Outcome::Unprintable => "unprintable",
            Outcome::Error(_) => "error",
        }
    }

    pub fn agrees_with(&self, other: &Outcome) -> bool {
        match (self, other) {
            (Outcome::Cost(lhs), Outcome::Cost(rhs)) => lhs == rhs,
            (Outcome::Excess(lhs), Outcome::Excess(rhs)) | (Outcome::Value(lhs), Outcome::Value(rhs)) => lhs == rhs,
            (Outcome::Error(lhs), Outcome::Error(rhs)) => {
                ERROR_KINDS.iter().all(|kind| lhs.contains(kind) == rhs.contains(kind))
            }
            _ => self.kind() == other.kind(),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Rejected(text) | Outcome::Excess(text) | Outcome::Value(text) | Outcome::Error(text) => {
                write!(f, "{}: {text}", self.kind())
            }
            Outcome::Cost(cost) => write!(f, "cost {cost}"),
            Outcome::Unprintable => f.write_str(self.kind()),
        }
    }
}
