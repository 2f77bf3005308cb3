//! CEL string functions.
//! <https://pkg.go.dev/github.com/google/cel-go/ext#Strings>

use std::sync::Arc;

use crate::{
    EvalError,
    library::{formatting::formatted, regex_cache},
    value::{CallResult, Cel},
};

/// Calls a string function. Indexes count characters, not bytes.
pub fn call(name: &str, args: &[Cel]) -> CallResult {
    if let ("join", [list, extra_args @ ..]) = (name, args) {
        let text = |item: &Cel| {
            if let Cel::String(text) = item { Ok(Arc::clone(text)) } else { Err(EvalError::NoSuchOverload) }
        };
        let parts = list.items().ok_or(EvalError::NoSuchOverload)?.iter().map(text).collect::<Result<Vec<_>, _>>()?;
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
        ("findAll" | "split", [_, limit]) | ("replace", [_, _, limit]) if !matches!(limit, Cel::Int(_)) => {
            return Ok(None);
        }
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
        ("indexOf" | "lastIndexOf", [Cel::String(part), Cel::Int(from)]) if part.is_empty() => {
            char_index(byte_offset(*from)?.or(Some(text.len())))
        }
        ("indexOf", [Cel::String(part)]) => char_index(text.find(&**part)),
        ("indexOf", [Cel::String(part), Cel::Int(from)]) => {
            char_index(byte_offset(*from)?.and_then(|from| Some(from + text[from..].find(&**part)?)))
        }
        ("lastIndexOf", [Cel::String(part)]) => char_index(text.rfind(&**part)),
        ("lastIndexOf", [Cel::String(part), Cel::Int(to)]) => {
            char_index(byte_offset(*to)?.filter(|to| *to < text.len()).and_then(|to| {
                let end = (0..=text.len().min(to + part.len())).rev().find(|end| text.is_char_boundary(*end))?;
                text[..end].rfind(&**part)
            }))
        }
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
            return Err(format!("invalid substring range. start: {from}, end: {to}").into());
        }
        ("format", [values]) => Cel::string(&formatted(text, values.items().ok_or(EvalError::NoSuchOverload)?)?),
        ("jsonpatch.escapeKey", []) => Cel::string(&text.replace('~', "~0").replace('/', "~1")),
        _ => return Ok(None),
    }))
}

pub fn quoted(text: &str) -> String {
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
