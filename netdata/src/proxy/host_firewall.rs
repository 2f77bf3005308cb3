//! Lets pod traffic through host firewall chains with a drop policy, such as Docker's `FORWARD`.
//!
//! An accept in our table cannot override a drop in another, so a jump to our accept chain is appended to each such
//! chain. The firewall's explicit rules still apply.
//!
//! The jump and chain are iptables-compatible and identified by name: iptables shares these tables, and comments are
//! invisible to nft after iptables-save and iptables-restore.
//!
//! This module handles nftables, which includes iptables-nft, and `legacy` handles iptables-legacy.

mod legacy;
pub mod survey;

use api::net::{cidr::Cidr, ip_family::Family};

use crate::{
    error::Result,
    names::Names,
    nft::{self, batch::keyword},
    proxy::base_chains::BaseChains,
};

/// Matches a jump to any node's accept chain.
const ANY_NODE_JUMP: &str = "jump minik8s-";

/// A netfilter hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Forward,
    Input,
}

impl Hook {
    /// Returns the name of a node's accept chain for this hook.
    pub fn accept_chain(self, names: &Names) -> String {
        let hook = if self == Hook::Forward { "forward" } else { "input" };
        format!("{}-{hook}", names.table)
    }
}

/// Packets that a node's chain accepts.
#[derive(Clone, Copy, Debug)]
pub struct Accepted {
    pub source: Option<Cidr>,
    pub destination: Option<Cidr>,
    pub only_icmp: bool,
}

/// The traffic of one IP family that a firewall must let through.
pub trait AllowedTraffic {
    /// The names of the accept chains derive from these.
    fn names(&self) -> &Names;
    fn family(&self) -> Family;
    fn accepted(&self, hook: Hook) -> Vec<Accepted>;
}

impl AllowedTraffic for BaseChains {
    fn names(&self) -> &Names {
        &self.names
    }

    fn family(&self) -> Family {
        self.table().family
    }

    fn accepted(&self, hook: Hook) -> Vec<Accepted> {
        accepted(hook, self)
    }
}

/// Returns the packets to accept in one IP family.
fn accepted(hook: Hook, config: &BaseChains) -> Vec<Accepted> {
    let (pod_cidr, family) = (Some(config.cluster_cidr), config.table().family);
    let from_pods = Accepted { source: pod_cidr, destination: None, only_icmp: false };
    match hook {
        Hook::Forward => vec![from_pods, Accepted { source: None, destination: pod_cidr, ..from_pods }],
        // Only cluster DNS, and the pings with which nodes test their routes (see `connectivity`): a dropped ping makes
        // a working route look blocked. Other access to the host is up to the host's firewall.
        Hook::Input => {
            let dns = config.served_dns().and_then(|ip| Cidr::containing(ip, family.bits()));
            let dns = dns.map(|dns| Accepted { destination: Some(dns), ..from_pods });
            dns.into_iter().chain([Accepted { destination: pod_cidr, only_icmp: true, ..from_pods }]).collect()
        }
    }
}

/// A filter base chain.
#[derive(Clone, Debug, PartialEq, Eq)]
struct BaseChain<'a> {
    /// `ip`, `ip6` or, for both, `inet`.
    family: &'a str,
    table: &'a str,
    chain: &'a str,
    hook: Hook,
    /// Whether its policy is drop.
    drops_by_default: bool,
}

/// Whether this is the first sync, when existing rules may be a previous agent's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPass {
    First,
    Again,
}

impl BaseChain<'_> {
    fn qualified_name(&self) -> String {
        format!("{} {} {}", self.family, self.table, self.chain)
    }

    /// Returns the name of this node's accept chain in the same table.
    fn accept_chain(&self, names: &Names) -> String {
        self.hook.accept_chain(names)
    }
}

/// Lets pod traffic through each drop-policy chain in nft's `chains` listing, and in iptables-legacy.
pub async fn allow_pod_traffic<'a, T: AllowedTraffic + 'a>(
    chains: &str,
    configs: impl Iterator<Item = &'a T>,
    pass: SyncPass,
) -> Result<()> {
    let (configs, mut results): (Vec<&T>, _) = (configs.collect(), Vec::new());
    for base in parse_base_chains(chains).iter().filter(|base| base.drops_by_default) {
        results.push(patch_chain(base, &configs, pass).await);
    }
    for config in configs {
        results.push(legacy::allow_pod_traffic(config, pass).await);
    }
    results.into_iter().collect()
}

