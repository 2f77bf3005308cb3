//! The `format` function of strings, with clauses such as `%s`, `%d` and `%.2f`.

use crate::value::Cel;

/// String, decimal, fixed-point, scientific, binary, hexadecimal in lower and upper case, and octal.
const VERBS: [char; 8] = ['s', 'd', 'f', 'e', 'b', 'x', 'X', 'o'];

pub enum Piece<'t> {
    Text(&'t str),
    Clause { verb: char, precision: u8 },
}

/// Splits a format string.
pub fn pieces(mut rest: &str) -> impl Iterator<Item = Result<Piece<'_>, String>> {
    std::iter::from_fn(move || {
        let text = Some(std::mem::take(&mut rest)).filter(|text| !text.is_empty())?;
        let Some((piece, tail)) = first_piece(text) else { return Some(Err("invalid formatting clause".to_owned())) };
        rest = tail;
        Some(Ok(piece))
    })
}

fn first_piece(text: &str) -> Option<(Piece<'_>, &str)> {
    let Some(clause) = text.strip_prefix('%') else {
        let (plain, rest) = text.split_at(text.find('%').unwrap_or(text.len()));
        return Some((Piece::Text(plain), rest));
    };
    let (precision, rest) = match clause.split_at_checked(1)? {
        ("%", rest) => return Some((Piece::Text("%"), rest)),
        (".", rest) => rest.split_at(rest.find(|char: char| !char.is_ascii_digit())?),
        _ => ("6", clause),
    };
    let verb = rest.chars().next().filter(|verb| VERBS.contains(verb))?;
    Some((Piece::Clause { verb, precision: precision.parse().ok()? }, &rest[1..]))
}

/// Returns whether a clause may be applied to a static type.
pub fn accepts(verb: char, type_name: &str) -> bool {
    let is_integer = matches!(type_name, "int" | "uint");
    match verb {
        _ if type_name == "dyn" => true,
        's' => {
            is_integer
                || matches!(
                    type_name,
                    "double"
                        | "string"
                        | "bytes"
                        | "bool"
                        | "list"
                        | "map"
                        | "timestamp"
                        | "duration"
                        | "type"
                        | "null"
                )
        }
        'd' | 'o' => is_integer,
        'b' => is_integer || type_name == "bool",
        'x' | 'X' => is_integer || matches!(type_name, "string" | "bytes"),
        // A string may be `NaN` or `Infinity`.
        'f' | 'e' => matches!(type_name, "double" | "string"),
        _ => false,
    }
}

pub fn formatted(text: &str, values: &[Cel]) -> Result<String, String> {
    let mut out = String::new();
    let mut values = values.iter();
    for piece in pieces(text) {
        match piece? {
            Piece::Text(text) => out += text,
            Piece::Clause { verb, precision } => {
                let value = values.next().ok_or("too few arguments for the format string")?;
                out += &clause(verb, precision.into(), value)
                    .ok_or_else(|| format!("%{verb} cannot format a value of type {}", value.type_name()))?;
            }
        }
    }
    Ok(out)
}

