//! Parses ingress-nginx annotations, which most existing Ingresses use. Nodes apply them, and the Ingress status
//! controller reports invalid ones. Pure.
//!
//! <https://kubernetes.github.io/ingress-nginx/user-guide/nginx-configuration/annotations/>

pub(super) mod access;
pub(super) mod traffic;
pub(super) mod values;

use std::{collections::BTreeMap, fmt, net::IpAddr, sync::Arc, time::Duration};

use api::net::cidr::source_range;
use api::{
    net::{cidr::Cidr, middleware},
    validation::{names, regex::Budget},
};
use client::Key;
use http::{HeaderName, HeaderValue, Method, Uri, uri::PathAndQuery};
use k8s_openapi::api::networking::v1::Ingress;

use self::{
    access::Access,
    traffic::{Canary, RateLimits},
    values::{
        Parsed, aliases, auth_method, auth_url, backend_protocol, boolean, forwarded_prefix, header_name, host, items,
        list, origin, path, redirect, redirect_code, require, rewrite_target, same_site, seconds, signin, size, switch,
        timeout, token,
    },
};
use super::{
    ClassDefaults, Environment,
    edits::{Edits, HeaderChange, quote},
    guards::{
        self, Cause, EffectiveAnnotations, Guards, NGINX_PREFIX as PREFIX, Skipped, TRAEFIK_PREFIX,
        translations::translate,
    },
    hosts::Sharing,
    snippets::{self, Scope},
};

/// Nodes keep a copy of the annotations' values for each path. This allows 2,000 source ranges on 250 paths.
const MAX_ANNOTATION_BYTES_TIMES_PATHS: usize = 8 << 20;
/// The limit in place of an invalid `proxy-body-size`: the default of ingress-nginx.
const FALLBACK_BODY_SIZE: u64 = 1 << 20;

/// Annotations that keep requests from reaching the backend unchecked. If one is invalid, the Ingress fails closed: it
/// refuses all requests. Other controllers' annotations of this sort are in [`guards`].
const GUARDS: &[&str] = &[
    "auth-method",
    "auth-response-headers",
    "auth-secret",
    "auth-secret-type",
    "auth-tls-match-cn",
    "auth-tls-secret",
    "auth-tls-verify-client",
    "auth-tls-verify-depth",
    "auth-type",
    "auth-url",
    "denylist-source-range",
    "limit-connections",
    "limit-rpm",
    "limit-rps",
    "permanent-redirect",
    "proxy-ssl-verify",
    "ssl-passthrough",
    "temporal-redirect",
];

const ALLOWLISTS: [&str; 2] = ["whitelist-source-range", "allowlist-source-range"];

/// In the order in which nginx applies them.
const SNIPPETS: [(&str, Scope); 3] =
    [("server-snippet", Scope::Host), ("configuration-snippet", Scope::Path), ("auth-snippet", Scope::AuthRequest)];

/// The remaining annotations that are implemented.
const OTHERS: &[&str] = &[
    "affinity",
    "affinity-canary-behavior",
    "app-root",
    "auth-realm",
    "auth-signin",
    "auth-tls-error-page",
    "auth-tls-pass-certificate-to-upstream",
    "backend-protocol",
    "canary",
    "canary-by-cookie",
    "canary-by-header",
    "canary-by-header-pattern",
    "canary-by-header-value",
    "canary-weight",
    "canary-weight-total",
    "cors-allow-credentials",
    "cors-allow-headers",
    "cors-allow-methods",
    "cors-allow-origin",
    "cors-expose-headers",
    "cors-max-age",
    "enable-cors",
    "force-ssl-redirect",
    "from-to-www-redirect",
    "limit-allowlist",
    "limit-burst-multiplier",
    "limit-whitelist",
    "permanent-redirect-code",
    "proxy-body-size",
    "proxy-connect-timeout",
    "proxy-read-timeout",
    "proxy-request-buffering",
    "proxy-send-timeout",
    "rewrite-target",
    "satisfy",
    "server-alias",
    "session-cookie-domain",
    "session-cookie-expires",
    "session-cookie-max-age",
    "session-cookie-name",
    "session-cookie-path",
    "session-cookie-samesite",
    "session-cookie-secure",
    "ssl-redirect",
    "temporal-redirect-code",
    "upstream-vhost",
    "use-regex",
    "x-forwarded-prefix",
];

/// Keeps a quoted entry within the size of an Event's message.
const MAX_ENTRY_CHARS: usize = 100;

/// The variables allowed in `auth-signin`. None is a prefix of another.
pub const SIGNIN_VARIABLES: [&str; 6] =
    ["scheme", "host", "http_host", "request_method", "request_uri", "escaped_request_uri"];

