//! CEL's standard operators and functions, applied to evaluated arguments. A method's receiver is the first argument.
//! <https://github.com/google/cel-spec/blob/master/doc/langdef.md#list-of-standard-definitions>
//! <https://github.com/google/cel-go/blob/master/ext/README.md>

use std::cmp::Ordering;

use cel::common::ast::operators::{
    ADD, DIVIDE, GREATER, GREATER_EQUALS, IN, INDEX, LESS, LESS_EQUALS, LOGICAL_NOT, MODULO, MULTIPLY, NEGATE,
    SUBSTRACT,
};
use jiff::{
    SignedDuration, Timestamp,
    tz::{Offset, TimeZone},
};

use crate::{
    cel::{
        library::{kubernetes, strings},
        value::{CallResult, Cel, NO_OVERLOAD},
    },
    meta::time,
};

pub fn call(name: &str, args: &[Cel]) -> Result<Cel, String> {
    for library in [
        operators,
        generic_functions,
        conversions,
        time_functions,
        strings::call,
        list_functions,
        set_functions,
        kubernetes::call,
    ] {
        if let Some(found) = library(name, args)? {
            return Ok(found);
        }
    }
    Err(NO_OVERLOAD.to_owned())
}

fn operators(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        (LOGICAL_NOT, [Cel::Bool(is_true)]) => Cel::Bool(!is_true),
        (NEGATE, [Cel::Int(number)]) => Cel::Int(number.checked_neg().ok_or("integer overflow")?),
        (NEGATE, [Cel::Double(number)]) => Cel::Double(-number),
        (INDEX, [from, key]) => from.index_by(key)?,
        (IN, [key, Cel::Map(map)]) => Cel::Bool(map.get(key).is_some()),
        (IN, [item, list]) => Cel::Bool(list.items().ok_or(NO_OVERLOAD)?.contains(item)),
        (LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, [lhs, rhs]) => {
            let order = lhs.compare(rhs).ok_or(NO_OVERLOAD)?;
            Cel::Bool(match name {
                LESS => order.is_lt(),
                LESS_EQUALS => order.is_le(),
                GREATER => order.is_gt(),
                _ => order.is_ge(),
            })
        }
        (_, [Cel::Int(lhs), Cel::Int(rhs)]) => {
            let result = match name {
                ADD => lhs.checked_add(*rhs),
                SUBSTRACT => lhs.checked_sub(*rhs),
                MULTIPLY => lhs.checked_mul(*rhs),
                DIVIDE if *rhs == 0 => return Err("division by zero".to_owned()),
                MODULO if *rhs == 0 => return Err("modulus by zero".to_owned()),
                DIVIDE => lhs.checked_div(*rhs),
                MODULO => lhs.checked_rem(*rhs),
                _ => return Ok(None),
            };
            Cel::Int(result.ok_or("integer overflow")?)
        }
        (_, [Cel::Uint(lhs), Cel::Uint(rhs)]) => {
            let result = match name {
                ADD => lhs.checked_add(*rhs),
                SUBSTRACT => lhs.checked_sub(*rhs),
                MULTIPLY => lhs.checked_mul(*rhs),
                DIVIDE => Some(lhs.checked_div(*rhs).ok_or("division by zero")?),
                MODULO => Some(lhs.checked_rem(*rhs).ok_or("modulus by zero")?),
                _ => return Ok(None),
            };
            Cel::Uint(result.ok_or("unsigned integer overflow")?)
        }
        (ADD, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs + rhs),
        (SUBSTRACT, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs - rhs),
        (MULTIPLY, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs * rhs),
        (DIVIDE, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs / rhs),
        (ADD, [Cel::String(lhs), Cel::String(rhs)]) => Cel::string(&[&**lhs, &**rhs].concat()),
        (ADD, [Cel::Bytes(lhs), Cel::Bytes(rhs)]) => Cel::Bytes([&**lhs, &**rhs].concat().into()),
        (ADD, [Cel::Time(time), Cel::Duration(nanos)] | [Cel::Duration(nanos), Cel::Time(time)]) => {
            shift_timestamp(*time, SignedDuration::from_nanos(*nanos))?
        }
        (SUBSTRACT, [Cel::Time(time), Cel::Duration(nanos)]) => {
            shift_timestamp(*time, -SignedDuration::from_nanos(*nanos))?
        }
        (SUBSTRACT, [Cel::Time(lhs), Cel::Time(rhs)]) => checked_duration(lhs.duration_since(*rhs).as_nanos())?,
        (ADD, [Cel::Duration(lhs), Cel::Duration(rhs)]) => checked_duration(i128::from(*lhs) + i128::from(*rhs))?,
        (SUBSTRACT, [Cel::Duration(lhs), Cel::Duration(rhs)]) => checked_duration(i128::from(*lhs) - i128::from(*rhs))?,
        (ADD, [lhs, rhs]) => return Ok(lhs.concat(rhs)),
        _ => return Ok(None),
    }))
}

