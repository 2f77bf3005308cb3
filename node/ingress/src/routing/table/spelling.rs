//! Finds a request's route, and makes sure that no backend can read its path as that of another. Pure.

use std::sync::Arc;

use http::request::Parts;

use super::{Availability, Inbound, Listener, Route};
use crate::{
    error::ProxyError,
    routing::path_forms::{Delimiters, NormalPath, as_text, readings, refuse_traversal, sanitized, with_path},
};

impl Listener {
    /// Returns the route of the normal form. The request keeps its spelling if all its readings have the same route.
    /// Otherwise its path is sanitized, and if that does not help, it is refused.
    pub fn route(
        &self,
        host: &str,
        inbound: Inbound,
        request: &mut Parts,
        path: &NormalPath,
    ) -> Result<&Route, ProxyError> {
        let route = self.find_path(host, inbound, request, path.as_str(&request.uri));
        let route =
            route.filter(|it| it.rule.availability != Availability::ServedElsewhere).ok_or(ProxyError::NoRoute)?;
        let Some(normal) = path.forms() else { return Ok(route) };
        let has_route = |path: &str| {
            self.find_path(host, inbound, request, path).is_some_and(|other| Arc::ptr_eq(&other.rule, &route.rule))
        };
        let is_equivalent = |reading: &[u8]| {
            let meets_other_location = || route.rule.edits.iter().any(|it| it.restricts_only(reading, &normal.bytes));
            reading == normal.bytes || has_route(&as_text(reading)) && !meets_other_location()
        };
        let is_unambiguous = |path: &str| -> Result<bool, ProxyError> {
            Ok(readings(path, route.matcher.delimiters)?.iter().all(|reading| is_equivalent(reading)))
        };
        if let [directory @ .., b'/'] = &normal.bytes[..]
            && normal.ended_with_dots
            && !directory.is_empty()
            && !is_equivalent(directory)
        {
            return Err(ProxyError::AmbiguousPath);
        }
        let sent = request.uri.path();
        // The readings that such a route leaves out must not have `..` either.
        if route.matcher.delimiters != Delimiters::default() {
            refuse_traversal(sent)?;
        }
        // An auth server would also have to admit `//a/b` as `/b`.
        let may_name_host = route.rule.external_auth.is_some() && sent.starts_with("//");
        // Some routers match a path as it arrives.
        if !may_name_host && has_route(sent) && is_unambiguous(sent)? {
            return Ok(route);
        }
        let clean = sanitized(sent);
        if !is_unambiguous(&clean)? {
            return Err(ProxyError::AmbiguousPath);
        }
        request.uri = with_path(&request.uri, &clean)?;
        Ok(route)
    }
}

#[cfg(test)]
mod tests {
    use api::net::gateway::Protocol;
    use http::Request;
    use regex::Regex;

    use super::*;
    use crate::routing::table::{Path, RouteMatch, RouteTable};

    #[test]
    fn backend_gets_no_path_of_another_route() {
        let prefix = |path: &str| Path::Prefix(path.to_owned());
        let pattern = |text: &str| Path::Pattern(Regex::new(text).expect("a pattern").into());
        let routes = [
            ("part", "public", prefix("/public")),
            ("part", "images", pattern(r"^/images/.*\.png$")),
            ("part", "project", prefix("/a%2Fb;c")),
            ("all", "root", prefix("/")),
            ("all", "admin", prefix("/admin")),
            ("all", "keys", pattern("^/users/[^/]+/keys/.*$")),
            ("all", "login", Path::Exact("/login".to_owned())),
            ("all", "hidden", Path::StringPrefix("/.".to_owned())),
            ("all", "cafe", prefix("/caf%c3%a9 1")),
        ];
        let mut table = RouteTable::default();
        let rules = routes.map(|(host, name, path)| {
            let route = Arc::new(Route { matcher: RouteMatch::path(path), rule: Arc::default() });
            table.listener(80, "", 80, Protocol::Http).add(host, &Arc::default(), Arc::clone(&route));
            (name, Arc::clone(&route.rule))
        });
        let table = table.sorted();
        for (host, path, expected) in [
            ("part", "/public/../admin", "404"),
            ("part", "/public/%2e%2e/admin", "404"),
            ("part", "/public/..%2Fadmin", "404"),
            ("part", "/public/..;/admin", "400"),
            ("part", "/public/..%5Cadmin", "400"),
            ("part", "/public/%252e%252e/admin", "400"),
            ("part", "/admin/../public/a?b", "public /public/a?b"),
            ("part", "/admin/..%2Fpublic", "400"),
            ("part", "/public%2Fa", "400"),
            ("part", "//%70ublic/a", "public /public/a"),
            ("part", "/public//a/./b%2Fc%2b;d\\%2520", "public /public//a/./b%2Fc%2b;d\\%2520"),
            ("part", "/images/key;.png", "400"),
            ("part", "/a%2Fb;c/d", "project /a%2Fb;c/d"),
            ("part", "/a%2Fb;c/..;/d", "400"),
            ("all", "//bucket//a%2Fb", "root //bucket//a%2Fb"),
            ("all", "//admin", "admin /admin"),
            ("all", "/./admin", "admin /admin"),
            ("all", "//host/admin", "root /host/admin"),
            ("all", "/%2Fadmin", "400"),
            ("all", "/;a/admin", "400"),
            ("all", "/\\admin", "400"),
            ("all", "/%2561dmin", "400"),
            ("all", "/users/a%2Fb/keys/c", "400"),
            ("all", "/users/a/keys/b%0Ac", "400"),
            ("all", "/login/.", "400"),
            ("all", "/%2egit", "hidden /.git"),
            ("all", "/caf%C3%a9%201/a", "cafe /caf%C3%A9%201/a"),
        ] {
            let (mut request, ()) = Request::get(path).body(()).expect("a request").into_parts();
            let listener = table.ports[&80].listener(host).expect("a listener");
            let found = NormalPath::new(&mut request.uri)
                .and_then(|path| listener.route(host, Inbound::AuthRequest, &mut request, &path));
            let actual = match found {
                Ok(route) => {
                    let (name, _) = rules.iter().find(|(_, rule)| Arc::ptr_eq(rule, &route.rule)).expect("a rule");
                    format!("{name} {}", request.uri)
                }
                Err(error) => error.status().as_str().to_owned(),
            };
            assert_eq!(actual, expected, "{host}{path}");
        }
    }
}
