//! Limits on the estimated cost of a CRD's validation rules.

use std::cmp::Reverse;

use api::validation::field::{Errors, Path};
use serde_json::Value;

/// The limit for one rule, summed over all values that a request can hold.
const RULE_COST_LIMIT: u64 = 10_000_000;
/// The limit for all rules of a schema.
const SCHEMA_COST_LIMIT: u64 = 100_000_000;
/// How many of the costliest rules are reported when the total is over the limit.
const MAX_REPORTED_RULES: usize = 4;

/// The total cost of a schema's rules, and the costliest ones.
#[derive(Default)]
pub struct CostTotal {
    cost: u64,
    /// The cost and field path of the costliest rules, highest first.
    highest: Vec<(u64, String)>,
}

impl CostTotal {
    /// Adds a rule's cost, and reports the rule if it is over the limit.
    pub fn add(&mut self, errors: &mut Errors, path: &Path<'_>, cost: u64) {
        if cost > RULE_COST_LIMIT {
            errors.forbidden(path, &format!("estimated rule cost {}", excess(cost, RULE_COST_LIMIT)));
        }
        self.cost = self.cost.saturating_add(cost);
        // A rule below 1% of the limit is not worth reporting.
        if cost >= SCHEMA_COST_LIMIT / 100 {
            self.highest.push((cost, path.to_string()));
            self.highest.sort_by_key(|(cost, _)| Reverse(*cost));
            self.highest.truncate(MAX_REPORTED_RULES);
        }
    }

    /// Reports an error if the total is over the limit.
    pub fn check(&self, errors: &mut Errors, path: &Path<'_>) {
        if self.cost <= SCHEMA_COST_LIMIT {
            return;
        }
        for (_, field) in &self.highest {
            errors.forbidden(
                &Path::root(field),
                "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema",
            );
        }
        let excess = excess(self.cost, SCHEMA_COST_LIMIT);
        errors.forbidden(path, &format!("estimated cost of all rules {excess}"));
    }
}

/// Describes by how much a cost exceeds a limit.
fn excess(cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100x".to_owned(),
        // Avoid rounding to a factor of 1.0.
        factor if factor < 1.5 => format!("{factor:.6}x"),
        factor => format!("{factor:.1}x"),
    };
    format!("exceeds budget by factor of {factor}; try adding maxItems, maxProperties and maxLength")
}

/// Returns a schema's `maxItems` or `maxProperties`.
pub fn bound(schema: &Value, key: &str) -> Option<u64> {
    schema[key].as_i64().map(|bound| u64::try_from(bound).unwrap_or(0))
}
