//! The cost of a call with its actual arguments.

use super::{list_call, regex_match, rewrite, sort_factor, sum, traversal};
use crate::{
    syntax::{Call, operators::*},
    value::Cel,
};

/// Each `authorizer` check is a separate authorization. Kubernetes charges 350,000, which would fail stored policies
/// with three checks in one expression.
const AUTHZ_CHECK_COST: u64 = 10_000;

pub fn call_cost(call: &Call, args: &[Cel]) -> u64 {
    let Some((first, rest)) = args.split_first() else { return 1 };
    let is_text = args.iter().any(|arg| matches!(arg, Cel::String(_) | Cel::Bytes(_)));
    let size = || size_of(first);
    let parse =
        |other: &Cel| if call.is_resolved && matches!(other, Cel::String(_)) { traversal(size_of(other)) } else { 0 };
    match (&*call.name, rest) {
        (EQUALS, _) if matches!(first, Cel::Ip(_) | Cel::Network(_)) => 1,
        (EQUALS | NOT_EQUALS, [rhs]) => traversal(smaller_size(first, rhs)),
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", _) => deep_traversal(first),
        (
            "lowerAscii" | "upperAscii" | "substring" | "trim" | "format" | "strings.quote" | "jsonpatch.escapeKey",
            _,
        )
        | ("url" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", _) => {
            traversal(size())
        }
        ("ip", _) if is_text => traversal(size()),
        ("replace" | "split" | "ip.isCanonical", _) => rewrite(size()),
        ("join", _) => {
            let separators = size().saturating_sub(1).saturating_mul(rest.first().map_or(0, size_of));
            rewrite(sum(items(first).iter().map(size_of).chain([separators])))
        }
        ("startsWith" | "endsWith", [part]) => traversal(size_of(part)),
        ("contains", [part]) => traversal(size()).saturating_mul(traversal(size_of(part))),
        ("matches" | "find" | "findAll", [pattern, ..]) => regex_match(size(), size_of(pattern)),
        ("containsIP", [other]) => rewrite(size()) + parse(other),
        ("containsCIDR", [other]) => rewrite(size()) + traversal(size()) + 1 + parse(other),
        ("validate", [text]) => match first {
            Cel::Format(format) => regex_match(size_of(text), format.pattern_size),
            _ => 1,
        },
        ("check", _) => AUTHZ_CHECK_COST,
        ("sets.contains" | "sets.intersects", [other]) => 1 + size() * size_of(other),
        ("sets.equivalent", [other]) => 1 + 2 * size() * size_of(other),
        ("reverse" | "flatten", []) => list_call(size()),
        ("flatten", [Cel::Int(depth)]) => list_call(size().saturating_mul(u64::try_from(*depth).unwrap_or(1))),
        ("distinct", _) => sort_cost(items(first)),
        ("slice" | "lists.range", _) => 0,
        // The costs below belong to one overload. A call that is dispatched at run time does not pay them.
        _ if !call.is_resolved => 1,
        ("sort", _) => sort_cost(items(first)),
        (IN, [list]) if list.items().is_some() => size_of(list),
        (ADD, [rhs]) if is_text => traversal(size() + size_of(rhs)),
        (LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, [rhs]) if is_text => traversal(smaller_size(first, rhs)),
        (name @ ("string" | "bytes"), _) if is_text && name != first.type_name() => traversal(size()),
        _ => 1,
    }
}

/// The cost of the calls that pay for their result. A failed call has none.
pub fn result_cost(call: &Call, result: Option<&Cel>) -> u64 {
    if matches!(&*call.name, "slice" | "lists.range") { list_call(result.map_or(1, size_of)) } else { 0 }
}

pub fn sort_cost(keys: &[Cel]) -> u64 {
    let is_text = matches!(keys.first(), Some(Cel::String(_) | Cel::Bytes(_)));
    list_call(((keys.len() as f64).powi(2) * sort_factor(is_text)) as u64)
}

pub fn size_of(value: &Cel) -> u64 {
    match value {
        Cel::String(text) => text.chars().count() as u64,
        Cel::Bytes(bytes) => bytes.len() as u64,
        Cel::List(items) | Cel::Set(items, _) => items.len() as u64,
        Cel::Map(map) => map.entries().len() as u64,
        Cel::Optional(Some(value)) => size_of(value),
        Cel::Ip(ip) => {
            if ip.is_ipv4() {
                4
            } else {
                16
            }
        }
        Cel::Network(network) => network.prefix_len().div_ceil(8).into(),
        _ => 1,
    }
}

/// Does not count all characters of a long string that is compared with a short one.
fn smaller_size(lhs: &Cel, rhs: &Cel) -> u64 {
    match (lhs, rhs) {
        (Cel::Optional(Some(value)), other) | (other, Cel::Optional(Some(value))) => smaller_size(value, other),
        (Cel::String(lhs), Cel::String(rhs)) => lhs.chars().zip(rhs.chars()).count() as u64,
        (Cel::String(text), other) | (other, Cel::String(text)) => {
            text.chars().take(size_of(other) as usize).count() as u64
        }
        _ => size_of(lhs).min(size_of(rhs)),
    }
}

fn items(list: &Cel) -> &[Cel] {
    list.items().map_or(&[], |items| items.as_slice())
}

fn deep_traversal(value: &Cel) -> u64 {
    match value {
        Cel::String(_) | Cel::Bytes(_) => value.length() as u64 / 10,
        Cel::List(items) | Cel::Set(items, _) => sum(items.iter().map(deep_traversal)),
        Cel::Map(map) => sum(map.entries().iter().flat_map(|(key, value)| [key, value]).map(deep_traversal)),
        _ => 1,
    }
}
