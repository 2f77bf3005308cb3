//! The controller of a custom resource reports that it is not ready.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

/// Controllers also report `Ready: False` while they work.
const RECONCILE_SECONDS: i64 = 60;

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for object in index.cluster.others.live() {
        let conditions = &object.status.conditions;
        let not_ready =
            conditions.if_false("Ready").filter(|it| index.age(it.last_transition_time) >= RECONCILE_SECONDS);
        if let Some(condition) =
            conditions.if_true("Failed").or(not_ready).filter(|_| !diagnosis.is_explained(object.id()))
        {
            let problem =
                Problem::new(object.id(), format!("Its controller reports {}={}", condition.r#type, condition.status));
            // Both fields are optional.
            let evidence = format!("{}: {}", condition.reason, condition.message);
            diagnosis.report(problem.warning().evidence(evidence.trim_matches([':', ' '])));
        }
    }
}
