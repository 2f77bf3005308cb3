//! The names by which clients may know this machine, for the serving certificate.

use std::{collections::BTreeSet, fs};

use rustls::pki_types::DnsName;

/// `/etc/hosts` may be a block list with thousands of names.
const MAX_QUALIFIED_NAMES: usize = 8;

/// Asks no DNS server, because a server must also start without a network.
pub fn read() -> BTreeSet<String> {
    let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
    derive(&text("/proc/sys/kernel/hostname"), &text("/etc/hosts"))
}

/// Returns the hostname, its first label, its mDNS name, and the qualified names beside it in the hosts file.
fn derive(hostname: &str, hosts_file: &str) -> BTreeSet<String> {
    let hostname = hostname.trim().to_ascii_lowercase();
    let short = first_label(&hostname);
    let is_short = |name: &str| name.eq_ignore_ascii_case(short);
    let qualified = hosts_file
        .lines()
        .filter_map(|line| line.split('#').next())
        .filter(|line| line.split_whitespace().any(is_short))
        .flat_map(|line| line.split_whitespace().skip(1))
        .filter(|name| is_short(first_label(name)))
        .take(MAX_QUALIFIED_NAMES);
    let mdns = format!("{short}.local");
    [hostname.as_str(), short, mdns.as_str()]
        .into_iter()
        .chain(qualified)
        .map(|name| name.trim_end_matches('.').to_ascii_lowercase())
        .filter(|name| DnsName::try_from(name.as_str()).is_ok())
        .collect()
}

fn first_label(name: &str) -> &str {
    name.split('.').next().unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_valid_names_of_this_machine() {
        let hosts_file = "127.0.1.1 NAS.home.arpa nas git.example.org # nas.old\n192.0.2.9 nas.example.org\n";
        for (hostname, expected) in [
            ("Nas\n", "nas nas.home.arpa nas.local"),
            ("pi.lan", "pi pi.lan pi.local"),
            ("VM_67_centos", "vm_67_centos vm_67_centos.local"),
            ("(none)", ""),
            ("", ""),
        ] {
            assert_eq!(Vec::from_iter(derive(hostname, hosts_file)).join(" "), expected, "{hostname}");
        }
    }
}
