//! The names, addresses and paths that a user can read anyway, and what may be observed of a pod with them. Pure.
//!
//! A program may derive what it looks up, calls or writes from a Secret in any way, so no search of the Secrets could
//! clear it. Only what is known to be readable stays.

use std::{collections::HashSet, net::IpAddr};

use api::{cluster_api::observations::PodObservations, net::cidr::Cidr};
use serde_json::Value;

/// The longest DNS name.
const MAX_WORD_BYTES: usize = 253;
/// As in `pod.service.namespace`.
const MAX_STEM_LABELS: usize = 3;
/// Bounds the memory of a request to about 10 MiB. Further words count as hidden.
const MAX_WORDS: usize = 100_000;

/// All text is in lower case.
#[derive(Default)]
pub struct PublicText {
    /// The words in the namespace's pods, Services and ConfigMaps.
    words: HashSet<String>,
    /// The labels of which the namespace's DNS names consist.
    labels: HashSet<String>,
    ranges: Vec<Cidr>,
}

impl PublicText {
    /// `ranges` are those of the cluster's own addresses.
    pub fn new(ranges: Vec<Cidr>) -> PublicText {
        PublicText { ranges, ..PublicText::default() }
    }

    pub fn add_name(&mut self, name: &str) {
        self.labels.insert(name.to_owned());
    }

    /// Adds the host names, addresses and paths in all strings.
    pub fn add_strings(&mut self, value: &Value) {
        match value {
            Value::String(text) => self.add_words(&text.to_ascii_lowercase()),
            Value::Array(items) => items.iter().for_each(|item| self.add_strings(item)),
            Value::Object(fields) => fields.values().for_each(|field| self.add_strings(field)),
            _ => {}
        }
    }

    pub fn has(&self, text: &str) -> bool {
        let text = text.to_ascii_lowercase();
        self.words.contains(&text) || text.split('.').all(|label| self.has_label(label))
    }

    /// Returns whether anything was hidden. A DNS miss stays without its name, since it is a symptom by itself.
    pub fn hide_others(&self, pod: &mut PodObservations) -> bool {
        let before = pod.clone();
        for miss in pod.dns_misses.iter_mut().filter(|miss| !self.has(&miss.name)) {
            miss.name.clear();
        }
        // The order of the names would tell of the hidden ones.
        pod.dns_misses.sort_by_key(|miss| (miss.name.is_empty(), miss.seen.first));
        pod.policy_drops.retain(|drop| !drop.egress || self.has_address(drop.peer));
        for container in &mut pod.containers {
            container.written.retain(|directory| directory.in_image || self.has(&directory.path));
        }
        pod.dns_misses.iter().any(|miss| miss.name.is_empty())
            || pod.policy_drops != before.policy_drops
            || pod.containers != before.containers
    }

    fn add_words(&mut self, text: &str) {
        // Host names, paths and IPv6 addresses end at different characters.
        for inner in ["-_.", "-_./", ":"] {
            for word in text.split(|c: char| !c.is_ascii_alphanumeric() && !inner.contains(c)) {
                if self.words.len() >= MAX_WORDS {
                    return;
                }
                let word = word.trim_end_matches(['.', '/']);
                // A miss lacks the search domain, which a name may have in the text.
                let stems = word.match_indices('.').take(MAX_STEM_LABELS).map(|(end, _)| &word[..end]);
                self.words.extend(stems.chain([word]).filter(|it| it.len() <= MAX_WORD_BYTES).map(str::to_owned));
            }
        }
    }

    /// The pod of a StatefulSet need not exist yet.
    fn has_label(&self, label: &str) -> bool {
        let member = label.rsplit_once('-').filter(|(_, ordinal)| ordinal.parse::<u8>().is_ok());
        self.labels.contains(label) || member.is_some_and(|(set, _)| self.labels.contains(&format!("{set}-0")))
    }

    fn has_address(&self, ip: IpAddr) -> bool {
        self.ranges.iter().any(|range| range.contains(ip)) || self.words.contains(&ip.to_string())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn public_text() -> PublicText {
        let mut text = PublicText::new(vec!["10.244.0.0/16".parse().unwrap()]);
        text.add_strings(&json!({"args": ["--db=postgres://PG.shop.svc.cluster.local.:5432/a", "192.0.2.1:80"]}));
        text.add_strings(&json!({"env": [{"value": "$(TENANT).example.com"}, {"value": "/var/cache/"}]}));
        for name in ["shop", "web", "web-0"] {
            text.add_name(name);
        }
        text
    }

    #[test]
    fn has_only_whole_names_that_the_user_can_read() {
        let text = public_text();
        for name in ["pg", "pg.shop", "PG.shop.svc.cluster.local", "web.shop", "web-2.web", "/var/cache"] {
            assert!(text.has(name), "{name}");
        }
        for name in ["k3y.example.com", "k3y.shop", "g.shop", "pg.example.com", "web-31337.web", "/var/k3y"] {
            assert!(!text.has(name), "{name}");
        }
    }

    #[test]
    fn hides_what_may_have_come_from_a_secret() {
        let drop = |peer: &str| json!({"egress": true, "peer": peer, "protocol": "TCP", "port": 80, "seen": {}});
        let pod = |names: [&str; 2], peers: &[&str], written: Value| {
            let drops = Vec::from_iter(peers.iter().copied().map(drop));
            let misses = names.map(|name| json!({"name": name}));
            let pod = json!({"dnsMisses": misses, "policyDrops": drops, "containers": [{"written": written}]});
            serde_json::from_value::<PodObservations>(pod).unwrap()
        };
        let peers = ["10.244.1.2", "192.0.2.1", "192.0.2.9"];
        let mut observed = pod(["k3y.db.test", "pg"], &peers, json!([{"path": "/k3y"}]));
        assert!(public_text().hide_others(&mut observed));
        assert_eq!(observed, pod(["pg", ""], &peers[..2], json!([])));
        assert!(!public_text().hide_others(&mut pod(["pg", "web"], &peers[..2], json!([]))));
    }
}
