//! Parsers for flag values.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use api::{meta::quantity::Quantity, validation::names};
use netdata::Dual;
use runtime::{Handlers, sysctl::AllowedSysctls};

/// Where and how the etcd API is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdListen {
    Disabled,
    /// Requires an admin client certificate.
    Tls(SocketAddr),
    /// Unauthenticated, on a loopback address.
    Plain(SocketAddr),
}

pub fn etcd_listen(text: &str) -> Result<EtcdListen, String> {
    let address = |text: &str| {
        let text = text.trim_end_matches('/');
        text.parse::<SocketAddr>()
            .map_err(|_| format!("{text:?} is not a valid address and port, such as 127.0.0.1:2379"))
    };
    match text.split_once("://") {
        None if text == "none" => Ok(EtcdListen::Disabled),
        Some(("https", rest)) => address(rest).map(EtcdListen::Tls),
        Some(("http", rest)) => match address(rest)? {
            address if address.ip().is_loopback() => Ok(EtcdListen::Plain(address)),
            address => Err(format!(
                "{} is not a loopback address, so http:// would expose all Secrets to the network: use https://",
                address.ip()
            )),
        },
        _ => Err("expected https://ADDRESS:PORT, http://ADDRESS:PORT or none".to_owned()),
    }
}

/// Validates a subject alternative name: a DNS name or an IP address.
pub fn tls_san_value(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("*.").unwrap_or(text).to_lowercase();
    let is_valid = text.parse::<IpAddr>().is_ok() || names::dns1123_subdomain(&name).is_empty();
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "expected a DNS name such as k8s.example.org, or an IP address".to_owned())
}

/// Parses a unicast IP address that other machines can connect to.
pub fn unicast_ip(text: &str) -> Result<IpAddr, String> {
    let ip: IpAddr = text.parse().map_err(|_| "expected an IP address such as 10.0.0.1".to_owned())?;
    if ip.is_unspecified() || ip.is_multicast() {
        return Err("must be an address of this machine, not an unspecified or multicast address".to_owned());
    }
    Ok(ip)
}

/// Parses one unicast IP address, or a dual-stack pair.
pub fn unicast_ips(text: &str) -> Result<Dual<IpAddr>, String> {
    text.split(',').try_for_each(|one| unicast_ip(one.trim()).map(drop))?;
    text.parse::<Dual<IpAddr>>().map_err(|error| error.to_string())
}

/// Parses octal file permissions, such as `644` or `0640`.
pub fn file_mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok().filter(|mode| *mode <= 0o777);
    mode.ok_or_else(|| "expected octal permissions such as 0640".to_owned())
}

/// Validates a node name.
pub fn node_name(text: &str) -> Result<String, String> {
    validated(text, names::dns1123_subdomain(text).into_iter().next().map_or(Ok(()), Err))
}

pub fn node_label(text: &str) -> Result<String, String> {
    validated(text, node::registration::labels::parse_label(text))
}

pub fn node_taint(text: &str) -> Result<String, String> {
    validated(text, node::registration::labels::parse_taint(text))
}

/// Validates a sysctl name or pattern that a node can allow, such as `net.*`.
pub fn sysctl(text: &str) -> Result<String, String> {
    validated(text, AllowedSysctls::parse(&[text.to_owned()]))
}

pub fn runtime_handler(text: &str) -> Result<String, String> {
    validated(text, Handlers::parse_entry(text))
}

