//! Controller references: adopts and releases dependents by selector. Pure.

use std::sync::Arc;

use api::meta::selector::Selector;
use client::{Object, object};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use serde_json::json;

use crate::framework::plan::{ObjectRef, Subresource, Write};

/// An owner's relation to one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    Owned,
    /// An orphan that matches the selector.
    Adopt,
    /// Owned, but no longer matches the selector.
    Release,
    /// Not this owner's concern.
    Foreign,
}

pub fn claim(owner: &ObjectMeta, selector: &Selector, candidate: &impl Object) -> Claim {
    let owner_uid = owner.uid.as_deref().unwrap_or_default();
    let deleting = owner.deletion_timestamp.is_some();
    let matches = selector.matches(candidate.meta().labels.as_ref());
    match object::controller(candidate) {
        Some(reference) if reference.uid != owner_uid => Claim::Foreign,
        Some(_) if matches => Claim::Owned,
        // A terminating owner neither adopts nor releases: the garbage collector handles its dependents.
        Some(_) if deleting => Claim::Foreign,
        Some(_) => Claim::Release,
        None if deleting || !matches || object::is_deleting(candidate) => Claim::Foreign,
        None => Claim::Adopt,
    }
}

/// Returns the candidates that the owner controls or adopts, and the adopt and release writes. Adopts only those that
/// pass `can_adopt`.
pub fn claim_all<O: Object, K: Object>(
    owner: &O,
    selector: &Selector,
    candidates: &[Arc<K>],
    can_adopt: impl Fn(&K) -> bool,
) -> (Vec<Arc<K>>, Vec<Write>) {
    let (mut owned, mut writes) = (Vec::new(), Vec::new());
    for candidate in candidates {
        match claim(owner.meta(), selector, &**candidate) {
            Claim::Owned => owned.push(Arc::clone(candidate)),
            Claim::Adopt if can_adopt(candidate) => {
                writes.push(adopt(owner, &**candidate));
                owned.push(Arc::clone(candidate));
            }
            Claim::Release => writes.push(release(owner, &**candidate)),
            Claim::Adopt | Claim::Foreign => {}
        }
    }
    (owned, writes)
}

/// Makes `owner` the controller. The write first checks with the API server that the owner still exists, because
/// adoption by a deleted owner would get the object garbage-collected.
pub fn adopt<O: Object, K: Object>(owner: &O, candidate: &K) -> Write {
    let mut references = candidate.meta().owner_references.clone().unwrap_or_default();
    references.push(object::controller_reference(owner));
    set_references(candidate, &references).guard(ObjectRef::of(owner), object::uid(owner))
}

/// Removes the reference to `owner`.
pub fn release<O: Object, K: Object>(owner: &O, candidate: &K) -> Write {
    let references = candidate.meta().owner_references.clone().unwrap_or_default();
    let remaining: Vec<OwnerReference> = references.into_iter().filter(|r| r.uid != object::uid(owner)).collect();
    set_references(candidate, &remaining)
}

fn set_references<K: Object>(candidate: &K, references: &[OwnerReference]) -> Write {
    let meta = candidate.meta();
    let patch = json!({ "metadata": {
        "uid": meta.uid,
        "resourceVersion": meta.resource_version,
        "ownerReferences": references,
    }});
    Write::merge(ObjectRef::of(candidate), Subresource::Main, patch)
}

#[cfg(test)]
mod tests {
    use shared::views::pod::Pod;

    use super::*;
    use crate::testing::{labels, pod};

    #[test]
    fn claims() {
        let selector = Selector::from_map(&labels(&[("app", "web")]));
        let owner = |deleting: bool| ObjectMeta {
            uid: Some("mine".into()),
            deletion_timestamp: deleting.then(|| crate::testing::time(1)),
            ..ObjectMeta::default()
        };
        let candidate = |app: &str, controller_uid: Option<&str>, deleting: bool| -> Pod {
            let mut p = pod("p");
            p.metadata.labels = Some(labels(&[("app", app)]));
            p.metadata.owner_references = controller_uid.map(|uid| {
                vec![OwnerReference { uid: uid.into(), controller: Some(true), ..OwnerReference::default() }]
            });
            p.metadata.deletion_timestamp = deleting.then(|| crate::testing::time(1));
            p
        };
        let cases = [
            (owner(false), candidate("web", Some("mine"), false), Claim::Owned),
            (owner(false), candidate("web", Some("mine"), true), Claim::Owned),
            (owner(true), candidate("web", Some("mine"), false), Claim::Owned),
            (owner(false), candidate("other", Some("mine"), false), Claim::Release),
            (owner(true), candidate("other", Some("mine"), false), Claim::Foreign),
            (owner(false), candidate("web", Some("another"), false), Claim::Foreign),
            (owner(false), candidate("web", None, false), Claim::Adopt),
            (owner(false), candidate("web", None, true), Claim::Foreign),
            (owner(true), candidate("web", None, false), Claim::Foreign),
            (owner(false), candidate("other", None, false), Claim::Foreign),
        ];
        for (i, (owner, candidate, expected)) in cases.into_iter().enumerate() {
            assert_eq!(claim(&owner, &selector, &candidate), expected, "case {i}");
        }
    }
}
