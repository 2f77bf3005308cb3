//! Splits nginx configuration into directives. Pure.

use std::{iter::Peekable, mem, str::Chars};

/// Far more than a snippet has. Nodes go through them for each request.
const MAX_DIRECTIVES: usize = 256;

#[derive(Debug, PartialEq, Eq)]
pub enum Item {
    /// The words before a `;`.
    Directive(Vec<String>),
    /// The words before a `{`.
    BlockStart(Vec<String>),
    BlockEnd,
}

pub fn parse(text: &str) -> Result<Vec<Item>, &'static str> {
    let (mut items, mut words, mut input) = (Vec::new(), Vec::new(), text.chars().peekable());
    while let Some(first) = input.next() {
        match first {
            ' ' | '\t' | '\r' | '\n' => {}
            '#' => drop(input.find(|it| *it == '\n')),
            ';' | '{' if words.is_empty() => return Err("has a ; or { without a directive"),
            '}' if !words.is_empty() => return Err("lacks a ; before a }"),
            ';' => items.push(Item::Directive(mem::take(&mut words))),
            '{' => items.push(Item::BlockStart(mem::take(&mut words))),
            '}' => items.push(Item::BlockEnd),
            '"' | '\'' => words.push(quoted_word(first, &mut input)?),
            _ => words.push(plain_word(first, &mut input)),
        }
        if items.len() > MAX_DIRECTIVES {
            return Err("has more than 256 directives");
        }
    }
    if words.is_empty() { Ok(items) } else { Err("lacks a ; at its end") }
}

fn quoted_word(quote: char, input: &mut Peekable<Chars<'_>>) -> Result<String, &'static str> {
    let mut word = String::new();
    loop {
        match input.next().ok_or("lacks a closing quote")? {
            next if next == quote => return Ok(word),
            next => push(&mut word, next, input),
        }
    }
}

fn plain_word(first: char, input: &mut Peekable<Chars<'_>>) -> String {
    let mut word = String::new();
    push(&mut word, first, input);
    // In `${name}`, the brace starts no block.
    while let Some(next) = input.next_if(|it| !" \t\r\n;{".contains(*it) || *it == '{' && word.ends_with('$')) {
        push(&mut word, next, input);
    }
    word
}

/// Adds a character, or the escape that it starts. An unknown escape stays, as for a regular expression.
fn push(word: &mut String, character: char, input: &mut Peekable<Chars<'_>>) {
    match input.next_if(|_| character == '\\') {
        None => word.push(character),
        Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
        Some('t') => word.push('\t'),
        Some('r') => word.push('\r'),
        Some('n') => word.push('\n'),
        Some(other) => word.extend(['\\', other]),
    }
}
