//! Translates the specs of Middlewares into the settings of an Ingress. A field that is not listed here is an error.

use std::time::Duration;

use api::net::cidr::source_range;
use api::{
    json::{int, is_true, items, non_empty_str, str_field},
    meta::time,
    validation::names,
};
use client::Key;
use http::{HeaderName, Method, Uri};
use serde_json::Value;

use super::headers;
use crate::{
    Annotations, Auth, AuthServer, AuthUrl, BasicAuth, ForwardAuth, RateLimits, TokenBucket, UsersFormat,
    compress::Compress,
    edits::{AccessRule, Block, Step, quote},
    nginx_annotations::{access::challenge, values::auth_url},
};

/// These types decide on no access, and the Ingress works without them.
const IGNORED_TYPES: [&str; 4] = ["circuitBreaker", "contentType", "errors", "retry"];
/// The types that [`Translation`] carries out.
const IMPLEMENTED_TYPES: &str = "addPrefix|basicAuth|buffering|chain|compress|forwardAuth|headers|inFlightReq|\
    ipAllowList|ipWhiteList|rateLimit|redirectRegex|redirectScheme|replacePath|replacePathRegex|stripPrefix|\
    stripPrefixRegex";
/// Each expands to as much as a request's URL.
const MAX_GROUP_REFERENCES: usize = 16;
const MAX_PERIOD: Duration = Duration::from_secs(366 * 24 * 3600);

pub struct Translation<'a> {
    settings: &'a mut Annotations,
    /// Everything but the address lists, which come first.
    block: Block,
}

impl<'a> Translation<'a> {
    pub fn new(settings: &'a mut Annotations) -> Result<Translation<'a>, &'static str> {
        if settings.access.is_any_sufficient || settings.ssl_passthrough || settings.rate_limits.is_some() {
            return Err("cannot be combined with satisfy, ssl-passthrough or the rate limits of ingress-nginx");
        }
        Ok(Translation { settings, block: Block::default() })
    }

    pub fn finish(self) {
        self.settings.edits.add_block(self.block);
    }

    /// Returns an error that starts with the type.
    pub fn add(&mut self, key: &Key, spec: &Value) -> Result<(), String> {
        let mut types = spec.as_object().into_iter().flatten();
        let (Some((name, options)), None) = (types.next(), types.next()) else {
            return Err("spec must have exactly one type".to_owned());
        };
        if name == "compress" {
            self.compress(key, options);
            return Ok(());
        }
        if IGNORED_TYPES.contains(&name.as_str()) {
            self.settings.guards.ignore_middleware(key, name);
            return Ok(());
        }
        if name == "headers" && headers::asks_for_redirect(options) {
            self.settings.guards.ignore_part(format!(
                "The Middleware {key} redirects no request: as in Traefik 3, sslRedirect has no effect. Use a \
                 Middleware of the type redirectScheme"
            ));
        }
        self.add_type(key, name, options).map_err(|reason| format!("type {} {reason}", quote(name)))
    }

    fn compress(&mut self, key: &Key, options: &Value) {
        if let Some(encoding) = Compress::unsupported_encoding(options) {
            self.settings.guards.ignore_part(format!(
                "The Middleware {key} does not produce the encoding {}: a client that accepts none of its other \
                 encodings gets uncompressed responses. Use gzip or zstd",
                quote(encoding)
            ));
        }
        if let Some(compress) = Compress::parse(options) {
            self.block.compress = Some(compress.into());
        }
    }

    fn add_type(&mut self, key: &Key, name: &str, options: &Value) -> Result<(), String> {
        match name {
            "basicAuth" => self.basic_auth(key, options),
            "buffering" => self.buffering(options),
            // Traefik reads the scheme from this header, as the earlier Middlewares have left it.
            "redirectScheme" if headers::sets(&self.block, "x-forwarded-proto", "https") => Ok(()),
            "forwardAuth" => self.forward_auth(key, options),
            "headers" => headers::add(options, &mut self.block, &mut self.settings.cors),
            "inFlightReq" => self.in_flight(options),
            "ipAllowList" | "ipWhiteList" => self.allowlist(options),
            "rateLimit" => self.rate_limit(options),
            _ => self.step(name, options).map(|step| self.block.steps.push(step)),
        }
    }