async fn patch_chain(base: &BaseChain<'_>, configs: &[&impl AllowedTraffic], pass: SyncPass) -> Result<()> {
    let change = plan_jump(base, configs, pass, &nft::list_chain(&base.qualified_name()).await?);
    if !change.is_empty() {
        nft::apply_text(&change).await?;
        tracing::info!(
            chain = base.qualified_name(),
            "added a rule that accepts pod traffic to a firewall chain with a drop policy"
        );
    }
    Ok(())
}

/// Removes this node's jumps and accept chains.
pub async fn remove_rules(names: &Names) -> Result<()> {
    let (chains, mut results) = (nft::chains().await?, Vec::new());
    let own_chains = own_chains(&chains, names);
    for base in parse_base_chains(&chains) {
        // Other tables are not listed, because nft may crash on them.
        if own_chains.contains(&format!("{} {} {}", base.family, base.table, base.accept_chain(names))) {
            results.push(unpatch_chain(&base, names).await);
        }
    }
    for family in [Family::V4, Family::V6] {
        results.push(legacy::remove_rules(family, names).await);
    }
    for chain in own_chains {
        results.push(nft::apply_text(&format!("flush chain {chain}\ndelete chain {chain}\n")).await);
    }
    results.into_iter().collect()
}

async fn unpatch_chain(base: &BaseChain<'_>, names: &Names) -> Result<()> {
    let jump_deletions = delete_jumps(base, names, &nft::list_chain(&base.qualified_name()).await?);
    if jump_deletions.is_empty() { Ok(()) } else { nft::apply_text(&jump_deletions.concat()).await }
}

fn parse_base_chains(chains: &str) -> Vec<BaseChain<'_>> {
    let (mut table, mut chain) = (("", ""), "");
    let mut base_chains = Vec::new();
    for line in chains.lines() {
        let tokens: Vec<&str> = line.split([' ', '\t', ';']).filter(|word| !word.is_empty()).collect();
        match *tokens {
            ["table", family, name, ..] => table = (family, name),
            ["chain", name, ..] => chain = name,
            ["type", "filter", "hook", hook, ..] if ["ip", "ip6", "inet"].contains(&table.0) => {
                let hook = match hook {
                    "forward" => Hook::Forward,
                    "input" => Hook::Input,
                    _ => continue,
                };
                let drops_by_default = tokens.ends_with(&["policy", "drop"]);
                base_chains.push(BaseChain { family: table.0, table: table.1, chain, hook, drops_by_default });
            }
            _ => {}
        }
    }
    base_chains
}

/// Lists this node's chains in other tables, as `ip filter minik8s-1f2e3d4c-forward`.
fn own_chains(chains: &str, names: &Names) -> Vec<String> {
    let (mut table, mut names_found) = ("", Vec::new());
    for line in chains.lines().map(|line| line.trim().trim_end_matches(" {")) {
        if let Some(name) = line.strip_prefix("table ") {
            table = name;
        }
        let name = line.strip_prefix("chain ").filter(|name| name.starts_with(&format!("{}-", names.table)));
        names_found.extend(name.map(|name| format!("{table} {name}")));
    }
    names_found
}

/// Returns the matches to accept for one IP family.
fn accept_matches(base: &BaseChain<'_>, config: &impl AllowedTraffic) -> Vec<String> {
    let family = config.family();
    let ip = keyword(family);
    if ![ip, "inet"].contains(&base.family) {
        return Vec::new();
    }
    // Spelled as iptables-nft writes them.
    let icmp = if family == Family::V4 { "ip protocol icmp" } else { "meta l4proto ipv6-icmp" };
    let render = |packets: Accepted| {
        let source = packets.source.map(|source| format!("{ip} saddr {source}"));
        let destination = packets.destination.map(|destination| format!("{ip} daddr {destination}"));
        let parts = [source, destination, packets.only_icmp.then(|| icmp.to_owned())];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    };
    config.accepted(base.hook).into_iter().map(render).collect()
}

