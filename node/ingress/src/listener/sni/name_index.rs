//! Finds the Secrets of Ingresses by the DNS names in their certificates. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

use crate::routing::table::NamespacedName;

#[derive(Default)]
pub struct NameIndex {
    /// In order of preference.
    secrets: Vec<NamespacedName>,
    /// The inverse of `secrets`.
    positions: BTreeMap<NamespacedName, usize>,
    /// A DNS name, and the namespace and position of a Secret that has it.
    entries: BTreeSet<(String, String, usize)>,
}

impl NameIndex {
    /// Takes the Secrets to index, in order of preference. They have no names yet.
    pub fn new<'s>(secrets: impl Iterator<Item = &'s NamespacedName>) -> NameIndex {
        let mut index = NameIndex::default();
        for secret in secrets {
            if !index.positions.contains_key(secret) {
                index.positions.insert(secret.clone(), index.secrets.len());
                index.secrets.push(secret.clone());
            }
        }
        index
    }

    /// Replaces the names of one Secret.
    pub fn update(&mut self, secret: &NamespacedName, old: &[String], new: &[String]) {
        let Some(&position) = self.positions.get(secret) else { return };
        let entry = |name: &String| (name.clone(), secret.0.clone(), position);
        for name in old {
            self.entries.remove(&entry(name));
        }
        self.entries.extend(new.iter().map(entry));
    }

    /// Returns the first Secret of each namespace that has the name, in order of preference.
    pub fn find(&self, name: &str) -> Vec<&NamespacedName> {
        let first_from = |namespace: &str, position: usize| {
            let start = (name.to_owned(), namespace.to_owned(), position);
            self.entries.range(start..).next().filter(|(other, ..)| other == name)
        };
        let firsts = iter::successors(first_from("", 0), |(_, namespace, _)| first_from(namespace, usize::MAX));
        let positions: BTreeSet<usize> = firsts.map(|(.., position)| *position).collect();
        positions.into_iter().map(|position| &self.secrets[position]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn order_of_preference_does_not_depend_on_the_order_of_loading() {
        let secrets: [NamespacedName; 3] =
            [("z", "1"), ("a", "2"), ("z", "3")].map(|(namespace, name)| (namespace.into(), name.into()));
        let mut index = NameIndex::new(secrets.iter().chain(&secrets));
        let names = ["a.org".to_owned(), "b.org".to_owned()];
        for secret in secrets.iter().rev().chain([&("unlisted".into(), "4".into())]) {
            index.update(secret, &[], &names);
        }
        assert_eq!(index.find("a.org"), [&secrets[0], &secrets[1]]);
        index.update(&secrets[0], &names, &names[1..]);
        assert_eq!(index.find("a.org"), [&secrets[1], &secrets[2]]);
        assert_eq!(index.find("b.org"), [&secrets[0], &secrets[1]]);
        assert!(index.find("a").is_empty());
    }
}
