//! The ClusterRole aggregation controller.

use std::sync::Arc;

use client::{Key, NotSynced};
use jiff::Timestamp;
use k8s_openapi::api::rbac::v1::ClusterRole;

use crate::{
    clusterroleaggregation,
    framework::{
        builder::ControllerBuilder,
        caches::Caches,
        plan::Plan,
        runner::{Controller, ReconcileError, Triggers},
        workqueue::WorkItem,
    },
};

pub fn start(builder: &mut ControllerBuilder<'_>) {
    let caches = builder.caches().clone();
    let trigger_caches = caches.clone();
    let triggers = Triggers::new().try_on(&caches.cluster_roles, "a role changed", move |change| {
        let versions: Vec<&ClusterRole> = change.old.iter().chain(&change.new).map(|role| &**role).collect();
        ClusterRoleAggregationController::aggregated_keys(&trigger_caches, |role| {
            clusterroleaggregation::depends_on(role, &versions)
        })
    });
    builder.run(Arc::new(ClusterRoleAggregationController { caches }), triggers);
}

struct ClusterRoleAggregationController {
    caches: Caches,
}

impl ClusterRoleAggregationController {
    fn aggregated_keys(caches: &Caches, predicate: impl Fn(&ClusterRole) -> bool) -> Result<Vec<Key>, NotSynced> {
        let roles = caches.cluster_roles.read()?.list();
        Ok(roles
            .iter()
            .filter(|role| clusterroleaggregation::is_aggregated(role) && predicate(role))
            .map(|role| Key::of(&**role))
            .collect())
    }
}

impl Controller for ClusterRoleAggregationController {
    const NAME: &'static str = "clusterrole-aggregation-controller";
    const WORKERS: usize = 1;

    fn keys(&self) -> Result<Vec<Key>, NotSynced> {
        ClusterRoleAggregationController::aggregated_keys(&self.caches, |_| true)
    }

    async fn plan(&self, item: &WorkItem, _now: Timestamp) -> Result<Plan, ReconcileError> {
        let roles = self.caches.cluster_roles.read()?;
        let role = roles.by_key(&item.key).filter(|role| clusterroleaggregation::is_aggregated(role));
        let Some(role) = role else { return Ok(Plan::nothing()) };
        Ok(clusterroleaggregation::plan(&role, &roles.list()))
    }
}
