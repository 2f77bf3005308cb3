//! Evaluates CEL device selectors: which devices match a request, allocated or not. Pure.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use cel::Selector;
use client::{Key, object};
use k8s_openapi::{
    api::resource::v1::{
        Device, DeviceClass, DeviceRequest, DeviceSelector, DeviceToleration, ResourceClaim, ResourceSlice,
    },
    jiff::Timestamp,
};

use super::{
    allocate::{Choice, Count},
    capacity::{Share, requested_capacity},
    inventory::{DeviceEntry, Inventory},
};

/// The number of expressions whose results are cached. The cache is cleared when it is full.
const MAX_EXPRESSIONS: usize = 1000;
/// The CEL step budget for one claim over all devices: a second or two of work. A claim that exhausts it gets no new
/// budget until the inventory changes.
const MAX_STEPS: u64 = 10_000_000;

/// An expression's result for each device of a slice, in the slice's order.
type Matches = Arc<[Result<bool, String>]>;

/// A slice's UID and resource version.
type SliceId = (String, String);

/// A compiled expression and its results per slice.
struct CachedExpression {
    selector: Result<Selector, String>,
    results: HashMap<SliceId, Matches>,
}

#[derive(Default)]
pub struct SelectorCache {
    /// By source text.
    expressions: HashMap<String, CachedExpression>,
    /// The remaining step budget of the current claim.
    budget: u64,
    now: Timestamp,
    /// The claims that exceeded the budget.
    over_budget: HashSet<String>,
}

impl SelectorCache {
    /// Keeps only the cached results for these slices, and lets claims that exceeded the budget try again.
    pub fn retain(&mut self, slices: &[Arc<ResourceSlice>]) {
        let current: HashSet<SliceId> = slices.iter().map(|slice| slice_id(slice)).collect();
        self.expressions.values_mut().for_each(|cached| cached.results.retain(|slice, _| current.contains(slice)));
        self.over_budget.clear();
    }

    /// Resets the budget for this claim.
    pub fn start_claim(&mut self, claim: &ResourceClaim, now: Timestamp) {
        self.now = now;
        self.budget = if self.over_budget.contains(&claim_id(claim)) { 0 } else { MAX_STEPS };
    }

    /// Computes which devices match an alternative. Returns `None` if the budget is exceeded.
    pub fn choice(
        &mut self,
        inventory: &Inventory,
        claim: &ResourceClaim,
        alternative: DeviceAlternative<'_>,
        class: Arc<DeviceClass>,
    ) -> Option<Choice> {
        let mut fits: Vec<bool> =
            inventory.devices.iter().map(|item| item.has_capacity(&alternative.capacity)).collect();
        let mut errors = HashMap::new();
        for expression in selectors(&class, &alternative) {
            let (mut slice, mut results, mut index): (_, Matches, usize) = (None, Arc::default(), 0);
            for (device_index, (item, fits)) in inventory.devices.iter().zip(&mut fits).enumerate() {
                if slice.is_none_or(|slice| !Arc::ptr_eq(slice, &item.slice)) {
                    (slice, results, index) = (Some(&item.slice), self.evaluate(expression, &item.slice), 0);
                }
                let result = results.get(index).cloned().unwrap_or(Ok(false));
                index += 1;
                if *fits && let Err(message) = &result {
                    let request = format!("claim {}, request {}", Key::of(claim), alternative.name);
                    errors.insert(device_index, format!("{request}: {expression}: CEL runtime error: {message}"));
                }
                *fits &= result == Ok(true);
            }
        }
        if self.budget == 0 {
            self.over_budget.insert(claim_id(claim));
            return None;
        }
        let is_unusable = |item: &DeviceEntry| {
            let has_share = alternative.capacity.is_empty() || item.share(&alternative.capacity).is_some();
            !has_share || item.is_tainted(alternative.tolerations, self.now)
        };
        let unusable = inventory.devices.iter().zip(&fits).map(|(item, fits)| *fits && is_unusable(item)).collect();
        let tolerations = Some(alternative.tolerations.to_vec()).filter(|all| !all.is_empty());
        let DeviceAlternative { name, count, is_admin, capacity, .. } = alternative;
        Some(Choice { name, count, is_admin, capacity, tolerations, class, matches: fits, unusable, errors })
    }