const DEFAULT_CORS_METHODS: &str = "GET,PUT,POST,DELETE,PATCH,OPTIONS";
const DEFAULT_CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const DEFAULT_CORS_MAX_AGE_SECONDS: u32 = 1_728_000;
const DEFAULT_COOKIE_NAME: &str = "INGRESSCOOKIE";

/// The parsed annotations of an Ingress. An invalid one is treated as unset and listed in `invalid`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Annotations {
    pub use_regex: bool,
    pub rewrite_target: Option<String>,
    pub upstream_vhost: Option<String>,
    /// An explicit `false` also permits passwords over plain HTTP.
    pub ssl_redirect: Option<bool>,
    pub force_ssl_redirect: bool,
    pub redirect: Option<Redirect>,
    pub app_root: Option<String>,
    pub backend_protocol: BackendProtocol,
    pub ssl_passthrough: bool,
    pub sources: Sources,
    pub limits: Limits,
    pub connect_timeout: Option<Duration>,
    pub cors: Option<Cors>,
    pub auth: Option<Auth>,
    pub cookie: Option<Cookie>,
    pub access: Access,
    pub rate_limits: Option<RateLimits>,
    pub canary: Option<Canary>,
    /// Further names of the Ingress's first host.
    pub aliases: Vec<String>,
    pub redirects_www: bool,
    pub forwarded_prefix: Option<String>,
    pub request_buffering: Option<bool>,
    pub class_defaults: ClassDefaults,
    /// From `server-snippet`, for all Ingresses that the namespace has for the host.
    pub host_edits: Edits,
    /// Those of its changes that nginx makes before the authentication.
    pub host_input_headers: Vec<HeaderChange>,
    /// From `configuration-snippet` and Middlewares.
    pub edits: Edits,
    pub has_middlewares: bool,
    /// Traefik's `router.priority`.
    pub priority: Option<i64>,
    pub invalid: Vec<InvalidAnnotation>,
    /// What the access restrictions of other ingress controllers imply for this Ingress.
    pub guards: Guards,
    /// `None` for ports 80 and 443, at all addresses and for all clients.
    pub entry_points: Option<Arc<super::EntryPoints>>,
    /// The class, unless it is served where all classes are by default. Its settings for a whole host stay within it.
    pub separate_class: Option<String>,
    /// How many paths the Ingress has.
    pub path_count: usize,
    /// The size of the values, of which nodes keep a copy for each path, times `path_count`.
    pub copied_bytes: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redirect {
    pub to: Uri,
    /// The target ended in `$request_uri`, so the request's path is appended.
    pub keeps_path: bool,
    pub code: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackendProtocol {
    /// Use HTTP/2 regardless of the Service's `appProtocol`.
    pub is_grpc: bool,
    pub is_tls: bool,
}

/// The client addresses that are allowed and denied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sources {
    /// `None` allows all clients.
    pub allowed: Option<Vec<Cidr>>,
    pub denied: Vec<Cidr>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Maximum request body size, in bytes.
    pub body_size: Option<u64>,
    /// Timeout for the backend to accept the next chunk of a request.
    pub send_timeout: Option<Duration>,
    /// Timeout for the backend to send the next chunk of a response.
    pub read_timeout: Option<Duration>,
}

/// The CORS policy. <https://fetch.spec.whatwg.org/#http-cors-protocol>
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cors {
    pub origins: Vec<String>,
    pub methods: Vec<String>,
    pub headers: Vec<String>,
    pub exposed_headers: Vec<String>,
    pub allows_credentials: bool,
    pub max_age_seconds: u32,
}

/// External authentication (`auth-url`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Auth {
    pub url: AuthUrl,
    pub method: Method,
    /// Where unauthenticated clients are redirected. May contain [`SIGNIN_VARIABLES`].
    pub signin: Option<String>,
    /// Headers of the auth response that are passed to the backend.
    pub response_headers: Vec<HeaderName>,
    /// For the request to the auth server.
    pub header_changes: Vec<HeaderChange>,
    pub forward: Option<ForwardAuth>,
}

/// Traefik's form of external authentication, in which a client gets any response of the auth server but a 2xx.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardAuth {
    /// That of the Middleware, on whose behalf the auth server is called.
    pub namespace: String,
    /// The client's headers that the auth server gets. Empty for all.
    pub request_headers: Vec<HeaderName>,
    /// The names of the auth server's cookies that an allowed client gets.
    pub cookies: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthUrl {
    pub server: AuthServer,
    pub is_tls: bool,
    /// The `Host` header. `None` uses the request's.
    pub host: Option<HeaderValue>,
    pub path: PathAndQuery,
}