/// Returns `text` unchanged if the node's own parser accepted it.
fn validated<T, E: ToString>(text: &str, parsed: Result<T, E>) -> Result<String, String> {
    parsed.map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// Parses a store quota, such as `2Gi` or `512MiB`.
pub fn quota_size(text: &str) -> Result<usize, String> {
    match bytes(text)? {
        size if size >= store::MIN_QUOTA_BYTES => Ok(size),
        _ => Err("must be at least 16MiB".to_owned()),
    }
}

/// A number of mebibytes, or a size with a unit, which is rounded up.
pub fn mebibytes(text: &str) -> Result<u32, String> {
    let count =
        if text.ends_with(char::is_alphabetic) { Some(bytes(text)?.div_ceil(1 << 20)) } else { text.parse().ok() };
    let count = count.and_then(|count| u32::try_from(count).ok()).filter(|count| *count > 0);
    count.ok_or_else(|| "expected a positive number of megabytes, or a size such as 100Mi".to_owned())
}

/// A Kubernetes quantity of whole bytes. Binary units may end in `B`.
pub fn bytes(text: &str) -> Result<usize, String> {
    let quantity = text.strip_suffix('B').filter(|rest| rest.ends_with('i')).unwrap_or(text);
    // Reject fractional suffixes: `100m` is a tenth of a byte, and probably a typo for `100M`. Also reject `i64::MAX`,
    // which is what a quantity that overflows parses to.
    let parsed = quantity.parse::<Quantity>().ok().filter(|_| !quantity.ends_with(['m', 'u', 'n']));
    let bytes = parsed.map(Quantity::units).filter(|bytes| *bytes < i64::MAX);
    bytes
        .and_then(|bytes| usize::try_from(bytes).ok())
        .ok_or_else(|| "expected a size such as 512Mi, 2Gi or 2G".to_owned())
}

/// A duration as Kubernetes writes it, which may start with days: `90s`, `1h30m`, `1.5h`, `7d`, `1d12h` or `0`.
pub fn duration(text: &str) -> Result<Duration, String> {
    match api::meta::time::period(text) {
        Some(duration) if duration.is_zero() || duration.as_secs() > 0 => Ok(duration),
        Some(_) => Err("must be at least 1s".to_owned()),
        None => Err("expected a duration such as 30s, 1h30m, 12h or 7d".to_owned()),
    }
}

/// Parses the kubelet's `crashLoopBackOff.maxContainerRestartPeriod`.
pub fn restart_period(text: &str) -> Result<Duration, String> {
    let period = duration(text)?;
    let allowed = Duration::from_secs(1)..=Duration::from_secs(300);
    if allowed.contains(&period) { Ok(period) } else { Err("must be between 1s and 5m".to_owned()) }
}

/// Accepts the spellings of Kubernetes' flags.
pub fn boolean(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("expected true or false".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_sizes_and_etcd_urls() {
        for (text, bytes) in [
            ("16MiB", Some(16 << 20)),
            ("2GiB", Some(2 << 30)),
            ("2Gi", Some(2 << 30)),
            ("1.5GiB", Some(3 << 29)),
            ("500M", Some(500_000_000)),
            ("2147483648", Some(2 << 30)),
        ] {
            assert_eq!(quota_size(text).ok(), bytes, "{text}");
        }
        for text in ["", "2", "2GB", "-1GiB", "Gi", "99999999999999GiB", "1MiB"] {
            assert!(quota_size(text).is_err(), "{text}");
        }
        for (text, count) in
            [("100", Some(100)), ("2Gi", Some(2048)), ("1M", Some(1)), ("0", None), ("100m", None), ("1.5", None)]
        {
            assert_eq!(mebibytes(text).ok(), count, "{text}");
        }
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        assert_eq!(etcd_listen("none"), Ok(EtcdListen::Disabled));
        assert_eq!(etcd_listen("https://0.0.0.0:2379"), Ok(EtcdListen::Tls(address("0.0.0.0:2379"))));
        assert_eq!(etcd_listen("http://127.0.0.1:2379/"), Ok(EtcdListen::Plain(address("127.0.0.1:2379"))));
        for text in ["http://10.0.0.1:2379", "127.0.0.1:2379", "https://host:2379", "https://127.0.0.1"] {
            assert!(etcd_listen(text).is_err(), "{text}");
        }
    }

    #[test]
    fn validates_sans_and_ips() {
        for (text, is_valid) in [
            ("k8s.example.org", true),
            ("*.Example.org", true),
            ("10.0.0.1", true),
            ("fd00::1", true),
            ("https://k8s.example.org", false),
            ("k8s.example.org:6443", false),
            ("a b", false),
            ("", false),
        ] {
            assert_eq!(tls_san_value(text).is_ok(), is_valid, "{text}");
        }
        for (text, is_valid) in
            [("10.0.0.1", true), ("127.0.0.1", true), ("0.0.0.0", false), ("::", false), ("224.0.0.1", false)]
        {
            assert_eq!((unicast_ip(text).is_ok(), unicast_ips(text).is_ok()), (is_valid, is_valid), "{text}");
        }
        assert!(unicast_ips("10.0.0.1,fd00::1").is_ok() && unicast_ips("10.0.0.1,::").is_err());
    }

    #[test]
    fn rejects_invalid_node_flag_values() {
        type Parse = fn(&str) -> Result<String, String>;
        for (parse, good, bad) in [
            (node_name as Parse, "node-a.example", "A_B"),
            (node_label, "disk=ssd", "disk"),
            (node_taint, "dedicated=gpu:NoSchedule", "dedicated=gpu"),
            (sysctl, "net.*", "vm.swappiness"),
        ] {
            assert_eq!(parse(good).as_deref(), Ok(good));
            assert!(parse(bad).is_err_and(|error| !error.is_empty()), "{bad}");
        }
    }

    #[test]
    fn parses_durations() {
        for (text, seconds) in [
            ("0", Some(0)),
            ("90s", Some(90)),
            ("12h", Some(43200)),
            ("7d", Some(604_800)),
            ("1h30m", Some(5400)),
            ("1.5h", Some(5400)),
            ("1d12h", Some(129_600)),
            ("0.5d", Some(43200)),
            ("4000000000d", Some(345_600_000_000_000)),
            ("500ms", None),
        ] {
            assert_eq!(duration(text).ok().map(|time| time.as_secs()), seconds, "{text}");
        }
        for text in ["", "h", "12", "-1h", "d", "12 h", "1h2d", "1d2", "9h\u{e9}"] {
            assert!(duration(text).is_err_and(|e| e.contains("12h")), "{text}");
        }
    }

    #[test]
    fn restart_period_has_the_kubelets_range() {
        assert_eq!(["0s", "1s", "5m", "301s"].map(|text| restart_period(text).is_ok()), [false, true, true, false]);
    }
}
