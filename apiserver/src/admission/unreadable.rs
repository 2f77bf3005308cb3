//! Refuses the requests that a stored webhook configuration, policy or binding may match, if it cannot be decrypted or
//! decoded. Its repair is never refused, because writes to these kinds skip dynamic admission.

use std::collections::BTreeMap;

use api::{json::str_field, meta::group_resource::PODS};
use bytes::Bytes;
use kinds::{catalog::Catalog, status::Status};
use serde_json::{Value, json};
use store::KeyValue;

use super::{AdmissionRequest, GROUP, MatchResources, Rule, policy::Policies, webhook::AdmissionWebhooks};
use crate::{
    admission::plugins::selection::{AdmissionPlugins, Plugin},
    request::user::LOOPBACK_USER,
    storage::{
        index::{Index, decode_error},
        keys,
    },
};

/// An index of all admission configuration by key, because an unreadable binding has the scope of its policy.
#[derive(Default)]
pub struct UnreadableConfiguration {
    readable: BTreeMap<Bytes, Entry>,
    unreadable: BTreeMap<Bytes, Entry>,
}

struct Entry {
    revision: u64,
    scope: Scope,
}

/// What an object may match, going by the part of it that can be read. Selectors and conditions do not narrow it.
enum Scope {
    All,
    Rules(Box<MatchResources>),
    /// That of the policy with this key.
    OfPolicy(Bytes),
}

impl Index for UnreadableConfiguration {
    /// The indexes of webhooks and policies log it.
    const LOGS_UNDECODABLE: bool = false;

    fn ranges() -> Vec<keys::Range> {
        [AdmissionWebhooks::ranges(), Policies::ranges()].concat()
    }

    fn add(&mut self, object: &KeyValue) {
        let scope = scope(&object.key, &serde_json::from_slice(&object.value).unwrap_or_default());
        let entries = if decode_error(object).is_some() { &mut self.unreadable } else { &mut self.readable };
        entries.insert(object.key.clone(), Entry { revision: object.mod_revision, scope });
    }

    fn add_undecryptable(&mut self, sealed: &KeyValue) {
        self.unreadable.insert(sealed.key.clone(), Entry { revision: sealed.mod_revision, scope: Scope::All });
    }

    fn remove(&mut self, object: &KeyValue) {
        for entries in [&mut self.readable, &mut self.unreadable] {
            // Remove only this revision of the object, since a newer one may already be indexed.
            if entries.get(&object.key).is_some_and(|entry| entry.revision == object.mod_revision) {
                entries.remove(&object.key);
            }
        }
    }
}

impl UnreadableConfiguration {
    pub fn check(
        &self,
        plugins: &AdmissionPlugins,
        catalog: &Catalog,
        request: &AdmissionRequest<'_>,
    ) -> Result<(), Status> {
        for (key, entry) in &self.unreadable {
            let resource = keys::resource(key);
            if plugins.is_enabled(plugin_of(resource))
                && self.matches(&entry.scope, catalog, request)
                && !keeps_cluster_running(request)
            {
                let key = String::from_utf8_lossy(key);
                let name = key.rsplit('/').next().unwrap_or_default();
                return Err(Status::internal(format!(
                    "the stored {resource} {name:?} cannot be read, and may apply to this request: an administrator \
                     must delete it and create it again"
                )));
            }
        }
        Ok(())
    }

    fn matches(&self, scope: &Scope, catalog: &Catalog, request: &AdmissionRequest<'_>) -> bool {
        match scope {
            Scope::All => true,
            Scope::Rules(rules) => rules.matching_kind(catalog, request).is_some(),
            Scope::OfPolicy(key) => {
                let policy = self.unreadable.get(key).or_else(|| self.readable.get(key));
                policy.is_some_and(|policy| self.matches(&policy.scope, catalog, request))
            }
        }
    }
}

/// Nodes and controllers act on objects that have been admitted, and without their writes the cluster would stop. A
/// new pod is not among these, because it is what most webhooks check or change.
fn keeps_cluster_running(request: &AdmissionRequest<'_>) -> bool {
    let AdmissionRequest { user, target, .. } = request;
    let is_component = user.node().is_some() || user.term.is_some() || user.user == LOOPBACK_USER;
    let creates_pod = request.operation == "CREATE" && target.kind.is(PODS) && target.subresource().is_empty();
    is_component && !creates_pod
}

fn plugin_of(resource: &str) -> Plugin {
    match (resource.starts_with("mutating"), resource.contains("webhook")) {
        (true, true) => Plugin::MutatingAdmissionWebhook,
        (true, false) => Plugin::MutatingAdmissionPolicy,
        (false, true) => Plugin::ValidatingAdmissionWebhook,
        (false, false) => Plugin::ValidatingAdmissionPolicy,
    }
}

fn scope(key: &[u8], object: &Value) -> Scope {
    let (resource, spec) = (keys::resource(key), &object["spec"]);
    if let Some((prefix, _)) = resource.split_once("policybindings.") {
        return match spec["policyName"].as_str() {
            Some(name) => Scope::OfPolicy(format!("{}{prefix}policies.{GROUP}/{name}", keys::REGISTRY).into()),
            None => Scope::All,
        };
    }
    let lists: Vec<&Value> = if resource.contains("webhook") {
        let Some(webhooks) = object["webhooks"].as_array() else { return Scope::All };
        // With `Ignore`, the owner prefers an admitted request to a refused one.
        let enforced = webhooks.iter().filter(|hook| str_field(hook, "failurePolicy") != "Ignore");
        enforced.map(|hook| &hook["rules"]).collect()
    } else {
        vec![&spec["matchConstraints"]["resourceRules"]]
    };
    let mut rules: Vec<Value> = Vec::new();
    for list in lists {
        match list.as_array() {
            Some(list) if list.iter().all(|rule| serde_json::from_value::<Rule>(rule.clone()).is_ok()) => {
                rules.extend_from_slice(list);
            }
            _ => return Scope::All,
        }
    }
    Scope::Rules(Box::new(MatchResources::read(&json!({"rules": rules}))))
}