/// Invariant: never an IP address or a name that the node would resolve. The author of an Ingress can make nodes call
/// only Services, which prevents SSRF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthServer {
    /// A Service and its port.
    Service(Key, u16),
    /// The Service to which an Ingress routes this host.
    Host(String),
    /// Like `Host`, for the host of the Ingress rule itself: `$host`.
    OwnHost,
}

/// The session affinity cookie.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cookie {
    pub name: String,
    pub path: Option<String>,
    pub max_age_seconds: Option<u32>,
    pub domain: Option<String>,
    pub same_site: Option<&'static str>,
    /// Whether it is `Secure` over plain HTTP too.
    pub is_secure: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidAnnotation {
    /// The annotation's name without the prefix.
    pub name: &'static str,
    reason: &'static str,
    /// The first invalid entry of a list whose valid entries still apply.
    entry: Option<String>,
}

impl Annotations {
    /// For a caller that needs neither the Middlewares nor the defaults of the class.
    pub fn of(ingress: &Ingress) -> Annotations {
        Annotations::in_environment(ingress, &Environment::default())
    }

    pub fn in_environment(ingress: &Ingress, environment: &Environment) -> Annotations {
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let paths = rules.map(|rule| rule.http.as_ref().map_or(1, |http| http.paths.len())).sum();
        let effective = guards::effective_annotations(&ingress.metadata);
        let namespace = client::object::namespace(ingress);
        let mut parsed = Annotations::parse(&effective, namespace, &environment.sharing, paths);
        parsed.class_defaults = environment.class_defaults(ingress);
        parsed.set_entry_points(super::class_name(ingress), &environment.classes, &effective);
        let skipped = guards::skipped(&ingress.metadata);
        parsed.add_snippets(&effective, &skipped);
        let middleware_bytes = effective.get(middleware::ANNOTATION).map(|names| {
            parsed.has_middlewares = true;
            let applied = environment.middlewares.apply(names, &skipped, namespace, &environment.sharing, &mut parsed);
            applied.map_err(|cause| parsed.guards.refuse(Some(middleware::ANNOTATION), cause)).unwrap_or_default()
        });
        parsed.check_traefik_paths(ingress, &effective);
        let sizes =
            effective.iter().filter(|(name, _)| name.starts_with(PREFIX)).map(|(name, value)| (value.len(), *name));
        let sizes = sizes.chain(middleware_bytes.map(|bytes| (bytes, middleware::ANNOTATION)));
        let copied_bytes = sizes.clone().map(|(bytes, _)| bytes).sum::<usize>() * paths;
        // If the annotations are too large, fail closed and name the largest one.
        match sizes.max().filter(|_| copied_bytes > MAX_ANNOTATION_BYTES_TIMES_PATHS) {
            None => Annotations { copied_bytes, ..parsed },
            Some((_, largest)) => parsed.into_refused(Some(largest), "is too large for an Ingress with so many paths"),
        }
    }

    /// Refuses the Ingress if Traefik may give it other requests than nodes do.
    fn check_traefik_paths(&mut self, ingress: &Ingress, effective: &EffectiveAnnotations<'_>) {
        let rules = ingress.spec.iter().flat_map(|spec| spec.rules.iter().flatten());
        let mut paths = rules.flat_map(|rule| &rule.http).flat_map(|http| &http.paths);
        let matcher = format!("{TRAEFIK_PREFIX}router.pathmatcher");
        let found = effective.iter().find(|(name, _)| name.eq_ignore_ascii_case(&matcher));
        if let Some((matcher, _)) = found.filter(|(_, value)| **value != "PathPrefix")
            && paths.clone().any(|path| path.path_type == "ImplementationSpecific")
        {
            self.guards.ignored.retain(|annotation| annotation != matcher);
            self.guards.refuse(Some(matcher), "must be PathPrefix");
        }
        // Another route would serve the requests without the Middlewares.
        if self.has_middlewares && paths.any(|path| path.path.as_ref().is_some_and(|text| text.contains('{'))) {
            self.guards.refuse(Some(middleware::ANNOTATION), "cannot be combined with a pattern in a path");
        }
    }

    fn add_snippets(&mut self, effective: &EffectiveAnnotations<'_>, skipped: &Skipped<'_>) {
        for (name, scope) in SNIPPETS {
            let annotation = format!("{PREFIX}{name}");
            let Some(text) = effective.get(annotation.as_str()) else { continue };
            let added = snippets::parse(text, scope, skipped).and_then(|snippet| {
                for (directive, reason) in &snippet.ignored {
                    let directive = quote(directive);
                    self.guards
                        .ignore_part(format!("The directive {directive} in {annotation} has no effect: {reason}"));
                }
                self.add_snippet(snippet, scope)
            });
            if let Err(cause) = added {
                self.guards.refuse(Some(&annotation), cause);
                if scope == Scope::Host && !snippets::is_harmless(text, scope) {
                    self.host_edits = Edits::refusal();
                }
            }
        }
    }

