//! Selects the certificates that end with a server. Pure.
//!
//! Invariant: no remaining server loses the certificate with which it replicates. One that was down could not catch up,
//! and so would never learn that it needs a new one.

use std::collections::{BTreeMap, BTreeSet};

use api::cluster_api::{Certificate, SERVER_USERS};
use store::MemberInfo;

use crate::{pki::SERVER_CLIENT_USER, request::user::MASTERS};

/// The certificates of a server that is still a member, without the one with which it replicates.
pub fn of_member(known: &[Certificate], id: u64) -> Vec<Certificate> {
    let id = member_id(id);
    known.iter().filter(|it| it.members.contains(&id) && it.user != SERVER_CLIENT_USER).cloned().collect()
}

/// The certificates of the removed members `ids`.
pub fn of_removed(known: &[Certificate], members: &BTreeMap<u64, MemberInfo>, ids: &[u64]) -> Vec<Certificate> {
    let remaining = BTreeSet::from_iter(members.iter().filter(|(_, info)| !info.removed).map(|(id, _)| member_id(*id)));
    let named = BTreeSet::from_iter(ids.iter().copied().map(member_id));
    let is_held =
        |certificate: &Certificate, by: &BTreeSet<String>| certificate.members.iter().any(|id| by.contains(id));

    // A machine that joins again gets a new ID. It keeps its address, its certificates, or both.
    let urls = Vec::from_iter(ids.iter().filter_map(|id| members.get(id)).flat_map(|info| &info.peer_urls));
    let at_address = members.iter().filter(|(_, info)| info.peer_urls.iter().any(|url| urls.contains(&url)));
    let mut ended = named.clone();
    ended.extend(at_address.map(|(id, _)| member_id(*id)));
    ended.extend(known.iter().filter(|it| is_held(it, &named)).flat_map(|it| it.members.iter().cloned()));

    // A server of 0.3.0 records no holder: see `api::release_0_3_0`.
    let has_recorded = |id: &String| known.iter().any(|it| it.members.contains(id));
    let is_none_in_use = remaining.iter().all(has_recorded);
    let is_one_in_removed = !named.iter().all(has_recorded);
    let is_ended = |certificate: &&Certificate| {
        if !certificate.members.is_empty() {
            return is_held(certificate, &ended) && !is_held(certificate, &remaining);
        }
        let is_servers =
            SERVER_USERS.contains(&certificate.user.as_str()) && certificate.groups.iter().any(|it| it == MASTERS);
        // A remaining server replaces the other certificates by itself.
        is_servers && (is_none_in_use || is_one_in_removed && certificate.user != SERVER_CLIENT_USER)
    };
    known.iter().filter(is_ended).cloned().collect()
}

pub fn member_id(id: u64) -> String {
    format!("{id:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses words such as `admin:13`, an admin certificate that members 1 and 3 hold.
    fn certificates(words: &str) -> Vec<Certificate> {
        let parse = |word: &str| {
            let (name, holders) = word.split_once(':').unwrap();
            let user = match name {
                "admin" => "minik8s-admin",
                "peer" => SERVER_CLIENT_USER,
                other => other,
            };
            let members = holders.chars().map(|id| member_id(id.to_digit(10).unwrap().into())).collect();
            let groups = vec![MASTERS.to_owned()];
            Certificate { serial: word.into(), user: user.into(), groups, members, ..Certificate::default() }
        };
        words.split(' ').map(parse).collect()
    }

    fn serials(certificates: Vec<Certificate>) -> String {
        Vec::from_iter(certificates.into_iter().map(|it| it.serial)).join(" ")
    }

    #[test]
    fn removal_ends_a_servers_certificates_and_no_remaining_peers() {
        // Member 1 remains. Member 2 is removed, and has replaced member 3. Member 4 was removed earlier.
        let members = BTreeMap::from([(1, "a"), (2, "b"), (3, "b"), (4, "c")].map(|(id, url)| {
            (id, MemberInfo { peer_urls: vec![url.to_owned()], removed: id != 1, ..MemberInfo::default() })
        }));
        for (case, known, expected) in [
            ("its own", "admin:1 peer:1 admin:2 peer:2 admin:4 ann:", "admin:2 peer:2"),
            ("before a reset", "admin:1 admin:2 admin:3", "admin:2 admin:3"),
            ("before a restore", "admin:1 admin:92 admin:9 admin:8", "admin:92 admin:9"),
            ("a copy of a remaining server", "admin:12 peer:12 admin:1", ""),
            ("from before the upgrade", "admin:1 admin:2 admin: peer:", "admin:2 admin: peer:"),
            ("it was never upgraded", "admin:1 admin: peer:", "admin: peer:"),
            ("the remaining one is not upgraded", "admin:2 peer:2 admin: peer:", "admin:2 peer:2"),
            ("neither is upgraded", "admin: peer:", "admin:"),
        ] {
            assert_eq!(serials(of_removed(&certificates(known), &members, &[2])), expected, "{case}");
        }
    }

    #[test]
    fn member_keeps_its_peer_certificate() {
        assert_eq!(serials(of_member(&certificates("admin:1 peer:1 admin:2 admin:"), 1)), "admin:1");
    }
}
