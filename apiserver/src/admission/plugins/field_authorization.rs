//! Extra authorization for sensitive fields: policy params, PodCertificateRequest status and ResourceClaim status.

use std::collections::BTreeSet;

use api::{
    kind::UpdateScope,
    meta::{self, status::Status},
    validation::field::{Errors, Path, items, non_empty_str, str_field},
};
use futures_util::future::BoxFuture;
use serde_json::Value;

use crate::{
    app::App,
    authz::{is_allowed, rbac::Attributes},
    crd_watch::ServedKinds,
    registry::change::{Change, WriteOp},
    request::user::MASTERS,
    storage::Storage,
};

const ADMISSION: &str = "admissionregistration.k8s.io";
const CERTIFICATES: &str = "certificates.k8s.io";
const DEVICES: &str = "resource.k8s.io";

/// A changed field and the permissions of which the user needs at least one.
struct Requirement {
    field: &'static str,
    any: Vec<Permission>,
}

#[derive(Clone, Default)]
struct Permission {
    verb: String,
    group: String,
    resource: String,
    subresource: &'static str,
    namespace: String,
    name: String,
}

impl Permission {
    fn to(verb: &str, group: &str, resource: &str) -> Permission {
        Permission {
            verb: verb.to_owned(),
            group: group.to_owned(),
            resource: resource.to_owned(),
            ..Permission::default()
        }
    }

    fn attributes(&self) -> Attributes<'_> {
        let Permission { verb, group, resource, subresource, namespace, name } = self;
        Attributes::Resource { verb, group, version: "", resource, subresource, namespace, name }
    }
}

pub fn applies(change: &Change<'_>) -> bool {
    [ADMISSION, CERTIFICATES, DEVICES].contains(&&*change.kind.group)
        && !matches!(change.write.op, WriteOp::Delete(_))
        && !change.write.identity.in_group(MASTERS)
}

pub fn run<'a>(app: &'a App, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let mut errors = Errors::new();
        for Requirement { field, any } in requirements(&app.storage, &app.kinds, change)? {
            let mut allowed = false;
            for right in &any {
                allowed |= is_allowed(&app.authz, &change.write.identity, &right.attributes()).await?;
            }
            if let Some(Permission { verb, resource, subresource, name, .. }) = any.first().filter(|_| !allowed) {
                let resource = format!("{resource}/{subresource}");
                let message = format!("requires permission to {verb:?} {} {name:?}", resource.trim_end_matches('/'));
                errors.forbidden(&Path::root(field), &message);
            }
        }
        if errors.0.is_empty() { Ok(()) } else { Err(Status::invalid(change.kind, meta::name(&change.new), errors.0)) }
    })
}

fn requirements(storage: &Storage, kinds: &ServedKinds, change: &Change<'_>) -> Result<Vec<Requirement>, Status> {
    let (kind, spec, before) = (change.kind, &change.new["spec"], &change.old["spec"]);
    let differs = |key: &str| spec[key] != before[key];
    let is_status = change.write.update_scope() == UpdateScope::Status && change.new["status"] != change.old["status"];
    Ok(match (&*kind.group, &*kind.plural) {
        (ADMISSION, _) if spec["paramKind"].is_object() && differs("paramKind") => {
            vec![Requirement {
                field: "spec.paramKind",
                any: vec![read_permission(kinds, &spec["paramKind"], &Value::Null)],
            }]
        }
        (ADMISSION, plural) if spec["paramRef"].is_object() && (differs("paramRef") || differs("policyName")) => {
            let catalog = kinds.catalog();
            let policies = catalog.by_plural(ADMISSION, "v1", &plural.replace("policybindings", "policies"));
            let policy = policies.map(|kind| storage.find(kind, "", str_field(spec, "policyName"))).transpose()?;
            let right =
                read_permission(kinds, &policy.flatten().unwrap_or_default()["spec"]["paramKind"], &spec["paramRef"]);
            vec![Requirement { field: "spec.paramRef", any: vec![right] }]
        }
        (CERTIFICATES, "podcertificaterequests") if is_status => {
            let signer = str_field(spec, "signerName");
            let names = [signer.to_owned(), format!("{}/*", signer.split('/').next().unwrap_or_default())];
            let any = names.map(|name| Permission { name, ..Permission::to("sign", CERTIFICATES, "signers") }).into();
            vec![Requirement { field: "spec.signerName", any }]
        }
        (DEVICES, "resourceclaims") if is_status => claim_requirements(change),
        _ => Vec::new(),
    })
}

/// A policy can leak its params, so its author must be able to read them. An unknown kind requires a wildcard.
fn read_permission(kinds: &ServedKinds, kind: &Value, which: &Value) -> Permission {
    let catalog = kinds.catalog();
    let known = catalog.by_kind(str_field(kind, "apiVersion"), str_field(kind, "kind"));
    let group = non_empty_str(kind, "apiVersion").map_or("*", |version| version.split_once('/').unwrap_or_default().0);
    let [namespace, name] = ["namespace", "name"].map(|key| non_empty_str(which, key).unwrap_or("*").to_owned());
    Permission { namespace, name, ..Permission::to("get", group, known.map_or("*", |kind| &kind.plural)) }
}

/// <https://kubernetes.io/docs/concepts/security/hardening-guide/dynamic-resource-allocation/>
fn claim_requirements(change: &Change<'_>) -> Vec<Requirement> {
    let (new, old, target) = (&change.new["status"], &change.old["status"], &change.write.target);
    let right = |verb: &str, subresource| Permission { subresource, ..Permission::to(verb, DEVICES, "resourceclaims") };
    let mut needs = Vec::new();
    if new["allocation"] != old["allocation"] || items(new, "reservedFor") != items(old, "reservedFor") {
        needs.push(Requirement { field: "status.allocation", any: vec![right(target.verb.as_str(), "binding")] });
    }
    if new["allocation"].is_null() {
        return needs;
    }
    let only = |these, others| items(these, "devices").iter().filter(move |it| !items(others, "devices").contains(it));
    let drivers: BTreeSet<&str> =
        only(new, old).chain(only(old, new)).map(|device| str_field(device, "driver")).collect();
    let node = new.pointer("/allocation/nodeSelector/nodeSelectorTerms/0/matchFields/0/values");
    let mut extra = change.write.identity.extra.iter();
    let own = extra.find(|(key, _)| key == "authentication.kubernetes.io/node-name").map(|(_, names)| names.clone());
    let is_associated = own.is_some_and(|own| node == Some(&own.into()));
    for driver in drivers {
        let places = ["arbitrary-node"].into_iter().chain(is_associated.then_some("associated-node"));
        let any = places.map(|place| Permission {
            namespace: target.namespace.clone(),
            name: driver.to_owned(),
            ..right(&format!("{place}:{}", target.verb.as_str()), "driver")
        });
        needs.push(Requirement { field: "status.devices", any: any.collect() });
    }
    needs
}
