//! The Corefile's syntax: lines of words, each with an optional block in braces. Pure.

use std::mem::take;

/// A server block, a plugin and its options take three levels. Deeper braces are read as words.
const MAX_DEPTH: usize = 8;

#[derive(Debug, Default)]
pub struct Directive {
    words: Vec<String>,
    pub block: Vec<Directive>,
}

impl Directive {
    pub fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }
}

/// Parses a file. Its end closes all open blocks.
pub fn parse(text: &str) -> Vec<Directive> {
    parse_block(&mut text.lines().flat_map(|line| split(line).into_iter().chain(["\n".to_owned()])), 0)
}

fn parse_block(tokens: &mut dyn Iterator<Item = String>, depth: usize) -> Vec<Directive> {
    let (mut directives, mut current) = (Vec::new(), Directive::default());
    while let Some(token) = tokens.next() {
        match &*token {
            "}" if depth > 0 => break,
            "{" if depth < MAX_DEPTH => {
                current.block = parse_block(tokens, depth + 1);
                directives.push(take(&mut current));
            }
            "\n" if current.words.is_empty() => {}
            "\n" => directives.push(take(&mut current)),
            _ => current.words.push(token),
        }
    }
    directives.extend(Some(current).filter(|last| !last.words.is_empty()));
    directives
}

/// Splits a line into words. In quotes, a backslash escapes only a quote, so regular expressions stay as written.
fn split(line: &str) -> Vec<String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    let mut chars = line.chars().peekable();
    while let Some(next) = chars.next() {
        match next {
            '\\' if is_quoted => word.push(chars.next_if_eq(&'"').unwrap_or('\\')),
            '"' if is_quoted || word.is_empty() => is_quoted = !is_quoted,
            '#' if !is_quoted => break,
            _ if next.is_whitespace() && !is_quoted => words.push(take(&mut word)),
            _ => word.push(next),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}
