//! The built-in kinds, one file each, listed in [`ALL`]. `docs/contributing/extending.md` says how to add one.
//!
//! These files hold only the defaults and validation that need code. The rest, the "schema rules", is declared per
//! field in `data/fields.txt` and `data/rules.txt`; see [`api::schema`].

pub(crate) mod admissionregistration;
pub(crate) mod apiextensions;
pub(crate) mod apiregistration;
pub(crate) mod apps;
pub(crate) mod autoscaling;
pub(crate) mod batch;
pub(crate) mod certificates;
pub(crate) mod coordination;
pub mod core;
pub(crate) mod discovery;
pub mod flowcontrol;
pub mod networking;
pub mod node;
pub(crate) mod policy;
pub(crate) mod rbac;
pub(crate) mod resource;
mod review;
pub mod scheduling;
pub mod storage;
pub(crate) mod storagemigration;

mod addresses;
mod printer;
#[cfg(test)]
mod rule_tests;

use self::{
    admissionregistration::{admission_policy, admission_policy_binding, webhook_configuration},
    apiextensions::custom_resource_definition,
    apiregistration::api_service,
    apps::{controller_revision, daemon_set, deployment, replica_set, stateful_set},
    autoscaling::horizontal_pod_autoscaler,
    batch::{cron_job, job},
    certificates::{certificate_signing_request, cluster_trust_bundle, pod_certificate_request},
    coordination::lease,
    core::{
        binding, component_status, config_map, endpoints, event, limit_range, namespace, persistent_volume,
        persistent_volume_claim, pod, pod_template, replication_controller, resource_quota, secret, service,
        service_account,
    },
    discovery::endpoint_slice,
    flowcontrol::{flow_schema, priority_level_configuration},
    networking::{ingress, ingress_class, ip_address, network_policy, service_cidr},
    node::runtime_class,
    policy::pod_disruption_budget,
    rbac::{role, role_binding},
    resource::{device_class, device_taint_rule, resource_claim, resource_claim_template, resource_slice},
    scheduling::priority_class,
    storage::{csi_driver, csi_node, csi_storage_capacity, storage_class, volume_attachment, volume_attributes_class},
    storagemigration::storage_version_migration,
};
use crate::kind::Kind;

/// In discovery order.
pub const ALL: &[fn() -> Kind] = &[
    binding::kind,
    component_status::kind,
    config_map::kind,
    endpoints::kind,
    event::kind,
    limit_range::kind,
    namespace::kind,
    core::node::kind,
    persistent_volume_claim::kind,
    persistent_volume::kind,
    pod::kind,
    pod_template::kind,
    replication_controller::kind,
    resource_quota::kind,
    secret::kind,
    service_account::kind,
    service::kind,
    api_service::kind,
    controller_revision::kind,
    daemon_set::kind,
    deployment::kind,
    replica_set::kind,
    stateful_set::kind,
    event::event_v1,
    review::self_subject,
    review::token,
    review::local_access,
    review::self_access,
    review::self_rules,
    review::access,
    horizontal_pod_autoscaler::kind,
    horizontal_pod_autoscaler::autoscaler_v1,
    cron_job::kind,
    job::kind,
    certificate_signing_request::kind,
    cluster_trust_bundle::kind,
    pod_certificate_request::kind,
    ingress_class::kind,
    ingress::kind,
    ip_address::kind,
    network_policy::kind,
    service_cidr::kind,
    pod_disruption_budget::kind,
    role_binding::cluster_role_binding,
    role::cluster_role,
    role_binding::role_binding,
    role::role,
    csi_driver::kind,
    csi_node::kind,
    csi_storage_capacity::kind,
    storage_class::kind,
    volume_attachment::kind,
    volume_attributes_class::kind,
    admission_policy::mutating,
    admission_policy_binding::mutating,
    webhook_configuration::mutating,
    admission_policy::validating,
    admission_policy_binding::validating,
    webhook_configuration::validating,
    custom_resource_definition::kind,
    priority_class::kind,
    lease::kind,
    runtime_class::kind,
    endpoint_slice::kind,
    device_class::kind,
    device_taint_rule::kind,
    resource_claim::kind,
    resource_claim_template::kind,
    resource_slice::kind,
    flow_schema::kind,
    priority_level_configuration::kind,
    storage_version_migration::kind,
];
