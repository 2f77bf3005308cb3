//! Caches Traefik's Middlewares, and records which of them the last plan of each Ingress has looked up. Pure.
//!
//! Invariant: a plan that has looked up a name is repeated after every change under that name, even if it found
//! nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    net::middleware,
};
use client::{Key, dynamic::DynamicEvent, object};
use ingress_config::Middlewares;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::Value;

/// An Ingress that looks up more names is recorded under [`ANY`] alone, which bounds the memory for each.
const MAX_RECORDED_TERMS: usize = 128;
/// Stands for every Middleware.
const ANY: &str = "*";

#[derive(Default)]
pub struct MiddlewareCache {
    /// By [`term`], then by API group and key. The current group sorts last, and so hides the other.
    specs: BTreeMap<String, BTreeMap<(String, Key), Arc<Value>>>,
    /// The API groups that have yet to be listed. `None` until the served ones are known.
    unlisted: Option<BTreeSet<String>>,
    /// By Ingress. The inverse of `dependents`.
    dependencies: BTreeMap<Key, BTreeSet<String>>,
    dependents: BTreeMap<String, BTreeSet<Key>>,
}

/// The Middlewares that one plan may need.
pub struct Selection(Vec<(Key, Arc<Value>)>);

impl Selection {
    pub fn parse(&self) -> Arc<Middlewares> {
        Arc::new(Middlewares::new(self.0.iter().map(|(key, spec)| (&*key.namespace, &*key.name, &**spec))))
    }
}

impl MiddlewareCache {
    /// Starts again with the API groups that are served. Returns the Ingresses to plan.
    pub fn reset(&mut self, groups: BTreeSet<String>) -> Vec<Key> {
        self.specs.clear();
        self.unlisted = Some(groups);
        self.dependencies.keys().cloned().collect()
    }

    /// Returns the Ingresses to plan.
    pub fn apply(&mut self, group: &str, event: DynamicEvent<Value>) -> Vec<Key> {
        let changed = match event {
            DynamicEvent::Listed(objects) => {
                self.replace(group, objects);
                return self.dependencies.keys().cloned().collect();
            }
            DynamicEvent::Put(object) => self.insert(group, object),
            DynamicEvent::Deleted(object) => self.remove(group, &object),
            // The objects may still exist.
            DynamicEvent::ListFailed => None,
        };
        let Some(term) = changed else { return Vec::new() };
        [term.as_str(), ANY].into_iter().filter_map(|term| self.dependents.get(term)).flatten().cloned().collect()
    }

    /// Returns what `ingresses` name, directly or through chains, and records that the plan of `dependent` needs just
    /// that. Returns `None` until the Middlewares have been listed.
    pub fn select<'a>(
        &mut self,
        dependent: &Key,
        ingresses: impl IntoIterator<Item = &'a Arc<Ingress>>,
    ) -> Option<Selection> {
        let lists = ingresses.into_iter().filter_map(|it| object::annotation(&**it, middleware::ANNOTATION));
        let mut pending = Vec::from_iter(lists.flat_map(|names| names.split(',')).map(reference_term));
        let mut terms = BTreeSet::new();
        let mut found = Vec::new();
        while let Some(term) = pending.pop() {
            if !terms.insert(term.clone()) {
                continue;
            }
            for ((_, key), spec) in self.specs.get(&term).into_iter().flatten() {
                pending.extend(items(&spec["chain"], "middlewares").iter().map(|member| member_term(key, member)));
                found.push((key.clone(), Arc::clone(spec)));
            }
        }
        self.record(dependent, if terms.len() > MAX_RECORDED_TERMS { [ANY.to_owned()].into() } else { terms });
        self.unlisted.as_ref().is_some_and(BTreeSet::is_empty).then_some(Selection(found))
    }

    pub fn forget(&mut self, dependent: &Key) {
        for term in self.dependencies.remove(dependent).unwrap_or_default() {
            let Some(keys) = self.dependents.get_mut(&term) else { continue };
            keys.remove(dependent);
            if keys.is_empty() {
                self.dependents.remove(&term);
            }
        }
    }

    fn record(&mut self, dependent: &Key, terms: BTreeSet<String>) {
        self.forget(dependent);
        for term in &terms {
            self.dependents.entry(term.clone()).or_default().insert(dependent.clone());
        }
        if !terms.is_empty() {
            self.dependencies.insert(dependent.clone(), terms);
        }
    }

    fn replace(&mut self, group: &str, objects: Vec<Value>) {
        self.specs.retain(|_, named| {
            named.retain(|(other, _), _| other != group);
            !named.is_empty()
        });
        for object in objects {
            self.insert(group, object);
        }
        if let Some(unlisted) = &mut self.unlisted {
            unlisted.remove(group);
        }
    }

    /// Returns the term, unless the spec is unchanged.
    fn insert(&mut self, group: &str, mut object: Value) -> Option<String> {
        let key = Key::new(meta::namespace(&object), meta::name(&object));
        let term = term(&key.namespace, &key.name);
        let spec = Arc::new(object.get_mut("spec").map(Value::take).unwrap_or_default());
        let old = self.specs.entry(term.clone()).or_default().insert((group.to_owned(), key), Arc::clone(&spec));
        (old != Some(spec)).then_some(term)
    }

    /// Returns the term, if the Middleware was known.
    fn remove(&mut self, group: &str, object: &Value) -> Option<String> {
        let key = Key::new(meta::namespace(object), meta::name(object));
        let term = term(&key.namespace, &key.name);
        let named = self.specs.get_mut(&term)?;
        named.remove(&(group.to_owned(), key))?;
        if named.is_empty() {
            self.specs.remove(&term);
        }
        Some(term)
    }
}

