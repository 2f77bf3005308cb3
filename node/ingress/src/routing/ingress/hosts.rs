//! What the Ingresses of one host share: aliases, client certificates, server snippets and canaries. Pure.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use api::validation::regex::Budget;
use client::object;
use ingress_config::{
    Annotations, HostRule,
    edits::{Block, Edits, HeaderChange, HeaderMode, Part, Template},
    hosts::HostOwners,
};
use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend, IngressRule};

use crate::{
    access::client_certificate::ClientPolicy,
    routing::{canary::CanarySelector, edits::CompiledEdits, patterns::Patterns},
};

/// An Ingress with its parsed annotations.
pub struct Served<'i> {
    pub ingress: &'i Ingress,
    pub namespace: Arc<str>,
    /// How many Ingresses are older.
    seniority: usize,
    owners: &'i HostOwners,
    pub settings: Annotations,
    /// Whether it exceeds a limit of its namespace. It is then refused, and its Secrets are not loaded.
    pub is_over_limit: bool,
    /// Whether its class does not exist. It then claims no hosts, and only keeps its paths from other routes.
    pub has_missing_class: bool,
    pub client_policy: Option<Arc<ClientPolicy>>,
    pub canary: Option<Arc<CanarySelector>>,
    host_edits: Option<Arc<CompiledEdits>>,
    edits: Option<Arc<CompiledEdits>>,
}

/// The Ingresses that share the settings for a whole host: those of one namespace, in the same separate class.
type Scope<'i> = (&'i str, Option<&'i str>);

#[derive(Default)]
pub struct Host<'i> {
    /// All Ingresses of the host are served under these too, so that an alias bypasses no guarded path.
    pub aliases: Vec<&'i str>,
    /// The oldest Ingress of each scope with a client policy, oldest first.
    with_client_policy: Vec<&'i Served<'i>>,
    /// The oldest Ingress of each scope.
    oldest: BTreeMap<Scope<'i>, &'i Served<'i>>,
    /// The oldest Ingress of each scope with a `server-snippet`.
    with_snippet: BTreeMap<Scope<'i>, &'i Served<'i>>,
    /// By namespace and path. The oldest wins.
    canaries: BTreeMap<(&'i str, &'i str), (&'i Served<'i>, &'i IngressBackend)>,
}

impl<'i> Served<'i> {
    pub fn new(
        ingress: &'i Ingress,
        mut settings: Annotations,
        seniority: usize,
        owners: &'i HostOwners,
        patterns: &mut Patterns,
    ) -> Served<'i> {
        let namespace: Arc<str> = object::namespace(ingress).into();
        let mut compile = |text: &str| patterns.compile(&namespace, text, Budget::shared_by(1));
        let client_auth = settings.access.client_auth.as_ref();
        let client_policy = client_auth.map(|auth| Arc::new(ClientPolicy::new(auth, &mut compile)));
        let canary = settings.canary.as_ref().map(|canary| Arc::new(CanarySelector::new(canary, &mut compile)));
        let mut is_compiled = true;
        let [mut host_edits, edits] = [&settings.host_edits, &settings.edits].map(|edits: &Edits| {
            let edits = Some(edits).filter(|edits| !edits.is_empty())?;
            let compiled = CompiledEdits::new(edits.clone(), &namespace, patterns);
            is_compiled &= compiled.is_some();
            compiled.map(Arc::new)
        });
        if !is_compiled {
            settings = settings.into_refused(None, "has a pattern that is too large");
            host_edits = host_edits.or_else(|| {
                let refusal = Some(settings.host_edits.clone()).filter(|it| !it.is_empty())?;
                CompiledEdits::new(refusal, &namespace, patterns).map(Arc::new)
            });
        }
        let is_over_limit = false;
        Served {
            ingress,
            namespace,
            seniority,
            owners,
            settings,
            is_over_limit,
            has_missing_class: false,
            client_policy,
            canary,
            host_edits,
            edits,
        }
    }

    fn scope(&self) -> Scope<'_> {
        (&self.namespace, self.settings.separate_class.as_deref())
    }

    pub fn may_use(&self, host: &str) -> bool {
        self.owners.grants(&self.namespace, host) || self.has_missing_class && self.owners.routes(&self.namespace, host)
    }

    /// The rules with their hosts, except those of other namespaces. A rule without a host always serves at least the
    /// hosts of its own namespace.
    pub fn rules(&self) -> impl Iterator<Item = (&'i str, &'i IngressRule)> {
        self.all_rules().filter(|(name, _)| name.is_empty() || self.may_use(name))
    }

    /// Like [`Served::rules`], but a canary has none.
    pub fn host_rules(&self) -> impl Iterator<Item = HostRule<'_>> {
        HostRule::all(self.ingress, &self.settings).filter(|rule| rule.host.is_empty() || self.may_use(rule.host))
    }

    fn all_rules(&self) -> impl Iterator<Item = (&'i str, &'i IngressRule)> + use<'i> {
        let rules = self.ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        rules.map(|rule| (rule.host.as_deref().unwrap_or_default(), rule))
    }
}