/// Returns the commands that put our jump at the end of a chain, if needed. Rules added since must precede it, or they
/// would not apply to pods.
fn plan_jump(base: &BaseChain<'_>, configs: &[&impl AllowedTraffic], pass: SyncPass, listing: &str) -> String {
    let accepted: Vec<String> = configs.iter().flat_map(|config| accept_matches(base, *config)).collect();
    let Some(names) = configs.first().map(|config| config.names()).filter(|_| !accepted.is_empty()) else {
        return String::new();
    };
    let (name, jump_deletions) = (base.accept_chain(names), delete_jumps(base, names, listing));
    let mut following_rules = rules(listing).skip_while(|(rule, _)| !jumps_to(rule, &name));
    // Other nodes' jumps may follow ours.
    let is_last = following_rules.all(|(rule, _)| rule.contains(ANY_NODE_JUMP));
    if pass == SyncPass::Again && jump_deletions.len() == 1 && is_last {
        return String::new();
    }
    let (base_chain, accept_chain) = (base.qualified_name(), format!("{} {} {name}", base.family, base.table));
    let rules: String =
        accepted.iter().map(|rule_match| format!("add rule {accept_chain} {rule_match} accept\n")).collect();
    format!(
        "add chain {accept_chain}\nflush chain {accept_chain}\n{rules}{}add rule {base_chain} jump {name}\n",
        jump_deletions.concat()
    )
}

/// Parses a chain listing into rules and handles.
fn rules(chain: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = chain.lines().filter_map(|line| line.trim().rsplit_once(" # handle "));
    lines.filter(|(rule, _)| !rule.ends_with('{'))
}

fn jumps_to(rule: &str, chain: &str) -> bool {
    rule.strip_suffix(chain).is_some_and(|rule| rule.ends_with("jump "))
}

