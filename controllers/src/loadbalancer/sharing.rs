//! Decides which Services may share a pool address, by the rules of MetalLB's `allow-shared-ip`. Pure.
//!
//! A sharer's ports are in its [`Grant`], so that an added port takes nothing from the others before its review.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use client::{Key, object};
use k8s_openapi::api::core::v1::Service;
use serde_json::json;
use shared::{
    load_balancer::{ingress_ips, is_local, pool_ips},
    port_grant::{ALLOW_SHARED_PORTS_ANNOTATION, Grant, Port},
};

use super::{
    creation_order,
    grants::{Place, Review},
    pool::Allocations,
    ports, selector,
};

pub const KEY_ANNOTATIONS: [&str; 2] = ["metallb.io/allow-shared-ip", "metallb.universe.tf/allow-shared-ip"];

/// The Service condition whose message is its [`terms`] at the last allocation. If two sharers no longer fit together,
/// it tells which of them was edited.
pub const CONDITION: &str = "minik8s.io/SharedAddress";

pub fn key(service: &Service) -> Option<&str> {
    KEY_ANNOTATIONS.into_iter().find_map(|name| object::annotation(service, name)).filter(|key| !key.is_empty())
}

/// Describes what decides with whom a Service can share. Long values are cut to fit a condition's message.
pub fn terms(service: &Service) -> Option<String> {
    let key = key(service)?;
    let policy = if is_local(service) { "Local" } else { "Cluster" };
    let selector = json!(selector(service)).to_string();
    Some(format!("externalTrafficPolicy {policy}, key {key:.1024}, selector {selector:.4096}"))
}

/// Returns why other load balancers keep a Service from having an address.
pub fn conflict(service: &Service, ip: IpAddr, services: &[Arc<Service>], may_join_others: bool) -> Option<String> {
    let holders = other_holders(service, ip, services);
    let is_holder = ingress_ips(service).any(|held| held == ip);
    // The edited holder yields. After a late write by a former leader, neither is edited, and the newer one yields.
    let yields_to = |other: &Service| {
        !is_holder || (is_edited(other), creation_order(other)) < (is_edited(service), creation_order(service))
    };
    // A key can be guessed, so it is no consent of another namespace.
    let is_admitted = is_holder || may_join_others || holders.iter().any(|other| !is_foreign(service, other));
    holders.iter().filter(|other| yields_to(other)).find_map(|other| {
        let detail = if key(service).is_none() {
            String::new()
        } else if !is_admitted {
            format!(
                "; to share it, an administrator can annotate this Service's namespace with \
                 {ALLOW_SHARED_PORTS_ANNOTATION}=true"
            )
        } else if key(other) != key(service) || !pool_ips(other).contains(&ip) {
            ", which does not have the same allow-shared-ip key".to_owned()
        } else if !can_share_announcer(service, other) {
            "; to share it, both need externalTrafficPolicy Cluster or the same pods".to_owned()
        } else if is_holder {
            // It loses only the contested ports.
            return None;
        } else {
            let taken = held_ports(other, ip);
            format!(", which has the port {}", ports(service).find(|port| taken.contains(port))?)
        };
        Some(format!("{ip} is in use by {}{detail}", describe(service, other)))
    })
}

/// Adds a Service's shareable addresses to its grant, without the ports that others have there.
pub fn grant_ports(review: &mut Review, service: &Service, allocations: &Allocations, services: &[Arc<Service>]) {
    if key(service).is_none() {
        return;
    }
    for ip in allocations.values().flatten().copied() {
        let grant = review.grant.get_or_insert_with(|| Grant { ports: ports(service).collect(), ..Grant::default() });
        grant.external_ips.insert(ip);
        let held = held_ports(service, ip);
        for other in other_holders(service, ip, services) {
            let is_older = creation_order(service) < creation_order(other);
            for port in held_ports(other, ip) {
                let keeps_port = is_older && held.contains(&port);
                if !keeps_port && grant.ports.remove(&port) {
                    let reason = format!("it is in use by {}", describe(service, other));
                    review.refused_ports.insert(port, (Place::ExternalIp(ip), reason));
                }
            }
        }
    }
}

fn other_holders<'a>(service: &Service, ip: IpAddr, services: &'a [Arc<Service>]) -> Vec<&'a Service> {
    let holders = services.iter().map(Arc::as_ref).filter(|other| ingress_ips(other).any(|held| held == ip));
    holders.filter(|other| Key::of(*other) != Key::of(service)).collect()
}

/// Returns the ports that nodes serve for a holder of the address.
fn held_ports(service: &Service, ip: IpAddr) -> BTreeSet<Port> {
    match Grant::of(service) {
        Some(grant) if grant.external_ips.contains(&ip) => grant.ports,
        _ => ports(service).collect(),
    }
}

fn is_edited(service: &Service) -> bool {
    let mut conditions = service.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.find(|it| it.type_ == CONDITION).is_some_and(|it| Some(&it.message) != terms(service).as_ref())
}

/// One node receives all traffic of an address. With the Local policy, it needs a pod of each Service.
fn can_share_announcer(service: &Service, other: &Service) -> bool {
    let has_same_pods = !is_foreign(service, other) && selector(service) == selector(other);
    has_same_pods || !is_local(service) && !is_local(other)
}

fn is_foreign(service: &Service, other: &Service) -> bool {
    object::namespace(service) != object::namespace(other)
}

/// Names `other` in an event of `service`.
fn describe(service: &Service, other: &Service) -> String {
    if is_foreign(service, other) {
        "a Service of another namespace".to_owned()
    } else {
        format!("Service {}", Key::of(other))
    }
}

#[cfg(test)]
mod tests;
