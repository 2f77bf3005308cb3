//! An aggregated API does not respond.

use crate::{
    diagnosis::{Diagnosis, Problem},
    index::Index,
    views::View,
};

pub fn check<'a>(index: &Index<'a>, diagnosis: &mut Diagnosis<'a>) {
    for api in index.cluster.api_services.live() {
        let Some(condition) = api.status.conditions.if_false("Available") else { continue };
        if api.spec.service_id().is_some_and(|service| diagnosis.link(service, api.id())) {
            continue;
        }
        let defect = index.endpoint_defect(&api.spec).unwrap_or_else(|| condition.reason.clone());
        let problem =
            Problem::new(api.id(), format!("The APIService is unavailable: {defect}")).evidence(&condition.message);
        diagnosis.report(
            problem
                .evidence("Until it is restored or deleted, discovery is incomplete and namespaces cannot be deleted"),
        );
    }
}
