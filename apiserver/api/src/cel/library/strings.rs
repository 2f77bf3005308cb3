//! CEL string functions.
//! <https://pkg.go.dev/github.com/google/cel-go/ext#Strings>

use std::sync::Arc;

use crate::cel::{
    library::regex_cache,
    value::{CallResult, Cel, NO_OVERLOAD},
};

/// Calls a string function. Indexes count characters, not bytes.
pub fn call(name: &str, args: &[Cel]) -> CallResult {
    if let ("join", [list, extra_args @ ..]) = (name, args) {
        let text = |item: &Cel| if let Cel::String(text) = item { Ok(Arc::clone(text)) } else { Err(NO_OVERLOAD) };
        let parts = list.items().ok_or(NO_OVERLOAD)?.iter().map(text).collect::<Result<Vec<_>, _>>()?;
        return match extra_args {
            [] => Ok(Some(Cel::string(&parts.concat()))),
            [Cel::String(separator)] => Ok(Some(Cel::string(&parts.join(&**separator)))),
            _ => Ok(None),
        };
    }
    let [Cel::String(text), args @ ..] = args else { return Ok(None) };
    let byte_offset = |position: i64| {
        let position = usize::try_from(position).map_err(|_| format!("index out of range: {position}"))?;
        Ok::<_, String>(text.char_indices().map(|(offset, _)| offset).chain([text.len()]).nth(position))
    };
    let checked_offset =
        |position: i64| byte_offset(position)?.ok_or_else(|| format!("index out of range: {position}"));
    let char_index =
        |offset: Option<usize>| Cel::Int(offset.map_or(-1, |offset| text[..offset].chars().count() as i64));
    let list = |parts: &mut dyn Iterator<Item = &str>| Cel::list(parts.map(Cel::string).collect());
    Ok(Some(match (name, args) {
        ("contains", [Cel::String(part)]) => Cel::Bool(text.contains(&**part)),
        ("startsWith", [Cel::String(part)]) => Cel::Bool(text.starts_with(&**part)),
        ("endsWith", [Cel::String(part)]) => Cel::Bool(text.ends_with(&**part)),
        ("matches", [Cel::String(pattern)]) => Cel::Bool(regex_cache::compile(pattern)?.is_match(text)),
        ("find", [Cel::String(pattern)]) => {
            Cel::string(regex_cache::compile(pattern)?.find(text).map_or("", |found| found.as_str()))
        }
        ("findAll", [Cel::String(pattern), rest @ ..]) => {
            list(&mut regex_cache::compile(pattern)?.find_iter(text).take(limit_arg(rest)).map(|found| found.as_str()))
        }
        ("charAt", [Cel::Int(position)]) => {
            Cel::string(&text[checked_offset(*position)?..].chars().take(1).collect::<String>())
        }
        ("indexOf", [Cel::String(part)]) => char_index(text.find(&**part)),
        ("indexOf", [Cel::String(part), Cel::Int(from)]) => {
            char_index(byte_offset(*from)?.and_then(|from| Some(from + text[from..].find(&**part)?)))
        }
        ("lastIndexOf", [Cel::String(part)]) => char_index(text.rfind(&**part)),
        ("lastIndexOf", [Cel::String(part), Cel::Int(to)]) => char_index(byte_offset(*to)?.and_then(|to| {
            let end = (0..=text.len().min(to + part.len())).rev().find(|end| text.is_char_boundary(*end))?;
            text[..end].rfind(&**part)
        })),
        ("lowerAscii", []) => Cel::string(&text.to_ascii_lowercase()),
        ("upperAscii", []) => Cel::string(&text.to_ascii_uppercase()),
        ("trim", []) => Cel::string(text.trim()),
        ("strings.quote", []) => Cel::string(&quoted(text)),
        ("replace", [Cel::String(from), Cel::String(to), rest @ ..]) => {
            Cel::string(&text.replacen(&**from, to, limit_arg(rest)))
        }
        ("split", [Cel::String(_), Cel::Int(0)]) => Cel::list(Vec::new()),
        // An empty separator splits into characters.
        ("split", [Cel::String(delimiter), rest @ ..]) if delimiter.is_empty() => {
            let (mut parts, mut remaining) = (Vec::new(), &**text);
            while let Some(char) = remaining.chars().next() {
                let end = if parts.len() + 1 < limit_arg(rest) { char.len_utf8() } else { remaining.len() };
                parts.push(Cel::string(&remaining[..end]));
                remaining = &remaining[end..];
            }
            Cel::list(parts)
        }
        ("split", [Cel::String(by), rest @ ..]) => list(&mut text.splitn(limit_arg(rest), &**by)),
        ("substring", [Cel::Int(from)]) => Cel::string(&text[checked_offset(*from)?..]),
        ("substring", [Cel::Int(from), Cel::Int(to)]) if from <= to => {
            Cel::string(&text[checked_offset(*from)?..checked_offset(*to)?])
        }
        ("substring", [Cel::Int(from), Cel::Int(to)]) => {
            return Err(format!("invalid substring range. start: {from}, end: {to}"));
        }
        ("format", [values]) => Cel::string(&formatted(text, values.items().ok_or(NO_OVERLOAD)?)?),
        ("jsonpatch.escapeKey", []) => Cel::string(&text.replace('~', "~0").replace('/', "~1")),
        _ => return Ok(None),
    }))
}