fn clause(verb: char, precision: usize, value: &Cel) -> Option<String> {
    Some(match (verb, value) {
        ('s', Cel::Bytes(bytes)) => str::from_utf8(bytes).ok()?.to_owned(),
        ('s', Cel::String(_) | Cel::Double(_) | Cel::Time(_) | Cel::Duration(_))
        | ('d', Cel::Int(_) | Cel::Uint(_)) => value.display_string(),
        ('s', _) => literal(value)?,
        ('b', Cel::Bool(is_true)) => u8::from(*is_true).to_string(),
        ('b', Cel::Uint(number)) => format!("{number:b}"),
        ('o', Cel::Uint(number)) => format!("{number:o}"),
        ('x', Cel::Uint(number)) => format!("{number:x}"),
        ('x', Cel::String(text)) => hex::encode(text.as_bytes()),
        ('x', Cel::Bytes(bytes)) => hex::encode(bytes),
        ('b' | 'o' | 'x', Cel::Int(number)) => {
            let sign = if *number < 0 { "-" } else { "" };
            format!("{sign}{}", clause(verb, precision, &Cel::Uint(number.unsigned_abs()))?)
        }
        ('X', _) => clause('x', precision, value)?.to_uppercase(),
        ('f' | 'e', Cel::String(text)) if ["NaN", "Infinity", "-Infinity"].contains(&&**text) => {
            clause(verb, precision, &Cel::Double(text.parse().ok()?))?
        }
        ('f', Cel::Double(number)) => signed(*number, |magnitude| Some(fixed(magnitude, precision)))?,
        // In Kubernetes the precision of `%e` is a width.
        ('e', Cel::Double(number)) => format!("{:>precision$}", signed(*number, scientific)?),
        _ => return None,
    })
}

fn signed(number: f64, digits: impl Fn(f64) -> Option<String>) -> Option<String> {
    let magnitude = match number.abs() {
        magnitude if magnitude.is_nan() => "NaN".to_owned(),
        f64::INFINITY => "∞".to_owned(),
        magnitude => digits(magnitude)?,
    };
    Some(if number < 0.0 { format!("-{magnitude}") } else { magnitude })
}

/// `1,234.50`
fn fixed(number: f64, precision: usize) -> String {
    let mut text = format!("{number:.precision$}");
    let mut ungrouped_digits = text.find('.').unwrap_or(text.len());
    while ungrouped_digits > 3 {
        ungrouped_digits -= 3;
        text.insert(ungrouped_digits, ',');
    }
    text
}

/// `1.500000×10⁰³`
fn scientific(number: f64) -> Option<String> {
    let text = format!("{number:.6e}");
    let (mantissa, exponent) = text.split_once('e')?;
    let (sign, exponent) = exponent.strip_prefix('-').map_or(("", exponent), |exponent| ("⁻", exponent));
    let superscript = |digit: u8| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth((digit - b'0').into());
    let exponent: String = format!("{exponent:0>2}").bytes().filter_map(superscript).collect();
    Some(format!("{mantissa}×10{sign}{exponent}"))
}

/// Writes a value as it appears within a list or map.
fn literal(value: &Cel) -> Option<String> {
    Some(match value {
        Cel::Null | Cel::Bool(_) | Cel::Int(_) | Cel::Uint(_) | Cel::Type(_) => value.display_string(),
        Cel::Double(number) if number.is_finite() => format!("{number:.6}"),
        Cel::Double(_) | Cel::String(_) => printable(&value.display_string()),
        Cel::Bytes(bytes) => format!("b{}", printable(str::from_utf8(bytes).ok()?)),
        Cel::Time(_) => format!("timestamp(\"{}\")", value.display_string()),
        Cel::Duration(_) => format!("duration(\"{}\")", value.display_string()),
        Cel::List(items) | Cel::Set(items, _) => {
            format!("[{}]", items.iter().map(literal).collect::<Option<Vec<_>>>()?.join(", "))
        }
        Cel::Map(map) => {
            let entries = map.entries().iter().map(|(key, value)| literal(key).zip(literal(value)));
            let mut entries = entries.collect::<Option<Vec<_>>>()?;
            entries.sort();
            let entries: Vec<_> = entries.iter().map(|(key, value)| format!("{key}:{value}")).collect();
            format!("{{{}}}", entries.join(", "))
        }
        _ => return None,
    })
}

/// Quotes a string and escapes its invisible characters.
fn printable(text: &str) -> String {
    let mut out = String::new();
    for char in super::strings::quoted(text).chars() {
        match u32::from(char) {
            code if char.is_ascii_control() => out += &format!("\\x{code:02x}"),
            code if char != ' ' && (char.is_control() || char.is_whitespace()) => out += &format!("\\u{code:04x}"),
            _ => out.push(char),
        }
    }
    out
}
