//! Kubernetes' cost model for CEL: the estimate that admits a rule, and the cost that limits its evaluation.
//! <https://kubernetes.io/docs/reference/using-api/cel/#resource-constraints>

pub mod budget;
mod calls;
mod estimate;
pub mod runtime;
mod sizes;

pub use estimate::estimate_cost;
pub use sizes::max_cardinality;

/// The costs of creating a value.
pub const LIST_COST: u64 = 10;
pub const MAP_COST: u64 = 30;
pub const STRUCT_COST: u64 = 40;

/// Multiplies in floating point, whose rounding is part of the model.
fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// The cost of one pass over a string.
fn traversal(size: u64) -> u64 {
    scaled(size, 0.1)
}

/// The cost of reading a string and writing another.
fn rewrite(size: u64) -> u64 {
    scaled(size, 0.2)
}

fn regex_match(text_size: u64, pattern_size: u64) -> u64 {
    traversal(text_size.saturating_add(1)).saturating_mul(scaled(pattern_size, 0.25))
}

/// The cost of a call that returns a new list.
fn list_call(item_cost: u64) -> u64 {
    item_cost.saturating_add(LIST_COST + 1)
}

/// The cost for each pair of items when sorting.
fn sort_factor(is_text: bool) -> f64 {
    if is_text { 2.1 } else { 2.0 }
}

fn sum(costs: impl IntoIterator<Item = u64>) -> u64 {
    costs.into_iter().fold(0, u64::saturating_add)
}