    fn step(&mut self, name: &str, options: &Value) -> Result<Step, String> {
        let mut pattern = |text: &str| self.settings.edits.add_pattern(text.to_owned());
        let is_permanent = is_true(options, "permanent");
        match name {
            "redirectScheme" => {
                only_fields(options, &["scheme", "port", "permanent"])?;
                require(options["scheme"] == "https", "must have the scheme https")?;
                let port = non_empty_str(options, "port").map(str::parse).transpose();
                let port = port.map_err(|_| "has an invalid port")?.filter(|port| *port != 443);
                Ok(Step::RedirectToHttps { port, is_permanent })
            }
            "redirectRegex" => {
                only_fields(options, &["regex", "replacement", "permanent"])?;
                let to = replacement(options)?;
                Ok(Step::RedirectUrl { pattern: pattern(str_field(options, "regex"))?, to, is_permanent })
            }
            "replacePathRegex" => {
                only_fields(options, &["regex", "replacement"])?;
                let to = replacement(options)?;
                Ok(Step::ReplacePath { pattern: pattern(str_field(options, "regex").trim())?, to })
            }
            "replacePath" => {
                only_fields(options, &["path"])?;
                Ok(Step::ReplacePath { pattern: pattern("^.*")?, to: str_field(options, "path").replace('$', "$$") })
            }
            "stripPrefix" => {
                only_fields(options, &["prefixes", "forceSlash"])?;
                let pattern = pattern(&prefix_pattern(strings(options, "prefixes").map(regex::escape)))?;
                Ok(Step::StripPrefix { pattern, leaves_slash: is_true(options, "forceSlash") })
            }
            "stripPrefixRegex" => {
                only_fields(options, &["regex"])?;
                let patterns = strings(options, "regex").map(|text| format!("(?:{})", text.trim()));
                Ok(Step::StripPrefix { pattern: pattern(&prefix_pattern(patterns))?, leaves_slash: false })
            }
            "addPrefix" => {
                only_fields(options, &["prefix"])?;
                Ok(Step::AddPrefix(str_field(options, "prefix").to_owned()))
            }
            _ => Err("is not implemented".to_owned()),
        }
    }

    fn allowlist(&mut self, options: &Value) -> Result<(), String> {
        only_fields(options, &["sourceRange", "rejectStatusCode", "ipStrategy"])?;
        // Without --ingress-trusted-proxies, the list would apply to a load balancer's own address, and admit everyone.
        let strategy = &options["ipStrategy"];
        let reads_header =
            int(strategy, "depth").is_some_and(|it| it > 0) || !items(strategy, "excludedIPs").is_empty();
        require(!reads_header, "cannot have an ipStrategy: remove it, and set --ingress-trusted-proxies")?;
        let allow = |text: &str| Ok(AccessRule { is_allowed: true, range: Some(source_range(text.trim())?) });
        let access: Result<Vec<_>, &str> = strings(options, "sourceRange").map(allow).collect();
        let mut access = access.map_err(|reason| format!("has a sourceRange whose items {reason}"))?;
        access.push(AccessRule { is_allowed: false, range: None });
        self.settings.edits.blocks.insert(0, Block { access, ..Block::default() });
        Ok(())
    }

