//! Expands the variables of snippets, and changes headers. Only `$request_id` does not follow from the request.

use std::net::IpAddr;

use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use ingress_config::edits::{HeaderChange, HeaderMode, Part, Template, Variable};
use ring::rand::{SystemRandom, generate};

use super::header_value;
use crate::{
    error::ProxyError,
    proxy::headers::remove_spellings,
    routing::{
        filters::{RequestContext, escaped_for_query},
        path_forms::{escaped, normal_bytes},
        table::normalize_host,
    },
};

/// For all variables of one request. Each may repeat its whole head.
const MAX_EXPANDED_BYTES: usize = 256 << 10;

pub struct Variables {
    pub client: IpAddr,
    /// The current path and query, with their escapes.
    pub path: String,
    pub query: String,
    pub auth_headers: HeaderMap,
    request_id: Option<String>,
    bytes_left: usize,
}

/// Changes with their final values.
#[derive(Default)]
pub struct HeaderChanges(Vec<(HeaderName, HeaderValue, HeaderMode)>);

impl Variables {
    pub fn new(uri: &Uri, client: IpAddr) -> Variables {
        Variables {
            client,
            path: uri.path().to_owned(),
            query: uri.query().unwrap_or_default().to_owned(),
            auth_headers: HeaderMap::new(),
            request_id: None,
            bytes_left: MAX_EXPANDED_BYTES,
        }
    }

    pub fn target(&self) -> String {
        if self.query.is_empty() { self.path.clone() } else { format!("{}?{}", self.path, self.query) }
    }

    pub fn expand(
        &mut self,
        template: &Template,
        groups: &[String],
        context: &RequestContext<'_>,
    ) -> Result<Vec<u8>, ProxyError> {
        let mut text = Vec::new();
        for part in &template.0 {
            let of_path = |value: String| if text.contains(&b'?') { escaped_for_query(&value) } else { value };
            let value = match part {
                Part::Text(literal) => {
                    text.extend(literal.bytes());
                    continue;
                }
                Part::Variable(Variable::Path) => of_path(self.value(Variable::Path, context)).into_bytes(),
                Part::Variable(variable) => self.value(*variable, context).into_bytes(),
                Part::Group(number) => of_path(groups.get(*number).cloned().unwrap_or_default()).into_bytes(),
                Part::RequestHeader(name) => joined(&context.parts.headers, name),
                Part::AuthHeader(name) => joined(&self.auth_headers, name),
            };
            self.bytes_left = self.bytes_left.checked_sub(value.len()).ok_or(ProxyError::InvalidRewrite)?;
            text.extend(value);
        }
        Ok(text)
    }

    fn value(&mut self, variable: Variable, context: &RequestContext<'_>) -> String {
        match variable {
            Variable::Scheme => context.scheme().to_owned(),
            Variable::Host => normalize_host(context.host).into_owned(),
            Variable::HostHeader => context.host.to_owned(),
            Variable::Port => context.port.to_string(),
            Variable::Method => context.parts.method.to_string(),
            Variable::RequestUri => context.request_uri().to_owned(),
            Variable::Path => escaped(&normal_bytes(&self.path)),
            Variable::Query => self.query.clone(),
            Variable::QueryMark => if self.query.is_empty() { "" } else { "?" }.to_owned(),
            Variable::ClientAddress => self.client.to_string(),
            Variable::RequestId => self.request_id.get_or_insert_with(random_id).clone(),
        }
    }
}

impl HeaderChanges {
    /// The values that are added for one name together replace the client's.
    pub fn add(&mut self, name: HeaderName, value: HeaderValue) {
        let is_first = self.0.iter().all(|(other, ..)| *other != name);
        self.0.push((name, value, if is_first { HeaderMode::Set } else { HeaderMode::Add }));
    }

    pub fn extend<'c>(
        &mut self,
        changes: impl IntoIterator<Item = &'c HeaderChange>,
        variables: &mut Variables,
        context: &RequestContext<'_>,
    ) -> Result<(), ProxyError> {
        for HeaderChange { name, value, mode } in changes {
            if context.is_secure || *mode != HeaderMode::SetOverHttps {
                self.0.push((name.clone(), header_value(&variables.expand(value, &[], context)?)?, *mode));
            }
        }
        Ok(())
    }

    /// Also removes the client's other spellings of each header, which a backend may read as the same.
    pub fn apply_to_request(self, headers: &mut HeaderMap) {
        for (name, value, mode) in self.0 {
            if mode != HeaderMode::Add {
                remove_spellings(headers, name.as_str());
            }
            if !value.is_empty() {
                headers.append(name, value);
            }
        }
    }

    pub fn apply_to_response(self, status: StatusCode, headers: &mut HeaderMap) {
        for (name, value, mode) in self.0 {
            if matches!(mode, HeaderMode::Set | HeaderMode::SetOverHttps) {
                headers.remove(&name);
            }
            if !value.is_empty() && (mode != HeaderMode::AddUnlessError || status.as_u16() < 400) {
                headers.append(name, value);
            }
        }
    }
}

fn joined(headers: &HeaderMap, name: &HeaderName) -> Vec<u8> {
    Vec::from_iter(headers.get_all(name).iter().map(HeaderValue::as_bytes)).join(&b", "[..])
}

fn random_id() -> String {
    let bytes: [u8; 16] = generate(&SystemRandom::new()).map(|random| random.expose()).unwrap_or_default();
    format!("{:032x}", u128::from_ne_bytes(bytes))
}
