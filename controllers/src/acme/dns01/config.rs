//! The file of `--acme-dns-config`: the domains that use DNS-01, their providers, and who may get certificates. Pure.

use std::{collections::BTreeMap, fmt, time::Duration};

use api::validation::names::{dns1123_label, dns1123_subdomain};
use base64::prelude::{BASE64_STANDARD, Engine};
use hickory_proto::rr::{TSigner, rdata::tsig::TsigAlgorithm};
use serde::Deserialize;

use super::{
    ancestors, base_domain,
    cloudflare::{API_URL, Cloudflare},
    nameserver::{Nameserver, fqdn},
    normalize, parent,
    provider::Provider,
    rfc2136::Rfc2136,
};

const ANY_NAMESPACE: &str = "*";
const DEFAULT_PROPAGATION_SECONDS: u64 = 120;
/// All other orders wait meanwhile.
const MAX_PROPAGATION_SECONDS: u64 = 1800;
/// The clock skew that RFC 8945 recommends allowing.
const TSIG_FUDGE_SECONDS: u16 = 300;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DnsConfigFile {
    solvers: Vec<SolverEntry>,
    propagation_timeout_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct SolverEntry {
    domains: Vec<DomainEntry>,
    cloudflare: Option<CloudflareEntry>,
    rfc2136: Option<Rfc2136Entry>,
    #[serde(default)]
    check_nameservers: Vec<String>,
    #[serde(default)]
    recursive_nameservers: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DomainEntry {
    name: String,
    namespaces: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct CloudflareEntry {
    api_token: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Rfc2136Entry {
    nameserver: String,
    tsig_key_name: String,
    tsig_algorithm: Option<String>,
    tsig_secret: String,
}

/// Never shows a value, which may be a misplaced secret.
#[derive(Debug, thiserror::Error)]
#[error("{field}: expected {expected}")]
pub struct DnsConfigError {
    field: String,
    expected: String,
}

/// The default value has no domains.
#[derive(Default)]
pub struct DnsConfig {
    domains: BTreeMap<String, Domain>,
    pub(super) solvers: Vec<Solver>,
    pub(crate) propagation_timeout: Duration,
}

#[derive(Debug)]
struct Domain {
    namespaces: Vec<String>,
    /// An index into [`DnsConfig::solvers`].
    solver: usize,
}

pub(super) struct Solver {
    pub provider: Provider,
    /// Empty for the zone's own.
    pub check_nameservers: Vec<Nameserver>,
    /// Empty for the host's.
    pub recursive_nameservers: Vec<Nameserver>,
}

impl DnsConfig {
    pub fn new(file: DnsConfigFile) -> Result<DnsConfig, DnsConfigError> {
        let seconds = file.propagation_timeout_seconds.unwrap_or(DEFAULT_PROPAGATION_SECONDS);
        if !(1..=MAX_PROPAGATION_SECONDS).contains(&seconds) {
            return Err(invalid("propagationTimeoutSeconds", &format!("1 to {MAX_PROPAGATION_SECONDS}")));
        }
        if file.solvers.is_empty() {
            return Err(invalid("solvers", "at least one solver"));
        }
        let mut config = DnsConfig { propagation_timeout: Duration::from_secs(seconds), ..DnsConfig::default() };
        for (index, entry) in file.solvers.into_iter().enumerate() {
            config.add_solver(entry).map_err(|error| error.within(&format!("solvers[{index}]")))?;
        }
        Ok(config)
    }

    /// Whether the host is validated by DNS-01.
    pub(crate) fn covers(&self, host: &str) -> bool {
        self.domain(host).is_some()
    }

    /// Returns why a namespace may not have a certificate for a host. Such a host cannot fall back to HTTP-01: the CA
    /// would reuse an authorization that another namespace got by DNS-01.
    pub(crate) fn refusal(&self, host: &str, namespace: &str) -> Option<String> {
        let wildcard_base = host.strip_prefix("*.");
        let Some(innermost) = self.domain(host) else {
            return wildcard_base.map(|_| "a wildcard needs DNS-01. List its domain in --acme-dns-config".to_owned());
        };
        let allows = |entry: &String| entry == namespace || entry == ANY_NAMESPACE && wildcard_base.is_none();
        let matched = self.domains.iter().filter(|(name, _)| wildcard_base.is_some() && parent(name) == wildcard_base);
        let (name, _) =
            std::iter::once(innermost).chain(matched).find(|(_, domain)| !domain.namespaces.iter().any(allows))?;
        Some(format!("--acme-dns-config does not name namespace {namespace} for the domain {name}"))
    }

    pub(super) fn solver(&self, host: &str) -> Option<&Solver> {
        self.domain(host).map(|(_, domain)| &self.solvers[domain.solver])
    }

    fn domain(&self, host: &str) -> Option<(&String, &Domain)> {
        ancestors(base_domain(host)).into_iter().find_map(|name| self.domains.get_key_value(name))
    }

    fn add_solver(&mut self, entry: SolverEntry) -> Result<(), DnsConfigError> {
        if entry.domains.is_empty() {
            return Err(invalid("domains", "at least one domain"));
        }
        for (index, domain) in entry.domains.into_iter().enumerate() {
            self.add_domain(domain).map_err(|error| error.within(&format!("domains[{index}]")))?;
        }
        let provider = match (entry.cloudflare, entry.rfc2136) {
            (Some(entry), None) => Provider::Cloudflare(entry.parse()?),
            (None, Some(entry)) => Provider::Rfc2136(entry.parse()?),
            _ => return Err(invalid("rfc2136", "either this field or cloudflare")),
        };
        let parse_all = |field: &str, list: &[String]| -> Result<Vec<Nameserver>, DnsConfigError> {
            list.iter().map(|text| parse_nameserver(field, text)).collect()
        };
        self.solvers.push(Solver {
            provider,
            check_nameservers: parse_all("checkNameservers", &entry.check_nameservers)?,
            recursive_nameservers: parse_all("recursiveNameservers", &entry.recursive_nameservers)?,
        });
        Ok(())
    }

    fn add_domain(&mut self, DomainEntry { name, namespaces }: DomainEntry) -> Result<(), DnsConfigError> {
        let name = normalize(&name);
        if !dns1123_subdomain(&name).is_empty() {
            return Err(invalid("name", "a domain without a wildcard, such as example.com"));
        }
        if namespaces.iter().any(|entry| entry != ANY_NAMESPACE && !dns1123_label(entry).is_empty()) {
            return Err(invalid("namespaces", "names of namespaces, or \"*\""));
        }
        match self.domains.insert(name, Domain { namespaces, solver: self.solvers.len() }) {
            Some(_) => Err(invalid("name", "each domain only once")),
            None => Ok(()),
        }
    }
}

/// Leaves out the credentials.
impl fmt::Debug for DnsConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsConfig").field("domains", &self.domains).finish_non_exhaustive()
    }
}

impl CloudflareEntry {
    fn parse(self) -> Result<Cloudflare, DnsConfigError> {
        let token = self.api_token.trim();
        if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(invalid("cloudflare.apiToken", "an API token without spaces"));
        }
        Ok(Cloudflare { url: API_URL.to_owned(), token: token.to_owned() })
    }
}

impl Rfc2136Entry {
    fn parse(self) -> Result<Rfc2136, DnsConfigError> {
        let name = fqdn(&normalize(&self.tsig_key_name)).ok().filter(|name| !name.is_root());
        let name = name.ok_or_else(|| invalid("rfc2136.tsigKeyName", "a DNS name"))?;
        let secret = BASE64_STANDARD.decode(self.tsig_secret.trim()).ok().filter(|secret| !secret.is_empty());
        let secret = secret.ok_or_else(|| invalid("rfc2136.tsigSecret", "a key in base64"))?;
        let unsupported = || invalid("rfc2136.tsigAlgorithm", "hmac-sha256, hmac-sha384 or hmac-sha512");
        // cert-manager writes HMACSHA256.
        let algorithm = match self.tsig_algorithm.map(|text| normalize(&text).replace('-', "")).as_deref() {
            None | Some("hmacsha256") => TsigAlgorithm::HmacSha256,
            Some("hmacsha384") => TsigAlgorithm::HmacSha384,
            Some("hmacsha512") => TsigAlgorithm::HmacSha512,
            Some(_) => return Err(unsupported()),
        };
        let signer = TSigner::new(secret, algorithm, name, TSIG_FUDGE_SECONDS).map_err(|_| unsupported())?;
        Ok(Rfc2136 { primary: parse_nameserver("rfc2136.nameserver", &self.nameserver)?, signer })
    }
}

impl DnsConfigError {
    fn within(self, parent: &str) -> DnsConfigError {
        DnsConfigError { field: format!("{parent}.{}", self.field), ..self }
    }
}

fn parse_nameserver(field: &str, text: &str) -> Result<Nameserver, DnsConfigError> {
    Nameserver::parse(text).ok_or_else(|| invalid(field, "a host name or an IP address, with an optional port"))
}

fn invalid(field: &str, expected: &str) -> DnsConfigError {
    DnsConfigError { field: field.to_owned(), expected: expected.to_owned() }
}
