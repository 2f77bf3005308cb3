//! The estimated cost and result size of each function. With a `dyn` operand, the costliest overload counts.

use super::{list_call, regex_match, rewrite, scaled, sizes::Size, sort_factor, traversal};
use crate::{syntax::operators::*, types::Type, value::Cel};

pub struct Operand<'a> {
    pub ty: &'a Type<'a>,
    pub literal: Option<&'a Cel>,
    pub known_size: Option<Size>,
    pub item_size: Size,
}

impl Operand<'_> {
    fn size(&self) -> Size {
        self.known_size.unwrap_or(Size::UNKNOWN)
    }

    fn max(&self) -> u64 {
        self.size().max
    }

    fn may_be(&self, name: &str) -> bool {
        [name, "dyn"].contains(&self.ty.name())
    }

    /// Returns the value of an int literal, or `default` for any other expression.
    fn count_or(&self, default: u64) -> u64 {
        if let Some(Cel::Int(count)) = self.literal { u64::try_from(*count).unwrap_or(0) } else { default }
    }
}

/// A call's own cost, and the size of its result if that is known.
type CallEstimate = (u64, Option<Size>);

pub fn estimate(name: &str, args: &[Operand<'_>]) -> CallEstimate {
    standard(name, args)
        .or_else(|| strings(name, args))
        .or_else(|| lists(name, args))
        .unwrap_or_else(|| (kubernetes(name, args), None))
}

fn standard(name: &str, args: &[Operand<'_>]) -> Option<CallEstimate> {
    let may_all_be = |name: &str| args.iter().all(|arg| arg.may_be(name));
    let may_be_text = may_all_be("string") || may_all_be("bytes");
    // With only `dyn` operands, an overload that costs 1 matches too.
    let floor = u64::from(may_all_be("dyn"));
    Some(match (name, args) {
        (LOGICAL_AND | LOGICAL_OR, _) => (0, None),
        (EQUALS | NOT_EQUALS, [lhs, rhs]) => {
            let cost = match if name == EQUALS && lhs.ty.name() == rhs.ty.name() { lhs.ty.name() } else { "" } {
                "net.IP" | "net.CIDR" | "kubernetes.Quantity" | "kubernetes.Semver" => 1,
                "kubernetes.NamedFormat" => traversal(64),
                "kubernetes.URL" => traversal(rhs.known_size.map_or(1, |size| size.max)),
                _ => traversal(lhs.max().min(rhs.max())),
            };
            (cost, None)
        }
        (LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, [lhs, rhs]) if may_be_text => {
            (traversal(lhs.max().min(rhs.max())).max(floor), None)
        }
        (ADD, [lhs, rhs]) if may_be_text || may_all_be("list") => {
            let size = lhs.size().plus(rhs.size());
            (if may_be_text { traversal(size.max).max(floor) } else { 1 }, Some(size))
        }
        (IN, [_, list]) if list.may_be("list") => (list.max().max(list.may_be("map").into()), None),
        ("bytes", [text]) if text.may_be("string") => {
            (traversal(text.max()).max(floor), Some(text.size().times(Size { min: 1, max: 4 })))
        }
        ("string", [bytes]) if bytes.may_be("bytes") => {
            (traversal(bytes.max()).max(floor), Some(Size { min: bytes.size().min / 4, max: bytes.max() }))
        }
        _ => return None,
    })
}

fn strings(name: &str, args: &[Operand<'_>]) -> Option<CallEstimate> {
    let (text, args) = args.split_first()?;
    let size = text.size();
    Some(match (name, args) {
        ("startsWith" | "endsWith", [part]) => (traversal(part.max()), None),
        ("contains", [part]) => (traversal(size.max).saturating_mul(traversal(part.max())), None),
        ("matches", [pattern]) => (regex_match(size.max, pattern.max()), None),
        ("find" | "findAll", [pattern, ..]) => (regex_match(size.max, pattern.max()), Some(Size::up_to(size.max))),
        ("format", _) => (traversal(size.max), None),
        ("strings.quote", _) => (traversal(size.max), Some(size.times(Size { min: 1, max: 2 }).plus(Size::exactly(2)))),
        ("lowerAscii" | "upperAscii" | "substring" | "trim" | "url", _) => (traversal(size.max), Some(size)),
        ("replace", [old, new, ..]) => {
            let (old, new) = (old.size(), new.size());
            let replaced = |size: u64, old: u64, new: u64, is_unchanged: bool| match old {
                0 => size.saturating_add(1).saturating_mul(new).saturating_add(size),
                _ if is_unchanged => size,
                _ => size.div_ceil(old).saturating_mul(new),
            };
            let min = replaced(size.min, old.max, new.min, old.max <= new.min);
            (rewrite(size.max), Some(Size { min, max: replaced(size.max, old.min, new.max, new.max <= old.min) }))
        }
        ("split", [_, Operand { literal: Some(Cel::Int(limit)), .. }]) => {
            (rewrite(size.max), Some(Size::up_to(u64::try_from(*limit).unwrap_or(u64::MAX))))
        }
        ("split", _) => (rewrite(size.max), Some(Size::up_to(size.max))),
        _ => return None,
    })
}

fn lists(name: &str, args: &[Operand<'_>]) -> Option<CallEstimate> {
    let (list, args) = args.split_first()?;
    let (size, item_type) = (list.size(), list.ty.params().first());
    Some(match (name, args) {
        ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", _) => match item_type.map(Type::name) {
            Some("string" | "bytes") => (size.max.saturating_mul(1 + traversal(list.item_size.max)), None),
            Some(_) => (size.max, None),
            None => (traversal(size.max), None),
        },
        ("join", _) => {
            let gaps = Size { min: size.min.saturating_sub(1), max: size.max.saturating_sub(1) };
            let items = item_type.map_or(Size::exactly(0), |_| size.times(list.item_size));
            let joined = args.first().map_or(items, |separator| items.plus(gaps.times(separator.size())));
            (traversal(joined.max), Some(joined))
        }
        ("slice", [start, end]) => {
            new_list(Size::exactly(end.count_or(size.max).checked_sub(start.count_or(0)).unwrap_or(u64::MAX)), 1.0)
        }
        ("lists.range", _) => new_list(Size::exactly(list.count_or(u64::MAX)), 1.0),
        ("reverse" | "flatten", []) => new_list(size, 1.0),
        ("flatten", [depth]) => new_list(size, depth.count_or(u64::MAX) as f64),
        ("distinct", _) => new_list(size.times(size), sort_factor(false)),
        ("sort", _) => sort(size, item_type.unwrap_or(list.ty)),
        ("sets.contains" | "sets.intersects", [other]) => (size.times(other.size()).max.saturating_add(1), None),
        ("sets.equivalent", [other]) => (scaled(size.times(other.size()).max, 2.0).saturating_add(1), None),
        _ => return None,
    })
}

/// Kubernetes takes the number of comparisons for the size of the result, too.
pub fn sort(size: Size, key: &Type<'_>) -> CallEstimate {
    new_list(size.times(size), sort_factor(matches!(key.name(), "string" | "bytes" | "dyn")))
}

fn new_list(size: Size, cost_per_item: f64) -> CallEstimate {
    (list_call(scaled(size.max, cost_per_item)), Some(size))
}

fn kubernetes(name: &str, args: &[Operand<'_>]) -> u64 {
    const ADDRESS_BYTES: u64 = 16;
    /// Matching a pattern of 128 characters.
    const FORMAT_COST_FACTOR: f64 = 32.0;
    let parse = |text: &Operand<'_>| if text.may_be("string") { traversal(text.max()) } else { 0 };
    match (name, args) {
        ("ip" | "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", [text, ..]) => {
            parse(text)
        }
        ("ip.isCanonical", [text]) => rewrite(text.max()),
        ("containsIP", [_, other]) => rewrite(ADDRESS_BYTES) + parse(other),
        ("containsCIDR", [_, other]) => rewrite(ADDRESS_BYTES) + traversal(ADDRESS_BYTES) + 1 + parse(other),
        ("validate", [_, text]) => scaled(traversal(text.max()), FORMAT_COST_FACTOR),
        _ => 1,
    }
}
