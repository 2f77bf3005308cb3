//! Encodes incremental table updates as nftables JSON. Pure.
//!
//! There are two limits. nft 1.0.6 parses a JSON map with `address . port` values as a set, so batches that declare
//! one, and full tables, are encoded as text. The `nftables` crate encodes an element's `drop` verdict in a form that
//! nft rejects, so elements go to a chain instead.

use nftables::{
    batch::Batch as Transaction,
    expr::{Elem, Expression, Map as Mapping, Meta, MetaKey, NamedExpression, NgMode, Numgen, Payload, PayloadField},
    expr::{Prefix, SetItem, Verdict},
    schema::SetTypeValue,
    schema::{Chain, Element, FlushObject, Map, NfCmd, NfListObject, Nftables, Rule as RuleOf, Set, SetFlag, SetType},
    stmt::{self, JumpTarget, Match, NAT, Operator, SetOp, Statement, VerdictMap},
    types::NfFamily,
};

use std::net::{IpAddr, SocketAddr};

use api::net::{cidr::Cidr, ip_family::Family};

use crate::nft::{
    batch::{Batch, COUNT_CHAIN, Command, ElementKey, MapValue, Rule, SOURCE_DENIED_CHAIN, Table, keyword},
    frontend::{FrontendKind, Protocol},
};

/// Encodes the batches as one transaction. Returns `None` if any declares a map.
pub fn encode<'a>(changes: &'a [(Table<'a>, Batch)]) -> Option<Nftables<'a>> {
    let mut transaction = Transaction::new();
    for (table, batch) in changes {
        for group in batch.statement_groups() {
            transaction.add_cmd(command(*table, group)?);
        }
    }
    Some(transaction.to_nftables())
}

fn nf_family(family: Family) -> NfFamily {
    match family {
        Family::V4 => NfFamily::IP,
        Family::V6 => NfFamily::IP6,
    }
}

fn address_type(family: Family) -> SetType {
    match family {
        Family::V4 => SetType::Ipv4Addr,
        Family::V6 => SetType::Ipv6Addr,
    }
}

fn command<'a>(table: Table<'a>, group: &'a [Command]) -> Option<NfCmd<'a>> {
    Some(match &group[0] {
        Command::AddElement { set_name, .. } => NfCmd::Add(elements(table, set_name, group)),
        Command::DeleteElement { set_name, .. } => NfCmd::Delete(elements(table, set_name, group)),
        // nft infers the `dynamic` flag and rejects it in JSON.
        Command::AddSet { name, seconds } => NfCmd::Add(NfListObject::Set(Box::new(Set {
            flags: Some([SetFlag::Timeout].into()),
            timeout: Some(*seconds),
            ..set(table, name)
        }))),
        Command::AddMap { .. } => return None,
        Command::AddChain { name } => NfCmd::Add(NfListObject::Chain(chain(table, name))),
        Command::AddRule { chain, rule } => NfCmd::Add(NfListObject::Rule(RuleOf {
            family: nf_family(table.family),
            table: table.name.into(),
            chain: chain.into(),
            expr: statements(table.family, rule).into(),
            ..RuleOf::default()
        })),
        Command::FlushChain { name } => NfCmd::Flush(FlushObject::Chain(chain(table, name))),
        Command::DeleteChain { name } => NfCmd::Delete(NfListObject::Chain(chain(table, name))),
        Command::DeleteMap { name, kind } => NfCmd::Delete(NfListObject::Map(Box::new(Map {
            family: nf_family(table.family),
            table: table.name.into(),
            name: name.into(),
            set_type: SetTypeValue::Concatenated(key_type(table.family, *kind).into()),
            map: SetTypeValue::Concatenated(vec![address_type(table.family), SetType::InetService].into()),
            ..Map::default()
        }))),
        Command::DeleteSet { name } => NfCmd::Delete(NfListObject::Set(Box::new(set(table, name)))),
    })
}

fn chain<'a>(table: Table<'a>, name: &'a str) -> Chain<'a> {
    Chain { family: nf_family(table.family), table: table.name.into(), name: name.into(), ..Chain::default() }
}

/// Builds a session affinity set.
fn set<'a>(table: Table<'a>, name: &'a str) -> Set<'a> {
    Set {
        family: nf_family(table.family),
        table: table.name.into(),
        name: name.into(),
        set_type: SetTypeValue::Single(address_type(table.family)),
        ..Set::default()
    }
}

fn key_type(family: Family, kind: FrontendKind) -> Vec<SetType> {
    match kind {
        FrontendKind::Vip | FrontendKind::VipOutside => {
            vec![address_type(family), SetType::InetProto, SetType::InetService]
        }
        FrontendKind::NodePort | FrontendKind::NodePortOutside => vec![SetType::InetProto, SetType::InetService],
    }
}

fn elements<'a>(table: Table<'a>, set_name: &'a str, group: &'a [Command]) -> NfListObject<'a> {
    let items = group.iter().filter_map(|command| match command {
        Command::AddElement { key: it, value: None, .. } | Command::DeleteElement { key: it, .. } => {
            Some(key_expression(it))
        }
        Command::AddElement { key: it, value: Some(to), .. } => {
            Some(Expression::List(vec![key_expression(it), value(to)]))
        }
        _ => None,
    });
    let family = nf_family(table.family);
    NfListObject::Element(Element { family, table: table.name.into(), name: set_name.into(), elem: items.collect() })
}

