//! The Kubernetes CEL libraries: semver, IP, CIDR, URL and format.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-cel-libraries>

use std::{cmp::Ordering, collections::BTreeMap, net::IpAddr, sync::Arc};

use ipnet::IpNet;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::{
    cel::value::{CallResult, Cel},
    net::{
        cidr,
        url::{Url, has_valid_escapes},
    },
    validation::{formats::has_format, names},
};

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    for library in [semver_functions, ip_functions, cidr_functions, url_functions, format_functions] {
        if let Some(found) = library(name, args)? {
            return Ok(Some(found));
        }
    }
    Ok(None)
}

fn sign(order: Ordering) -> Cel {
    Cel::Int(order as i64)
}

/// A semantic version without build metadata. A release sorts after its pre-releases.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version {
    /// Major, minor and patch.
    numbers: [u64; 3],
    is_release: bool,
    prerelease: Vec<Identifier>,
}

/// A pre-release identifier. Numeric ones sort first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Identifier {
    Number(u64),
    Text(String),
}

impl Version {
    /// Returns the size in bytes of the pre-release part, for cost accounting.
    pub fn length(&self) -> usize {
        self.prerelease
            .iter()
            .map(|identifier| if let Identifier::Text(text) = identifier { text.len() } else { 1 })
            .sum()
    }

    fn parse(text: &str) -> Option<Version> {
        if !names::version(text).is_empty() {
            return None;
        }
        let text = text.split('+').next()?;
        let (numbers, prerelease) =
            text.split_once('-').map_or((text, None), |(numbers, prerelease)| (numbers, Some(prerelease)));
        let numbers = numbers.split('.').map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let identifier = |identifier: &str| {
            identifier.parse().map_or_else(|_| Identifier::Text(identifier.to_owned()), Identifier::Number)
        };
        let prerelease =
            prerelease.into_iter().flat_map(|prerelease| prerelease.split('.')).map(identifier).collect::<Vec<_>>();
        Some(Version { numbers: numbers.try_into().ok()?, is_release: prerelease.is_empty(), prerelease })
    }

    /// Also accepts `v1.2` and `01.2.3`.
    fn parse_lenient(text: &str) -> Option<Version> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let (numbers, suffix) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
        let mut numbers: Vec<&str> = numbers.split('.').collect();
        if numbers.len() < 3 && !suffix.is_empty() {
            return None;
        }
        numbers.resize(numbers.len().max(3), "0");
        let strip_zeros = |number: &&str| match number.trim_start_matches('0') {
            "" if !number.is_empty() => "0".to_owned(),
            number => number.to_owned(),
        };
        let numbers: Vec<String> = numbers.iter().map(strip_zeros).collect();
        Version::parse(&(numbers.join(".") + suffix))
    }
}

fn semver_functions(name: &str, args: &[Cel]) -> CallResult {
    let number = |number: u64| Cel::Int(i64::try_from(number).unwrap_or(i64::MAX));
    let parse = |text: &str, is_lenient: bool| {
        if is_lenient { Version::parse_lenient(text) } else { Version::parse(text) }
    };
    let is_lenient = matches!(args.get(1), Some(Cel::Bool(true)));
    Ok(Some(match (name, args) {
        ("semver", [Cel::String(text)] | [Cel::String(text), Cel::Bool(_)]) => Cel::Version(Arc::new(
            parse(text, is_lenient).ok_or_else(|| format!("{text:?} is not a valid semantic version"))?,
        )),
        ("isSemver", [Cel::String(text)] | [Cel::String(text), Cel::Bool(_)]) => {
            Cel::Bool(parse(text, is_lenient).is_some())
        }
        ("major", [Cel::Version(version)]) => number(version.numbers[0]),
        ("minor", [Cel::Version(version)]) => number(version.numbers[1]),
        ("patch", [Cel::Version(version)]) => number(version.numbers[2]),
        ("isLessThan", [Cel::Version(lhs), Cel::Version(rhs)]) => Cel::Bool(lhs < rhs),
        ("isGreaterThan", [Cel::Version(lhs), Cel::Version(rhs)]) => Cel::Bool(lhs > rhs),
        ("compareTo", [Cel::Version(lhs), Cel::Version(rhs)]) => sign(lhs.cmp(rhs)),
        _ => return Ok(None),
    }))
}