/// The letters and digits of the name that Traefik gives a Middleware. All that a name may refer to share its term, and
/// [`Middlewares`] chooses among them.
fn term(namespace: &str, name: &str) -> String {
    namespace.chars().chain(name.chars()).filter(char::is_ascii_alphanumeric).collect()
}

/// For `NAMESPACE-NAME@PROVIDER`.
fn reference_term(reference: &str) -> String {
    term("", reference.split_once('@').map_or(reference, |(name, _)| name))
}

fn member_term(chain: &Key, member: &Value) -> String {
    match str_field(member, "name") {
        name if name.contains('@') => reference_term(name),
        name => term(non_empty_str(member, "namespace").unwrap_or(&chain.namespace), name),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    const GROUP: &str = "traefik.io";

    fn middleware(name: &str, spec: &Value) -> Value {
        json!({"metadata": {"namespace": "n", "name": name}, "spec": spec})
    }

    /// Returns the number of Middlewares that the plan of an Ingress parses.
    fn plan(cache: &mut MiddlewareCache, name: &str, names: &str) -> Option<usize> {
        let ingress = json!({"metadata": {"annotations": {middleware::ANNOTATION: names}}});
        let ingress: Arc<Ingress> = from_value(ingress).unwrap();
        cache.select(&Key::new("n", name), [&ingress]).map(|selection| selection.0.len())
    }

    fn planned(cache: &mut MiddlewareCache, event: DynamicEvent<Value>) -> String {
        Vec::from_iter(cache.apply(GROUP, event).into_iter().map(|key| key.name)).join(" ")
    }

    #[test]
    fn change_enqueues_only_dependent_ingresses() {
        let cache = &mut MiddlewareCache::default();
        cache.reset([GROUP.to_owned()].into());
        assert_eq!(plan(cache, "early", "n-m0@kubernetescrd"), None);
        let members = json!([{"name": "m1"}, {"name": "n-m2@kubernetescrd"}, {"name": "new.one"}, {"name": "outer"}]);
        let mut all = Vec::from_iter((0..300).map(|it| middleware(&format!("m{it}"), &json!({}))));
        all.push(middleware("inner", &json!({"chain": {"middlewares": members}})));
        all.push(middleware("outer", &json!({"chain": {"middlewares": [{"namespace": "n", "name": "inner"}]}})));
        assert_eq!(planned(cache, DynamicEvent::Listed(all)), "early");
        for it in 0..300 {
            assert_eq!(plan(cache, &format!("i{it}"), &format!("n-m{it}@kubernetescrd")), Some(1));
        }
        assert_eq!(plan(cache, "chained", "a@file, n-outer@kubernetescrd"), Some(4));

        let put = |name: &str| DynamicEvent::Put(middleware(name, &json!({"compress": {}})));
        for (name, expected) in
            [("m7", "i7"), ("m7", ""), ("m1", "chained i1"), ("m2", "chained i2"), ("new.one", "chained"), ("x", "")]
        {
            assert_eq!(planned(cache, put(name)), expected, "{name}");
        }
        assert_eq!(planned(cache, DynamicEvent::Deleted(middleware("inner", &Value::Null))), "chained");
        cache.forget(&Key::new("n", "i8"));
        assert_eq!(planned(cache, put("m8")), "");

        let many = Vec::from_iter((0..200).map(|it| format!("n-m{it}@kubernetescrd"))).join(",");
        assert_eq!(plan(cache, "many", &many), Some(200));
        assert_eq!(planned(cache, put("m9")), "i9 many");
    }
}
