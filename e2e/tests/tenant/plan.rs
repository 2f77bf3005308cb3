//! Generates the tenant's actions from a seed. Pure: no action depends on how the server responded to an earlier one.

use std::fmt;

use anyhow::{Context, Result};
use fastrand::Rng;
use serde_json::{Value, json};

use crate::{
    api::{Resource, items},
    draw::Draw,
    generators::{GENERATORS, Generator},
    vocabulary::Vocabulary,
};

/// The names of the objects that are older than the neighbor's. They are changed, but never deleted.
pub const OLD_NAMES: [&str; 2] = ["old-0", "old-1"];
/// The share of objects with long lists.
const LARGE_PERCENT: u32 = 25;

#[derive(Clone, Debug)]
pub struct Action {
    pub resource: Resource,
    pub name: String,
    pub verb: Verb,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Verb {
    /// Creates the object, or replaces it if it exists.
    Write(Value),
    /// Sends a merge patch of labels and annotations, which even immutable objects accept.
    Patch(Value),
    Delete,
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.verb {
            Verb::Write(_) => "write",
            Verb::Patch(_) => "patch",
            Verb::Delete => "delete",
        };
        write!(f, "{verb} {}/{}", self.resource.plural, self.name)
    }
}

pub struct Plan {
    rng: Rng,
    kinds: Vec<Kind>,
}

struct Kind {
    resource: Resource,
    generator: &'static Generator,
    /// The names that were written and not deleted since, without [`OLD_NAMES`].
    written: Vec<String>,
}

impl Plan {
    /// Fails if the ClusterRole may create a resource that has no generator.
    pub fn new(seed: u64, role: &Value, resources: &[Resource]) -> Result<Plan> {
        let mut kinds = Vec::new();
        for resource in resources.iter().filter(|resource| resource.is_namespaced && may_create(role, resource)) {
            let Resource { group, plural, .. } = resource;
            let generator = GENERATORS.iter().find(|it| it.group == group && it.plural == plural);
            let generator = generator.with_context(|| format!("add a generator for {plural}.{group}"))?;
            kinds.push(Kind { resource: resource.clone(), generator, written: Vec::new() });
        }
        Ok(Plan { rng: Rng::with_seed(seed), kinds })
    }

    pub fn resources(&self) -> impl Iterator<Item = &Resource> {
        self.kinds.iter().map(|kind| &kind.resource)
    }

    /// Actions that use none of the cluster's values, and that must all succeed. They create, change and delete every
    /// kind, and leave the objects with [`OLD_NAMES`].
    pub fn first_round(&mut self) -> Vec<Action> {
        let vocabulary = Vocabulary::default();
        let mut actions = Vec::new();
        for kind in &self.kinds {
            // The same harmless objects for every seed.
            let mut rng = Rng::with_seed(0);
            let mut write = |name: &str| {
                kind.write(&mut Draw { rng: &mut rng, vocabulary: &vocabulary, name: name.to_owned(), is_large: false })
            };
            actions.push(write("new"));
            actions.push(kind.action("new", Verb::Patch(json!({"metadata": {"labels": {"changed": "true"}}}))));
            actions.push(kind.action("new", Verb::Delete));
            actions.extend(kind.old_names().iter().map(|name| write(name)));
        }
        actions
    }

    pub fn next_round(&mut self, vocabulary: &Vocabulary) -> Vec<Action> {
        let writes = self.kinds.iter().enumerate().flat_map(|(index, kind)| vec![index; kind.generator.writes]);
        let mut order: Vec<usize> = writes.collect();
        self.rng.shuffle(&mut order);
        let mut actions = Vec::new();
        for index in order {
            // With a generator of its own, an object that differs between two runs changes no later one.
            let mut rng = self.rng.fork();
            let is_large = rng.u32(..100) < LARGE_PERCENT;
            let mut draw = Draw { rng: &mut rng, vocabulary, name: String::new(), is_large };
            self.kinds[index].step(&mut draw, &mut actions);
        }
        actions
    }
}

impl Kind {
    /// Writes one object, and may patch or delete another.
    fn step(&mut self, draw: &mut Draw<'_>, actions: &mut Vec<Action>) {
        // Bounds the number of objects, and lets most of them live to the end of their round.
        if self.written.len() > self.generator.writes {
            let name = self.written.remove(0);
            actions.push(self.action(&name, Verb::Delete));
        }
        let is_patched = draw.chance(20);
        if let Some(name) = draw.pick(&self.written).filter(|_| is_patched) {
            let patch = json!({"metadata": draw.metadata(&self.resource.kind)});
            actions.push(self.action(name, Verb::Patch(patch)));
        }
        let old_name = draw.pick(self.old_names()).copied().unwrap_or_default();
        draw.name = match draw.rng.u32(..10) {
            0 | 1 => old_name.to_owned(),
            2..6 if self.generator.writes > 4 => format!("n{}", draw.rng.u16(..)),
            // A pod's spec is immutable, so only a new name starts a new pod.
            2..8 if self.resource.plural == "pods" => format!("n{}", draw.rng.u16(..)),
            _ => draw.name_of(&self.resource.kind),
        };
        if draw.name != old_name && !self.written.contains(&draw.name) {
            self.written.push(draw.name.clone());
        }
        actions.push(self.write(draw));
    }

    fn old_names(&self) -> &'static [&'static str] {
        if self.generator.writes > 4 { &OLD_NAMES } else { &OLD_NAMES[..1] }
    }

    fn write(&self, draw: &mut Draw<'_>) -> Action {
        let mut object = (self.generator.generate)(draw);
        let mut metadata = draw.metadata(&self.resource.kind);
        metadata["name"] = draw.name.as_str().into();
        if OLD_NAMES.contains(&draw.name.as_str()) {
            // The garbage collector would delete an object whose owner is not in its namespace.
            metadata["ownerReferences"] = json!([]);
        }
        object["apiVersion"] = self.resource.api_version.as_str().into();
        object["kind"] = self.resource.kind.as_str().into();
        object["metadata"] = metadata;
        self.action(&draw.name, Verb::Write(object))
    }

    fn action(&self, name: &str, verb: Verb) -> Action {
        Action { resource: self.resource.clone(), name: name.to_owned(), verb }
    }
}

fn may_create(role: &Value, resource: &Resource) -> bool {
    let has = |list: &Value, wanted: &str| items(list).iter().any(|item| item == wanted || item == "*");
    items(&role["rules"]).iter().any(|rule| {
        has(&rule["verbs"], "create")
            && has(&rule["apiGroups"], &resource.group)
            && has(&rule["resources"], &resource.plural)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(seed: u64, plural: &str) -> Result<Plan> {
        let role = json!({"rules": [{"verbs": ["create"], "apiGroups": [""], "resources": ["*"]}]});
        Plan::new(seed, &role, &[Resource { plural: plural.to_owned(), is_namespaced: true, ..Resource::default() }])
    }

    #[test]
    fn seed_determines_the_actions() -> Result<()> {
        let verbs = |seed| -> Result<Vec<Verb>> {
            let actions = plan(seed, "services")?.next_round(&Vocabulary::default());
            Ok(actions.into_iter().map(|action| action.verb).collect())
        };
        assert_eq!(verbs(1)?, verbs(1)?);
        assert_ne!(verbs(1)?, verbs(2)?);
        Ok(())
    }

    #[test]
    fn kind_without_a_generator_is_an_error() {
        assert!(plan(1, "widgets").is_err());
    }
}
