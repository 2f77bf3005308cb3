//! The modes of impersonation (KEP-5284): when each applies, and which permissions it requires. Pure.

use std::borrow::Cow;

use api::validation::names;

use crate::{
    authz::rbac::Attributes,
    request::user::{AUTHENTICATED, Identity, MASTERS, NODE_NAME_KEY, NODES, SERVICE_ACCOUNTS, UNAUTHENTICATED},
};

pub const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
const ASSOCIATED_NODE_KEYS: &str = "authentication.kubernetes.io/associated-node-keys";
/// From this many groups or extra values on, kube-apiserver first checks the name `*`.
const MIN_WILDCARD_VALUES: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// A service account acts as the node that its token is bound to.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any other user, with any groups, UID and extras.
    UserInfo,
    /// The unconstrained verb `impersonate`.
    Legacy,
}

/// What it takes to impersonate some fields of an identity.
#[derive(Default)]
pub struct Requirement<'a> {
    /// A value that no permission allows in this mode, with the reason.
    pub refusal: Option<(Attributes<'a>, &'static str)>,
    /// Suffices in place of `permissions`.
    pub wildcard: Option<Attributes<'a>>,
    pub permissions: Vec<Attributes<'a>>,
}

impl Mode {
    /// Lists the modes to try, in order.
    pub fn applicable(caller: &Identity, target: &Identity, prefers_legacy: bool) -> Vec<Mode> {
        let has_only_name = target.uid.is_empty() && target.groups.is_empty() && target.extra.is_empty();
        let ordered = |mode| if prefers_legacy { vec![Mode::Legacy, mode] } else { vec![mode, Mode::Legacy] };
        match (parse_node(&target.user), parse_service_account(&target.user)) {
            (None, None) => ordered(Mode::UserInfo),
            _ if !has_only_name => vec![Mode::Legacy],
            (None, Some(_)) => ordered(Mode::ServiceAccount),
            // Only the node modes add the group `system:nodes`, so their order must not depend on earlier requests.
            (Some(node), _) if is_bound_to(caller, node) => {
                vec![Mode::AssociatedNode, Mode::ArbitraryNode, Mode::Legacy]
            }
            (Some(_), _) => vec![Mode::ArbitraryNode, Mode::Legacy],
        }
    }

