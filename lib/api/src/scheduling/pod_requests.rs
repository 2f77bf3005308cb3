//! Computes a pod's effective resources from its init, sidecar and regular containers.

use std::collections::BTreeMap;

use crate::meta::quantity::Quantity;

/// Amounts of several resources.
pub trait Amounts: Clone + Default {
    fn add(&mut self, other: &Self);
    /// Takes the element-wise maximum.
    fn raise_to(&mut self, other: &Self);
}

/// Quantities by resource name.
impl Amounts for BTreeMap<String, Quantity> {
    fn add(&mut self, other: &Self) {
        for (name, amount) in other {
            let current = self.entry(name.clone()).or_default();
            *current = *current + *amount;
        }
    }

    fn raise_to(&mut self, other: &Self) {
        for (name, amount) in other {
            let current = self.entry(name.clone()).or_default();
            *current = (*current).max(*amount);
        }
    }
}

/// One container's resources.
pub struct ContainerAmounts<A> {
    pub amounts: A,
    /// Set for an init container that keeps running.
    pub is_sidecar: bool,
}

/// Returns a pod's peak usage plus overhead. Init containers run one at a time, alongside the sidecars started so far.
/// `pod_level` is a lower bound for the total before overhead, such as the pod's own `spec.resources`.
pub fn pod_total<A: Amounts>(
    init: impl Iterator<Item = ContainerAmounts<A>>,
    containers: impl Iterator<Item = ContainerAmounts<A>>,
    pod_level: &A,
    overhead: &A,
) -> A {
    let (mut sidecars, mut peak) = (A::default(), A::default());
    for ContainerAmounts { mut amounts, is_sidecar } in init {
        if is_sidecar {
            sidecars.add(&amounts);
            amounts = A::default();
        }
        amounts.add(&sidecars);
        peak.raise_to(&amounts);
    }
    let mut total = sidecars;
    containers.for_each(|container| total.add(&container.amounts));
    total.raise_to(&peak);
    total.raise_to(pod_level);
    total.add(overhead);
    total
}
