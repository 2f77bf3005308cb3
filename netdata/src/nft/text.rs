//! Encodes commands in nft's script syntax, for full tables and for changes that `json` cannot express. Pure.

use std::{
    fmt::{self, Write},
    net::SocketAddr,
};

use api::net::ip_family::Family;

use crate::nft::{
    batch::{Batch, COUNT_CHAIN, Command, ElementKey, MapValue, Rule, SOURCE_DENIED_CHAIN, Table, keyword},
    frontend::FrontendKind,
};

pub fn encode(table: Table<'_>, batch: &Batch) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = batch.statement_groups().try_for_each(|group| write_command(&mut text, table, group));
    text
}

pub fn address_type(family: Family) -> &'static str {
    match family {
        Family::V4 => "ipv4_addr",
        Family::V6 => "ipv6_addr",
    }
}

/// Returns the key type of a frontend map.
pub fn key_type(family: Family, kind: FrontendKind) -> &'static str {
    match (kind, family) {
        (FrontendKind::Vip | FrontendKind::VipOutside, Family::V4) => "ipv4_addr . inet_proto . inet_service",
        (FrontendKind::Vip | FrontendKind::VipOutside, Family::V6) => "ipv6_addr . inet_proto . inet_service",
        (FrontendKind::NodePort | FrontendKind::NodePortOutside, _) => "inet_proto . inet_service",
    }
}

/// Returns the expression that reads a frontend map key from a packet.
pub fn lookup(family: Family, kind: FrontendKind) -> &'static str {
    match (kind, family) {
        (FrontendKind::Vip | FrontendKind::VipOutside, Family::V4) => "ip daddr . meta l4proto . th dport",
        (FrontendKind::Vip | FrontendKind::VipOutside, Family::V6) => "ip6 daddr . meta l4proto . th dport",
        (FrontendKind::NodePort | FrontendKind::NodePortOutside, _) => "meta l4proto . th dport",
    }
}

fn write_command(out: &mut String, table: Table<'_>, group: &[Command]) -> fmt::Result {
    let address = address_type(table.family);
    match &group[0] {
        Command::AddElement { set_name, .. } => write_elements(out, &format!("add element {table} {set_name}"), group),
        Command::DeleteElement { set_name, .. } => {
            write_elements(out, &format!("delete element {table} {set_name}"), group)
        }
        Command::AddSet { name, seconds } => {
            writeln!(out, "add set {table} {name} {{ type {address}; flags dynamic,timeout; timeout {seconds}s; }}")
        }
        Command::AddMap { name, kind } => {
            writeln!(
                out,
                "add map {table} {name} {{ type {} : {address} . inet_service; }}",
                key_type(table.family, *kind)
            )
        }
        Command::AddChain { name } => writeln!(out, "add chain {table} {name}"),
        Command::AddRule { chain, rule: it } => {
            write!(out, "add rule {table} {chain} ")?;
            write_rule(out, table.family, it)?;
            out.write_char('\n')
        }
        Command::FlushChain { name } => writeln!(out, "flush chain {table} {name}"),
        Command::DeleteChain { name } => writeln!(out, "delete chain {table} {name}"),
        Command::DeleteMap { name, .. } => writeln!(out, "delete map {table} {name}"),
        Command::DeleteSet { name } => writeln!(out, "delete set {table} {name}"),
    }
}

fn write_elements(out: &mut String, prefix: &str, group: &[Command]) -> fmt::Result {
    write!(out, "{prefix} {{ ")?;
    for (index, command) in group.iter().enumerate() {
        if index > 0 {
            out.write_str(", ")?;
        }
        if let Command::AddElement { key: it, .. } | Command::DeleteElement { key: it, .. } = command {
            write_element_key(out, it)?;
        }
        match command {
            Command::AddElement { value: Some(MapValue::Chain(chain)), .. } => write!(out, " : goto {chain}")?,
            Command::AddElement { value: Some(MapValue::Endpoint(it)), .. } => write!(out, " : {}", endpoint(it))?,
            _ => {}
        }
    }
    out.write_str(" }\n")
}

fn write_element_key(out: &mut String, key: &ElementKey) -> fmt::Result {
    match key {
        ElementKey::Hairpin(ip) => write!(out, "{ip} . {ip}"),
        ElementKey::Address(ip) => write!(out, "{ip}"),
        ElementKey::Frontend(it) => match it.kind {
            FrontendKind::Vip | FrontendKind::VipOutside => write!(out, "{} . {} . {}", it.ip, it.protocol, it.port),
            FrontendKind::NodePort | FrontendKind::NodePortOutside => write!(out, "{} . {}", it.protocol, it.port),
        },
    }
}

fn write_rule(out: &mut String, family: Family, rule: &Rule) -> fmt::Result {
    let family_keyword = keyword(family);
    match rule {
        Rule::Count => write!(out, "jump {COUNT_CHAIN}"),
        Rule::DnatByMap { kind, map } => write!(out, "dnat to {} map @{map}", lookup(family, *kind)),
        Rule::GotoRandom { chains } => {
            let arms = chains.iter().map(|chain| format!("goto {chain}"));
            write!(out, "numgen random mod {} vmap {{ {} }}", chains.len(), numbered(arms))
        }
        Rule::DnatRandom { protocol, endpoints } => {
            let (count, arms) = (endpoints.len(), numbered(endpoints.iter().map(endpoint)));
            write!(out, "meta l4proto {protocol} dnat to numgen random mod {count} map {{ {arms} }}")
        }
        Rule::Dnat { protocol, endpoint } => write!(out, "meta l4proto {protocol} dnat to {endpoint}"),
        Rule::RestrictSources { sources } => {
            let sources: Vec<String> = sources.iter().map(ToString::to_string).collect();
            write!(out, "{family_keyword} saddr != {{ {} }} goto {SOURCE_DENIED_CHAIN}", sources.join(", "))
        }
        Rule::GotoIfAffine { set, chain } => write!(out, "{family_keyword} saddr @{set} goto {chain}"),
        Rule::RecordAffinity { set, seconds } => {
            write!(out, "update @{set} {{ {family_keyword} saddr timeout {seconds}s }}")
        }
    }
}

fn numbered(arms: impl Iterator<Item = String>) -> String {
    let arms: Vec<String> = arms.enumerate().map(|(index, arm)| format!("{index} : {arm}")).collect();
    arms.join(", ")
}

fn endpoint(endpoint: &SocketAddr) -> String {
    format!("{} . {}", endpoint.ip(), endpoint.port())
}
