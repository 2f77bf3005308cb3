//! Text with nginx's variables. Pure.

use std::collections::BTreeMap;

use http::HeaderName;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Template(pub Vec<Part>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Text(String),
    Variable(Variable),
    /// A capture group of the directive's or its location's pattern.
    Group(usize),
    RequestHeader(HeaderName),
    /// A header of the auth server's response.
    AuthHeader(HeaderName),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    Scheme,
    /// In lower case, and without a port.
    Host,
    HostHeader,
    Port,
    Method,
    /// The path and query as the client sent them.
    RequestUri,
    /// The canonical path, after rewrites.
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    ClientAddress,
    RequestId,
}

impl Template {
    pub fn literal(text: &str) -> Template {
        Template(Vec::from_iter((!text.is_empty()).then(|| Part::Text(text.to_owned()))))
    }

    pub fn ends_with(&self, last: char) -> bool {
        matches!(self.0.last(), Some(Part::Text(text)) if text.ends_with(last))
    }

    /// `auth_variables` are those of `auth_request_set`. Returns the first variable that is not supported.
    pub(crate) fn parse<'t>(
        text: &'t str,
        has_groups: bool,
        auth_variables: &BTreeMap<String, HeaderName>,
    ) -> Result<Template, &'t str> {
        let mut pieces = text.split('$');
        let mut template = Template::literal(pieces.next().unwrap_or_default());
        for piece in pieces {
            let (name, rest) = split_name(piece);
            let part = match name.parse() {
                Ok(group @ 1..=9) => has_groups.then_some(Part::Group(group)),
                _ => auth_variables.get(name).cloned().map(Part::AuthHeader).or_else(|| built_in(name)),
            };
            template.0.push(part.ok_or(name)?);
            template.0.extend(Template::literal(rest).0);
        }
        Ok(template)
    }
}

/// Splits the text after a `$` into the variable's name and the rest.
fn split_name(text: &str) -> (&str, &str) {
    if let Some(braced) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return braced;
    }
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return text.split_at(1);
    }
    text.split_at(text.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(text.len()))
}

/// Includes the variables that ingress-nginx defines.
fn built_in(name: &str) -> Option<Part> {
    Some(Part::Variable(match name {
        "scheme" | "pass_access_scheme" => Variable::Scheme,
        "host" | "server_name" => Variable::Host,
        "http_host" | "best_http_host" => Variable::HostHeader,
        "server_port" | "pass_port" | "pass_server_port" => Variable::Port,
        "request_method" => Variable::Method,
        "request_uri" => Variable::RequestUri,
        "uri" => Variable::Path,
        "args" | "query_string" => Variable::Query,
        "is_args" => Variable::QueryMark,
        "remote_addr" | "proxy_add_x_forwarded_for" => Variable::ClientAddress,
        "request_id" | "req_id" => Variable::RequestId,
        "connection_upgrade" => return Some(Part::Text("upgrade".to_owned())),
        _ => return header_name(name.strip_prefix("http_")?).map(Part::RequestHeader),
    }))
}

/// Returns the header that the end of a variable's name stands for.
pub(crate) fn header_name(suffix: &str) -> Option<HeaderName> {
    suffix.replace('_', "-").parse().ok()
}
