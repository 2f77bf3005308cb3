//! CEL functions of lists and sets.

use std::cmp::Ordering;

use crate::{
    EvalError,
    library::standard,
    syntax::operators::ADD,
    value::{CallResult, Cel},
};

/// The longest list that `lists.range` makes.
pub const MAX_RANGE: i64 = 1_000_000;

pub fn list_functions(name: &str, args: &[Cel]) -> CallResult {
    let Some((items, args)) = args.split_first().and_then(|(list, args)| Some((list.items()?, args))) else {
        return Ok(None);
    };
    let position = |index: Option<usize>| Cel::Int(index.map_or(-1, |index| index as i64));
    let optional = |item: Option<&Cel>| item.cloned().map_or(Cel::NONE, Cel::some);
    Ok(Some(match (name, args) {
        ("isSorted" | "min" | "max", []) if !items.iter().all(is_comparable) => return Err(EvalError::NoSuchOverload),
        ("isSorted", []) => Cel::Bool(items.is_sorted_by(|lhs, rhs| lhs.compare(rhs) != Some(Ordering::Greater))),
        ("sort", []) => sorted(items, items)?,
        ("min" | "max", []) => min_or_max(name, items)?,
        ("sum", zero) => match &items[..] {
            [] => zero.first().cloned().unwrap_or(Cel::Int(0)),
            // Accept only numbers and durations. Summing strings or lists would copy the running total for every item.
            values if !values.iter().all(|item| item.double().is_some() || matches!(item, Cel::Duration(_))) => {
                return Err(EvalError::NoSuchOverload);
            }
            [first, rest @ ..] => {
                rest.iter().try_fold(first.clone(), |sum, item| standard::call(ADD, &[sum, item.clone()]))?
            }
        },
        ("indexOf", [needle]) => position(items.iter().position(|item| item == needle)),
        ("lastIndexOf", [needle]) => position(items.iter().rposition(|item| item == needle)),
        ("first", []) => optional(items.first()),
        ("last", []) => optional(items.last()),
        ("reverse", []) => Cel::list(items.iter().rev().cloned().collect()),
        ("distinct", []) => {
            let mut result = Vec::<Cel>::new();
            for item in items.iter() {
                if !contains(&result, item) {
                    result.push(item.clone());
                }
            }
            Cel::list(result)
        }
        ("slice", [Cel::Int(from), Cel::Int(to)]) => {
            let range = usize::try_from(*from).ok().zip(usize::try_from(*to).ok());
            let part = range.and_then(|(from, to)| items.get(from..to));
            Cel::list(
                part.ok_or_else(|| format!("cannot slice({from}, {to}), list is length {}", items.len()))?.to_vec(),
            )
        }
        ("flatten", []) => Cel::list(flatten_into(Vec::new(), items, 1)),
        ("flatten", [Cel::Int(depth)]) => match u64::try_from(*depth) {
            Ok(depth) => Cel::list(flatten_into(Vec::new(), items, depth)),
            Err(_) => return Err("level must be non-negative".into()),
        },
        _ => return Ok(None),
    }))
}

fn flatten_into(mut result: Vec<Cel>, items: &[Cel], depth: u64) -> Vec<Cel> {
    for item in items {
        match item.items().filter(|_| depth > 0) {
            Some(items) => result = flatten_into(result, items, depth - 1),
            None => result.push(item.clone()),
        }
    }
    result
}

/// The needle is the left operand of `==`, so it decides whether the order within a nested list matters.
pub fn contains(items: &[Cel], needle: &Cel) -> bool {
    items.iter().any(|item| needle.eq(item))
}

fn is_comparable(value: &Cel) -> bool {
    value.is_key() || matches!(value, Cel::Double(_) | Cel::Bytes(_) | Cel::Time(_) | Cel::Duration(_))
}

/// Sorts items by their keys. No item moves past a NaN.
pub fn sorted(items: &[Cel], keys: &[Cel]) -> Result<Cel, EvalError> {
    if !keys.iter().all(|key| is_comparable(key) && key.type_name() == keys[0].type_name()) {
        return Err("list elements must be comparable".into());
    }
    let mut keyed: Vec<_> = keys.iter().zip(items).collect();
    for run in keyed.split_mut(|(key, _)| key.double().is_some_and(f64::is_nan)) {
        run.sort_by(|(lhs, _), (rhs, _)| lhs.compare(rhs).unwrap_or(Ordering::Equal));
    }
    Ok(Cel::list(keyed.into_iter().map(|(_, item)| item.clone()).collect()))
}

fn min_or_max(name: &str, items: &[Cel]) -> Result<Cel, EvalError> {
    let better = Some(if name == "min" { Ordering::Less } else { Ordering::Greater });
    let best = items.iter().reduce(|best, item| if item.compare(best) == better { item } else { best });
    best.cloned().ok_or_else(|| format!("{name} called on empty list").into())
}

pub fn set_functions(name: &str, args: &[Cel]) -> CallResult {
    let [lhs, rhs] = args else { return Ok(None) };
    let (Some(lhs), Some(rhs)) = (lhs.items(), rhs.items()) else { return Ok(None) };
    let contains_all = |lhs: &[Cel], rhs: &[Cel]| rhs.iter().all(|item| contains(lhs, item));
    Ok(Some(Cel::Bool(match name {
        "sets.contains" => contains_all(lhs, rhs),
        "sets.equivalent" => contains_all(lhs, rhs) && contains_all(rhs, lhs),
        "sets.intersects" => lhs.iter().any(|item| contains(rhs, item)),
        _ => return Ok(None),
    })))
}