    /// Evaluates an expression for a slice's devices, with caching.
    fn evaluate(&mut self, expression: &str, slice: &ResourceSlice) -> Matches {
        let budget = self.budget;
        let CachedExpression { selector, results } = self.expression(expression);
        if let Some(cached) = results.get(&slice_id(slice)) {
            return Arc::clone(cached);
        }
        let mut evaluator = cel::DeviceEvaluator::default();
        let mut result = |device: &Device| {
            let selector = selector.as_ref().map_err(String::clone)?;
            evaluator.set_device(&slice.spec.driver, device);
            Ok(evaluator.cost() < budget && evaluator.is_selected(selector).map_err(|error| error.to_string())?)
        };
        let new: Matches = slice.spec.devices.iter().flatten().map(&mut result).collect();
        let budget = budget.saturating_sub(evaluator.cost());
        // Cache the results only if budget remains; otherwise they are incomplete.
        if budget > 0 {
            results.insert(slice_id(slice), Arc::clone(&new));
        }
        self.budget = budget;
        new
    }

    fn expression(&mut self, expression: &str) -> &mut CachedExpression {
        if self.expressions.len() >= MAX_EXPRESSIONS && !self.expressions.contains_key(expression) {
            self.expressions.clear();
        }
        let new = || CachedExpression { selector: Selector::compile(expression), results: HashMap::new() };
        self.expressions.entry(expression.to_owned()).or_insert_with(new)
    }
}

/// Returns the expressions that a device must satisfy.
fn selectors<'a>(class: &'a DeviceClass, alternative: &DeviceAlternative<'a>) -> impl Iterator<Item = &'a str> {
    let combined = class.spec.iter().flat_map(|spec| spec.selectors.iter().flatten()).chain(alternative.selectors);
    combined.map(|selector| selector.cel.as_ref().map_or("false", |cel| &cel.expression))
}

/// The claim for extended resources has no UID yet.
fn claim_id(claim: &ResourceClaim) -> String {
    claim.metadata.uid.clone().unwrap_or_else(|| Key::of(claim).to_string())
}

fn slice_id(slice: &ResourceSlice) -> SliceId {
    (object::uid(slice).to_owned(), slice.metadata.resource_version.clone().unwrap_or_default())
}

/// One alternative of a request.
pub struct DeviceAlternative<'a> {
    pub name: String,
    pub class: &'a str,
    selectors: &'a [DeviceSelector],
    tolerations: &'a [DeviceToleration],
    capacity: Share,
    count: Count,
    is_admin: bool,
}

impl DeviceAlternative<'_> {
    pub fn all(request: &DeviceRequest) -> Vec<DeviceAlternative<'_>> {
        let count = |mode: &Option<String>, count: Option<i64>| match mode.as_deref() {
            Some("All") => Count::All,
            _ => Count::Exactly(usize::try_from(count.unwrap_or(1)).unwrap_or(1)),
        };
        let exactly = request.exactly.iter().map(|source| DeviceAlternative {
            name: request.name.clone(),
            class: &source.device_class_name,
            selectors: source.selectors.as_deref().unwrap_or_default(),
            tolerations: source.tolerations.as_deref().unwrap_or_default(),
            capacity: requested_capacity(source.capacity.as_ref()),
            count: count(&source.allocation_mode, source.count),
            is_admin: source.admin_access == Some(true),
        });
        let first_available = request.first_available.iter().flatten().map(|source| DeviceAlternative {
            name: format!("{}/{}", request.name, source.name),
            class: &source.device_class_name,
            selectors: source.selectors.as_deref().unwrap_or_default(),
            tolerations: source.tolerations.as_deref().unwrap_or_default(),
            capacity: requested_capacity(source.capacity.as_ref()),
            count: count(&source.allocation_mode, source.count),
            is_admin: false,
        });
        exactly.chain(first_available).collect()
    }
}