    fn add_snippet(&mut self, mut snippet: snippets::Snippet, scope: Scope) -> Result<(), Cause> {
        let conflicts = self.ssl_passthrough && snippet.edits.restricts_access();
        require(!conflicts, "cannot be combined with ssl-passthrough, which hides the requests")?;
        // In nginx, the annotation is nearer to the request than the `server-snippet`.
        if let Some(limit) = snippet.body_size.filter(|_| scope == Scope::Path || self.limits.body_size.is_none()) {
            self.limits.body_size = Some(limit).filter(|limit| *limit > 0);
        }
        self.request_buffering = self.request_buffering.or(snippet.buffers_requests);
        if scope == Scope::Host {
            self.host_input_headers = snippet.input_headers;
        } else if let Some(auth) = &mut self.auth {
            // Nodes change a request's headers after its authentication, which would undo what that has set.
            for block in snippet.edits.blocks.iter_mut().filter(|block| block.location.is_none()) {
                let mut inputs = snippet.input_headers.iter().peekable();
                let mut is_input = |it: &HeaderChange| inputs.next_if_eq(&it).is_some();
                block.request_headers.retain(|it| !(is_input(it) && auth.response_headers.contains(&it.name)));
            }
            auth.header_changes.append(&mut snippet.input_headers);
        }
        match (scope, &mut self.auth) {
            (Scope::Host, _) => self.host_edits = snippet.edits,
            (Scope::Path, _) => self.edits = snippet.edits,
            (Scope::AuthRequest, Some(auth)) => {
                auth.header_changes.extend(snippet.edits.blocks.into_iter().flat_map(|block| block.request_headers));
            }
            (Scope::AuthRequest, None) => {}
        }
        Ok(())
    }

    /// For an Ingress that is served nowhere, and only keeps its paths from the host's other routes.
    pub fn of_missing_class(ingress: &Ingress) -> Annotations {
        let parsed = Annotations::of(ingress);
        Annotations {
            use_regex: parsed.has_patterns(),
            entry_points: Some(Arc::default()),
            separate_class: super::class_name(ingress).map(str::to_owned),
            canary: parsed.canary,
            has_middlewares: parsed.has_middlewares,
            path_count: parsed.path_count,
            ..Annotations::default()
        }
    }

    /// Makes the Ingress refuse all requests, and drops the values that nodes would copy for each path.
    /// `annotation` is the one at fault, if any.
    pub fn into_refused(self, annotation: Option<&str>, reason: &'static str) -> Annotations {
        let use_regex = self.has_patterns();
        let mut guards = self.guards;
        guards.refuse(annotation, reason);
        Annotations {
            use_regex,
            guards,
            entry_points: self.entry_points,
            separate_class: self.separate_class,
            canary: self.canary,
            has_middlewares: self.has_middlewares,
            priority: self.priority,
            aliases: self.aliases,
            access: self.access,
            host_edits: if self.host_edits.restricts_access() { Edits::refusal() } else { Edits::default() },
            path_count: self.path_count,
            ..Annotations::default()
        }
    }