    fn basic_auth(&mut self, key: &Key, options: &Value) -> Result<(), String> {
        only_fields(options, &["secret", "realm", "removeHeader", "headerField"])?;
        let secret = str_field(options, "secret");
        require(names::dns1123_subdomain(secret).is_empty(), "needs the name of a Secret")?;
        let auth = BasicAuth {
            secret: Key::new(&key.namespace, secret),
            format: UsersFormat::Traefik,
            challenge: challenge(non_empty_str(options, "realm").unwrap_or("traefik"))?,
            passes_password: !is_true(options, "removeHeader"),
            user_header: non_empty_str(options, "headerField").map(header_name).transpose()?,
        };
        self.block.request_headers.retain(|change| Some(&change.name) != auth.user_header.as_ref());
        set_once(&mut self.settings.access.basic_auth, auth)
    }

    fn forward_auth(&mut self, key: &Key, options: &Value) -> Result<(), String> {
        let lists = ["authResponseHeaders", "authRequestHeaders", "addAuthCookiesToResponse"];
        let others = ["address", "tls", "trustForwardHeader", "preserveLocationHeader", "maxResponseBodySize"];
        only_fields(options, &[&lists[..], &others, &["maxBodySize"]].concat())?;
        only_fields(&options["tls"], &["insecureSkipVerify"])?;
        let changes_path =
            |step: &Step| matches!(step, Step::ReplacePath { .. } | Step::StripPrefix { .. } | Step::AddPrefix(_));
        require(!self.block.steps.iter().any(changes_path), "must come before the Middlewares that change the path")?;
        let url = address(str_field(options, "address"), &key.namespace)?;
        let needs_verification = url.is_tls && !is_true(&options["tls"], "insecureSkipVerify");
        require(
            !needs_verification || !matches!(url.server, AuthServer::Service(..)),
            "needs tls.insecureSkipVerify for a Service with https: only a BackendTLSPolicy verifies it",
        )?;
        let header_names = |field: &str| strings(options, field).map(header_name).collect::<Result<Vec<_>, _>>();
        let forward = ForwardAuth {
            namespace: key.namespace.clone(),
            request_headers: header_names("authRequestHeaders")?,
            cookies: strings(options, "addAuthCookiesToResponse").map(str::to_owned).collect(),
        };
        let auth = Auth {
            url,
            method: Method::GET,
            signin: None,
            response_headers: header_names("authResponseHeaders")?,
            header_changes: self.block.request_headers.clone(),
            forward: Some(forward),
        };
        // Nodes change a request's headers after its authentication, which would undo what that has set.
        self.block.request_headers.retain(|change| !auth.response_headers.contains(&change.name));
        set_once(&mut self.settings.auth, auth)
    }

    fn rate_limit(&mut self, options: &Value) -> Result<(), String> {
        only_fields(options, &["average", "period", "burst", "sourceCriterion"])?;
        only_fields(&options["sourceCriterion"], &["ipStrategy"])?;
        let Some(average) = count(options, "average") else { return Ok(()) };
        let period = match &options["period"] {
            Value::Null => Some(Duration::from_secs(1)),
            Value::String(text) => duration(text),
            seconds => seconds.as_u64().map(Duration::from_secs),
        };
        let period = period.filter(|it| !it.is_zero() && *it <= MAX_PERIOD).ok_or("has an invalid period")?;
        let bucket = TokenBucket { interval: period / average, burst: count(options, "burst").unwrap_or(1) };
        set_once(&mut self.limits().bucket, bucket)
    }

    fn in_flight(&mut self, options: &Value) -> Result<(), String> {
        only_fields(options, &["amount", "sourceCriterion"])?;
        only_fields(&options["sourceCriterion"], &["ipStrategy"])?;
        require(options["sourceCriterion"]["ipStrategy"].is_object(), "needs sourceCriterion.ipStrategy")?;
        let amount = count(options, "amount").ok_or("needs an amount")?;
        let concurrent = &mut self.limits().concurrent;
        *concurrent = if *concurrent == 0 { amount } else { amount.min(*concurrent) };
        Ok(())
    }

    fn limits(&mut self) -> &mut RateLimits {
        self.settings.rate_limits.get_or_insert_with(|| RateLimits { answers_429: true, ..RateLimits::default() })
    }

