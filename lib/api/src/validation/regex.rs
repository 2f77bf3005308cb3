//! Translates Go (RE2) regular expressions for the `regex` crate. Go treats some more characters as literals, and its
//! character classes are ASCII-only.

use std::{
    iter::{self, Peekable},
    str::Chars,
};

use regex::{Regex, RegexBuilder};
use regex_syntax::{
    ast::{Ast, RepetitionKind, RepetitionRange, parse::Parser},
    hir::translate::Translator,
};

/// Go's limit on a repetition count, including the product of nested counts.
const MAX_REPEAT: u32 = 1000;

/// Compiles a pattern. Returns `None` if it is invalid.
pub fn compile_pattern(text: &str) -> Option<Regex> {
    let text = translate(text);
    parse_ast(&text)?;
    Regex::new(&text).ok()
}

/// The limits for one of the patterns of an Ingress or a route. Every node compiles all of them, and ten bytes such as
/// `\pL{1,100}` compile to megabytes, so the patterns of one object share a fixed amount equally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    text_bytes: usize,
    compiled_bytes: usize,
}

impl Budget {
    /// The longest text of one pattern.
    pub const MAX_PATTERN_BYTES: usize = 4 << 10;
    /// Far more than a path pattern needs: `/api(/|$)(.*)` compiles to a few KiB.
    const PER_PATTERN: Budget = Budget { text_bytes: Budget::MAX_PATTERN_BYTES, compiled_bytes: 1 << 20 };
    /// Enough for a thousand usual patterns.
    const PER_OBJECT: Budget = Budget { text_bytes: 128 << 10, compiled_bytes: 16 << 20 };

    /// The smallest size that [`Budget::compile_and_measure`] reports. Most path patterns fit.
    const MIN_MEASURED_BYTES: usize = 8 << 10;

    pub fn shared_by(patterns: usize) -> Budget {
        let (per_pattern, per_object, patterns) = (Budget::PER_PATTERN, Budget::PER_OBJECT, patterns.max(1));
        Budget {
            text_bytes: per_pattern.text_bytes.min(per_object.text_bytes / patterns),
            compiled_bytes: per_pattern.compiled_bytes.min(per_object.compiled_bytes / patterns),
        }
    }

    /// Like [`compile_pattern`], but also returns `None` for a pattern that exceeds the budget.
    pub fn compile(self, text: &str) -> Option<Regex> {
        let text = (text.len() <= self.text_bytes).then(|| translate(text))?;
        parse_ast(&text)?;
        RegexBuilder::new(&text).size_limit(self.compiled_bytes).dfa_size_limit(self.compiled_bytes).build().ok()
    }

    /// Like [`Budget::compile`]. Also returns the compiled size in bytes, rounded up to a power of two, or the size at
    /// which compilation was given up. The `regex` crate reveals a size only through its limit.
    pub fn compile_and_measure(self, text: &str) -> (Option<Regex>, usize) {
        let mut size = Budget::MIN_MEASURED_BYTES.min(self.compiled_bytes);
        let text = (text.len() <= self.text_bytes).then(|| translate(text));
        let Some(text) = text.filter(|text| parse_ast(text).is_some()) else { return (None, size) };
        loop {
            // Matching fills a cache of this size on each thread.
            let cache_bytes = (size * 8).min(self.compiled_bytes);
            match RegexBuilder::new(&text).size_limit(size).dfa_size_limit(cache_bytes).build() {
                Err(regex::Error::CompiledTooBig(_)) if size < self.compiled_bytes => {
                    size = (size * 2).min(self.compiled_bytes);
                }
                result => return (result.ok(), size),
            }
        }
    }
}

/// Checks a pattern's syntax, which is much faster than compiling it.
pub fn is_valid_pattern(text: &str) -> bool {
    let text = translate(text);
    parse_ast(&text).is_some_and(|ast| Translator::new().translate(&text, &ast).is_ok())
}

fn parse_ast(text: &str) -> Option<Ast> {
    Parser::new().parse(text).ok().filter(|ast| repeat_count(ast).is_some())
}

/// Returns the largest product of nested counts, or `None` if it is over the limit or a repetition is repeated
/// directly.
fn repeat_count(ast: &Ast) -> Option<u32> {
    let max = |parts: &[Ast]| parts.iter().try_fold(1, |max, part| Some(repeat_count(part)?.max(max)));
    match ast {
        Ast::Repetition(repetition) => {
            let count = match &repetition.op.kind {
                RepetitionKind::Range(
                    RepetitionRange::Exactly(count)
                    | RepetitionRange::AtLeast(count)
                    | RepetitionRange::Bounded(_, count),
                ) => *count,
                _ => 1,
            };
            let is_directly_nested = matches!(&*repetition.ast, Ast::Repetition(_));
            repeat_count(&repetition.ast)?
                .checked_mul(count.max(1))
                .filter(|product| *product <= MAX_REPEAT && !is_directly_nested)
        }
        Ast::Group(group) => repeat_count(&group.ast),
        Ast::Alternation(parts) => max(&parts.asts),
        Ast::Concat(parts) => max(&parts.asts),
        _ => Some(1),
    }
}

fn translate(text: &str) -> String {
    let (mut out, mut chars) = (String::new(), text.chars().peekable());
    while let Some(char) = chars.next() {
        match char {
            '\\' => push_escape(&mut out, &mut chars),
            '[' => push_class(&mut out, &mut chars),
            // A brace that starts no count is a literal.
            '{' if !is_count(chars.clone()) => out.push_str(r"\{"),
            char => out.push(char),
        }
    }
    out
}