    fn parse(effective: &EffectiveAnnotations<'_>, namespace: &str, sharing: &Sharing, paths: usize) -> Annotations {
        let translated = effective.iter().filter_map(|(name, value)| translate(name, value));
        let own = effective.iter().filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?, *value)));
        // An annotation of ingress-nginx replaces a translation with its name.
        let mut values: BTreeMap<&str, &str> = translated.collect();
        values.extend(own.filter(|(name, _)| is_implemented(name)));
        let mut reader = AnnotationReader { values, invalid: Vec::new() };
        reader.read("proxy-ssl-verify", |text| require(text == "off", "is not supported: use a BackendTLSPolicy"));
        let permanent_code = reader.read("permanent-redirect-code", redirect_code).unwrap_or(301);
        let temporal_code = reader.read("temporal-redirect-code", redirect_code).unwrap_or(302);
        let permanent = reader.read("permanent-redirect", |text| redirect(text, permanent_code));
        Annotations {
            use_regex: reader.flag("use-regex"),
            rewrite_target: reader.read("rewrite-target", rewrite_target),
            upstream_vhost: reader.read("upstream-vhost", host),
            ssl_redirect: reader.restriction("ssl-redirect", boolean, true),
            force_ssl_redirect: reader.restriction("force-ssl-redirect", boolean, true) == Some(true),
            redirect: permanent.or_else(|| reader.read("temporal-redirect", |text| redirect(text, temporal_code))),
            app_root: reader.read("app-root", path).filter(|root| root != "/"),
            backend_protocol: reader.read("backend-protocol", backend_protocol).unwrap_or_default(),
            ssl_passthrough: reader.is_passthrough(),
            sources: reader.sources(),
            limits: Limits {
                body_size: reader.restriction("proxy-body-size", size, FALLBACK_BODY_SIZE).filter(|size| *size > 0),
                send_timeout: reader.read("proxy-send-timeout", timeout),
                read_timeout: reader.read("proxy-read-timeout", timeout),
            },
            connect_timeout: reader.read("proxy-connect-timeout", timeout),
            cors: reader.flag("enable-cors").then(|| reader.cors()),
            auth: reader.auth(),
            cookie: reader.cookie(),
            access: reader.access(namespace, sharing),
            rate_limits: reader.rate_limits(),
            canary: reader.canary(),
            aliases: reader.aliases(),
            redirects_www: reader.flag("from-to-www-redirect"),
            forwarded_prefix: reader.read("x-forwarded-prefix", forwarded_prefix),
            request_buffering: reader.read("proxy-request-buffering", switch),
            invalid: reader.invalid,
            guards: Guards::from_annotations(effective),
            priority: guards::priority(effective),
            path_count: paths,
            ..Annotations::default()
        }
    }

    /// The limits for compiling each path's pattern: all paths of the Ingress share one budget.
    pub fn pattern_budget(&self) -> Budget {
        Budget::shared_by(self.path_count)
    }

    /// Whether the Ingress asks for its paths to be patterns. [`HostPaths`](super::HostPaths) decides which are.
    pub fn has_patterns(&self) -> bool {
        self.use_regex || self.rewrite_target.is_some()
    }

    /// Whether all requests are refused.
    pub fn is_refused(&self) -> bool {
        self.invalid.iter().any(InvalidAnnotation::fails_closed) || !self.guards.unenforced.is_empty()
    }

    /// Whether this canary may get requests of the Ingress with the annotations `main`. Only the guards of `main` apply
    /// to them, so the canary must have no others.
    pub fn can_be_canary_of(&self, main: &Annotations) -> bool {
        fn is_covered<T: Default + PartialEq>(own: &T, main: &T) -> bool {
            own == main || *own == T::default()
        }
        let is_covered_edit = |own: &Edits, main: &Edits| own == main || !own.restricts_access();
        // With `satisfy: any`, each further guard of `main` is a way around those of the canary.
        let is_weakened = main.access.is_any_sufficient
            && (self.sources.allowed.is_some() || self.auth.is_some() || self.access.basic_auth.is_some())
            && (&self.sources.allowed, &self.auth, &self.access) != (&main.sources.allowed, &main.auth, &main.access);
        !self.is_refused()
            && !is_weakened
            && main.canary.is_none()
            && is_covered(&self.sources, &main.sources)
            && is_covered(&self.auth, &main.auth)
            && is_covered(&self.access, &main.access)
            && is_covered_edit(&self.edits, &main.edits)
            && is_covered_edit(&self.host_edits, &main.host_edits)
            && is_covered(&self.guards.ports, &main.guards.ports)
            && is_covered(&self.entry_points, &main.entry_points)
    }
}

/// The names of the annotations that [`Annotations`] reads, without the prefix.
pub(super) fn implemented() -> impl Iterator<Item = &'static str> {
    [GUARDS, &ALLOWLISTS, OTHERS].into_iter().flatten().copied().chain(SNIPPETS.map(|(name, _)| name))
}

pub(super) fn is_implemented(name: &str) -> bool {
    implemented().any(|known| known == name)
}

/// Whether an implemented annotation, other than a snippet, keeps requests from the backend.
pub(super) fn is_guard(name: &str) -> bool {
    GUARDS.contains(&name) || ALLOWLISTS.contains(&name)
}

impl Sources {
    pub fn admits(&self, client: IpAddr) -> bool {
        let contains_client = |ranges: &Vec<Cidr>| ranges.iter().any(|range| range.contains(client));
        self.allowed.as_ref().is_none_or(contains_client) && !contains_client(&self.denied)
    }
}

impl InvalidAnnotation {
    /// Whether this error makes the Ingress refuse all requests.
    pub fn fails_closed(&self) -> bool {
        GUARDS.contains(&self.name)
    }
}

impl fmt::Display for InvalidAnnotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let consequence = match self.name {
            _ if self.fails_closed() => "All requests to the Ingress are refused",
            _ if self.entry.is_some() => "Only the valid entries apply",
            name if ALLOWLISTS.contains(&name) => "Only the valid ranges are allowed",
            name if name.starts_with("cors-allow-") => "The value allows nothing",
            "canary" | "ssl-redirect" | "force-ssl-redirect" => "The value counts as true",
            "limit-burst-multiplier" => "The value counts as 1",
            "proxy-body-size" => "Request bodies are limited to 1m",
            _ => "The value is ignored",
        };
        let entry = self.entry.as_ref().map(|entry| format!(", not {entry:?}")).unwrap_or_default();
        write!(f, "The annotation {PREFIX}{} {}{entry}. {consequence}", self.name, self.reason)
    }
}

