//! Extra authorization for sensitive fields: policy params, PodCertificateRequest status and ResourceClaim status.

use std::collections::BTreeSet;

use api::{
    json::{items, non_empty_str, str_field},
    meta,
    validation::field::{Errors, Path},
};
use futures_util::future::BoxFuture;
use kinds::{kind::UpdateScope, status::Status};
use serde_json::Value;

use crate::{
    admission::context::AdmissionContext,
    authz::{denial::forbidden, is_allowed, rbac::Attributes},
    crd_watch::ServedKinds,
    registry::change::{Change, WriteOp},
    request::user::{MASTERS, NODE_NAME_KEY},
    storage::Storage,
};

const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";
const CERTIFICATES_GROUP: &str = "certificates.k8s.io";
const DRA_GROUP: &str = "resource.k8s.io";

/// A changed field and the permissions of which the user needs at least one.
struct Requirement {
    field: &'static str,
    any_of: Vec<Permission>,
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
    fn new(verb: &str, group: &str, resource: &str) -> Permission {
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
    [ADMISSION_GROUP, CERTIFICATES_GROUP, DRA_GROUP].contains(&&*change.kind.group)
        && !matches!(change.write.op, WriteOp::Delete(_))
        && !change.write.identity.in_group(MASTERS)
}

pub fn run<'a>(context: &'a AdmissionContext<'_>, change: &'a mut Change<'_>) -> BoxFuture<'a, Result<(), Status>> {
    Box::pin(async move {
        let mut errors = Errors::new();
        for Requirement { field, any_of } in requirements(context.storage, context.kinds, change)? {
            let mut allowed = false;
            for permission in &any_of {
                allowed |= is_allowed(context.authz, &change.write.identity, &permission.attributes()).await?;
            }
            if let Some(permission) = any_of.first().filter(|_| !allowed) {
                let denial = forbidden(&change.write.identity, &permission.attributes(), "");
                errors.forbidden(&Path::root(field), &format!("requires a further permission: {}", denial.message));
            }
        }
        if errors.causes.is_empty() {
            Ok(())
        } else {
            Err(Status::invalid(change.kind, meta::name(&change.new), errors.causes))
        }
    })
}

fn requirements(storage: &Storage, kinds: &ServedKinds, change: &Change<'_>) -> Result<Vec<Requirement>, Status> {
    let (kind, spec, old_spec) = (change.kind, &change.new["spec"], &change.old["spec"]);
    let differs = |key: &str| spec[key] != old_spec[key];
    let is_status = change.write.update_scope() == UpdateScope::Status && change.new["status"] != change.old["status"];
    Ok(match (&*kind.group, &*kind.plural) {
        (ADMISSION_GROUP, _) if spec["paramKind"].is_object() && differs("paramKind") => {
            vec![Requirement {
                field: "spec.paramKind",
                any_of: vec![read_permission(kinds, &spec["paramKind"], &Value::Null)],
            }]
        }
        (ADMISSION_GROUP, plural) if spec["paramRef"].is_object() && (differs("paramRef") || differs("policyName")) => {
            let catalog = kinds.catalog();
            let policies = catalog.by_plural(ADMISSION_GROUP, "v1", &plural.replace("policybindings", "policies"));
            let policy = policies.map(|kind| storage.find(kind, "", str_field(spec, "policyName"))).transpose()?;
            let permission =
                read_permission(kinds, &policy.flatten().unwrap_or_default()["spec"]["paramKind"], &spec["paramRef"]);
            vec![Requirement { field: "spec.paramRef", any_of: vec![permission] }]
        }
        (CERTIFICATES_GROUP, "podcertificaterequests") if is_status => {
            let signer = str_field(spec, "signerName");
            let names = [signer.to_owned(), format!("{}/*", signer.split('/').next().unwrap_or_default())];
            let any_of =
                names.map(|name| Permission { name, ..Permission::new("sign", CERTIFICATES_GROUP, "signers") }).into();
            vec![Requirement { field: "spec.signerName", any_of }]
        }
        (DRA_GROUP, "resourceclaims") if is_status => claim_requirements(change),
        _ => Vec::new(),
    })
}

/// Returns the permission to read a policy's params. The author needs it, because a policy can leak its params. For an
/// unknown kind, it is the permission to read every resource (`*`) of the group.
fn read_permission(kinds: &ServedKinds, param_kind: &Value, param_ref: &Value) -> Permission {
    let catalog = kinds.catalog();
    let served_kind = catalog.by_kind(str_field(param_kind, "apiVersion"), str_field(param_kind, "kind"));
    let group =
        non_empty_str(param_kind, "apiVersion").map_or("*", |version| version.split_once('/').unwrap_or_default().0);
    let [namespace, name] = ["namespace", "name"].map(|key| non_empty_str(param_ref, key).unwrap_or("*").to_owned());
    Permission { namespace, name, ..Permission::new("get", group, served_kind.map_or("*", |kind| &kind.plural)) }
}

/// Returns the permissions needed to change a ResourceClaim's allocation or device statuses. See
/// <https://kubernetes.io/docs/concepts/security/hardening-guide/dynamic-resource-allocation/>
fn claim_requirements(change: &Change<'_>) -> Vec<Requirement> {
    let (new, old, target) = (&change.new["status"], &change.old["status"], &change.write.target);
    let permission =
        |verb: &str, subresource| Permission { subresource, ..Permission::new(verb, DRA_GROUP, "resourceclaims") };
    let mut required = Vec::new();
    if new["allocation"] != old["allocation"] || items(new, "reservedFor") != items(old, "reservedFor") {
        required.push(Requirement {
            field: "status.allocation",
            any_of: vec![permission(target.verb.as_str(), "binding")],
        });
    }
    if new["allocation"].is_null() {
        return required;
    }
    let devices_only_in = |status, other_status| {
        items(status, "devices").iter().filter(move |it| !items(other_status, "devices").contains(it))
    };
    // The drivers whose device statuses were added, changed or removed.
    let drivers: BTreeSet<&str> =
        devices_only_in(new, old).chain(devices_only_in(old, new)).map(|device| str_field(device, "driver")).collect();
    let node = new.pointer("/allocation/nodeSelector/nodeSelectorTerms/0/matchFields/0/values");
    let mut extra = change.write.identity.extra.iter();
    let token_node = extra.find(|(key, _)| key == NODE_NAME_KEY).map(|(_, names)| names.clone());
    // Whether the user's token is bound to the one node on which the claim is allocated.
    let is_associated = token_node.is_some_and(|token_node| node == Some(&token_node.into()));
    for driver in drivers {
        let verb_prefixes = ["arbitrary-node"].into_iter().chain(is_associated.then_some("associated-node"));
        let any_of = verb_prefixes.map(|prefix| Permission {
            namespace: target.namespace.clone(),
            name: driver.to_owned(),
            ..permission(&format!("{prefix}:{}", target.verb.as_str()), "driver")
        });
        required.push(Requirement { field: "status.devices", any_of: any_of.collect() });
    }
    required
}
