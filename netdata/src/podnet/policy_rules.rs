//! Keeps the policy routing of a VPN from capturing pod traffic, and routes the packets that `wireguard` marks.
//!
//! A VPN such as Tailscale adds a rule that sends everything to a table of its own, before the main table with our
//! routes is read. While there is such a rule, an earlier one of ours tries the main table for our ranges.

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use futures_util::TryStreamExt;
use nix::libc;
use rtnetlink::{
    IpVersion,
    packet_route::{
        route::RouteHeader,
        rule::{RuleAction, RuleAttribute, RuleFlags, RuleHeader, RuleMessage},
    },
};

use crate::{
    error::{Error, Result},
    podnet::{
        links::{Links, address_family, is_errno},
        route_sync::{FamilyNetwork, ROUTE_PROTOCOL},
    },
};

/// Before the rules of Tailscale (5210) and NetworkManager, and after that of VRFs (1000).
const PRIORITY: u32 = 2500;
const MARK_PRIORITY: u32 = PRIORITY - 1;
const MAIN_TABLE_PRIORITY: u32 = 32766;

/// Adds or removes our rules, as the host's other rules require.
pub async fn sync(links: &Links, network: &FamilyNetwork) -> Result<()> {
    let rules = list(links, network.family()).await?;
    for range in [network.cluster_cidr, network.service_cidr] {
        let exists = rules.iter().any(|rule| is_ours(rule) && destination(rule) == Some(range));
        match (exists, is_needed(&rules, range)) {
            (false, true) => add(links, rule_for(range), range.to_string()).await?,
            (true, false) => delete(links, rule_for(range), range.to_string()).await?,
            (true, true) | (false, false) => {}
        }
    }
    Ok(())
}

pub async fn remove_all(links: &Links, network: &FamilyNetwork) -> Result<()> {
    let remove = async |range: Cidr| delete(links, rule_for(range), range.to_string()).await;
    remove(network.cluster_cidr).await.and(remove(network.service_cidr).await)
}

/// Sends the packets with `mark` to the routing table of the same number.
pub async fn add_for_mark(links: &Links, family: Family, mark: u32) -> Result<()> {
    add(links, rule_for_mark(family, mark), format!("mark {mark:#x}")).await
}

pub async fn remove_for_mark(links: &Links, family: Family, mark: u32) -> Result<()> {
    delete(links, rule_for_mark(family, mark), format!("mark {mark:#x}")).await
}

/// Whether a later rule captures `range` with all other traffic, and ours would bypass no choice of the administrator.
fn is_needed(rules: &[RuleMessage], range: Cidr) -> bool {
    let may_match = |rule: &&RuleMessage| {
        // VPNs mark their own packets, and pods' packets have no mark.
        let needs_mark = rule.attributes.iter().any(|it| matches!(it, RuleAttribute::FwMark(mark) if *mark != 0))
            && !rule.header.flags.contains(RuleFlags::Invert);
        (PRIORITY + 1..MAIN_TABLE_PRIORITY).contains(&priority(rule))
            && destination(rule).is_none_or(|to| to.overlaps(range))
            && !needs_mark
    };
    let is_general = |rule: &RuleMessage| {
        rule.header.action == RuleAction::ToTable
            && rule.header.src_len == 0
            && rule.header.dst_len < range.prefix()
            && !rule.attributes.iter().any(|it| matches!(it, RuleAttribute::Iifname(_)))
    };
    let mut matching = rules.iter().filter(may_match).peekable();
    matching.peek().is_some() && matching.all(is_general)
}

fn is_ours(rule: &RuleMessage) -> bool {
    rule.attributes.contains(&RuleAttribute::Protocol(ROUTE_PROTOCOL))
}

fn priority(rule: &RuleMessage) -> u32 {
    let priority =
        |attribute: &RuleAttribute| if let RuleAttribute::Priority(it) = attribute { Some(*it) } else { None };
    rule.attributes.iter().find_map(priority).unwrap_or_default()
}

fn destination(rule: &RuleMessage) -> Option<Cidr> {
    rule.attributes.iter().find_map(|attribute| match attribute {
        RuleAttribute::Destination(ip) => Cidr::containing(*ip, rule.header.dst_len),
        _ => None,
    })
}