impl<'i> Host<'i> {
    /// Returns the policy whose CAs are named in the TLS handshake.
    pub fn handshake_policy(&self, name: &str) -> Option<&'i Arc<ClientPolicy>> {
        self.with_client_policy.iter().find(|one| one.may_use(name))?.client_policy.as_ref()
    }

    /// Returns the policy that another Ingress of the host imposes on `served`. A newer one of another namespace
    /// imposes none, because it could then lock out all clients.
    pub fn client_policy_for(&self, name: &str, served: &Served<'_>) -> Option<&'i Arc<ClientPolicy>> {
        let applies = |one: &&&Served<'_>| {
            one.settings.separate_class == served.settings.separate_class
                && (one.namespace == served.namespace || one.seniority < served.seniority && one.may_use(name))
        };
        self.with_client_policy.iter().find(applies)?.client_policy.as_ref()
    }

    /// Returns the edits for an Ingress's routes of this host. A refused Ingress has none: it must answer nothing.
    pub fn edits_for(&self, served: &'i Served<'i>) -> Vec<Arc<CompiledEdits>> {
        if served.settings.is_refused() {
            return Vec::new();
        }
        let of_host = self.snippets_for(served).filter_map(|one| one.host_edits.clone());
        of_host.chain(self.restored_auth_headers(served)).chain(served.edits.clone()).collect()
    }

    /// Returns what the `server-snippet`s change in a request before its authentication.
    pub fn input_headers_for(&self, served: &'i Served<'i>) -> Vec<HeaderChange> {
        self.snippets_for(served).flat_map(|one| &one.settings.host_input_headers).cloned().collect()
    }

    /// Nodes change a request's headers after its authentication, which would undo what that has set.
    fn restored_auth_headers(&self, served: &'i Served<'i>) -> Option<Arc<CompiledEdits>> {
        let auth = served.settings.auth.as_ref()?;
        let changed = self.input_headers_for(served).into_iter().map(|change| change.name);
        let restored = changed.filter(|name| auth.response_headers.contains(name)).map(|name| HeaderChange {
            value: Template(vec![Part::AuthHeader(name.clone())]),
            name,
            mode: HeaderMode::Set,
        });
        let block = Block { request_headers: restored.collect(), ..Block::default() };
        (!block.request_headers.is_empty()).then(|| Arc::new(CompiledEdits::of_block(block)))
    }

    /// Returns the Ingresses whose `server-snippet` applies to `served`, which may be one of them.
    fn snippets_for(&self, served: &'i Served<'i>) -> impl Iterator<Item = &'i Served<'i>> + use<'i> {
        let own = served.host_edits.is_some().then_some(served);
        let oldest = self.with_snippet.get(&served.scope()).copied();
        let other = oldest.filter(|one| own.is_none() || one.settings.host_edits != served.settings.host_edits);
        other.into_iter().chain(own)
    }

    /// Whether an Ingress decides on the requests that match no path of the host. ingress-nginx applies to them the
    /// annotations of the first Ingress that names the host. `has_paths` is for the Ingress's rule.
    pub fn gives_other_paths_to(&self, served: &'i Served<'i>, has_paths: bool) -> bool {
        let is_oldest = self.oldest.get(&served.scope()).is_some_and(|one| one.seniority == served.seniority);
        let settings = &served.settings;
        let has_default_backend = served.ingress.spec.as_ref().is_some_and(|spec| spec.default_backend.is_some());
        let has_effect = settings.redirect.is_some()
            || has_default_backend && settings.rewrite_target.is_some()
            || !has_paths && settings.is_refused()
            || !settings.has_middlewares && settings.edits.decides_on_requests()
            || self.snippets_for(served).any(|one| one.settings.host_edits.decides_on_requests());
        (is_oldest || !has_paths) && has_effect
    }

    pub fn has_canaries(&self) -> bool {
        !self.canaries.is_empty()
    }

    pub fn canary_for(&self, main: &Served<'i>, path: &'i str) -> Option<(&'i Served<'i>, &'i IngressBackend)> {
        let found = self.canaries.get(&(object::namespace(main.ingress), path)).copied();
        found.filter(|(canary, _)| canary.settings.can_be_canary_of(&main.settings))
    }
}

/// Returns an entry for each host and alias. `served` is ordered by age.
pub fn by_name<'i>(served: &'i [Served<'i>]) -> BTreeMap<&'i str, Host<'i>> {
    let mut hosts: BTreeMap<&str, Host<'_>> = BTreeMap::new();
    for one in served.iter().filter(|one| one.canary.is_none()) {
        for (name, _) in one.rules() {
            let host = hosts.entry(name).or_default();
            let is_first = || host.with_client_policy.iter().all(|other| other.scope() != one.scope());
            if one.client_policy.is_some() && is_first() {
                host.with_client_policy.push(one);
            }
            host.oldest.entry(one.scope()).or_insert(one);
            if one.host_edits.is_some() {
                host.with_snippet.entry(one.scope()).or_insert(one);
            }
        }
    }
    for one in served.iter().filter(|one| one.canary.is_some()) {
        for (name, rule) in one.rules() {
            // A canary has no routes of its own, so it must not displace an alias, a redirect or a wildcard.
            let Some(host) = hosts.get_mut(name) else { continue };
            for HTTPIngressPath { path, backend, .. } in rule.http.iter().flat_map(|http| &http.paths) {
                let key = (object::namespace(one.ingress), path.as_deref().unwrap_or_default());
                host.canaries.entry(key).or_insert((one, backend));
            }
        }
    }
    for one in served.iter().filter(|one| one.canary.is_none()) {
        // Only one Ingress sets a host's aliases, which bounds their number.
        let Some((name, _)) = one.all_rules().next() else { continue };
        if !one.may_use(name) || !hosts[name].aliases.is_empty() {
            continue;
        }
        for alias in one.settings.aliases.iter().filter(|alias| one.may_use(alias)) {
            let with_client_policy = hosts[name].with_client_policy.clone();
            if let Entry::Vacant(entry) = hosts.entry(alias) {
                entry.insert(Host { with_client_policy, ..Host::default() });
                hosts.entry(name).or_default().aliases.push(alias);
            }
        }
    }
    hosts
}
