//! The annotations by which an IngressClass says where its Ingresses are served, and to which clients.

use std::{collections::BTreeSet, net::IpAddr};

use crate::net::cidr::{Cidr, source_range};

/// On an IngressClass: a [`Listen`] for all of its Ingresses.
pub const ANNOTATION: &str = "minik8s.io/listen";

/// On an IngressClass, followed by the name of a Traefik entry point: a [`Listen`] for the Ingresses that name it.
pub const ENTRY_POINT_PREFIX: &str = "entrypoint.minik8s.io/";

pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;

const SYNTAX: &str = "must be `default`, or some of http=PORT, https=PORT, addresses=CIDR,... and \
                      source-ranges=CIDR,..., separated by spaces";

/// For example `https=8443 source-ranges=192.168.0.0/16`. The default restricts nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listen {
    pub http: Option<u16>,
    pub https: Option<u16>,
    /// The nodes' addresses at which clients connect. Empty for all.
    pub addresses: Vec<Cidr>,
    /// The clients' addresses. Empty for all.
    pub source_ranges: Vec<Cidr>,
}

impl Listen {
    pub fn parse(text: &str) -> Result<Listen, &'static str> {
        let mut listen = Listen::default();
        if text.trim() == "default" {
            return Ok(listen);
        }
        let mut keys = BTreeSet::new();
        for setting in text.split_whitespace() {
            let (key, value) = setting.split_once('=').ok_or(SYNTAX)?;
            if !keys.insert(key) {
                return Err("must have each setting only once");
            }
            match key {
                "http" => listen.http = Some(port(value)?),
                "https" => listen.https = Some(port(value)?),
                "addresses" => listen.addresses = ranges(value)?,
                "source-ranges" => listen.source_ranges = ranges(value)?,
                _ => return Err(SYNTAX),
            }
        }
        // A template may have rendered an empty list of ranges.
        if keys.is_empty() {
            return Err(SYNTAX);
        }
        let is_shared = listen.http.is_some() && listen.http == listen.https;
        if is_shared || listen.http == Some(HTTPS_PORT) || listen.https == Some(HTTP_PORT) {
            return Err("must not use one port for both protocols: 80 is for http, and 443 for https");
        }
        Ok(listen)
    }

    pub fn has_ports(&self) -> bool {
        self.http.is_some() || self.https.is_some()
    }

    pub fn has_address(&self, address: IpAddr) -> bool {
        covers(&self.addresses, address)
    }

    pub fn admits_client(&self, client: IpAddr) -> bool {
        covers(&self.source_ranges, client)
    }
}

/// Whether an annotation's value is a [`Listen`].
pub fn is_annotation(name: &str) -> bool {
    name == ANNOTATION || name.starts_with(ENTRY_POINT_PREFIX)
}

/// Whether an annotation that has no effect was probably meant as a [`Listen`], which would leave its class public.
pub fn is_misspelt(name: &str, value: &str) -> bool {
    let (prefix, _) = name.split_once('/').unwrap_or((name, ""));
    let is_ours = prefix.contains("minik8s") || !name.contains('/');
    is_ours && !is_annotation(name) && Listen::parse(value).is_ok_and(|listen| listen != Listen::default())
}

fn covers(ranges: &[Cidr], ip: IpAddr) -> bool {
    ranges.is_empty() || ranges.iter().any(|range| range.contains(ip.to_canonical()))
}

fn port(text: &str) -> Result<u16, &'static str> {
    text.parse().ok().filter(|port| *port != 0).ok_or("must have ports from 1 to 65535, and spaces between settings")
}

fn ranges(text: &str) -> Result<Vec<Cidr>, &'static str> {
    text.split(',').map(range).collect()
}

/// Refuses `192.0.2.1/3`, where a missing digit would admit an eighth of the internet.
fn range(text: &str) -> Result<Cidr, &'static str> {
    let range = source_range(text)?;
    let address = text.split_once('/').map_or(text, |(address, _)| address);
    if address.parse() != Ok(range.base()) {
        return Err("must start each network with its first address, such as 192.168.1.0/24");
    }
    Ok(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_settings_and_refuses_anything_else() {
        let listen = Listen::parse(" https=8443\naddresses=192.0.2.1 source-ranges=10.0.0.0/8,fd00::/8").unwrap();
        assert_eq!((listen.http, listen.https), (None, Some(8443)));
        let ip = |text: &str| text.parse().unwrap();
        assert!(listen.has_address(ip("192.0.2.1")) && !listen.has_address(ip("192.0.2.2")));
        assert!(listen.admits_client(ip("fd00::1")) && !listen.admits_client(ip("192.0.2.1")));
        assert_eq!(Listen::parse("default"), Ok(Listen::default()));
        for text in [
            " ",
            "8080",
            "http=0",
            "http=443",
            "http=1 https=1",
            "http=1 http=2",
            "source-range=10.0.0.0/8",
            "source-ranges=",
            "source-ranges=192.0.2.1/3",
            "source-ranges=10.0.0.0/8, 192.0.2.0/24",
            "default http=8080",
        ] {
            assert!(Listen::parse(text).is_err(), "{text}");
        }
    }
}
