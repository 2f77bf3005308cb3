//! A ResourceQuota rejects what a controller creates.

use crate::{
    diagnosis::{Diagnosis, Problem},
    graph::Id,
    index::Index,
    text,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for (workload, message) in index.creation_failures() {
        let (name, cause) = if let Some(name) = text::between(message, "exceeded quota: ", ',') {
            (name, format!("ResourceQuota {name:?} is exceeded, so pods cannot be created"))
        } else if let Some(name) = text::between(message, "failed quota: ", ':') {
            (name, format!("ResourceQuota {name:?} requires requests or limits that the pods do not set"))
        } else {
            continue;
        };
        if !index.cluster.quotas.is_missing(workload.namespace(), name) {
            let quota = Id::core("ResourceQuota", workload.namespace(), name);
            diagnosis.report(Problem::new(quota, cause).evidence(message).affects([workload.id()]));
        }
    }
}
