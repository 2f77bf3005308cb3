//! Finds the Traefik Middlewares that an Ingress names. Pure, including its submodules.
//!
//! <https://doc.traefik.io/traefik/reference/routing-configuration/http/middlewares/overview/>

mod headers;
mod spec;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use api::{
    json::{items, non_empty_str, str_field},
    net::{gateway::Objects, middleware},
};
use client::Key;
use serde_json::Value;

use super::{
    Annotations,
    edits::quote,
    guards::{Cause, Skipped},
    hosts::Sharing,
};

/// How an Ingress or a chain names the provider of Middleware objects.
const PROVIDER_SUFFIX: &str = "@kubernetescrd";
/// For one Ingress, with those of its chains. It ends a chain that contains itself.
const MAX_COUNT: usize = 64;
/// For one Ingress. Every node translates them again for each Ingress that names them.
const MAX_BYTES: usize = 32 << 10;

/// All Middlewares, by the name that Traefik gives them. It joins the namespace and the name, so it may be ambiguous.
#[derive(Clone, Debug, Default)]
pub struct Middlewares(BTreeMap<String, BTreeMap<Key, Arc<Middleware>>>);

#[derive(Debug)]
struct Middleware {
    key: Key,
    spec: Value,
    bytes: usize,
}

/// The Middlewares that one Ingress may use.
struct Lookup<'a> {
    middlewares: &'a Middlewares,
    namespace: &'a str,
    sharing: &'a Sharing,
    skipped: &'a Skipped<'a>,
}

impl Middlewares {
    /// Takes each one's namespace, name and spec. Of two with the same key, the later stays.
    pub fn new<'a>(all: impl IntoIterator<Item = (&'a str, &'a str, &'a Value)>) -> Middlewares {
        let mut middlewares = Middlewares::default();
        for (namespace, name, spec) in all {
            middlewares.insert(Key::new(namespace, name), spec);
        }
        middlewares
    }

    /// Indexes a snapshot of [`middleware::kinds`]. The current API group sorts last.
    pub fn from_objects(objects: &Objects) -> Middlewares {
        let all = objects.values().flatten();
        Middlewares::new(all.map(|((namespace, name), object)| (&**namespace, &**name, &object["spec"])))
    }

    /// Turns the index of the snapshot `old` into that of `new`. Returns the namespaces in which they differ.
    pub fn update(&mut self, old: &Objects, new: &Objects) -> BTreeSet<String> {
        let mut namespaces = BTreeSet::new();
        for changed in changed_keys(old, new) {
            let (namespace, name) = changed;
            let key = Key::new(namespace.as_str(), name.as_str());
            match new.values().rev().find_map(|by_key| by_key.get(changed)) {
                Some(object) => self.insert(key, &object["spec"]),
                None => self.remove(&key),
            }
            namespaces.insert(namespace.clone());
        }
        namespaces
    }

    fn insert(&mut self, key: Key, spec: &Value) {
        let bytes = spec.to_string().len();
        let spec = if bytes <= MAX_BYTES { spec.clone() } else { Value::Null };
        let named = self.0.entry(traefik_name(&key.namespace, &key.name)).or_default();
        named.insert(key.clone(), Arc::new(Middleware { key, spec, bytes }));
    }

    fn remove(&mut self, key: &Key) {
        let name = traefik_name(&key.namespace, &key.name);
        let Some(named) = self.0.get_mut(&name) else { return };
        named.remove(key);
        if named.is_empty() {
            self.0.remove(&name);
        }
    }

    /// Applies those in the annotation's value and in its chains, except the skipped ones. Returns their size.
    pub(super) fn apply(
        &self,
        names: &str,
        skipped: &Skipped<'_>,
        namespace: &str,
        sharing: &Sharing,
        settings: &mut Annotations,
    ) -> Result<usize, Cause> {
        let found = Lookup { middlewares: self, namespace, sharing, skipped }.expand(names)?;
        let mut translation = spec::Translation::new(settings)?;
        for Middleware { key, spec, .. } in &found {
            translation.add(key, spec).map_err(|reason| Cause {
                // One of another type can be enforced once it is corrected.
                skip: (!spec::has_known_type(spec)).then(|| traefik_name(&key.namespace, &key.name) + PROVIDER_SUFFIX),
                reason: format!("names the Middleware {key}, whose {reason}").into(),
            })?;
        }
        translation.finish();
        Ok(found.iter().map(|it| it.bytes).sum())
    }

    /// Returns the other namespaces whose Middlewares an Ingress would use if they were shared.
    pub fn other_namespaces(&self, names: &str, namespace: &str) -> Vec<String> {
        let sharing = Sharing { middleware_namespaces: ["*".to_owned()].into(), ..Sharing::default() };
        // An entry of another provider must not hide those beside it.
        let skipped = names.split(',').map(str::trim).filter(|name| !name.ends_with(PROVIDER_SUFFIX)).collect();
        let lookup = Lookup { middlewares: self, namespace, sharing: &sharing, skipped: &skipped };
        let found = lookup.expand_with_chains(names);
        found.iter().flatten().map(|it| it.key.namespace.clone()).filter(|it| it != namespace).collect()
    }
}

