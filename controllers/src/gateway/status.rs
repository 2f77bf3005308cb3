//! The status of Gateways, ListenerSets and their listeners. Pure.

use std::collections::{BTreeMap, BTreeSet};

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    net::gateway::{GROUP, Listener, Listeners, Reference, UnresolvedRef, kind, listeners},
};
use serde_json::{Value, json};

use super::{
    CertificateRef, Input, ListenerKey, MAX_STATUS_ENTRIES, RouteIndex, conditions, message_for, update_status,
};
use crate::framework::plan::Write;

/// A Gateway has this condition only while it is true.
const INSECURE_CONDITION: &str = "InsecureFrontendValidationMode";

pub(super) struct StatusInput<'s, 'a> {
    pub input: &'s Input<'a>,
    pub listeners: &'s Listeners<'a>,
    pub routes: &'s RouteIndex<'a>,
    /// By Gateway UID.
    pub addresses: &'s BTreeMap<String, Vec<String>>,
}

impl<'a> StatusInput<'_, 'a> {
    pub fn plan(&self) -> Vec<Write> {
        let graph = self.input.graph;
        let mut writes = Vec::new();
        let mut accepted_sets: BTreeMap<&str, usize> = BTreeMap::new();
        for set in graph.list_objects("listenersets") {
            let gateway = graph.parent_of_set(set);
            if gateway.is_none() && !self.has_lost_parent(set) {
                continue;
            }
            let status = self.of_set(set, gateway);
            if let Some(gateway) = gateway.filter(|_| is_true(&status, "Accepted")) {
                *accepted_sets.entry(meta::uid(gateway)).or_default() += 1;
            }
            writes.extend(update_status(kind("listenersets"), set, &status));
        }
        let insecure =
            self.listeners.all().iter().filter(|it| it.client_validation().is_some_and(|it| it.allows_insecure));
        let insecure: BTreeSet<&str> = insecure.map(|listener| meta::uid(listener.gateway)).collect();
        for gateway in graph.gateways() {
            let mut status = self.of_gateway(gateway, insecure.contains(meta::uid(gateway)));
            // The CRDs of releases without ListenerSets would prune the field.
            if graph.objects.contains_key("listenersets") {
                status["attachedListenerSets"] = accepted_sets.get(meta::uid(gateway)).copied().unwrap_or(0).into();
            }
            writes.extend(update_status(kind("gateways"), gateway, &status));
        }
        writes
    }

    fn of_gateway(&self, gateway: &'a Value, is_insecure: bool) -> Value {
        let published = self.published_addresses(gateway);
        let listeners = self.of_listeners(gateway);
        let unresolved = match self.input.graph.backend_certificate(gateway) {
            Ok(secret) => secret.and_then(|secret| self.check(secret, "InvalidClientCertificateRef").err()),
            Err(unresolved) => Some(unresolved),
        };
        let resolved = match unresolved {
            Some(unresolved) => Err(unresolved.reason),
            None if listeners.iter().all(|status| is_true(status, "ResolvedRefs")) => Ok("ResolvedRefs"),
            None => Err("ListenersNotResolved"),
        };
        let programmed = published.as_ref().map(|_| "Programmed").map_err(|reason| *reason);
        let mut results =
            vec![("Accepted", accepted_reason(gateway)), ("Programmed", programmed), ("ResolvedRefs", resolved)];
        let mut existing = items(&gateway["status"], "conditions").to_vec();
        if is_insecure {
            results.push((INSECURE_CONDITION, Ok("ConfigurationChanged")));
        } else {
            existing.retain(|condition| str_field(condition, "type") != INSECURE_CONDITION);
        }
        let mut new = gateway["status"].clone();
        new["addresses"] = published.iter().flatten().map(|ip| json!({"type": "IPAddress", "value": ip})).collect();
        new["conditions"] = name_reference(conditions(gateway, &existing.into(), &results, self.input.now), unresolved);
        new["listeners"] = listeners.into();
        new
    }

    /// Returns the addresses for a Gateway's status, or the reason why it is not programmed.
    fn published_addresses(&self, gateway: &'a Value) -> Result<Vec<&str>, &'static str> {
        let assigned: Vec<&str> =
            self.addresses.get(meta::uid(gateway)).into_iter().flatten().map(String::as_str).collect();
        let requested = items(&gateway["spec"], "addresses").iter().filter_map(|it| non_empty_str(it, "value"));
        let requested: Vec<&str> = requested.collect();
        match accepted_reason(gateway) {
            Err(_) => Err("Invalid"),
            Ok(_) if assigned.is_empty() => Err("AddressNotAssigned"),
            Ok(_) if !requested.iter().all(|address| assigned.contains(address)) => Err("AddressNotUsable"),
            Ok(_) if requested.is_empty() => Ok(assigned.into_iter().take(MAX_STATUS_ENTRIES).collect()),
            Ok(_) => Ok(requested),
        }
    }

    /// Whether a ListenerSet is still marked as accepted although no Gateway, of any class, has its parent's name.
    fn has_lost_parent(&self, set: &Value) -> bool {
        let to = Reference::parse(&set["spec"]["parentRef"], (GROUP, "Gateway"), meta::namespace(set));
        is_true(&set["status"], "Accepted") && to.kind == "Gateway" && self.input.graph.get("gateways", &to).is_none()
    }

    fn of_set(&self, set: &Value, gateway: Option<&'a Value>) -> Value {
        let listeners = self.of_listeners(set);
        let valid = listeners.iter().filter(|status| is_true(status, "Programmed")).count();
        let accepted = match gateway.map(accepted_reason) {
            Some(_) if !self.input.graph.is_allowed_set(set) => Err("NotAllowed"),
            None | Some(Err(_)) => Err("ParentNotAccepted"),
            Some(_) if valid == 0 => Err("ListenersNotValid"),
            Some(_) if valid < listeners.len() => Ok("ListenersNotValid"),
            Some(_) => Ok("Accepted"),
        };
        let has_address = gateway.is_some_and(|gateway| self.published_addresses(gateway).is_ok());
        let programmed = accepted.and(if has_address { Ok("Programmed") } else { Err("ParentNotProgrammed") });
        let results = [("Accepted", accepted), ("Programmed", programmed)];
        let conditions = conditions(set, &set["status"]["conditions"], &results, self.input.now);
        json!({"conditions": conditions, "listeners": listeners})
    }

    fn of_listeners(&self, owner: &Value) -> Vec<Value> {
        self.listeners.of(owner).iter().map(|listener| self.of_listener(listener)).collect()
    }

    fn of_listener(&self, listener: &Listener<'a>) -> Value {
        let invalid_certificate = self.check_certificates(listener).err();
        let lacks_certificate = listener.terminates_tls() && listener.certificate_refs().next().is_none();
        let cas = self.input.graph.client_cas(listener).into_iter();
        let cas: Vec<_> = cas.map(|to| self.check(to?, "InvalidCACertificateRef")).collect();
        let lacks_ca = listener.client_validation().is_some() && cas.iter().all(Result::is_err);
        let unresolved = invalid_certificate.or(cas.into_iter().find_map(Result::err));
        let resolved = match unresolved {
            _ if listener.has_invalid_route_kinds() => Err("InvalidRouteKinds"),
            Some(unresolved) => Err(unresolved.reason),
            None if lacks_certificate => Err("InvalidCertificateRef"),
            None => Ok("ResolvedRefs"),
        };
        let rejection = listener.rejection.or(lacks_ca.then_some("NoValidCACertificate"));
        let conflict = rejection.filter(|cause| cause.ends_with("Conflict"));
        let is_served = rejection.is_none() && invalid_certificate.is_none() && !lacks_certificate;
        let not_programmed = listener.rejection.filter(|_| listener.is_of_set()).unwrap_or("Invalid");
        let programmed = if !is_served {
            Err(not_programmed)
        } else if self.input.cluster.is_blocked(listener) {
            Err("PortUnavailable")
        } else {
            Ok("Programmed")
        };
        let results = [
            ("Accepted", rejection.map_or(Ok("Accepted"), Err)),
            // `Conflicted` is true when there is a problem, so here `Ok` carries the conflict and `Err` means none.
            ("Conflicted", conflict.ok_or("NoConflicts")),
            ("Programmed", programmed),
            ("ResolvedRefs", resolved),
        ];
        let existing = items(&listener.owner["status"], "listeners").iter().find(|it| it["name"] == listener.name);
        let existing = existing.map_or(&Value::Null, |existing| &existing["conditions"]);
        let conditions = name_reference(conditions(listener.owner, existing, &results, self.input.now), unresolved);
        let kinds: Vec<Value> = listener.kinds().iter().map(|kind| json!({"group": GROUP, "kind": kind})).collect();
        let attached = self.routes.attached.get(&ListenerKey::of(listener)).copied().unwrap_or_default();
        json!({"name": listener.name, "supportedKinds": kinds, "attachedRoutes": attached, "conditions": conditions})
    }

    fn check_certificates(&self, listener: &Listener<'a>) -> Result<(), UnresolvedRef<'a>> {
        let mut used = self.input.graph.certificates(listener)?.into_iter().filter(|_| listener.terminates_tls());
        used.try_for_each(|secret| self.check(secret, "InvalidCertificateRef"))
    }

    /// Fails with `reason` unless the object exists and has certificates.
    fn check(&self, to: Reference<'a>, reason: &'static str) -> Result<(), UnresolvedRef<'a>> {
        let is_valid = self.input.valid_certificates.contains(&certificate_ref(&to));
        if is_valid { Ok(()) } else { Err(UnresolvedRef { reason, to }) }
    }
}

