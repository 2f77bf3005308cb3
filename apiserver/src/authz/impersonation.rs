//! User impersonation (`kubectl --as`).

use std::sync::Arc;

use api::validation::names;
use http::{HeaderMap, HeaderValue};
use kinds::status::Status;
use percent_encoding::percent_decode_str;

use crate::{
    authz::{Authorization, denial::forbidden, is_allowed, rbac::Attributes},
    request::user::{AUTHENTICATED, Identity, SERVICE_ACCOUNTS, UNAUTHENTICATED},
};

const AUTHENTICATION_GROUP: &str = "authentication.k8s.io";
const EXTRA_HEADER_PREFIX: &str = "impersonate-extra-";

/// Authorizes the `Impersonate-*` headers and returns the effective user.
pub async fn impersonate(
    authz: &Authorization,
    identity: Arc<Identity>,
    headers: &HeaderMap,
) -> Result<Arc<Identity>, Status> {
    let Some(target) = parse_headers(headers)? else { return Ok(identity) };
    for attributes in required_permissions(&target) {
        if !is_allowed(authz, &identity, &attributes).await? {
            return Err(forbidden(&identity, &attributes, ""));
        }
    }
    Ok(Arc::new(with_implicit_groups(target)))
}

/// Parses a valid service account user name into namespace and name.
fn parse_service_account(user: &str) -> Option<(&str, &str)> {
    let (namespace, name) = user.strip_prefix("system:serviceaccount:")?.split_once(':')?;
    let is_valid = names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty();
    is_valid.then_some((namespace, name))
}

fn parse_headers(headers: &HeaderMap) -> Result<Option<Identity>, Status> {
    if !headers.keys().any(|name| name.as_str().starts_with("impersonate-")) {
        return Ok(None);
    }
    // Dropping a value would run the request as the caller, or without a restriction that the caller meant to add.
    let not_utf8 = |name: &str| Status::bad_request(format!("the header {name} is not valid UTF-8"));
    let all_values = |name: &str| -> Result<Vec<String>, Status> {
        let decode = |value: &HeaderValue| String::from_utf8(value.as_bytes().to_vec()).map_err(|_| not_utf8(name));
        headers.get_all(name).iter().map(decode).collect()
    };
    // Use the first value, as a proxy that inspects the header would.
    let first = |name: &str| all_values(name).map(|values| values.into_iter().next().unwrap_or_default());
    let mut extra = Vec::new();
    for (name, key) in
        headers.keys().filter_map(|name| Some((name.as_str(), name.as_str().strip_prefix(EXTRA_HEADER_PREFIX)?)))
    {
        let key = percent_decode_str(key).decode_utf8().map_err(|_| not_utf8(name))?;
        extra.push((key.into_owned(), all_values(name)?));
    }
    extra.sort();
    let (user, uid) = (first("impersonate-user")?, first("impersonate-uid")?);
    let target = Identity { user, groups: all_values("impersonate-group")?, uid, extra, term: None };
    match target.user.is_empty() {
        true if target == Identity::default() => Ok(None),
        true => Err(Status::bad_request("requested impersonation without a user: set Impersonate-User")),
        false => Ok(Some(target)),
    }
}

/// Lists what the caller must be authorized for to impersonate `target`.
fn required_permissions(target: &Identity) -> Vec<Attributes<'_>> {
    let user = match parse_service_account(&target.user) {
        Some((namespace, name)) => Impersonated { resource: "serviceaccounts", namespace, name, ..Default::default() },
        None => Impersonated { resource: "users", name: &target.user, ..Default::default() },
    };
    let groups = target.groups.iter().map(|name| Impersonated { resource: "groups", name, ..Default::default() });
    let detail = Impersonated { group: AUTHENTICATION_GROUP, ..Default::default() };
    let uid = (!target.uid.is_empty()).then_some(Impersonated { resource: "uids", name: &target.uid, ..detail });
    let extra = target.extra.iter().flat_map(|(key, values)| {
        values.iter().map(move |name| Impersonated { resource: "userextras", subresource: key, name, ..detail })
    });
    [user].into_iter().chain(groups).chain(uid).chain(extra).map(Impersonated::attributes).collect()
}

/// One part of an identity, as the object of the `impersonate` verb.
#[derive(Clone, Copy, Default)]
struct Impersonated<'a> {
    group: &'a str,
    resource: &'a str,
    subresource: &'a str,
    namespace: &'a str,
    name: &'a str,
}

impl<'a> Impersonated<'a> {
    fn attributes(self) -> Attributes<'a> {
        let Impersonated { group, resource, subresource, namespace, name } = self;
        Attributes::Resource { verb: "impersonate", group, version: "", resource, subresource, namespace, name }
    }
}

/// Adds the groups that authentication would have added: `system:authenticated` or `system:unauthenticated`, and a
/// service account's groups unless the caller named any group.
fn with_implicit_groups(mut target: Identity) -> Identity {
    if let Some((namespace, _)) = parse_service_account(&target.user)
        && target.groups.is_empty()
    {
        target.groups = vec![SERVICE_ACCOUNTS.to_owned(), format!("{SERVICE_ACCOUNTS}:{namespace}")];
    }
    let implicit_group = if target.user == "system:anonymous" { UNAUTHENTICATED } else { AUTHENTICATED };
    if !target.groups.iter().any(|group| [AUTHENTICATED, UNAUTHENTICATED].contains(&group.as_str())) {
        target.groups.push(implicit_group.to_owned());
    }
    target
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn impersonation_authorizes_user_groups_uid_and_extras() {
        let mut headers = HeaderMap::new();
        assert_eq!(parse_headers(&headers).unwrap(), None);
        headers.append("impersonate-user", "".parse().unwrap());
        assert_eq!(parse_headers(&headers).unwrap(), None);
        headers.append("impersonate-group", "g".parse().unwrap());
        assert_eq!(parse_headers(&headers).unwrap_err().code, 400, "groups without a user");
        headers.insert("impersonate-user", "eve".parse().unwrap());
        headers.append("impersonate-user", "root".parse().unwrap());
        headers.insert("impersonate-uid", "7".parse().unwrap());
        headers.insert("impersonate-extra-acme.com%2fproject", "x".parse().unwrap());
        let target = parse_headers(&headers).unwrap().unwrap();
        let permission = |group, resource, subresource, namespace, name| Attributes::Resource {
            verb: "impersonate",
            group,
            version: "",
            resource,
            subresource,
            namespace,
            name,
        };
        let expected = [
            permission("", "users", "", "", "eve"),
            permission("", "groups", "", "", "g"),
            permission(AUTHENTICATION_GROUP, "uids", "", "", "7"),
            permission(AUTHENTICATION_GROUP, "userextras", "acme.com/project", "", "x"),
        ];
        assert_eq!(required_permissions(&target), expected);
        assert_eq!(with_implicit_groups(target).groups, ["g", AUTHENTICATED]);
        assert_eq!(parse_service_account("system:serviceaccount:A_:b"), None);
        let service_account = Identity { user: "system:serviceaccount:n:a".into(), ..Identity::default() };
        assert_eq!(required_permissions(&service_account), [permission("", "serviceaccounts", "", "n", "a")]);
        assert_eq!(
            with_implicit_groups(service_account).groups,
            [SERVICE_ACCOUNTS, "system:serviceaccounts:n", AUTHENTICATED]
        );
    }
}