    fn buffering(&mut self, options: &Value) -> Result<(), String> {
        only_fields(
            options,
            &["maxRequestBodyBytes", "memRequestBodyBytes", "memResponseBodyBytes", "retryExpression"],
        )?;
        let limit = options["maxRequestBodyBytes"].as_u64().filter(|bytes| *bytes > 0);
        self.settings.limits.body_size = self.settings.limits.body_size.into_iter().chain(limit).min();
        self.settings.request_buffering = Some(true);
        Ok(())
    }
}

pub fn has_known_type(spec: &Value) -> bool {
    spec.as_object().into_iter().flatten().any(|(name, _)| shared::foreign::matches(IMPLEMENTED_TYPES, name))
}

/// Traefik resolves the address as a pod does, so with plain HTTP or a port, `NAME.NAMESPACE` is a Service.
fn address(text: &str, namespace: &str) -> Result<AuthUrl, &'static str> {
    const REASON: &str = "needs the address of a Service, or of a host that an Ingress serves";
    let uri: Uri = text.parse().map_err(|_| REASON)?;
    let host = uri.host().ok_or(REASON)?;
    let suffix = match host.matches('.').count() {
        0 => format!(".{namespace}.svc"),
        1 if uri.scheme_str() == Some("http") || uri.port().is_some() => ".svc".to_owned(),
        _ => String::new(),
    };
    let url = auth_url(&text.replacen(&format!("//{host}"), &format!("//{host}{suffix}"), 1)).map_err(|_| REASON)?;
    Ok(AuthUrl { host: uri.authority().and_then(|authority| authority.as_str().parse().ok()), ..url })
}

/// Fails for any other field that is set.
pub(super) fn only_fields(options: &Value, known: &[&str]) -> Result<(), String> {
    let is_set = |value: &Value| !(value.is_null() || *value == false || *value == "" || *value == 0);
    let mut fields = options.as_object().into_iter().flatten();
    match fields.find(|(name, value)| is_set(value) && !known.contains(&name.as_str())) {
        Some((name, _)) => Err(format!("has the field {}, which is not implemented", quote(name))),
        None => Ok(()),
    }
}

pub(super) fn strings<'v>(options: &'v Value, field: &str) -> impl Iterator<Item = &'v str> + use<'v> {
    items(options, field).iter().map(|item| item.as_str().unwrap_or_default())
}

pub(super) fn set_once<T: PartialEq>(setting: &mut Option<T>, value: T) -> Result<(), String> {
    require(setting.as_ref().is_none_or(|old| *old == value), "can apply only once to an Ingress")?;
    *setting = Some(value);
    Ok(())
}

fn require(is_valid: bool, reason: &'static str) -> Result<(), &'static str> {
    if is_valid { Ok(()) } else { Err(reason) }
}

/// Returns a positive number.
fn count(options: &Value, field: &str) -> Option<u32> {
    int(options, field).filter(|number| *number > 0).map(|number| number.try_into().unwrap_or(u32::MAX))
}

fn duration(text: &str) -> Option<Duration> {
    let with_unit = || Some(Duration::from_nanos(time::duration(text)?.try_into().ok()?));
    text.parse().ok().map(Duration::from_secs).or_else(with_unit)
}

fn replacement(options: &Value) -> Result<String, &'static str> {
    let text = str_field(options, "replacement").trim();
    require(text.matches('$').count() <= MAX_GROUP_REFERENCES, "has too many $ in its replacement")?;
    Ok(text.to_owned())
}

fn prefix_pattern(alternatives: impl Iterator<Item = String>) -> String {
    format!("^(?:{})", alternatives.collect::<Vec<_>>().join("|"))
}

fn header_name(text: &str) -> Result<HeaderName, &'static str> {
    text.parse().map_err(|_| "has an invalid header name")
}
