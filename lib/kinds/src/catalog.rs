//! The registry of served kinds: built-in, CRD-defined and aggregated.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock},
};

use serde_json::Value;

use crate::{built_in, kind::Kind};

/// An immutable snapshot. Derived data (discovery, OpenAPI, watches) is valid until the generation changes.
#[derive(Default)]
pub struct Catalog {
    pub generation: u64,
    /// In discovery order.
    kinds: Vec<Arc<Kind>>,
    // Invariant: `by_plural` and `by_kind` both index every kind in `kinds`.
    by_plural: KindsByName,
    by_kind: KindsByName,
    aggregated_apis: Vec<Arc<AggregatedApi>>,
}

/// A group version served by an aggregated API server.
#[derive(Debug, PartialEq)]
pub struct AggregatedApi {
    pub group: String,
    pub version: String,
    /// The APIService's spec.
    pub spec: Value,
    /// The resources from the last successful discovery.
    pub resources: Vec<Value>,
    /// Whether the last discovery request succeeded.
    pub available: bool,
    /// Whether its server has an OpenAPI v3 document for it.
    pub has_openapi: bool,
}

impl AggregatedApi {
    /// Without a leading slash, as in the OpenAPI index.
    pub fn path(&self) -> String {
        format!("apis/{}/{}", self.group, self.version)
    }
}

static BUILT_IN: LazyLock<Arc<Catalog>> =
    LazyLock::new(|| Arc::new(Catalog::new(0, built_in::ALL.iter().map(|kind| Arc::new(kind())).collect())));

/// Returns the catalog of built-in kinds.
pub fn built_in() -> &'static Arc<Catalog> {
    &BUILT_IN
}

/// Returns a kind of the core group. Panics if there is none.
pub fn core(plural: &str) -> &'static Arc<Kind> {
    // Core kinds are few and come first, so a scan is faster than hashing.
    let found = BUILT_IN.kinds.iter().find(|kind| kind.plural == plural && kind.group.is_empty());
    found.unwrap_or_else(|| panic!("{plural} are not built in"))
}

/// Whether a built-in resource of any version has this group and plural. Store keys have no version, so a custom
/// resource of that name would share them.
pub fn is_built_in_resource(group: &str, plural: &str) -> bool {
    has_group(&BUILT_IN.by_plural, group, plural)
}

/// Whether a built-in kind of any version has this group and name.
pub fn is_built_in_kind(group: &str, kind: &str) -> bool {
    has_group(&BUILT_IN.by_kind, group, kind)
}

fn has_group(names: &KindsByName, group: &str, name: &str) -> bool {
    names.get(name).is_some_and(|kinds| kinds.iter().any(|kind| kind.group == group))
}

/// Kinds by name, across groups and versions.
type KindsByName = HashMap<String, Vec<Arc<Kind>>>;

fn find<'a>(names: &'a KindsByName, group: &str, version: &str, name: &str) -> Option<&'a Arc<Kind>> {
    names.get(name)?.iter().find(|kind| kind.group == group && kind.version == version)
}

impl Catalog {
    fn new(generation: u64, kinds: Vec<Arc<Kind>>) -> Catalog {
        let (mut by_plural, mut by_kind) = (KindsByName::new(), KindsByName::new());
        for kind in &kinds {
            by_plural.entry(kind.plural.to_string()).or_default().push(kind.clone());
            by_kind.entry(kind.kind.to_string()).or_default().push(kind.clone());
        }
        Catalog { generation, kinds, by_plural, by_kind, aggregated_apis: Vec::new() }
    }

    /// Returns the next generation, with the built-in kinds and these CRD kinds.
    pub fn with_crd_kinds(&self, crd_kinds: impl IntoIterator<Item = Arc<Kind>>) -> Catalog {
        let kinds = built_in().kinds.iter().cloned().chain(crd_kinds).collect();
        Catalog { aggregated_apis: self.aggregated_apis.clone(), ..Catalog::new(self.generation + 1, kinds) }
    }

    /// Returns the next generation, with the same kinds and these aggregated APIs.
    pub fn with_aggregated_apis(&self, aggregated_apis: Vec<Arc<AggregatedApi>>) -> Catalog {
        Catalog { aggregated_apis, ..Catalog::new(self.generation + 1, self.kinds.clone()) }
    }

    pub fn aggregated_apis(&self) -> &[Arc<AggregatedApi>] {
        &self.aggregated_apis
    }

    /// Returns the aggregated API for a group version, unless it is served locally.
    pub fn aggregated_api(&self, group: &str, version: &str) -> Option<&Arc<AggregatedApi>> {
        let is_local = || self.kinds.iter().any(|kind| kind.group == group && kind.version == version);
        self.aggregated_apis.iter().find(|it| it.group == group && it.version == version).filter(|_| !is_local())
    }

    /// Iterates over the kinds that are persisted.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.kinds.iter().filter(|kind| kind.review.is_none() && !kind.is_computed)
    }

    /// Iterates over all kinds, including virtual ones such as reviews.
    pub fn served(&self) -> impl Iterator<Item = &Arc<Kind>> {
        self.kinds.iter()
    }

    /// Finds a kind by the resource name in a URL.
    pub fn by_plural(&self, group: &str, version: &str, name: &str) -> Option<&Arc<Kind>> {
        find(&self.by_plural, group, version, name)
    }

    /// Finds a kind by a body's `apiVersion` and `kind`.
    pub fn by_kind(&self, api_version: &str, kind: &str) -> Option<&Arc<Kind>> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        find(&self.by_kind, group, version, kind)
    }
}

#[cfg(test)]
mod tests {
    use api::schema::{CrdSchema, Message};
    use bytes::Bytes;

    use super::*;

    #[test]
    fn built_in_kinds_are_found_and_unique() {
        let catalog = built_in();
        for kind in catalog.iter() {
            let found = catalog.by_plural(&kind.group, &kind.version, &kind.plural);
            assert!(found.is_some_and(|found| Arc::ptr_eq(found, kind)), "{} twice", kind.resource());
            let found = catalog.by_kind(&kind.api_version(), &kind.kind);
            assert!(found.is_some_and(|found| Arc::ptr_eq(found, kind)), "{} twice", kind.kind);
            assert!(!kind.columns.is_empty(), "{}", kind.kind);
        }
        assert!(catalog.by_plural("apps", "v1", "pods").is_none() && catalog.by_kind("v1", "Deployment").is_none());
    }

    #[test]
    fn includes_crd_kinds() {
        let schema = Message::for_crd("example.org/v1", "org.example.v1.Widget", CrdSchema::new(Bytes::new(), "v1"));
        let widget = Kind::new("example.org", "Widget", "widgets", schema);
        let catalog = built_in().with_crd_kinds([Arc::new(widget)]);
        assert_eq!(catalog.generation, built_in().generation + 1);
        assert!(catalog.by_kind("example.org/v1", "Widget").is_some() && catalog.by_kind("v1", "Pod").is_some());
        assert_eq!(catalog.with_crd_kinds([]).iter().count(), built_in().iter().count());
    }
}