/// Returns the commands that delete our jumps from a chain.
fn delete_jumps(base: &BaseChain<'_>, names: &Names, listing: &str) -> Vec<String> {
    let jump_deletions = rules(listing).filter(|(rule, _)| jumps_to(rule, &base.accept_chain(names)));
    jump_deletions.map(|(_, handle)| format!("delete rule {} handle {handle}\n", base.qualified_name())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHAINS: &str = "\
table ip filter {
	chain FORWARD {
		type filter hook forward priority filter; policy drop;
	}
	chain INPUT {
		type filter hook input priority filter; policy drop;
	}
	chain DOCKER-USER {
	}
}
table inet own {
	chain through {
		type filter hook forward priority filter + 10; policy drop;
	}
	chain out {
		type filter hook output priority filter; policy drop;
	}
}
table ip6 filter {
	chain FORWARD {
		type filter hook forward priority filter; policy accept;
	}
}
table bridge filter {
	chain FORWARD {
		type filter hook forward priority filter; policy drop;
	}
}
";

    pub fn config(cluster_cidr: &str, service_cidr: &str) -> BaseChains {
        BaseChains {
            names: Names::new("0000000a"),
            cluster_cidr: cluster_cidr.parse().unwrap(),
            service_cidr: service_cidr.parse().unwrap(),
            cluster_dns: "10.96.0.10".parse().unwrap(),
            dns_redirect: crate::dns::RedirectMode::Stateless,
            network_mode: crate::podnet::cni::NetworkMode::Bridge,
            disabled: Default::default(),
            node_port_addresses: Default::default(),
            routed_clients: Vec::new(),
            local_only: None,
        }
    }

    #[test]
    fn drop_policy_chains_get_accept_jump() {
        let configs = [config("10.244.0.0/16", "10.96.0.0/16"), config("fd00:1::/56", "fd00:2::/112")];
        let found = parse_base_chains(CHAINS);
        let dropping = found.iter().filter(|base| base.drops_by_default);
        let commands = dropping.map(|base| plan_jump(base, &[&configs[0], &configs[1]], SyncPass::Again, ""));
        let expected = "\
add chain ip filter minik8s-0000000a-forward
flush chain ip filter minik8s-0000000a-forward
add rule ip filter minik8s-0000000a-forward ip saddr 10.244.0.0/16 accept
add rule ip filter minik8s-0000000a-forward ip daddr 10.244.0.0/16 accept
add rule ip filter FORWARD jump minik8s-0000000a-forward
add chain ip filter minik8s-0000000a-input
flush chain ip filter minik8s-0000000a-input
add rule ip filter minik8s-0000000a-input ip saddr 10.244.0.0/16 ip daddr 10.96.0.10/32 accept
add rule ip filter minik8s-0000000a-input ip saddr 10.244.0.0/16 ip daddr 10.244.0.0/16 ip protocol icmp accept
add rule ip filter INPUT jump minik8s-0000000a-input
add chain inet own minik8s-0000000a-forward
flush chain inet own minik8s-0000000a-forward
add rule inet own minik8s-0000000a-forward ip saddr 10.244.0.0/16 accept
add rule inet own minik8s-0000000a-forward ip daddr 10.244.0.0/16 accept
add rule inet own minik8s-0000000a-forward ip6 saddr fd00:1::/56 accept
add rule inet own minik8s-0000000a-forward ip6 daddr fd00:1::/56 accept
add rule inet own through jump minik8s-0000000a-forward
";
        assert_eq!(commands.collect::<String>(), expected);
        assert_eq!(found.len(), 4, "accept-policy chains may still hold our jump");
    }

    #[test]
    fn jump_is_kept_last() {
        let lines = |rules: &[&str]| {
            let rules = rules.iter().enumerate().map(|(index, rule)| format!("\t\t{rule} # handle {}\n", index + 4));
            let rules: String = rules.collect();
            format!("table ip filter {{ # handle 1\n\tchain FORWARD {{ # handle 3\n{rules}\t}}\n}}\n")
        };
        let (our_jump, other) = ("jump minik8s-0000000a-forward", "jump minik8s-0000000b-forward");
        // Our jump as nft lists it after iptables-restore.
        let restored = "counter packets 5 bytes 9 jump minik8s-0000000a-forward";
        let (docker, later_rule) = ("jump DOCKER-USER", "ip saddr 10.244.0.7 drop");
        let (config, base) = (config("10.244.0.0/16", "10.96.0.0/16"), &parse_base_chains(CHAINS)[0]);
        // Rule handles count from 4. `None` means no change; otherwise these handles are deleted and the jump is added.
        for (listing, pass, expected_deleted) in [
            (&[docker, our_jump][..], SyncPass::Again, None),
            (&[docker, restored, other], SyncPass::Again, None),
            (&[docker, our_jump], SyncPass::First, Some(&[5][..])),
            (&[docker, other], SyncPass::Again, Some(&[0; 0][..])),
            (&[our_jump, later_rule], SyncPass::Again, Some(&[4][..])),
            (&[restored, our_jump], SyncPass::Again, Some(&[4, 5][..])),
        ] {
            let change = plan_jump(base, &[&config], pass, &lines(listing));
            let deleted = change.lines().filter_map(|line| line.strip_prefix("delete rule ip filter FORWARD handle "));
            let deleted: Vec<i32> = deleted.map(|handle| handle.parse().unwrap()).collect();
            let has_jump = change.ends_with("add rule ip filter FORWARD jump minik8s-0000000a-forward\n");
            assert_eq!(
                (has_jump, &*deleted),
                (expected_deleted.is_some(), expected_deleted.unwrap_or_default()),
                "{listing:?} {pass:?}"
            );
        }
    }

    #[test]
    fn finds_own_chains() {
        let chains = "table ip filter {\n\tchain FORWARD {\n\t}\n\tchain minik8s-0000000a-forward {\n\t}\n\
                      \tchain minik8s-0000000b-forward {\n\t}\n}\ntable inet own {\n\tchain minik8s-0000000a-input {\n\t}\n}\n";
        let expected = ["ip filter minik8s-0000000a-forward", "inet own minik8s-0000000a-input"];
        assert_eq!(own_chains(chains, &Names::new("0000000a")), expected);
    }
}
