//! Splits a CEL expression into tokens.

use crate::{diagnostics::Issue, value::Cel};

/// A symbol stands before its prefixes.
const SYMBOLS: [&str; 24] = [
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",", "(", ")", "[", "]",
    "{", "}",
];

#[derive(Clone, Debug)]
pub enum Token<'t> {
    Symbol(&'static str),
    Name(&'t str),
    /// A field name in backticks.
    QuotedName(&'t str),
    /// An int without its sign, on which its range depends.
    Int(u64),
    Literal(Cel),
    End,
}

/// Returns the tokens with their byte offsets, followed by [`Token::End`].
pub fn tokenize(text: &str) -> Result<Vec<(usize, Token<'_>)>, Issue> {
    let mut tokens = Vec::new();
    let mut rest = text;
    loop {
        rest = rest.trim_ascii_start();
        let offset = text.len() - rest.len();
        if rest.is_empty() {
            tokens.push((offset, Token::End));
            return Ok(tokens);
        } else if rest.starts_with("//") {
            take_while(&mut rest, |char| char != '\n');
        } else {
            tokens.push((offset, token(&mut rest).ok_or_else(|| Issue::new(offset, "Syntax error: invalid token"))?));
        }
    }
}

fn token<'t>(rest: &mut &'t str) -> Option<Token<'t>> {
    if let [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] = rest.as_bytes() {
        return number(rest);
    }
    if let Some(symbol) = SYMBOLS.into_iter().find(|symbol| skip(rest, symbol)) {
        return Some(Token::Symbol(symbol));
    }
    if skip(rest, "`") {
        let name = take_while(rest, |char| char.is_ascii_alphanumeric() || "_.-/ ".contains(char));
        return (skip(rest, "`") && !name.is_empty()).then_some(Token::QuotedName(name));
    }
    Some(match take_while(rest, |char| char.is_ascii_alphanumeric() || char == '_') {
        "in" => Token::Symbol("in"),
        "true" => Token::Literal(Cel::Bool(true)),
        "false" => Token::Literal(Cel::Bool(false)),
        "null" => Token::Literal(Cel::Null),
        prefix if rest.starts_with(['"', '\'']) => Token::Literal(string(&prefix.to_ascii_lowercase(), rest)?),
        "" => return None,
        name => Token::Name(name),
    })
}

fn number<'t>(rest: &mut &str) -> Option<Token<'t>> {
    let start = *rest;
    let radix = if skip(rest, "0x") { 16 } else { 10 };
    let digits = take_while(rest, |char| char.is_digit(radix));
    if radix == 10 {
        for markers in [&["."][..], &["e", "E", "e+", "E+", "e-", "E-"]] {
            let text = *rest;
            let mut tails = markers.iter().filter_map(|marker| text.strip_prefix(marker));
            if let Some(tail) = tails.find(|tail| tail.starts_with(|char: char| char.is_ascii_digit())) {
                *rest = tail.trim_start_matches(|char: char| char.is_ascii_digit());
            }
        }
        let text = &start[..start.len() - rest.len()];
        if text != digits {
            let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
            return Some(Token::Literal(Cel::Double(number)));
        }
    }
    let number = u64::from_str_radix(digits, radix).ok()?;
    Some(if skip(rest, "u") || skip(rest, "U") { Token::Literal(Cel::Uint(number)) } else { Token::Int(number) })
}

fn string(prefix: &str, rest: &mut &str) -> Option<Cel> {
    if !["", "r", "b", "br"].contains(&prefix) {
        return None;
    }
    let is_raw = prefix.contains('r');
    let is_bytes = prefix.contains('b');
    let quote = ["'''", "\"\"\"", "'", "\""].into_iter().find(|quote| skip(rest, quote))?;
    let mut bytes = Vec::new();
    while !skip(rest, quote) {
        let char = match take_char(rest)? {
            '\r' | '\n' if quote.len() == 1 => return None,
            '\r' => {
                skip(rest, "\n");
                '\n'
            }
            '\\' if is_raw => '\\',
            '\\' if is_bytes && rest.starts_with(['u', 'U']) => return None,
            '\\' if is_bytes => {
                bytes.push(u8::try_from(escape(rest)?).ok()?);
                continue;
            }
            '\\' => escape(rest)?,
            char => char,
        };
        bytes.extend(char.encode_utf8(&mut [0; 4]).bytes());
    }
    Some(if is_bytes { Cel::Bytes(bytes.into()) } else { Cel::string(str::from_utf8(&bytes).ok()?) })
}

/// Reads what follows a backslash.
fn escape(rest: &mut &str) -> Option<char> {
    match take_char(rest)? {
        'a' => Some('\x07'),
        'b' => Some('\x08'),
        'f' => Some('\x0c'),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'v' => Some('\x0b'),
        char @ ('\\' | '?' | '"' | '\'' | '`') => Some(char),
        'x' | 'X' => char::from_u32(take_digits(rest, 2, 16)?),
        'u' => char::from_u32(take_digits(rest, 4, 16)?),
        'U' => char::from_u32(take_digits(rest, 8, 16)?),
        // The first of three octal digits.
        digit @ '0'..='3' => char::from_u32(digit.to_digit(8)? * 0o100 + take_digits(rest, 2, 8)?),
        _ => None,
    }
}

/// Reads a number of exactly `count` digits.
fn take_digits(rest: &mut &str, count: usize, radix: u32) -> Option<u32> {
    let mut number = 0;
    for _ in 0..count {
        number = number * radix + take_char(rest)?.to_digit(radix)?;
    }
    Some(number)
}

fn skip(rest: &mut &str, prefix: &str) -> bool {
    let Some(tail) = rest.strip_prefix(prefix) else { return false };
    *rest = tail;
    true
}

fn take_char(rest: &mut &str) -> Option<char> {
    let char = rest.chars().next()?;
    *rest = &rest[char.len_utf8()..];
    Some(char)
}

fn take_while<'t>(rest: &mut &'t str, accepts: impl Fn(char) -> bool) -> &'t str {
    let (head, tail) = rest.split_at(rest.find(|char| !accepts(char)).unwrap_or(rest.len()));
    *rest = tail;
    head
}
