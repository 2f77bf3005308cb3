//! `--allowed-pod-sources`: the exceptions to the anti-spoofing rules, for pods that route, such as a VPN server.
//!
//! The host's end of such a pod's link is in an interface group, which the rules match and no pod can change.

use std::str::FromStr;

use api::{net::cidr::Cidr, validation::names::dns1123_label};

use utils::fnv;

/// Addresses that the pods of a namespace may send from, besides their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedSource {
    pub namespace: String,
    pub cidr: Cidr,
}

impl AllowedSource {
    /// Depends on the namespace alone, so that running pods follow a change of the flag. Group 0 is the default.
    pub fn link_group(&self) -> u32 {
        (fnv(self.namespace.as_bytes()) % i32::MAX as u64) as u32 + 1
    }
}

impl FromStr for AllowedSource {
    type Err = String;

    fn from_str(text: &str) -> Result<AllowedSource, String> {
        let (namespace, cidr) = text.split_once('=').ok_or("expected NAMESPACE=CIDR, such as vpn=10.8.0.0/24")?;
        if !dns1123_label(namespace).is_empty() {
            return Err(format!("{namespace:?} is not a valid namespace"));
        }
        let cidr = cidr.parse().map_err(|_| format!("{cidr:?} is not a CIDR, such as 10.8.0.0/24"))?;
        Ok(AllowedSource { namespace: namespace.to_owned(), cidr })
    }
}
