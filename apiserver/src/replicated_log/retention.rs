//! Decides which records a full log drops. Pure.
//!
//! Space is shared max-min fairly, among classes and then among each class's namespaces. So a flood displaces only its
//! own records, and those that exceed an equal share.

use std::collections::BTreeMap;

use super::record::{Class, Record};

/// Bytes by class and namespace.
#[derive(Default)]
pub struct Usage(BTreeMap<Class, BTreeMap<String, usize>>);

impl Usage {
    pub fn add(&mut self, class: Class, record: &Record<'_>) {
        let namespaces = self.0.entry(class).or_default();
        if let Some(bytes) = namespaces.get_mut(record.header.namespace) {
            *bytes += record.line.len();
        } else {
            namespaces.insert(record.header.namespace.to_owned(), record.line.len());
        }
    }

    /// Returns what must be dropped to fit into `budget`. Half of it is reserved for the changes of users.
    pub fn excess(mut self, budget: usize) -> Excess {
        let mut totals: BTreeMap<Class, usize> =
            self.0.iter().map(|(class, namespaces)| (*class, namespaces.values().sum())).collect();
        let user_total = totals.remove(&Class::User).unwrap_or_default();
        let user_budget = user_total.min(fair_share(vec![user_total, totals.values().sum()], budget));
        let other_budget = fair_share(totals.into_values().collect(), budget - user_budget);
        for (class, namespaces) in &mut self.0 {
            let budget = if *class == Class::User { user_budget } else { other_budget };
            let share = fair_share(namespaces.values().copied().collect(), budget);
            for bytes in namespaces.values_mut() {
                *bytes = bytes.saturating_sub(share);
            }
            namespaces.retain(|_, bytes| *bytes > 0);
        }
        Excess(self.0)
    }
}

/// The bytes that remain to be dropped, by class and namespace.
pub struct Excess(BTreeMap<Class, BTreeMap<String, usize>>);

impl Excess {
    /// Returns whether to drop a record. The caller passes them oldest first.
    pub fn take(&mut self, class: Class, record: &Record<'_>) -> bool {
        let namespaces = self.0.get_mut(&class);
        match namespaces.and_then(|namespaces| namespaces.get_mut(record.header.namespace)) {
            None | Some(0) => false,
            Some(bytes) => {
                *bytes = bytes.saturating_sub(record.line.len());
                true
            }
        }
    }
}

/// The highest limit per demand with which all of them fit into `budget`.
fn fair_share(mut demands: Vec<usize>, budget: usize) -> usize {
    demands.sort_unstable();
    let mut remaining = budget;
    for (index, demand) in demands.iter().enumerate() {
        let share = remaining / (demands.len() - index);
        if *demand > share {
            return share;
        }
        remaining -= demand;
    }
    budget
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_demands_leave_their_share_to_large_ones() {
        for (demands, share) in [(vec![], 90), (vec![10, 20], 90), (vec![500, 10, 60], 40), (vec![50, 50, 50], 30)] {
            assert_eq!(fair_share(demands.clone(), 90), share, "{demands:?}");
        }
    }
}
