//! A namespace stays Terminating.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

/// Twice the default grace period of its pods.
const DELETION_SECONDS: i64 = 60;
/// An empty namespace goes at once.
const EMPTY_SECONDS: i64 = 5;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    let namespaces = &index.cluster.namespaces;
    for object in index.cluster.objects().into_iter().filter(|object| object.is_deleting()) {
        if let Some(namespace) = namespaces.get("", object.namespace()).filter(|it| it.is_deleting()) {
            diagnosis.link(object.id(), namespace.id());
        }
    }
    for namespace in namespaces.iter() {
        let Some(deleted) = namespace.metadata.deletion_timestamp else { continue };
        let conditions = &namespace.status.conditions;
        if conditions.if_true("NamespaceDeletionDiscoveryFailure").is_some() {
            for api in
                index.cluster.api_services.iter().filter(|api| api.status.conditions.if_false("Available").is_some())
            {
                diagnosis.link(api.id(), namespace.id());
            }
        }
        let (cause, allowance) = match namespace.spec.finalizers.iter().find(|name| *name != "kubernetes") {
            Some(name) => {
                (format!("The namespace is stuck in Terminating: {name:?} remains in spec.finalizers"), EMPTY_SECONDS)
            }
            None => {
                ("The namespace is stuck in Terminating: its content cannot be deleted".to_owned(), DELETION_SECONDS)
            }
        };
        if index.age(deleted) >= allowance && !diagnosis.is_explained(namespace.id()) {
            let problem = Problem::new(namespace.id(), cause)
                .evidence(&format!("It has been terminating for {}", index.elapsed(deleted)));
            let failures = conditions.0.iter().filter(|condition| condition.status == "True");
            diagnosis.report(failures.fold(problem, |problem, condition| problem.evidence(&condition.message)));
        }
    }
}