fn push_escape(out: &mut String, chars: &mut Peekable<Chars<'_>>) {
    match chars.next() {
        None => out.push('\\'),
        Some('Q') => {
            let mut literal = String::new();
            while let Some(char) = chars.next() {
                if char == '\\' && chars.next_if_eq(&'E').is_some() {
                    break;
                }
                literal.push(char);
            }
            out.push_str(&regex::escape(&literal));
        }
        Some(boundary @ ('b' | 'B')) => out.push_str(&format!(r"(?-u:\{boundary})")),
        Some(char) => match perl_class(char) {
            Some((negation, members)) => out.push_str(&format!("[{negation}{members}]")),
            None => out.push_str(&translate_escape(char, chars)),
        },
    }
}

/// Translates a character class after its `[`.
fn push_class(out: &mut String, chars: &mut Peekable<Chars<'_>>) {
    out.push('[');
    out.extend(chars.next_if_eq(&'^'));
    let mut is_first = true;
    while let Some(char) = chars.next() {
        if char == ']' && !is_first {
            return out.push(']');
        }
        is_first = false;
        let is_single = push_class_member(out, chars, char);
        let mut ahead = chars.clone();
        // Any other dash is a literal.
        if is_single && ahead.next() == Some('-') && ahead.next().is_some_and(|end| end != ']') {
            out.extend(chars.next());
            if let Some(end) = chars.next() {
                push_class_member(out, chars, end);
            }
        }
    }
}

/// Translates one class member. Returns whether it is a single character.
fn push_class_member(out: &mut String, chars: &mut Peekable<Chars<'_>>, char: char) -> bool {
    match char {
        '[' if chars.peek() == Some(&':') => {
            out.push('[');
            out.extend(chars.by_ref().take_while(|char| *char != ']'));
            out.push(']');
            return false;
        }
        '\\' => match chars.next() {
            None => out.push('\\'),
            Some(char) => match perl_class(char) {
                Some((negation, members)) => {
                    out.push_str(&format!("[{negation}{members}]"));
                    return false;
                }
                None => out.push_str(&translate_escape(char, chars)),
            },
        },
        // The `regex` crate would read these as set operators or nested classes.
        '[' | ']' | '&' | '~' | '-' => out.extend(['\\', char]),
        char => out.push(char),
    }
    true
}

/// Expands `\d`, `\w`, `\s` and their negations into a negation prefix and ASCII members.
fn perl_class(char: char) -> Option<(&'static str, &'static str)> {
    let members = match char.to_ascii_lowercase() {
        'd' => "0-9",
        'w' => "0-9A-Za-z_",
        's' => r"\t\n\f\r ",
        _ => return None,
    };
    Some((if char.is_ascii_uppercase() { "^" } else { "" }, members))
}

/// Translates an escape. Letters and digits are special; other characters are literals.
fn translate_escape(char: char, chars: &mut Peekable<Chars<'_>>) -> String {
    // `\07` and `\101` are octal escapes; `\1` is invalid.
    if let Some(first) = char.to_digit(8)
        && (first == 0 || chars.peek().is_some_and(|next| next.is_digit(8)))
    {
        let more_digits = iter::from_fn(|| chars.next_if(|next| next.is_digit(8))).take(2);
        let number = more_digits.filter_map(|digit| digit.to_digit(8)).fold(first, |number, digit| number * 8 + digit);
        return format!(r"\x{{{number:x}}}");
    }
    if char.is_ascii_alphanumeric() { format!("\\{char}") } else { regex::escape(char.encode_utf8(&mut [0; 4])) }
}

/// Whether `2}`, `2,}` or `2,3}` comes next.
fn is_count(chars: Peekable<Chars<'_>>) -> bool {
    let inner: String = chars.take_while(|char| char.is_ascii_digit() || *char == ',' || *char == '}').collect();
    let Some((count, _)) = inner.split_once('}') else { return false };
    let (min, max) = count.split_once(',').unwrap_or((count, ""));
    !min.is_empty() && !max.contains(',')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, matching, non_matching) in [
            (r"^\d+$", "12", "\u{661}"),
            (r"^[\w.-]+$", "a_b.c-1", "é"),
            (r"^[^[\]]+$", "a", "[a]"),
            (r"^\${a{2}b{,3}$", "${aab{,3}", "$aab"),
            (r"^[[:alpha:]&&]+$", "a&", "1"),
            (r"^[]a]\_\<\/$", "]_</", "b_</"),
            (r"^\Qa.b\E.$", "a.bc", "axbc"),
            (r"\bfoo\b", "a foo", "food"),
            (r"^[\D]\S$", "ab", "1b"),
            (r"^[+--]\07\101$", "-\u{7}A", "a\u{7}A"),
            (r"^[\w-.][--a]$", "-A", "-+"),
            (r"^(a{2,}?|b*?){2}[a-c-]$", "aab-", "aabd"),
        ] {
            let compiled = compile_pattern(pattern).unwrap_or_else(|| panic!("{pattern}: {}", translate(pattern)));
            assert_eq!((compiled.is_match(matching), compiled.is_match(non_matching)), (true, false), "{pattern}");
        }
        for pattern in [
            "(",
            "[a",
            "*a",
            r"(?=a)",
            r"\8",
            r"\18",
            "[a--]",
            "a**",
            "a{2}{3}",
            "a{1001}",
            "(a|b){1001}",
            "(a{100}|b){11}",
        ] {
            assert!(!is_valid_pattern(pattern) && compile_pattern(pattern).is_none(), "{pattern}");
        }
    }
}
