//! CEL's standard operators and functions, applied to evaluated arguments. A method's receiver is the first argument.
//! <https://github.com/google/cel-spec/blob/master/doc/langdef.md#list-of-standard-definitions>
//! <https://github.com/google/cel-go/blob/master/ext/README.md>

use api::meta;

use crate::{
    EvalError,
    library::{
        cidr, ip, lists, named_format, quantity, semver, strings,
        time::{self, Time},
        url,
    },
    syntax::operators::*,
    value::{CallResult, Cel},
};

pub fn call(name: &str, args: &[Cel]) -> Result<Cel, EvalError> {
    for library in [
        operators,
        generic_functions,
        conversions,
        time::call,
        strings::call,
        lists::list_functions,
        lists::set_functions,
        quantity::call,
        semver::call,
        ip::call,
        cidr::call,
        url::call,
        named_format::call,
    ] {
        if let Some(found) = library(name, args)? {
            return Ok(found);
        }
    }
    Err(EvalError::NoSuchOverload)
}

fn operators(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        (LOGICAL_NOT, [Cel::Bool(is_true)]) => Cel::Bool(!is_true),
        (NEGATE, [Cel::Int(number)]) => Cel::Int(number.checked_neg().ok_or("integer overflow")?),
        (NEGATE, [Cel::Double(number)]) => Cel::Double(-number),
        (NEGATE, [Cel::Duration(nanos)]) => Cel::Duration(nanos.checked_neg().ok_or("integer overflow")?),
        (EQUALS, [lhs, rhs]) => Cel::Bool(lhs == rhs),
        (NOT_EQUALS, [lhs, rhs]) => Cel::Bool(lhs != rhs),
        (IN, [key, Cel::Map(map)]) => Cel::Bool(map.get(key).is_some()),
        (IN, [item, list]) => Cel::Bool(lists::contains(list.items().ok_or(EvalError::NoSuchOverload)?, item)),
        (LESS | LESS_EQUALS | GREATER | GREATER_EQUALS, [lhs, rhs]) => {
            let Some(order) = lhs.compare(rhs) else {
                let has_nan = lhs.double().is_some_and(|lhs| lhs.is_nan() || rhs.double().is_some());
                return Err(if has_nan { "NaN values cannot be ordered".into() } else { EvalError::NoSuchOverload });
            };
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
                SUBTRACT => lhs.checked_sub(*rhs),
                MULTIPLY => lhs.checked_mul(*rhs),
                DIVIDE if *rhs == 0 => return Err("division by zero".into()),
                MODULO if *rhs == 0 => return Err("modulus by zero".into()),
                DIVIDE => lhs.checked_div(*rhs),
                MODULO => lhs.checked_rem(*rhs),
                _ => return Ok(None),
            };
            Cel::Int(result.ok_or("integer overflow")?)
        }
        (_, [Cel::Uint(lhs), Cel::Uint(rhs)]) => {
            let result = match name {
                ADD => lhs.checked_add(*rhs),
                SUBTRACT => lhs.checked_sub(*rhs),
                MULTIPLY => lhs.checked_mul(*rhs),
                DIVIDE => Some(lhs.checked_div(*rhs).ok_or("division by zero")?),
                MODULO => Some(lhs.checked_rem(*rhs).ok_or("modulus by zero")?),
                _ => return Ok(None),
            };
            Cel::Uint(result.ok_or("unsigned integer overflow")?)
        }
        (ADD, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs + rhs),
        (SUBTRACT, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs - rhs),
        (MULTIPLY, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs * rhs),
        (DIVIDE, [Cel::Double(lhs), Cel::Double(rhs)]) => Cel::Double(lhs / rhs),
        (ADD, [Cel::String(lhs), Cel::String(rhs)]) => Cel::string(&[&**lhs, &**rhs].concat()),
        (ADD, [Cel::Bytes(lhs), Cel::Bytes(rhs)]) => Cel::Bytes([&**lhs, &**rhs].concat().into()),
        (ADD, [lhs, rhs]) => return Ok(lhs.concat(rhs)),
        _ => return Ok(None),
    }))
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
        ("size", list) => Cel::Int(list.items().ok_or(EvalError::NoSuchOverload)?.len() as i64),
        ("lists.range", Cel::Int(count @ 0..=lists::MAX_RANGE)) => Cel::list((0..*count).map(Cel::Int).collect()),
        ("lists.range", Cel::Int(_)) => return Err(format!("lists.range takes 0 to {}", lists::MAX_RANGE).into()),
        ("optional.ofNonZeroValue", value) if value.is_zero() => Cel::NONE,
        ("optional.of" | "optional.ofNonZeroValue", value) => Cel::some(value.clone()),
        ("hasValue", Cel::Optional(value)) => Cel::Bool(value.is_some()),
        ("value", Cel::Optional(Some(value))) => Cel::clone(value),
        ("value", Cel::Optional(None)) => return Err("optional.none() dereference".into()),
        ("optional.unwrap" | "unwrapOpt", list) => {
            let items = list.items().ok_or(EvalError::NoSuchOverload)?.iter();
            let unwrap = |item: &Cel| match item {
                Cel::Optional(item) => item.as_deref().cloned().map(Ok),
                _ => Some(Err(EvalError::NoSuchOverload)),
            };
            Cel::list(items.filter_map(unwrap).collect::<Result<_, _>>()?)
        }
        _ => return Ok(None),
    }))
}