fn checked_duration(nanos: i128) -> Result<Cel, String> {
    i64::try_from(nanos).map(Cel::Duration).map_err(|_| "duration overflow".to_owned())
}

fn shift_timestamp(time: Timestamp, offset: SignedDuration) -> Result<Cel, String> {
    time.checked_add(offset).ok().and_then(in_range).ok_or_else(|| "timestamp overflow".to_owned())
}

/// Rejects timestamps before the year 1.
fn in_range(time: Timestamp) -> Option<Cel> {
    const MIN_UNIX_SECONDS: i64 = -62_135_596_800;
    (time.as_second() >= MIN_UNIX_SECONDS).then_some(Cel::Time(time))
}

/// Functions that accept several types.
fn generic_functions(name: &str, args: &[Cel]) -> CallResult {
    let value = match (name, args) {
        ("optional.none", []) => return Ok(Some(Cel::NONE)),
        (_, [value]) => value,
        _ => return Ok(None),
    };
    Ok(Some(match (name, value) {
        ("type", value) => Cel::Type(value.type_name()),
        ("dyn", value) => value.clone(),
        ("size", Cel::String(text)) => Cel::Int(text.chars().count() as i64),
        ("size", Cel::Bytes(bytes)) => Cel::Int(bytes.len() as i64),
        ("size", Cel::Map(map)) => Cel::Int(map.entries().len() as i64),
        ("size", list) => Cel::Int(list.items().ok_or(NO_OVERLOAD)?.len() as i64),
        ("lists.range", Cel::Int(count)) => Cel::list((0..*count).map(Cel::Int).collect()),
        ("optional.ofNonZeroValue", value) if value.is_zero() => Cel::NONE,
        ("optional.of" | "optional.ofNonZeroValue", value) => Cel::some(value.clone()),
        ("hasValue", Cel::Optional(value)) => Cel::Bool(value.is_some()),
        ("value", Cel::Optional(Some(value))) => Cel::clone(value),
        ("value", Cel::Optional(None)) => return Err("optional.none() dereference".to_owned()),
        ("optional.unwrap" | "unwrapOpt", list) => {
            let items = list.items().ok_or(NO_OVERLOAD)?.iter();
            let unwrap = |item: &Cel| if let Cel::Optional(item) = item { item.as_deref().cloned() } else { None };
            Cel::list(items.filter_map(unwrap).collect())
        }
        _ => return Ok(None),
    }))
}

/// Type conversions, including identity conversions.
fn conversions(name: &str, args: &[Cel]) -> CallResult {
    let [value] = args else { return Ok(None) };
    let conversion_error = || format!("type conversion error: {} is not a valid {name}", value.display_string());
    Ok(Some(match (name, value) {
        ("bool", Cel::Bool(_))
        | ("int", Cel::Int(_))
        | ("uint", Cel::Uint(_))
        | ("bytes", Cel::Bytes(_))
        | ("string", Cel::String(_))
        | ("timestamp", Cel::Time(_))
        | ("duration", Cel::Duration(_)) => value.clone(),
        ("bool", Cel::String(text)) => match &**text {
            "1" | "t" | "true" | "TRUE" | "True" => Cel::Bool(true),
            "0" | "f" | "false" | "FALSE" | "False" => Cel::Bool(false),
            _ => return Err(conversion_error()),
        },
        ("int", Cel::Uint(number)) => Cel::Int(i64::try_from(*number).map_err(|_| "integer overflow")?),
        ("int", Cel::Double(number)) if number.abs() < i64::MAX as f64 => Cel::Int(*number as i64),
        ("int", Cel::Double(_)) => return Err("integer overflow".to_owned()),
        ("int", Cel::String(text)) => Cel::Int(text.parse().map_err(|_| conversion_error())?),
        ("int", Cel::Time(time)) => Cel::Int(time.as_second()),
        ("uint", Cel::Int(number)) => Cel::Uint(u64::try_from(*number).map_err(|_| "unsigned integer overflow")?),
        ("uint", Cel::Double(number)) if (0.0..u64::MAX as f64).contains(number) => Cel::Uint(*number as u64),
        ("uint", Cel::Double(_)) => return Err("unsigned integer overflow".to_owned()),
        ("uint", Cel::String(text)) => Cel::Uint(text.parse().map_err(|_| conversion_error())?),
        ("double", Cel::String(text)) => Cel::Double(text.parse().map_err(|_| conversion_error())?),
        ("double", number) => Cel::Double(number.double().ok_or(NO_OVERLOAD)?),
        ("bytes", Cel::String(text)) => Cel::Bytes(text.as_bytes().into()),
        ("string", Cel::Bytes(bytes)) => Cel::string(str::from_utf8(bytes).map_err(|_| "invalid UTF-8 in bytes")?),
        ("string", Cel::Bool(_) | Cel::Int(_) | Cel::Uint(_) | Cel::Double(_)) => Cel::string(&value.display_string()),
        ("string", Cel::Time(_) | Cel::Duration(_) | Cel::Ip(_) | Cel::Network(_)) => {
            Cel::string(&value.display_string())
        }
        ("timestamp", Cel::String(text)) => text.parse().ok().and_then(in_range).ok_or_else(conversion_error)?,
        ("timestamp", Cel::Int(second)) => {
            Timestamp::from_second(*second).ok().and_then(in_range).ok_or("timestamp overflow")?
        }
        ("duration", Cel::String(text)) => Cel::Duration(time::duration(text).ok_or_else(conversion_error)?),
        ("duration", Cel::Int(nanos)) => Cel::Duration(*nanos),
        _ => return Ok(None),
    }))
}