/// Returns a Gateway's `Accepted` reason.
pub fn accepted_reason(gateway: &Value) -> Result<&'static str, &'static str> {
    let spec = &gateway["spec"];
    let listeners = listeners(gateway);
    let is_ip = |address: &Value| non_empty_str(address, "type").is_none_or(|kind| kind == "IPAddress");
    if spec["infrastructure"]["parametersRef"].is_object() {
        Err("InvalidParameters")
    } else if !items(spec, "addresses").iter().all(is_ip) {
        Err("UnsupportedAddress")
    } else if listeners.iter().all(|listener| listener.rejection.is_some()) {
        Err("ListenersNotValid")
    } else if listeners.iter().any(|listener| listener.rejection.is_some()) {
        Ok("ListenersNotValid")
    } else {
        Ok("Accepted")
    }
}

/// Converts a resolved reference, which is to a Secret or a ConfigMap.
pub fn certificate_ref(to: &Reference<'_>) -> CertificateRef {
    (if to.kind == "Secret" { "Secret" } else { "ConfigMap" }, to.namespace.to_owned(), to.name.to_owned())
}

/// Names an unresolved reference in the message of its condition.
fn name_reference(mut conditions: Value, unresolved: Option<UnresolvedRef<'_>>) -> Value {
    if let Some(UnresolvedRef { reason, to }) = unresolved
        && let Some(condition) = conditions.as_array_mut().into_iter().flatten().find(|it| it["reason"] == reason)
    {
        condition["message"] = format!("{} {}/{}: {}", to.kind, to.namespace, to.name, message_for(reason)).into();
    }
    conditions
}

fn is_true(status: &Value, condition_type: &str) -> bool {
    items(status, "conditions").iter().any(|it| it["type"] == condition_type && it["status"] == "True")
}
