//! Asks the host's `getent` for names that only its NSS modules know, such as `nas.local`. The static binary cannot
//! load those modules.

use std::{net::IpAddr, process::Stdio, time::Duration};

use tokio::{process::Command, sync::Semaphore, time::timeout};

/// Avahi gives up on a name after five seconds.
const TIMEOUT: Duration = Duration::from_secs(6);
/// Tenants choose many of the names, and must not start any number of processes.
static PROCESSES: Semaphore = Semaphore::const_new(8);

/// Returns no address if the host has no further source of names, or does not know this one.
pub(crate) async fn lookup(name: &str) -> Vec<IpAddr> {
    let run = async {
        let config = tokio::fs::read_to_string("/etc/nsswitch.conf").await.ok()?;
        if !has_host_modules(&config) || !is_host_name(name) {
            return None;
        }
        let _permit = PROCESSES.acquire().await.ok()?;
        let mut getent = Command::new("getent");
        getent.args(["ahosts", name]).stdin(Stdio::null()).kill_on_drop(true);
        Some(addresses(&String::from_utf8_lossy(&getent.output().await.ok()?.stdout)))
    };
    timeout(TIMEOUT, run).await.ok().flatten().unwrap_or_default()
}

/// Whether `nsswitch.conf` has a source of host names that our own resolver does not read.
fn has_host_modules(config: &str) -> bool {
    let mut lines = config.lines().map(|line| line.split('#').next().unwrap_or_default());
    let Some(sources) = lines.find_map(|line| line.trim_start().strip_prefix("hosts")) else { return false };
    // Brackets hold actions, such as `[NOTFOUND=return]`.
    let outside_brackets = sources.split(['[', ']']).step_by(2);
    let mut modules = outside_brackets.flat_map(|part| part.split([':', ' ', '\t']));
    modules.any(|module| !["", "files", "dns"].contains(&module))
}

/// `getent` would take `-s` for a flag, and `0x7f.1` for an IP address.
fn is_host_name(name: &str) -> bool {
    let is_number =
        |label: &str| label.bytes().all(|byte| byte.is_ascii_digit()) || label.to_ascii_lowercase().starts_with("0x");
    let has_valid_bytes = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    has_valid_bytes && !name.starts_with('-') && !name.split('.').all(is_number)
}

/// Reads the output, which lists each address once for each type of socket.
fn addresses(output: &str) -> Vec<IpAddr> {
    let mut found = Vec::new();
    for ip in output.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()) {
        if !found.contains(&ip) {
            found.push(ip);
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_further_sources_need_getent() {
        for (config, expected) in [
            ("passwd: files systemd\nhosts:\tfiles dns # mdns4\n", false),
            ("hosts: dns [ !UNAVAIL=return ] files", false),
            ("#hosts: files mdns4 dns", false),
            ("hosts: files mdns4_minimal [NOTFOUND=return] dns", true),
            (" hosts : files dns [!UNAVAIL=return]myhostname", true),
        ] {
            assert_eq!(has_host_modules(config), expected, "{config}");
        }
    }

    #[test]
    fn flags_and_numbers_are_not_passed_on() {
        for name in ["", "-s", "--help", "0x7f.1", "2130706433", "127.1", "a b", "a\nb"] {
            assert!(!is_host_name(name), "{name}");
        }
        for name in ["nas.local", "_gateway", "1.example", "my_nas."] {
            assert!(is_host_name(name), "{name}");
        }
    }

    #[test]
    fn lists_each_address_once() {
        let output = "fd00::5    STREAM nas.local\nfd00::5    DGRAM\n192.0.2.5  STREAM\n192.0.2.5  RAW\n";
        assert_eq!(addresses(output), ["fd00::5", "192.0.2.5"].map(|ip| ip.parse::<IpAddr>().unwrap()));
    }
}
