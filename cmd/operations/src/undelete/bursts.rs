//! Groups what one user has deleted in a namespace without a pause, as with `kubectl delete -f` or `--all`. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::cluster_api::trash::DeletedObject;

use super::target::id_of;

/// kubectl sends its deletions back to back, and a person needs longer to decide on another.
pub const MAX_GAP_SECONDS: i64 = 5;

/// Splits the deletions in one namespace into bursts. Both the bursts and their objects are ordered latest first.
pub fn split<'a>(objects: impl DoubleEndedIterator<Item = &'a DeletedObject>) -> Vec<Vec<&'a DeletedObject>> {
    let mut bursts: Vec<Vec<&DeletedObject>> = Vec::new();
    // By user: the index of the burst that may go on, and its names.
    let mut open = BTreeMap::<&str, (usize, BTreeSet<_>)>::new();
    for object in objects.rev() {
        if let Some((index, names)) = open.get_mut(object.user.as_str())
            && bursts[*index].last().is_some_and(|next| next.time - object.time <= MAX_GAP_SECONDS)
            // A name that repeats was created again in between.
            && names.insert(id_of(object))
        {
            bursts[*index].push(object);
        } else {
            open.insert(&object.user, (bursts.len(), BTreeSet::from([id_of(object)])));
            bursts.push(vec![object]);
        }
    }
    bursts
}