/// Type conversions, including identity conversions.
fn conversions(name: &str, args: &[Cel]) -> CallResult {
    let [value] = args else { return Ok(None) };
    let conversion_error =
        || EvalError::TypeConversion(format!("{} is not a valid {name}", value.display_string()).into());
    Ok(Some(match (name, value) {
        ("bool", Cel::Bool(_))
        | ("int", Cel::Int(_))
        | ("uint", Cel::Uint(_))
        | ("bytes", Cel::Bytes(_))
        | ("string", Cel::String(_))
        | ("timestamp", Cel::Time(_))
        | ("duration", Cel::Duration(_)) => value.clone(),
        ("bool", Cel::String(text)) => match &**text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Cel::Bool(true),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Cel::Bool(false),
            _ => return Err(conversion_error()),
        },
        ("int", Cel::Uint(number)) => Cel::Int(i64::try_from(*number).map_err(|_| "integer overflow")?),
        ("int", Cel::Double(number)) if number.abs() < i64::MAX as f64 => Cel::Int(*number as i64),
        ("int", Cel::Double(_)) => return Err("integer overflow".into()),
        ("int", Cel::String(text)) => Cel::Int(text.parse().map_err(|_| conversion_error())?),
        ("int", Cel::Time(time)) => Cel::Int(time.seconds),
        ("int", Cel::Duration(nanos)) => Cel::Int(*nanos),
        ("uint", Cel::Int(number)) => Cel::Uint(u64::try_from(*number).map_err(|_| "unsigned integer overflow")?),
        ("uint", Cel::Double(number)) if (0.0..u64::MAX as f64).contains(number) => Cel::Uint(*number as u64),
        ("uint", Cel::Double(_)) => return Err("unsigned integer overflow".into()),
        ("uint", Cel::String(text)) if text.starts_with('+') => return Err(conversion_error()),
        ("uint", Cel::String(text)) => Cel::Uint(text.parse().map_err(|_| conversion_error())?),
        ("double", Cel::String(text)) => {
            let is_in_range = |number: &f64| number.is_finite() || !text.contains(|char: char| char.is_ascii_digit());
            Cel::Double(text.parse().ok().filter(is_in_range).ok_or_else(conversion_error)?)
        }
        ("double", number) => Cel::Double(number.double().ok_or(EvalError::NoSuchOverload)?),
        ("bytes", Cel::String(text)) => Cel::Bytes(text.as_bytes().into()),
        ("string", Cel::Bytes(bytes)) => Cel::string(str::from_utf8(bytes).map_err(|_| "invalid UTF-8 in bytes")?),
        ("string", Cel::Bool(_) | Cel::Int(_) | Cel::Uint(_) | Cel::Double(_)) => Cel::string(&value.display_string()),
        ("string", Cel::Time(_) | Cel::Duration(_) | Cel::Ip(_) | Cel::Network(_)) => {
            Cel::string(&value.display_string())
        }
        ("timestamp", Cel::String(text)) => Time::parse(text).ok_or_else(conversion_error)?.checked()?,
        ("timestamp", Cel::Int(seconds)) => Time::from_seconds(*seconds).checked()?,
        ("duration", Cel::String(text)) => Cel::Duration(meta::time::duration(text).ok_or_else(conversion_error)?),
        _ => return Ok(None),
    }))
}

impl Cel {
    fn is_zero(&self) -> bool {
        match self {
            Cel::Null | Cel::Bool(false) | Cel::Duration(0) => true,
            Cel::Time(time) => time.is_zero(),
            Cel::String(text) => text.is_empty(),
            Cel::Bytes(bytes) => bytes.is_empty(),
            Cel::Map(map) => map.entries().is_empty(),
            value => value.double() == Some(0.0) || value.items().is_some_and(|items| items.is_empty()),
        }
    }
}