impl Cel {
    /// Indexes a list or a map.
    pub fn index_by(&self, key: &Cel) -> Result<Cel, String> {
        if !key.is_key() && key.double().is_none() {
            return Err("unsupported key type".to_owned());
        }
        if let Cel::Map(map) = self {
            return map
                .get(key)
                .or(map.fallback())
                .cloned()
                .ok_or_else(|| format!("no such key: {}", key.display_string()));
        }
        let items = self.items().ok_or(NO_OVERLOAD)?;
        let position =
            key.double().filter(|position| position.fract() == 0.0).ok_or("unsupported index type in list")?;
        let found = if position < 0.0 { None } else { items.get(position as usize) };
        found.cloned().ok_or_else(|| format!("index out of bounds: {}", key.display_string()))
    }

    fn is_zero(&self) -> bool {
        match self {
            Cel::Null | Cel::Bool(false) | Cel::Duration(0) | Cel::Optional(None) => true,
            Cel::String(text) => text.is_empty(),
            Cel::Bytes(bytes) => bytes.is_empty(),
            Cel::Map(map) => map.entries().is_empty(),
            value => value.double() == Some(0.0) || value.items().is_some_and(|items| items.is_empty()),
        }
    }
}

/// Timestamp and duration accessors. A time zone is a name or a UTC offset such as `-05:00`.
fn time_functions(name: &str, args: &[Cel]) -> CallResult {
    const NANOS_PER_SECOND: i64 = 1_000_000_000;
    let (time, zone) = match args {
        [Cel::Duration(nanos)] => {
            let unit = match name {
                "getHours" => 3600 * NANOS_PER_SECOND,
                "getMinutes" => 60 * NANOS_PER_SECOND,
                "getSeconds" => NANOS_PER_SECOND,
                "getMilliseconds" => NANOS_PER_SECOND / 1000,
                _ => return Ok(None),
            };
            return Ok(Some(Cel::Int(nanos / unit)));
        }
        [Cel::Time(time)] => (time, TimeZone::UTC),
        [Cel::Time(time), Cel::String(name)] => {
            (time, parse_zone(name).ok_or_else(|| format!("unknown time zone {name}"))?)
        }
        _ => return Ok(None),
    };
    let zoned = time.to_zoned(zone);
    let part: i64 = match name {
        "getFullYear" => zoned.year().into(),
        "getMonth" => (zoned.month() - 1).into(),
        "getDate" => zoned.day().into(),
        "getDayOfMonth" => (zoned.day() - 1).into(),
        "getDayOfWeek" => zoned.weekday().to_sunday_zero_offset().into(),
        "getDayOfYear" => (zoned.day_of_year() - 1).into(),
        "getHours" => zoned.hour().into(),
        "getMinutes" => zoned.minute().into(),
        "getSeconds" => zoned.second().into(),
        "getMilliseconds" => zoned.millisecond().into(),
        _ => return Ok(None),
    };
    Ok(Some(Cel::Int(part)))
}

fn parse_zone(name: &str) -> Option<TimeZone> {
    let Some((hours, minutes)) = name.split_once(':') else { return TimeZone::get(name).ok() };
    let (offset_hours, offset_minutes) = (i32::from(hours.parse::<i8>().ok()?), i32::from(minutes.parse::<u8>().ok()?));
    let offset_minutes = if hours.starts_with('-') { -offset_minutes } else { offset_minutes };
    Offset::from_seconds(offset_hours * 3600 + offset_minutes * 60).ok().map(TimeZone::fixed)
}