fn key_expression(key: &ElementKey) -> Expression<'static> {
    match key {
        ElementKey::Hairpin(ip) => concat(vec![address(*ip), address(*ip)]),
        ElementKey::Address(ip) => address(*ip),
        ElementKey::Frontend(it) => {
            let mut parts = vec![Expression::String(it.protocol.name().into()), Expression::Number(it.port.into())];
            if let FrontendKind::Vip | FrontendKind::VipOutside = it.kind {
                parts.insert(0, address(it.ip));
            }
            concat(parts)
        }
    }
}

fn value(value: &MapValue) -> Expression<'_> {
    match value {
        MapValue::Chain(chain) => Expression::Verdict(Verdict::Goto(JumpTarget { target: chain.into() })),
        MapValue::Endpoint(it) => endpoint(it),
    }
}

fn statements(family: Family, rule: &Rule) -> Vec<Statement<'_>> {
    let source_address = || payload(keyword(family), "saddr");
    match rule {
        Rule::Count => vec![Statement::Jump(JumpTarget { target: COUNT_CHAIN.into() })],
        Rule::DnatByMap { kind, map } => {
            vec![dnat(mapped(lookup(family, *kind), Expression::String(format!("@{map}").into())), None)]
        }
        Rule::GotoRandom { chains } => {
            let arms = chains.iter().map(|to| Expression::Verdict(Verdict::Goto(JumpTarget { target: to.into() })));
            vec![Statement::VerdictMap(VerdictMap { key: random(chains.len()), data: numbered(arms) })]
        }
        Rule::DnatRandom { protocol, endpoints } => {
            let random_endpoint = mapped(random(endpoints.len()), numbered(endpoints.iter().map(endpoint)));
            vec![match_protocol(*protocol), dnat(random_endpoint, None)]
        }
        Rule::Dnat { protocol, endpoint } => {
            vec![
                match_protocol(*protocol),
                dnat(address(endpoint.ip()), Some(Expression::Number(endpoint.port().into()))),
            ]
        }
        Rule::RestrictSources { sources } => {
            let sources = sources.iter().map(|source| SetItem::Element(network(source))).collect();
            let sources = Expression::Named(NamedExpression::Set(sources));
            let matches = Match { left: source_address(), right: sources, op: Operator::NEQ };
            vec![Statement::Match(matches), Statement::Goto(JumpTarget { target: SOURCE_DENIED_CHAIN.into() })]
        }
        Rule::GotoIfAffine { set, chain } => {
            let set = Expression::String(format!("@{set}").into());
            let matches = Match { left: source_address(), right: set, op: Operator::EQ };
            vec![Statement::Match(matches), Statement::Goto(JumpTarget { target: chain.into() })]
        }
        Rule::RecordAffinity { set, seconds } => {
            let element = Elem {
                val: Box::new(source_address()),
                timeout: Some(*seconds),
                expires: None,
                comment: None,
                counter: None,
            };
            vec![Statement::Set(stmt::Set {
                op: SetOp::Update,
                elem: Expression::Named(NamedExpression::Elem(element)),
                set: format!("@{set}").into(),
            })]
        }
    }
}

fn dnat<'a>(addr: Expression<'a>, port: Option<Expression<'a>>) -> Statement<'a> {
    Statement::DNAT(Some(NAT { addr: Some(addr), family: None, port, flags: None }))
}

fn mapped<'a>(key: Expression<'a>, data: Expression<'a>) -> Expression<'a> {
    Expression::Named(NamedExpression::Map(Box::new(Mapping { key, data })))
}

/// nft requires a protocol match before it rewrites a port.
fn match_protocol(protocol: Protocol) -> Statement<'static> {
    let right = Expression::String(protocol.name().into());
    Statement::Match(Match { left: l4proto(), right, op: Operator::EQ })
}

/// Builds the expression that reads a frontend map key from a packet.
fn lookup(family: Family, kind: FrontendKind) -> Expression<'static> {
    let mut parts = vec![l4proto(), payload("th", "dport")];
    if let FrontendKind::Vip | FrontendKind::VipOutside = kind {
        parts.insert(0, payload(keyword(family), "daddr"));
    }
    concat(parts)
}

/// Builds a random number in `0..modulus`.
fn random(modulus: usize) -> Expression<'static> {
    // A service has thousands of endpoints at most.
    let ng_mod = u32::try_from(modulus).unwrap_or(u32::MAX);
    Expression::Named(NamedExpression::Numgen(Numgen { mode: NgMode::Random, ng_mod, offset: None }))
}

fn numbered<'a>(arms: impl Iterator<Item = Expression<'a>>) -> Expression<'a> {
    let arms = (0..).zip(arms).map(|(number, arm)| SetItem::Mapping(Expression::Number(number), arm));
    Expression::Named(NamedExpression::Set(arms.collect()))
}

fn l4proto() -> Expression<'static> {
    Expression::Named(NamedExpression::Meta(Meta { key: MetaKey::L4proto }))
}

fn payload(protocol: &'static str, field: &'static str) -> Expression<'static> {
    let field = PayloadField { protocol: protocol.into(), field: field.into() };
    Expression::Named(NamedExpression::Payload(Payload::PayloadField(field)))
}

fn concat(parts: Vec<Expression<'static>>) -> Expression<'static> {
    Expression::Named(NamedExpression::Concat(parts))
}

fn endpoint(endpoint: &SocketAddr) -> Expression<'static> {
    concat(vec![address(endpoint.ip()), Expression::Number(endpoint.port().into())])
}

fn address(ip: IpAddr) -> Expression<'static> {
    Expression::String(ip.to_string().into())
}

fn network(cidr: &Cidr) -> Expression<'static> {
    let prefix = Prefix { addr: Box::new(address(cidr.base())), len: cidr.prefix().into() };
    Expression::Named(NamedExpression::Prefix(prefix))
}
