//! Converts the objects of a store or snapshot that an earlier release wrote.
//!
//! Releases before 0.2.0 had no port grants. Until `kube-system` has [`REVIEWED_ANNOTATION`], the load balancer
//! controller reviews Services through [`PortGrantMigration`], which lets each keep the ports that it had and that an
//! administrator could allow. The annotation is set once, and a Service without a grant is new from then on.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use client::{Key, NotSynced, object};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::{
    api::core::v1::{Namespace, Service},
    apimachinery::pkg::apis::meta::v1::{Condition, Time},
};
use serde_json::json;
use shared::{
    load_balancer::{ingress_ips, is_local, is_managed},
    port_grant::{self, Grant, REVIEWED_ANNOTATION, SYSTEM_NAMESPACE},
};

use crate::{
    framework::{
        caches::Caches,
        plan::{ObjectRef, Plan, Step, Subresource, Write},
    },
    loadbalancer::{
        creation_order,
        grants::{self, Cluster, Request, Review},
        host_addresses, is_on_node_addresses,
    },
};

/// The migration ends after this time even if a Service's status cannot be written, or new Services keep arriving.
const TIMEOUT: SignedDuration = SignedDuration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs on the load balancer controller's one worker, so that two Services cannot get the same port.
#[derive(Default)]
pub struct PortGrantMigration {
    /// When it was first found unfinished.
    started: OnceLock<Timestamp>,
}

impl PortGrantMigration {
    /// The work queue key of [`PortGrantMigration::plan`]. No Service has it, because it has no namespace.
    pub fn key() -> Key {
        Key::new("", SYSTEM_NAMESPACE)
    }

    pub fn is_pending(caches: &Caches) -> Result<bool, NotSynced> {
        Ok(unmarked_system_namespace(caches)?.is_some())
    }

    /// Marks the cluster once all Services have their grants. A new cluster has none to wait for.
    pub fn plan(
        &self,
        caches: &Caches,
        request: impl Fn(&Service) -> Request<'_>,
        now: Timestamp,
    ) -> Result<Plan, NotSynced> {
        let Some(namespace) = unmarked_system_namespace(caches)? else { return Ok(Plan::nothing()) };
        let is_unreviewed = |it: &Arc<Service>| request(it).full_grant().is_some() && Grant::of(it).is_none();
        let has_unreviewed = caches.services.read()?.list().iter().any(is_unreviewed);
        if has_unreviewed && now.duration_since(*self.started.get_or_init(|| now)) < TIMEOUT {
            return Ok(Plan::nothing().requeue_after(Some(POLL_INTERVAL)));
        }
        let patch = json!({"metadata": {"annotations": {REVIEWED_ANNOTATION: "true"}}});
        let write = Write::merge(ObjectRef::of(&*namespace), Subresource::Main, patch);
        Ok(Plan::nothing().then(Step::parallel(vec![write])))
    }

    /// Applies the usual rules as if the Services that precede this one had been granted what they use, and, for its
    /// first grant, as if its namespace could share ports. Pure.
    pub fn review(request: &Request<'_>, cluster: &Cluster<'_>) -> Review {
        let service = request.service;
        let hosts = host_addresses(cluster.servers, cluster.nodes);
        let presume = |other: &Arc<Service>| {
            if Grant::of(other).is_some() {
                return Arc::clone(other);
            }
            let mut grant = grants::published_grant(other, &hosts);
            grant.at_nodes |= is_unpublished_holder(other, service);
            // Nodes gave an external IP and port to the first Service by name.
            if Key::of(&**other) < Key::of(service) {
                grant.external_ips = grants::external_ips(other);
            }
            Arc::new(with_grant(other, &grant, cluster.now))
        };
        let services: Vec<Arc<Service>> = cluster.services.iter().map(presume).collect();
        let may_share_ports = cluster.may_share_ports || Grant::of(service).is_none();
        let mut review = grants::review(request, &Cluster { services: &services, may_share_ports, ..*cluster });
        // Only the namespace's own annotation takes a port from a program.
        if let Some(grant) = &review.grant {
            review.skipped_nodes = grants::skipped_nodes(grant, cluster);
        }
        review
    }
}

fn unmarked_system_namespace(caches: &Caches) -> Result<Option<Arc<Namespace>>, NotSynced> {
    Ok(caches.namespaces.read()?.get("", SYSTEM_NAMESPACE).filter(|it| !port_grant::is_required(it)))
}

/// Returns whether `other`, a load balancer of an earlier release, has its ports ahead of `service` although its status
/// is empty. With `externalTrafficPolicy: Local`, it is empty while no endpoint is ready.
fn is_unpublished_holder(other: &Service, service: &Service) -> bool {
    let is_unpublished = is_managed(other) && is_local(other) && ingress_ips(other).next().is_none();
    is_unpublished
        && !object::is_deleting(other)
        && creation_order(other) < creation_order(service)
        && !is_on_node_addresses(service)
}

fn with_grant(service: &Service, grant: &Grant, now: Timestamp) -> Service {
    let mut service = service.clone();
    service.status.get_or_insert_default().conditions.get_or_insert_default().push(Condition {
        type_: port_grant::CONDITION.to_owned(),
        status: "True".to_owned(),
        reason: "Granted".to_owned(),
        message: grant.to_string(),
        last_transition_time: Time(now),
        observed_generation: None,
    });
    service
}

#[cfg(test)]
mod tests;