fn list_functions(name: &str, args: &[Cel]) -> CallResult {
    let Some((items, args)) = args.split_first().and_then(|(list, args)| Some((list.items()?, args))) else {
        return Ok(None);
    };
    let position = |index: Option<usize>| Cel::Int(index.map_or(-1, |index| index as i64));
    let optional = |item: Option<&Cel>| item.cloned().map_or(Cel::NONE, Cel::some);
    Ok(Some(match (name, args) {
        ("isSorted", []) => {
            let in_order = |pair: &[Cel]| Some(pair[0].compare(&pair[1])?.is_le());
            let ordered_pairs = items.windows(2).map(in_order).collect::<Option<Vec<_>>>();
            Cel::Bool(ordered_pairs.ok_or(NO_OVERLOAD)?.iter().all(|ordered| *ordered))
        }
        ("sort", []) => sorted(items.iter().map(|item| (item.clone(), item.clone())).collect())?,
        ("min" | "max", []) => min_or_max(name, items)?,
        ("sum", []) => match &items[..] {
            [] => Cel::Int(0),
            // Accept only numbers and durations. Summing strings or lists would copy the running total for every item.
            values if !values.iter().all(|item| item.double().is_some() || matches!(item, Cel::Duration(_))) => {
                return Err(NO_OVERLOAD.to_owned());
            }
            [first, rest @ ..] => rest.iter().try_fold(first.clone(), |sum, item| call(ADD, &[sum, item.clone()]))?,
        },
        ("indexOf", [needle]) => position(items.iter().position(|item| item == needle)),
        ("lastIndexOf", [needle]) => position(items.iter().rposition(|item| item == needle)),
        ("first", []) => optional(items.first()),
        ("last", []) => optional(items.last()),
        ("reverse", []) => Cel::list(items.iter().rev().cloned().collect()),
        ("distinct", []) => {
            let mut result = Vec::<Cel>::new();
            for item in items.iter() {
                if !result.contains(item) {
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
        ("flatten", [Cel::Int(depth)]) => match u32::try_from(*depth) {
            Ok(depth) => Cel::list(flatten_into(Vec::new(), items, depth)),
            Err(_) => return Err("level must be non-negative".to_owned()),
        },
        _ => return Ok(None),
    }))
}

fn flatten_into(mut result: Vec<Cel>, items: &[Cel], depth: u32) -> Vec<Cel> {
    for item in items {
        match item.items().filter(|_| depth > 0) {
            Some(items) => result = flatten_into(result, items, depth - 1),
            None => result.push(item.clone()),
        }
    }
    result
}

/// Sorts `(key, item)` pairs by key and returns the list of items.
pub fn sorted(mut keyed: Vec<(Cel, Cel)>) -> Result<Cel, String> {
    if !keyed.iter().all(|(key, _)| key.compare(&keyed[0].0).is_some()) {
        return Err("list elements must be comparable".to_owned());
    }
    keyed.sort_by(|(lhs, _), (rhs, _)| lhs.compare(rhs).unwrap_or(Ordering::Equal));
    Ok(Cel::list(keyed.into_iter().map(|(_, item)| item).collect()))
}

/// Returns the minimum or maximum item.
fn min_or_max(name: &str, items: &[Cel]) -> Result<Cel, String> {
    let (first, rest) = items.split_first().ok_or_else(|| format!("{name} called on empty list"))?;
    let is_better = |new: &Cel, old: &Cel| {
        let order = new.compare(old).ok_or(NO_OVERLOAD)?;
        Ok::<_, String>(if name.ends_with("min") || name.ends_with("least") { order.is_lt() } else { order.is_gt() })
    };
    let best =
        rest.iter().try_fold(first, |best, item| Ok::<_, String>(if is_better(item, best)? { item } else { best }));
    best.cloned()
}

fn set_functions(name: &str, args: &[Cel]) -> CallResult {
    let [lhs, rhs] = args else { return Ok(None) };
    let (Some(lhs), Some(rhs)) = (lhs.items(), rhs.items()) else { return Ok(None) };
    let contains_all = |lhs: &[Cel], rhs: &[Cel]| rhs.iter().all(|item| lhs.contains(item));
    Ok(Some(Cel::Bool(match name {
        "sets.contains" => contains_all(lhs, rhs),
        "sets.equivalent" => contains_all(lhs, rhs) && contains_all(rhs, lhs),
        "sets.intersects" => lhs.iter().any(|item| rhs.contains(item)),
        _ => return Ok(None),
    })))
}