fn quoted(text: &str) -> String {
    let mut out = String::from('"');
    for char in text.chars() {
        match char {
            '\x07' => out.push_str(r"\a"),
            '\x08' => out.push_str(r"\b"),
            '\x0b' => out.push_str(r"\v"),
            '\x0c' => out.push_str(r"\f"),
            '\n' => out.push_str(r"\n"),
            '\r' => out.push_str(r"\r"),
            '\t' => out.push_str(r"\t"),
            '\\' | '"' => out.extend(['\\', char]),
            char => out.push(char),
        }
    }
    out + "\""
}

/// Reads an optional limit argument. Absent or negative means unlimited.
fn limit_arg(args: &[Cel]) -> usize {
    if let [Cel::Int(limit)] = args { usize::try_from(*limit).unwrap_or(usize::MAX) } else { usize::MAX }
}

/// Implements `format`, with clauses such as `%s`, `%d` and `%.2f`.
fn formatted(text: &str, values: &[Cel]) -> Result<String, String> {
    let (mut parts, mut values) = (text.split('%'), values.iter());
    let mut out = parts.next().unwrap_or_default().to_owned();
    while let Some(part) = parts.next() {
        if part.is_empty() {
            // `%%`
            out.push('%');
            out += parts.next().ok_or("unexpected end of string")?;
            continue;
        }
        let (precision, rest) = match part.strip_prefix('.') {
            Some(rest) => rest.split_at(rest.find(|char: char| !char.is_ascii_digit()).unwrap_or(rest.len())),
            None => ("6", part),
        };
        let precision = precision.parse::<u8>().map_err(|_| format!("invalid precision {precision:?}"))?;
        let clause = rest.chars().next().ok_or("unexpected end of string")?;
        let value = values.next().ok_or("not enough arguments to satisfy format string")?;
        let rendered = format_clause(clause, precision.into(), value);
        out += &rendered.ok_or_else(|| format!("%{clause} cannot format a value of type {}", value.type_name()))?;
        out += &rest[clause.len_utf8()..];
    }
    Ok(out)
}

fn format_clause(clause: char, precision: usize, value: &Cel) -> Option<String> {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    Some(match (clause, value) {
        ('s', Cel::Optional(_) | Cel::Quantity(_) | Cel::Version(_) | Cel::Ip(_) | Cel::Network(_) | Cel::Url(_)) => {
            return None;
        }
        ('s', value) => value.display_string(),
        ('d', Cel::Int(_) | Cel::Uint(_)) => value.display_string(),
        ('d' | 'e' | 'f', Cel::Double(number)) if !number.is_finite() => value.display_string(),
        ('b', Cel::Bool(is_true)) => u8::from(*is_true).to_string(),
        ('b', Cel::Uint(number)) => format!("{number:b}"),
        ('o', Cel::Uint(number)) => format!("{number:o}"),
        ('x', Cel::Uint(number)) => format!("{number:x}"),
        ('x', Cel::String(text)) => hex(text.as_bytes()),
        ('x', Cel::Bytes(bytes)) => hex(bytes),
        ('b' | 'o' | 'x', Cel::Int(number)) => {
            let sign = if *number < 0 { "-" } else { "" };
            format!("{sign}{}", format_clause(clause, precision, &Cel::Uint(number.unsigned_abs()))?)
        }
        ('X', value) => format_clause('x', precision, value)?.to_uppercase(),
        ('f', value) => format!("{:.precision$}", value.double()?),
        ('e', value) => {
            let text = format!("{:.precision$e}", value.double()?);
            let (number, exponent) = text.split_once('e')?;
            let exponent = exponent.parse::<i32>().ok()?;
            let superscript = |digit| "⁰¹²³⁴⁵⁶⁷⁸⁹".chars().nth((digit as u8 - b'0').into());
            let digits: String = format!("{:02}", exponent.abs()).chars().filter_map(superscript).collect();
            format!("{number}×10{}{digits}", if exponent < 0 { "⁻" } else { "" })
        }
        _ => return None,
    })
}
