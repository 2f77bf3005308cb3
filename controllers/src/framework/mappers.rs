//! Maps a change of an owned object to the keys of the controllers that own it or may adopt it.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Change, CheckedCache, Key, NotSynced, Object, object};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::framework::{caches::Caches, history::Revisioned};

/// The keys that a change enqueues.
pub type Enqueued = Result<Vec<Key>, NotSynced>;

/// Turns a method into a trigger's mapper, which owns a reference to the controller.
pub fn bind<C, K>(
    controller: &Arc<C>,
    method: fn(&C, &Change<K>) -> Enqueued,
) -> impl Fn(&Change<K>) -> Enqueued + use<C, K> {
    let controller = Arc::clone(controller);
    move |change| method(&controller, change)
}

/// Returns the owners that could adopt an orphan. Adoption depends on labels, so an existing orphan is reconsidered
/// only when they change.
pub fn potential_adopters<O: Object, K: Object>(
    cache: &CheckedCache<O>,
    change: &Change<K>,
    selector: impl Fn(&O) -> Selector,
) -> Result<Vec<Key>, NotSynced> {
    let is_orphan =
        |candidate: &&Arc<K>| object::controller(&***candidate).is_none() && !object::is_deleting(&***candidate);
    let is_candidate = |candidate: &&Arc<K>| {
        let old_orphan = change.old.as_ref().filter(is_orphan);
        old_orphan.is_none_or(|old| old.meta().labels != candidate.meta().labels)
    };
    let Some(orphan) = change.new.as_ref().filter(is_orphan).filter(is_candidate) else { return Ok(Vec::new()) };
    let namespace_owners = cache.read()?.list_in(&change.key.namespace);
    let matching = namespace_owners.iter().filter(|owner| {
        let selector = selector(owner);
        !selector.is_everything() && selector.matches(orphan.meta().labels.as_ref())
    });
    Ok(matching.map(|owner| Key::of(&**owner)).collect())
}

/// Returns a selector to match against `objects`. It is parsed only if one of them has its `matchLabels`, because a
/// mapper tries every selector of a namespace.
pub fn selector_for<K: Object>(selector: Option<&LabelSelector>, objects: &[Arc<K>]) -> Selector {
    let Some(selector) = selector else { return Selector::nothing() };
    let has_labels = |candidate: &Arc<K>| {
        let mut required = selector.match_labels.iter().flatten();
        required.all(|(key, value)| object::label(&**candidate, key) == Some(value.as_str()))
    };
    if objects.iter().any(has_labels) { Selector::from_typed(selector) } else { Selector::nothing() }
}

/// Returns the changed object's old and new controllers of kind `O`.
pub fn owners<O: Object, K: Object>(change: &Change<K>) -> Vec<Key> {
    let owner = |o: &Option<Arc<K>>| {
        let owner = object::controller(&**o.as_ref()?).filter(|o| o.kind == O::KIND)?;
        Some(Key::new(&change.key.namespace, &owner.name))
    };
    let mut keys: Vec<Key> = [owner(&change.old), owner(&change.new)].into_iter().flatten().collect();
    keys.dedup();
    keys
}

/// Maps a pod to its owners and potential adopters.
pub fn pod_mapper<S: Revisioned>(
    caches: &Caches,
    cache: fn(&Caches) -> &CheckedCache<S>,
) -> impl Fn(&Change<shared::views::pod::Pod>) -> Result<Vec<Key>, NotSynced> + use<S> {
    let caches = caches.clone();
    move |change| {
        let mut keys = owners::<S, _>(change);
        keys.extend(potential_adopters(cache(&caches), change, |set| {
            selector_for(Some(set.selector()), change.new.as_slice())
        })?);
        Ok(keys)
    }
}

/// Returns the key of every object in a cache.
pub fn all_keys<K: Object>(cache: &CheckedCache<K>) -> Result<Vec<Key>, NotSynced> {
    Ok(cache.read()?.list().iter().map(|object| Key::of(&**object)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{labels, pod};

    #[test]
    fn selector_is_parsed_only_if_an_object_has_its_labels() {
        let mut web = pod("web");
        web.metadata.labels = Some(labels(&[("app", "web"), ("tier", "front")]));
        let pods = [Arc::new(web)];
        for (app, is_parsed) in [("web", true), ("db", false)] {
            let selector = LabelSelector { match_labels: Some(labels(&[("app", app)])), match_expressions: None };
            assert_eq!(selector_for(Some(&selector), &pods).required_label().is_some(), is_parsed, "{app}");
        }
        assert!(selector_for(Some(&LabelSelector::default()), &pods).is_everything());
    }
}