    /// The verb that the caller needs on the identity.
    pub fn verb(self) -> &'static str {
        match self {
            Mode::AssociatedNode => "impersonate:associated-node",
            Mode::ArbitraryNode => "impersonate:arbitrary-node",
            Mode::ServiceAccount => "impersonate:serviceaccount",
            Mode::UserInfo => "impersonate:user-info",
            Mode::Legacy => "impersonate",
        }
    }

    /// The verb that the caller needs on the object of a request with `verb`. The legacy mode needs none.
    pub fn request_verb(self, verb: &str) -> Option<String> {
        self.verb().strip_prefix("impersonate:").map(|mode| format!("impersonate-on:{mode}:{verb}"))
    }

    /// The caller as authorizers see it. For an associated node, their decision must hold for every pod and node.
    pub fn caller(self, caller: &Identity) -> Cow<'_, Identity> {
        if self != Mode::AssociatedNode {
            return Cow::Borrowed(caller);
        }
        let mut keys: Vec<String> = caller.extra.iter().map(|(key, _)| key.clone()).collect();
        keys.sort();
        Cow::Owned(Identity { extra: vec![(ASSOCIATED_NODE_KEYS.to_owned(), keys)], ..caller.clone() })
    }

    pub fn requirements(self, target: &Identity) -> [Requirement<'_>; 3] {
        [self.user_requirement(target), self.group_requirement(target), self.extra_requirement(target)]
    }

    /// Adds the groups that authentication would have added: `system:authenticated` or `system:unauthenticated`, a
    /// node's group in the node modes, and a service account's groups unless the caller named any group.
    pub fn with_implicit_groups(self, mut target: Identity) -> Identity {
        if matches!(self, Mode::AssociatedNode | Mode::ArbitraryNode) {
            target.groups = vec![NODES.to_owned()];
        }
        if let Some((namespace, _)) = parse_service_account(&target.user)
            && target.groups.is_empty()
        {
            target.groups = vec![SERVICE_ACCOUNTS.to_owned(), format!("{SERVICE_ACCOUNTS}:{namespace}")];
        }
        let implicit_group = if target.user == "system:anonymous" { UNAUTHENTICATED } else { AUTHENTICATED };
        if !target.in_group(implicit_group) && !target.in_group(UNAUTHENTICATED) {
            target.groups.push(implicit_group.to_owned());
        }
        target
    }

    fn user_requirement(self, target: &Identity) -> Requirement<'_> {
        let user = match (self, parse_node(&target.user), parse_service_account(&target.user)) {
            (Mode::AssociatedNode, ..) => Impersonated::new("nodes", "*"),
            (Mode::ArbitraryNode, Some(node), _) => Impersonated::new("nodes", node),
            (.., Some((namespace, name))) => Impersonated { namespace, ..Impersonated::new("serviceaccounts", name) },
            _ => Impersonated::new("users", &target.user),
        };
        let mut permissions = vec![user.attributes(self)];
        if !target.uid.is_empty() {
            permissions.push(Impersonated::new("uids", &target.uid).attributes(self));
        }
        Requirement { permissions, ..Requirement::default() }
    }

    fn group_requirement(self, target: &Identity) -> Requirement<'_> {
        let group = |name| Impersonated::new("groups", name).attributes(self);
        let refused = [
            ("", "impersonating the empty string group is not allowed"),
            (MASTERS, "impersonating the system:masters group is not allowed"),
        ];
        let refusal = refused.into_iter().find(|(name, _)| target.in_group(name));
        self.restrict(Requirement {
            refusal: refusal.map(|(name, reason)| (group(name), reason)),
            wildcard: Some(group("*")),
            permissions: target.groups.iter().map(|name| group(name.as_str())).collect(),
        })
    }

    fn extra_requirement(self, target: &Identity) -> Requirement<'_> {
        let extra =
            |subresource, name| Impersonated { subresource, ..Impersonated::new("userextras", name) }.attributes(self);
        let mut requirement = Requirement { wildcard: Some(extra("*", "*")), ..Requirement::default() };
        for (key, values) in &target.extra {
            requirement.permissions.extend(values.iter().map(|value| extra(key.as_str(), value.as_str())));
            if let Some(reason) = extra_refusal(key, values) {
                requirement.refusal = Some((extra(key.as_str(), ""), reason));
            }
        }
        self.restrict(requirement)
    }

    /// Drops the refusal and the wildcard where they do not apply.
    fn restrict(self, Requirement { refusal, wildcard, permissions }: Requirement<'_>) -> Requirement<'_> {
        let is_constrained = self != Mode::Legacy;
        Requirement {
            refusal: refusal.filter(|_| is_constrained),
            wildcard: wildcard.filter(|_| is_constrained && permissions.len() >= MIN_WILDCARD_VALUES),
            permissions,
        }
    }
}

/// One part of an identity, as the object of a mode's verb.
#[derive(Clone, Copy)]
struct Impersonated<'a> {
    resource: &'a str,
    subresource: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl<'a> Impersonated<'a> {
    fn new(resource: &'a str, name: &'a str) -> Self {
        Impersonated { resource, subresource: "", namespace: "", name }
    }

    fn attributes(self, mode: Mode) -> Attributes<'a> {
        let Impersonated { resource, subresource, namespace, name } = self;
        let is_core = mode == Mode::Legacy && matches!(resource, "users" | "groups" | "serviceaccounts");
        let group = if is_core { "" } else { AUTHENTICATION_GROUP };
        Attributes::Resource { verb: mode.verb(), group, version: "v1", resource, subresource, namespace, name }
    }
}

fn extra_refusal(key: &str, values: &[String]) -> Option<&'static str> {
    if !names::domain_path(key).is_empty() || key.contains(char::is_uppercase) {
        return Some("the key of an extra must be a lowercase domain and path, such as example.com/scopes");
    }
    values.iter().any(String::is_empty).then_some("impersonating the empty string value in extra is not allowed")
}

/// Whether the caller is a service account whose token is bound to this node, or to a pod on it.
fn is_bound_to(caller: &Identity, node: &str) -> bool {
    parse_service_account(&caller.user).is_some()
        && caller.extra.iter().any(|(key, values)| key == NODE_NAME_KEY && *values == [node])
}

fn parse_node(user: &str) -> Option<&str> {
    user.strip_prefix("system:node:").filter(|name| names::dns1123_subdomain(name).is_empty())
}

/// Parses a valid service account user name into namespace and name.
pub fn parse_service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let is_valid = names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty();
    is_valid.then_some((namespace, name))
}