fn parse_ip(text: &str) -> Result<IpAddr, String> {
    let invalid = || format!("IP Address {text:?} parse error during conversion from string");
    if names::ip(text).is_empty() { text.parse().map_err(|_| invalid()) } else { Err(invalid()) }
}

fn ip_functions(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("ip", [Cel::String(text)]) => Cel::Ip(parse_ip(text)?),
        ("ip.isCanonical", [Cel::String(text)]) => Cel::Bool(parse_ip(text)?.to_string() == **text),
        ("isIP", [Cel::String(text)]) => Cel::Bool(parse_ip(text).is_ok()),
        ("family", [Cel::Ip(ip)]) => Cel::Int(if ip.is_ipv4() { 4 } else { 6 }),
        ("isUnspecified", [Cel::Ip(ip)]) => Cel::Bool(ip.is_unspecified()),
        ("isLoopback", [Cel::Ip(ip)]) => Cel::Bool(ip.is_loopback()),
        ("isLinkLocalMulticast", [Cel::Ip(ip)]) => Cel::Bool(match ip {
            IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
            // ff02::/16, ignoring the flag bits.
            IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
        }),
        ("isLinkLocalUnicast", [Cel::Ip(ip)]) => Cel::Bool(is_link_local(*ip)),
        ("isGlobalUnicast", [Cel::Ip(ip)]) => {
            let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
            let is_special = ip.is_unspecified() || ip.is_loopback() || ip.is_multicast() || is_link_local(*ip);
            Cel::Bool(!is_special && !is_broadcast)
        }
        _ => return Ok(None),
    }))
}

fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

fn parse_cidr(text: &str) -> Result<IpNet, String> {
    // `names::ip` returns an error for an IPv4-mapped IPv6 address.
    let parsed = cidr::parse_strict(text).filter(|network| names::ip(&network.addr().to_string()).is_empty());
    parsed.ok_or_else(|| format!("network address {text:?} parse error during conversion from string"))
}

fn cidr_functions(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("cidr", [Cel::String(text)]) => Cel::Network(parse_cidr(text)?),
        ("isCIDR", [Cel::String(text)]) => Cel::Bool(parse_cidr(text).is_ok()),
        ("containsIP", [Cel::Network(cidr), Cel::Ip(ip)]) => Cel::Bool(cidr.contains(ip)),
        ("containsIP", [Cel::Network(cidr), Cel::String(text)]) => Cel::Bool(cidr.contains(&parse_ip(text)?)),
        ("containsCIDR", [Cel::Network(cidr), Cel::Network(rhs)]) => Cel::Bool(cidr.contains(rhs)),
        ("containsCIDR", [Cel::Network(cidr), Cel::String(text)]) => Cel::Bool(cidr.contains(&parse_cidr(text)?)),
        ("ip", [Cel::Network(cidr)]) => Cel::Ip(cidr.addr()),
        ("masked", [Cel::Network(cidr)]) => Cel::Network(cidr.trunc()),
        ("prefixLength", [Cel::Network(cidr)]) => Cel::Int(cidr.prefix_len().into()),
        _ => return Ok(None),
    }))
}

/// The characters to percent-encode in a path: all but alphanumerics and the punctuation listed here.
const PATH_ESCAPES: &AsciiSet = &{
    let (mut set, mut chars): (_, &[u8]) = (NON_ALPHANUMERIC.add(b'%'), b"-_.~$&+,/:;=@");
    while let [byte, rest @ ..] = chars {
        set = set.remove(*byte);
        chars = rest;
    }
    set
};

/// Keeps a path that is validly percent-encoded, and re-encodes any other.
fn escaped_path(path: &str) -> String {
    if path.bytes().all(|byte| byte.is_ascii_graphic() && !br#""<>\^`{|}"#.contains(&byte)) {
        return path.to_owned();
    }
    let decoded: Vec<u8> = percent_decode_str(path).collect();
    percent_encode(&decoded, PATH_ESCAPES).to_string()
}

