//! The response to a request that is not authorized. Pure.

use kinds::status::{Details, Reason, Status};

use crate::{authz::rbac::Attributes, request::user::Identity};

/// The 403 for a request that is not authorized, in Kubernetes' words.
pub fn forbidden(identity: &Identity, attributes: &Attributes<'_>, reason: &str) -> Status {
    let (user, verb) = (&identity.user, attributes.verb());
    let reason = if reason.is_empty() { String::new() } else { format!(": {reason}") };
    match *attributes {
        Attributes::NonResource { path, .. } => {
            Status::new(Reason::Forbidden, format!("forbidden: User \"{user}\" cannot {verb} path \"{path}\"{reason}"))
        }
        Attributes::Resource { group, resource, subresource, namespace, name, .. } => {
            let qualified = if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") };
            let subject = if name.is_empty() { qualified } else { format!("{qualified} \"{name}\"") };
            let path = if subresource.is_empty() { resource.to_owned() } else { format!("{resource}/{subresource}") };
            let scope = match namespace {
                "" => "at the cluster scope".to_owned(),
                namespace => format!("in the namespace \"{namespace}\""),
            };
            let action = format!("{verb} resource \"{path}\" in API group \"{group}\" {scope}");
            let message = format!("{subject} is forbidden: User \"{user}\" cannot {action}{reason}");
            let mut status = Status::new(Reason::Forbidden, message);
            *status.details =
                Details { name: name.into(), group: group.into(), kind: resource.into(), ..Details::default() };
            status
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{self, info::Route, query::Query};

    #[test]
    fn forbidden_message_matches_kubernetes() {
        let uri: http::Uri = "/api/v1/namespaces/n/pods/p/exec".parse().unwrap();
        let route = request::info::parse(kinds::catalog::built_in(), &http::Method::GET, uri.path(), &Query::default())
            .unwrap();
        let Route::Resource(target) = route else { panic!("not a resource") };
        let attributes = Attributes::of(&target, &target.name);
        let status = forbidden(&Identity::anonymous(), &attributes, "");
        let want = "pods \"p\" is forbidden: User \"system:anonymous\" cannot get resource \"pods/exec\" in API group \"\" in the \
                    namespace \"n\"";
        assert_eq!((status.code, status.message.as_str()), (403, want));
        let status = forbidden(&Identity::anonymous(), &attributes, "because");
        assert_eq!(status.message, format!("{want}: because"));
    }
}