/// Returns `to RANGE lookup main suppress_prefixlength 0`, which leaves out the main table's default route.
fn rule_for(range: Cidr) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header = RuleHeader {
        family: address_family(range.family()),
        dst_len: range.prefix(),
        table: RouteHeader::RT_TABLE_MAIN,
        action: RuleAction::ToTable,
        ..RuleHeader::default()
    };
    rule.attributes = vec![
        RuleAttribute::Destination(range.base()),
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::SuppressPrefixLen(0),
        RuleAttribute::Protocol(ROUTE_PROTOCOL),
    ];
    rule
}

fn rule_for_mark(family: Family, mark: u32) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header = RuleHeader { family: address_family(family), action: RuleAction::ToTable, ..RuleHeader::default() };
    rule.attributes = vec![
        RuleAttribute::FwMark(mark),
        RuleAttribute::Table(mark),
        RuleAttribute::Priority(MARK_PRIORITY),
        RuleAttribute::Protocol(ROUTE_PROTOCOL),
    ];
    rule
}

/// A kernel without policy routing has no rules.
async fn list(links: &Links, family: Family) -> Result<Vec<RuleMessage>> {
    let _guard = links.dump_lock.lock().await;
    let version = if family == Family::V4 { IpVersion::V4 } else { IpVersion::V6 };
    match links.handle.rule().get(version).execute().try_collect().await {
        Err(error) if is_unsupported(&error) => Ok(Vec::new()),
        listed => listed.map_err(Error::netlink("list", "routing policy rules")),
    }
}

async fn add(links: &Links, rule: RuleMessage, subject: String) -> Result<()> {
    let mut request = links.handle.rule().add();
    *request.message_mut() = rule;
    match request.execute().await {
        // Another node of this machine may have been faster.
        Err(error) if is_errno(&error, libc::EEXIST) => Ok(()),
        added => added.map_err(Error::netlink("add the routing policy rule for", subject)),
    }
}

async fn delete(links: &Links, rule: RuleMessage, subject: String) -> Result<()> {
    match links.handle.rule().del(rule).execute().await {
        Err(error) if is_errno(&error, libc::ENOENT) || is_unsupported(&error) => Ok(()),
        deleted => deleted.map_err(Error::netlink("delete the routing policy rule for", subject)),
    }
}

fn is_unsupported(error: &rtnetlink::Error) -> bool {
    is_errno(error, libc::EOPNOTSUPP) || is_errno(error, libc::EAFNOSUPPORT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_general_rules_of_other_programs_are_preceded() {
        let rule = |(priority, to): &(u32, &str)| {
            let mut rule = RuleMessage::default();
            rule.attributes.push(RuleAttribute::Priority(*priority));
            rule.header.action = if *to == "prohibit" { RuleAction::Prohibit } else { RuleAction::ToTable };
            match *to {
                "iif" => rule.attributes.push(RuleAttribute::Iifname("guest0".to_owned())),
                "fwmark" => rule.attributes.push(RuleAttribute::FwMark(1)),
                _ => {}
            }
            if let Ok(to) = to.parse::<Cidr>() {
                rule.header.dst_len = to.prefix();
                rule.attributes.push(RuleAttribute::Destination(to.base()));
            }
            rule
        };
        for (rules, expected) in [
            (&[(0, "all"), (PRIORITY, "10.244.0.0/16"), (32766, "all"), (32767, "all")][..], false),
            (&[(PRIORITY, "10.244.0.0/16"), (5270, "all")], true),
            (&[(5270, "10.0.0.0/8")], true),
            (&[(5270, "192.168.0.0/16")], false),
            (&[(100, "all")], false),
            (&[(5210, "fwmark")], false),
            (&[(5000, "iif"), (5270, "all")], false),
            (&[(32765, "prohibit")], false),
            (&[(5270, "all"), (32765, "10.244.3.0/24")], false),
        ] {
            let messages: Vec<RuleMessage> = rules.iter().map(rule).collect();
            assert_eq!(is_needed(&messages, "10.244.0.0/16".parse().unwrap()), expected, "{rules:?}");
        }
    }
}
