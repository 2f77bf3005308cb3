//! The request info filter: resolves the method and URL to a route.

use std::borrow::Cow;

use http::request::Parts;
use kinds::status::Status;

use crate::{
    authz::{node::name_of, rbac::Attributes},
    crd_watch::{self, ServedKinds},
    request::{
        info::{self, Route},
        query::Query,
    },
    storage::encryption::EncryptedStore,
};

/// What a request is for.
pub struct Target {
    pub route: Result<Route, Status>,
    pub query: Query,
    /// The HTTP method in lower case, which is the verb of a non-resource request.
    method: String,
}

pub async fn resolve(store: &EncryptedStore, kinds: &ServedKinds, head: &Parts) -> Target {
    let query = Query::parse(head.uri.query());
    let (path, method) = (head.uri.path(), &head.method);
    let mut route = info::parse(&kinds.catalog(), method, path, &query);
    // The kind may belong to a CRD that was just created.
    if !matches!(route, Ok(Route::Resource(_))) && path.starts_with("/apis") {
        crd_watch::catch_up(store, kinds).await;
        route = info::parse(&kinds.catalog(), method, path, &query);
    }
    Target { route, query, method: method.as_str().to_ascii_lowercase() }
}

impl Target {
    /// The name to authorize, which a list or watch gives in its field selector.
    pub fn object_name(&self) -> Cow<'_, str> {
        match &self.route {
            Ok(Route::Resource(info) | Route::Review(info)) => name_of(info, &self.query),
            _ => Cow::Borrowed(""),
        }
    }

    /// The attributes for authorization and audit. `name` comes from [`Target::object_name`].
    pub fn attributes<'a>(&'a self, name: &'a str, path: &'a str) -> Attributes<'a> {
        match &self.route {
            Ok(Route::Resource(info) | Route::Review(info)) => Attributes::of(info, name),
            Ok(Route::Remote(info)) if !info.resource.is_empty() => Attributes::of_remote(info),
            _ => Attributes::NonResource { verb: &self.method, path },
        }
    }
}

/// Whether servers and nodes identify themselves on this route by a client certificate. Neither a token nor
/// impersonation can claim their names there. The handlers for joining check the join token themselves.
pub fn requires_member_certificate(route: &Route) -> bool {
    route.is_cluster_internal() && !matches!(route, Route::CaCerts)
}