struct AnnotationReader<'i> {
    values: BTreeMap<&'i str, &'i str>,
    invalid: Vec<InvalidAnnotation>,
}

impl AnnotationReader<'_> {
    fn read<T>(&mut self, name: &'static str, parse: impl FnOnce(&str) -> Parsed<T>) -> Option<T> {
        parse(self.values.get(name)?)
            .map_err(|reason| self.invalid.push(InvalidAnnotation { name, reason, entry: None }))
            .ok()
    }

    fn flag(&mut self, name: &'static str) -> bool {
        self.read(name, boolean) == Some(true)
    }

    /// Reads a restriction. An invalid value gives `fallback`, so that a typo does not lift it.
    fn restriction<T>(&mut self, name: &'static str, parse: fn(&str) -> Parsed<T>, fallback: T) -> Option<T> {
        self.values.contains_key(name).then(|| self.read(name, parse).unwrap_or(fallback))
    }

    /// Reads an allowlist. An invalid value allows nothing, instead of falling back to the permissive default.
    fn allowlist<T: Default>(&mut self, name: &'static str, default_value: &str, parse: fn(&str) -> Parsed<T>) -> T {
        let value = if self.values.contains_key(name) { self.read(name, parse) } else { parse(default_value).ok() };
        value.unwrap_or_default()
    }

    fn is_passthrough(&mut self) -> bool {
        let has_auth = ["auth-url", "auth-type", "auth-tls-secret"].iter().any(|name| self.values.contains_key(name));
        let parse = |text: &str| match boolean(text)? {
            true if has_auth => Err("cannot be combined with authentication, which must see the requests"),
            value => Ok(value),
        };
        self.read("ssl-passthrough", parse) == Some(true)
    }

    fn sources(&mut self) -> Sources {
        let allowed = ALLOWLISTS.into_iter().find_map(|name| Some((name, *self.values.get(name)?)));
        // An invalid entry admits no client, and does not affect the valid entries.
        let allowed = allowed.map(|(name, text)| {
            // Called only to record the annotation as invalid if any entry is.
            self.read(name, |text| list(text, source_range));
            items(text).filter_map(|item| source_range(item).ok()).collect()
        });
        let denied = self.read("denylist-source-range", |text| list(text, source_range));
        Sources { allowed, denied: denied.unwrap_or_default() }
    }

    fn aliases(&mut self) -> Vec<String> {
        let (name, reason) = ("server-alias", "must be hosts such as example.org,*.example.com");
        let is_host = |host: &String| names::dns1123_subdomain(host.strip_prefix("*.").unwrap_or(host)).is_empty();
        let entries = self.read(name, aliases).unwrap_or_default();
        let (hosts, invalid): (Vec<String>, Vec<String>) = entries.into_iter().partition(is_host);
        if let Some(entry) = invalid.first() {
            let entry = Some(entry.chars().take(MAX_ENTRY_CHARS).collect());
            self.invalid.push(InvalidAnnotation { name, reason, entry });
        }
        hosts
    }

    fn cors(&mut self) -> Cors {
        let origins = self.allowlist("cors-allow-origin", "*", |text| list(text, origin));
        let credentials = self.allowlist("cors-allow-credentials", "true", boolean);
        Cors {
            // A `*` origin never allows credentials, as with ingress-nginx: it responds with a literal `*`, for which
            // browsers reject requests with credentials.
            allows_credentials: credentials && !origins.iter().any(|origin| origin == "*"),
            origins,
            methods: self.allowlist("cors-allow-methods", DEFAULT_CORS_METHODS, |text| list(text, token)),
            headers: self.allowlist("cors-allow-headers", DEFAULT_CORS_HEADERS, |text| list(text, token)),
            exposed_headers: self.allowlist("cors-expose-headers", "", |text| list(text, token)),
            max_age_seconds: self.read("cors-max-age", seconds).unwrap_or(DEFAULT_CORS_MAX_AGE_SECONDS),
        }
    }

    fn auth(&mut self) -> Option<Auth> {
        let url = self.read("auth-url", auth_url)?;
        let response_headers = self.read("auth-response-headers", |text| list(text, header_name)).unwrap_or_default();
        let method = self.read("auth-method", auth_method).unwrap_or_default();
        let signin = self.read("auth-signin", signin);
        Some(Auth { url, method, signin, response_headers, header_changes: Vec::new(), forward: None })
    }

    fn cookie(&mut self) -> Option<Cookie> {
        self.read("affinity", |text| require(text == "cookie", "must be cookie"))?;
        let max_age = self.read("session-cookie-max-age", seconds);
        Some(Cookie {
            name: self.read("session-cookie-name", token).unwrap_or_else(|| DEFAULT_COOKIE_NAME.to_owned()),
            path: self.read("session-cookie-path", path),
            domain: self.read("session-cookie-domain", |text| host(text.trim_start_matches('.'))),
            same_site: self.read("session-cookie-samesite", same_site),
            is_secure: self.flag("session-cookie-secure"),
            max_age_seconds: max_age.or_else(|| self.read("session-cookie-expires", seconds)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses space-separated `name=value` pairs.
    fn parse_pairs(values: &str) -> Annotations {
        let pairs = values.split(' ').filter_map(|pair| pair.split_once('='));
        let mut ingress = Ingress::default();
        ingress.metadata.annotations =
            Some(pairs.map(|(name, value)| (format!("{PREFIX}{name}"), value.into())).collect());
        Annotations::of(&ingress)
    }

    #[test]
    fn parses_values() {
        let none = Annotations::default;
        let limits = |body_size, read: Option<u64>| Annotations {
            limits: Limits { body_size, send_timeout: None, read_timeout: read.map(Duration::from_secs) },
            ..none()
        };
        let protocol =
            |is_grpc, is_tls| Annotations { backend_protocol: BackendProtocol { is_grpc, is_tls }, ..none() };
        let cookie = Cookie { name: "route".to_owned(), max_age_seconds: Some(60), ..Cookie::default() };
        for (values, expected) in [
            (
                "other=x",
                Annotations {
                    guards: Guards { ignored: vec![format!("{PREFIX}other")], ..Guards::default() },
                    ..none()
                },
            ),
            ("auth-url= proxy-body-size=0 app-root=/ proxy-ssl-verify=off cors-max-age=1", none()),
            ("proxy-body-size=100 proxy-read-timeout=3600", limits(Some(100), Some(3600))),
            ("proxy-body-size=8M proxy-read-timeout=5s", limits(Some(8 << 20), Some(5))),
            ("backend-protocol=https", protocol(false, true)),
            ("backend-protocol=GRPCS", protocol(true, true)),
            ("ssl-passthrough=True", Annotations { ssl_passthrough: true, ..none() }),
            ("upstream-vhost=a.org:8080", Annotations { upstream_vhost: Some("a.org:8080".to_owned()), ..none() }),
            (
                "affinity=cookie session-cookie-name=route session-cookie-expires=60",
                Annotations { cookie: Some(cookie), ..none() },
            ),
        ] {
            assert_eq!(parse_pairs(values), expected, "{values}");
        }
    }

    #[test]
    fn invalid_values_are_reported_and_guards_fail_closed() {
        // In each case, the first annotation is the invalid one.
        for (values, is_refused) in [
            ("proxy-body-size=8MB", false),
            ("proxy-body-size=99999999999999g", false),
            ("proxy-connect-timeout=0", false),
            ("backend-protocol=FCGI", false),
            ("ssl-redirect=yes", false),
            ("app-root=app", false),
            ("upstream-vhost=$service_name", false),
            ("affinity=ip", false),
            ("affinity-canary-behavior=stiky canary=true", false),
            ("canary-weight=10", false),
            ("canary-by-header=try canary=false", false),
            ("session-cookie-name=a;b affinity=cookie", false),
            ("cors-allow-origin=https://*example.com enable-cors=true", false),
            ("allowlist-source-range=nonsense", false),
            ("auth-signin=https://a.org/$uri auth-url=https://$host/auth", false),
            ("denylist-source-range=10.0.0.0/8,nonsense", true),
            ("limit-rpm=2r/m", true),
            ("limit-connections=-1", true),
            ("limit-burst-multiplier=x limit-rps=1", false),
            ("auth-type=basic", true),
            ("auth-type=digest auth-secret=users", true),
            ("auth-secret=other/users auth-type=basic", true),
            ("auth-secret=users", true),
            ("auth-tls-match-cn=( auth-tls-secret=ca", true),
            ("ssl-passthrough=true auth-tls-secret=ca", true),
            ("server-alias=~^a", false),
            ("auth-tls-secret=n/ca", true),
            ("proxy-ssl-verify=on", true),
            ("auth-response-headers=a:b auth-url=https://$host/auth", true),
            ("ssl-passthrough=true auth-url=https://$host/auth", true),
            ("auth-url=http://127.0.0.1/", true),
            ("auth-url=http://[::1]/", true),
            ("auth-url=http://localhost/", true),
            ("auth-url=http://169.254.169.254/latest", true),
            ("auth-url=https://a.org:10250/", true),
            ("auth-url=https://a.org/$request_uri", true),
            ("auth-url=/auth", true),
        ] {
            let annotations = parse_pairs(values);
            let names: Vec<&str> = annotations.invalid.iter().map(|invalid| invalid.name).collect();
            assert_eq!(
                (names, annotations.is_refused()),
                (values.split('=').take(1).collect(), is_refused),
                "{values}"
            );
        }
    }

    #[test]
    fn ca_of_another_namespace_needs_a_grant() {
        let mut ingress = Ingress::default();
        ingress.metadata.annotations = Some([(format!("{PREFIX}auth-tls-secret"), "pki/ca".to_owned())].into());
        for (lender, expected) in [("other", None), ("pki", Some(Key::new("pki", "ca")))] {
            let mut environment = Environment::default();
            environment.sharing.client_ca_namespaces.insert(lender.to_owned());
            let client_auth = Annotations::in_environment(&ingress, &environment).access.client_auth;
            assert_eq!(client_auth.expect("client authentication").secret, expected);
        }
    }

    #[test]
    fn signin_variables_are_bounded() {
        let annotations =
            parse_pairs(&format!("auth-url=https://$host/auth auth-signin=/{}", "$request_uri".repeat(1000)));
        assert_eq!((annotations.invalid.len(), annotations.auth.expect("auth is configured").signin), (1, None));
    }

    #[test]
    fn source_ranges_filter_clients() {
        for (values, expected) in [
            ("", [true, true, true]),
            ("whitelist-source-range=10.0.0.0/8,fd00::1,nonsense", [true, false, true]),
            ("allowlist-source-range=nonsense", [false, false, false]),
            ("denylist-source-range=192.0.2.1,", [true, false, true]),
            ("allowlist-source-range=0.0.0.0/0 denylist-source-range=10.0.0.0/8", [false, true, false]),
        ] {
            let admit = |client: &str| parse_pairs(values).sources.admits(client.parse().expect("an address"));
            assert_eq!(["10.1.1.1", "192.0.2.1", "fd00::1"].map(admit), expected, "{values}");
        }
    }

    #[test]
    fn cors_credentials_require_explicit_origins() {
        for (values, expected) in [
            ("", ("*", false)),
            ("cors-allow-origin=https://a.org,http://*.b.org:8080", ("https://a.org http://*.b.org:8080", true)),
            ("cors-allow-origin=https://a.org cors-allow-credentials=no", ("https://a.org", false)),
            ("cors-allow-origin=a.org", ("", true)),
        ] {
            let cors = parse_pairs(&format!("enable-cors=true {values}")).cors.expect("CORS is enabled");
            assert_eq!((&*cors.origins.join(" "), cors.allows_credentials), expected, "{values}");
        }
    }

    #[test]
    fn auth_url_targets_service_or_ingress_host() {
        let service = |port| AuthServer::Service(Key::new("sso", "proxy"), port);
        for (url, server, path) in [
            ("http://proxy.sso.svc.cluster.local:4180/auth?group=a", service(4180), "/auth?group=a"),
            ("https://proxy.sso.svc", service(443), "/"),
            ("https://Login.example.com/verify", AuthServer::Host("login.example.com".to_owned()), "/verify"),
            ("https://$host/oauth2/auth", AuthServer::OwnHost, "/oauth2/auth"),
        ] {
            let auth = parse_pairs(&format!("auth-url={url}")).auth.expect(url).url;
            assert_eq!((auth.server, auth.path.as_str()), (server, path));
        }
    }

    #[test]
    fn invalid_alias_is_named_and_others_apply() {
        for (value, entry) in [("~^www.+$,s3.test", "~^www.+$"), ("s3.test,a_b", "a_b")] {
            let annotations = parse_pairs(&format!("server-alias={value}"));
            assert_eq!(annotations.aliases, ["s3.test"]);
            assert!(annotations.invalid[0].to_string().contains(entry), "{value}");
        }
    }

    #[test]
    fn auth_response_replaces_an_input_header_but_no_equal_proxy_header() {
        let mut ingress = Ingress::default();
        let values = [
            ("auth-url", "http://auth.test/"),
            ("auth-response-headers", "X-User"),
            ("configuration-snippet", r#"more_set_input_headers "X-User: guest"; proxy_set_header X-User guest;"#),
        ];
        ingress.metadata.annotations =
            Some(values.map(|(name, value)| (format!("{PREFIX}{name}"), value.to_owned())).into());
        assert_eq!(Annotations::of(&ingress).edits.blocks[0].request_headers.len(), 1);
    }
}