fn url_functions(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("url", [Cel::String(text)]) => Cel::Url(Arc::new(
            Url::parse_reference(text)
                .ok_or_else(|| format!("URL parse error during conversion from string: {text:?}"))?,
        )),
        ("isURL", [Cel::String(text)]) => Cel::Bool(Url::parse(text).is_some()),
        ("getScheme", [Cel::Url(url)]) => Cel::string(&url.scheme),
        ("getHost", [Cel::Url(url)]) => Cel::string(&url.host),
        ("getHostname", [Cel::Url(url)]) => Cel::string(url.name_and_port().0),
        ("getPort", [Cel::Url(url)]) => Cel::string(url.name_and_port().1),
        ("getEscapedPath", [Cel::Url(url)]) => Cel::string(&escaped_path(&url.path)),
        ("getQuery", [Cel::Url(url)]) => {
            let mut params = BTreeMap::<String, Vec<Cel>>::new();
            let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
            for pair in
                url.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';') && has_valid_escapes(pair))
            {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                params.entry(decode(key)).or_default().push(Cel::string(&decode(value)));
            }
            Cel::object(params.into_iter().map(|(key, values)| (key, Cel::list(values))))
        }
        _ => return Ok(None),
    }))
}

/// A named string format and its validator.
#[derive(Debug)]
pub struct Format {
    name: &'static str,
    /// A validation costs as much as matching a pattern of this size.
    pub pattern_size: u64,
    validate: fn(&str) -> Vec<String>,
}

impl Format {
    const fn new(name: &'static str, pattern_size: u64, validate: fn(&str) -> Vec<String>) -> Format {
        Format { name, pattern_size, validate }
    }
}

static FORMATS: [Format; 13] = [
    Format::new("dns1123Label", 30, names::dns1123_label),
    Format::new("dns1123Subdomain", 60, names::dns1123_subdomain),
    Format::new("dns1035Label", 30, names::dns1035_label),
    Format::new("qualifiedName", 60, names::qualified_name),
    Format::new("dns1123LabelPrefix", 30, |text| names::dns1123_label(&mask_trailing_dash(text))),
    Format::new("dns1123SubdomainPrefix", 60, |text| names::dns1123_subdomain(&mask_trailing_dash(text))),
    Format::new("dns1035LabelPrefix", 30, |text| names::dns1035_label(&mask_trailing_dash(text))),
    Format::new("labelValue", 40, names::label_value),
    Format::new("uri", 1103, |text| error_unless(Url::parse(text).is_some(), "must be a URI")),
    Format::new("uuid", 70, |text| error_unless(has_format("uuid", text), "must be a UUID")),
    Format::new("byte", 84, |text| error_unless(has_format("byte", text), "must be base64")),
    Format::new("date", 71, |text| error_unless(has_format("date", text), "must be a date (such as '2006-01-02')")),
    Format::new("datetime", 71, |text| error_unless(has_format("datetime", text), "must be a time as in RFC 3339")),
];

/// Masks a trailing `-`, which is valid in a name prefix.
fn mask_trailing_dash(prefix: &str) -> String {
    prefix
        .strip_suffix('-')
        .filter(|start| !start.is_empty())
        .map_or_else(|| prefix.to_owned(), |start| format!("{start}a"))
}

fn error_unless(is_valid: bool, message: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![message.to_owned()] }
}

fn format_functions(name: &str, args: &[Cel]) -> CallResult {
    let find_format = |name: &str| FORMATS.iter().find(|format| format.name == name);
    Ok(Some(match (name, args) {
        ("format.named", [Cel::String(name)]) => {
            find_format(name).map_or(Cel::NONE, |format| Cel::some(Cel::Format(format)))
        }
        ("validate", [Cel::Format(format), Cel::String(text)]) => {
            let errors = (format.validate)(text);
            if errors.is_empty() {
                return Ok(Some(Cel::NONE));
            }
            Cel::some(Cel::list(errors.iter().map(|text| Cel::string(text)).collect()))
        }
        (name, []) => match name.strip_prefix("format.").and_then(find_format) {
            Some(format) => Cel::Format(format),
            None => return Ok(None),
        },
        _ => return Ok(None),
    }))
}