impl<'a> Lookup<'a> {
    /// Returns the Middlewares in order, with the members of each chain in its place.
    fn expand(&self, names: &str) -> Result<Vec<&'a Middleware>, Cause> {
        let mut found = self.expand_with_chains(names)?;
        found.retain(|it| it.spec.as_object().is_none_or(|spec| spec.keys().ne(["chain"])));
        Ok(found)
    }

    fn expand_with_chains(&self, names: &str) -> Result<Vec<&'a Middleware>, Cause> {
        let mut pending: Vec<String> = names.rsplit(',').map(|name| name.trim().to_owned()).collect();
        let (mut found, mut bytes) = (Vec::new(), 0);
        while let Some(name) = pending.pop() {
            if self.skipped.contains(name.as_str()) {
                continue;
            }
            let next = self.find(&name).map_err(|reason| {
                // Nodes cannot read the Middlewares of another provider, such as `@file`.
                let is_foreign = name.contains('@') && !name.ends_with(PROVIDER_SUFFIX);
                Cause { reason: reason.into(), skip: is_foreign.then(|| name.clone()) }
            })?;
            bytes += next.bytes;
            if found.len() == MAX_COUNT || bytes > MAX_BYTES {
                let limits = format!("more than {MAX_COUNT} Middlewares or {} KiB of them", MAX_BYTES >> 10);
                return Err(format!("names {limits}, or a chain that includes itself").into());
            }
            found.push(next);
            let members = items(&next.spec["chain"], "middlewares").iter().rev();
            pending.extend(members.map(|member| match str_field(member, "name") {
                name if name.contains('@') => name.to_owned(),
                name => {
                    let namespace = non_empty_str(member, "namespace").unwrap_or(&next.key.namespace);
                    traefik_name(namespace, name) + PROVIDER_SUFFIX
                }
            }));
        }
        Ok(found)
    }

    /// The error does not reveal whether another namespace has such a Middleware.
    fn find(&self, name: &str) -> Result<&'a Middleware, String> {
        let quoted = quote(name);
        let Some(name) = name.strip_suffix(PROVIDER_SUFFIX) else {
            return Err(format!("names {quoted}, which is not of the form NAMESPACE-NAME{PROVIDER_SUFFIX}"));
        };
        let is_usable = |key: &Key| self.sharing.lends_middlewares(&key.namespace);
        let named = self.middlewares.0.get(name).into_iter().flatten();
        // A shared namespace must not make a name of the own one ambiguous.
        let has_own = named.clone().any(|(key, _)| key.namespace == self.namespace);
        let mut usable =
            named.filter(|(key, _)| if has_own { key.namespace == self.namespace } else { is_usable(key) });
        match (usable.next(), usable.next()) {
            (Some((_, middleware)), None) => Ok(middleware),
            (Some(_), Some(_)) => Err(format!("names {quoted}, which fits several Middlewares")),
            (None, _) => Err(format!(
                "names {quoted}, which is no Middleware of this namespace, nor of one in the annotation {} of the \
                 IngressClass minik8s. Check the name, or create the Middleware, which needs Traefik's CRD",
                middleware::NAMESPACES_ANNOTATION
            )),
        }
    }
}

/// Returns the namespace and name of each object that is not the same allocation in both snapshots.
fn changed_keys<'a>(old: &'a Objects, new: &'a Objects) -> BTreeSet<&'a (String, String)> {
    let mut changed = BTreeSet::new();
    for resource in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        let mut before = old.get(resource).into_iter().flatten().peekable();
        for (key, object) in new.get(resource).into_iter().flatten() {
            while let Some((deleted, _)) = before.next_if(|(it, _)| *it < key) {
                changed.insert(deleted);
            }
            if before.next_if(|(it, _)| *it == key).is_none_or(|(_, it)| !Arc::ptr_eq(it, object)) {
                changed.insert(key);
            }
        }
        changed.extend(before.map(|(deleted, _)| deleted));
    }
    changed
}

fn traefik_name(namespace: &str, name: &str) -> String {
    let words = [namespace, name].into_iter().flat_map(|text| text.split(|it: char| !it.is_ascii_alphanumeric()));
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}
