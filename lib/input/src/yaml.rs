//! Builds documents from the YAML parser's events, with limits on nesting and on the expansion of aliases.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet},
    iter,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, StrInput, Tag};

use crate::{
    error::{Cause, Error},
    node::{Content, Node},
    scalar::{self, Scalar},
    text,
};

/// Stored JSON cannot be parsed beyond 128 levels. This leaves room for the levels that `managedFields` and an
/// enclosing list add.
const MAX_DEPTH: usize = 100;
/// Per document. Several times as many as the largest CustomResourceDefinitions have.
const MAX_NODES: usize = 500_000;
/// The limit on YAML nodes that a file's aliases may expand to. kubectl's limit is similar.
const MAX_ALIASED_NODES: usize = 400_000;
/// The same for their text: ten objects of the largest size.
const MAX_ALIASED_BYTES: usize = 16 << 20;

/// Parses the only document that is not empty. Returns null if there is none.
pub fn document(text: &str) -> Result<Node, Error> {
    match document_with_duplicates(text)? {
        (_, Some(duplicate)) => Err(duplicate),
        (document, None) => Ok(document),
    }
}

/// Like [`document`], but the last of duplicate keys wins. Also returns the error for the first duplicate.
pub fn document_with_duplicates(text: &str) -> Result<(Node, Option<Error>), Error> {
    let yaml = Yaml::new(text)?;
    let mut builder = Builder::new(&yaml.0);
    let Some(document) = builder.next_document()? else { return Ok((Node::null(1), None)) };
    match builder.next_document()? {
        Some(second) => Err(Cause::SecondDocument.at_line(second.line)),
        None => Ok((document, builder.first_duplicate_key)),
    }
}

/// A text with any number of documents.
pub struct Yaml<'a>(Cow<'a, str>);

impl<'a> Yaml<'a> {
    pub fn new(text: &'a str) -> Result<Yaml<'a>, Error> {
        text::refuse_nul(text.as_bytes())?;
        // Concatenated files bring their byte order marks along.
        let text = text.trim_start_matches('\u{feff}');
        Ok(Yaml(if text.contains("\n\u{feff}") { text.replace("\n\u{feff}", "\n").into() } else { text.into() }))
    }

    /// Parses the documents that are not empty, one at a time: together, their nodes may take many times the memory of
    /// the text. Ends after an error.
    pub fn documents(&self) -> impl Iterator<Item = Result<Node, Error>> {
        let mut remaining = Some(Builder::new(&self.0));
        iter::from_fn(move || {
            let mut builder = remaining.take()?;
            let document = builder.next_document().transpose()?;
            let document = builder.first_duplicate_key.take().map_or(document, Err);
            remaining = document.is_ok().then_some(builder);
            Some(document)
        })
    }
}

/// The size of a node with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
    depth: usize,
}

impl Size {
    const EMPTY_COLLECTION: Size = Size { nodes: 1, bytes: 0, depth: 1 };

    fn add(&mut self, child: Size) {
        self.nodes += child.nodes;
        self.bytes += child.bytes;
        self.depth = self.depth.max(child.depth + 1);
    }
}

struct Builder<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// By the parser's anchor ID. Complete nodes only, so an alias inside its own anchor is not found.
    anchors: HashMap<usize, (Node, Size)>,
    /// The total size of all aliases expanded so far, across documents.
    alias_expansion: Size,
    /// The nodes built so far in the current document.
    node_count: usize,
    first_duplicate_key: Option<Error>,
}

impl<'a> Builder<'a> {
    fn new(text: &'a str) -> Builder<'a> {
        let mut options = granit_parser::Options::default();
        options.set_emit_comments(false);
        Builder {
            text,
            parser: Parser::new_from_str_with_options(text, options),
            anchors: HashMap::new(),
            alias_expansion: Size::default(),
            node_count: 0,
            first_duplicate_key: None,
        }
    }

    /// Builds the next document that is not empty.
    fn next_document(&mut self) -> Result<Option<Node>, Error> {
        loop {
            match self.next()? {
                (Event::StreamEnd { .. }, _) => return Ok(None),
                (Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. }, _) => {
                    self.anchors.clear();
                    self.node_count = 0;
                }
                (event, line) => {
                    let (node, _) = self.node(event, line, 0)?;
                    if !node.is_null() {
                        return Ok(Some(node));
                    }
                }
            }
        }
    }

    fn next(&mut self) -> Result<(Event<'a>, usize), Error> {
        match self.parser.next_event() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err(syntax_error(self.text, &error)),
            None => Ok((Event::stream_end(), 0)),
        }
    }

    /// Builds the node that starts with `event`, inside `depth` maps and lists.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<(Node, Size), Error> {
        self.node_count += 1;
        if self.node_count > MAX_NODES {
            return Err(Cause::TooManyNodes(MAX_NODES).at_line(line));
        }
        let (anchor, (content, size)) = match event {
            Event::Alias { anchor_id: anchor, .. } => {
                return self.alias(anchor, depth).map_err(|cause| cause.at_line(line));
            }
            Event::Scalar { value: text, style, anchor_id: anchor, tag, .. } => {
                let content = scalar_content(&text, style, tag.as_deref()).map_err(|cause| cause.at_line(line))?;
                (anchor, (content, Size { nodes: 1, bytes: text.len(), depth: 0 }))
            }
            _ if depth >= MAX_DEPTH => return Err(Cause::TooDeep(MAX_DEPTH).at_line(line)),
            Event::SequenceStart { anchor_id, .. } => (anchor_id, self.list(depth + 1)?),
            Event::MappingStart { anchor_id, .. } => (anchor_id, self.map(depth + 1)?),
            _ => return Err(Cause::Syntax("a value is missing".to_owned()).at_line(line)),
        };
        let node = Node { line, content };
        // The parser gives ID zero to a node without an anchor.
        if anchor != 0 {
            self.anchors.insert(anchor, (node.clone(), size));
        }
        Ok((node, size))
    }

    fn alias(&mut self, anchor: usize, depth: usize) -> Result<(Node, Size), Cause> {
        let (node, size) = self.anchors.get(&anchor).cloned().ok_or(Cause::Invalid("an alias refers to itself"))?;
        self.alias_expansion.add(size);
        if self.alias_expansion.nodes > MAX_ALIASED_NODES || self.alias_expansion.bytes > MAX_ALIASED_BYTES {
            return Err(Cause::ExcessiveAliasing);
        }
        if depth + size.depth > MAX_DEPTH { Err(Cause::TooDeep(MAX_DEPTH)) } else { Ok((node, size)) }
    }

    fn list(&mut self, depth: usize) -> Result<(Content, Size), Error> {
        let (mut items, mut size) = (Vec::new(), Size::EMPTY_COLLECTION);
        loop {
            let (event, line) = self.next()?;
            if matches!(event, Event::SequenceEnd { .. }) {
                return Ok((Content::List(items.into()), size));
            }
            let (item, item_size) = self.node(event, line, depth)?;
            size.add(item_size);
            items.push(item);
        }
    }

    fn map(&mut self, depth: usize) -> Result<(Content, Size), Error> {
        let (mut entries, mut merged, mut size) = (Vec::new(), Vec::new(), Size::EMPTY_COLLECTION);
        loop {
            let (event, key_line) = self.next()?;
            if matches!(event, Event::MappingEnd { .. }) {
                return Ok((Content::Map(self.deduplicate(&entries, &merged).into()), size));
            }
            let is_merge =
                matches!(&event, Event::Scalar { value, style: ScalarStyle::Plain { .. }, .. } if value == "<<");
            let (key, key_size) = self.node(event, key_line, depth)?;
            if !matches!(key.content, Content::Scalar(..)) {
                return Err(
                    Cause::Invalid("a key must be a string; quote it, or fill in the {{ template }}").at_line(key_line)
                );
            }
            let (event, line) = self.next()?;
            let (value, value_size) = self.node(event, line, depth)?;
            size.add(key_size);
            size.add(value_size);
            if !is_merge {
                entries.push((key, value));
                continue;
            }
            for source in value
                .as_list()
                .unwrap_or(std::slice::from_ref(&value))
                .iter()
                .filter(|source_node| !source_node.is_null())
            {
                let invalid = || Cause::Invalid("the merge key << needs a map or a list of maps").at_line(key_line);
                merged.extend_from_slice(source.as_map().ok_or_else(invalid)?);
            }
        }
    }

    /// One entry per key. A map's own keys override merged ones, and an earlier merged map overrides a later one.
    fn deduplicate(&mut self, explicit: &[(Node, Node)], merged: &[(Node, Node)]) -> Vec<(Node, Node)> {
        let mut entries: Vec<(Node, Node)> = Vec::with_capacity(explicit.len());
        let mut positions: HashMap<&str, usize> = HashMap::new();
        for entry @ (key, _) in explicit {
            let position = *positions.entry(key.spelling()).or_insert(entries.len());
            let Some(earlier) = entries.get_mut(position) else {
                entries.push(entry.clone());
                continue;
            };
            let first_line = earlier.0.line;
            self.first_duplicate_key
                .get_or_insert_with(|| Cause::DuplicateKey { key: key.redacted_key(), first_line }.at_line(key.line));
            *earlier = entry.clone();
        }
        let mut seen = HashSet::new();
        let is_new = |(key, _): &&(Node, Node)| !positions.contains_key(key.spelling());
        entries.extend(merged.iter().filter(is_new).filter(|(key, _)| seen.insert(key.spelling())).cloned());
        entries
    }
}

fn scalar_content(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Content, Cause> {
    let standard_tag = tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:"));
    let scalar = match standard_tag.as_deref() {
        None if tag.is_none() && matches!(style, ScalarStyle::Plain { .. }) => scalar::resolve(text),
        Some("binary") => {
            let base64: String = text.split_ascii_whitespace().collect();
            let decoded = BASE64_STANDARD.decode(base64).ok().and_then(|bytes| String::from_utf8(bytes).ok());
            let decoded = decoded.ok_or(Cause::Invalid("a !!binary value must be UTF-8 text in base64"))?;
            return Ok(Content::Scalar(Scalar::String, decoded.into()));
        }
        Some(name @ ("null" | "bool" | "int" | "float")) => match (name, scalar::resolve(text)) {
            ("null", scalar @ Scalar::Null)
            | ("bool", scalar @ Scalar::Bool(_))
            | ("int" | "float", scalar @ (Scalar::Int(_) | Scalar::Uint(_)))
            | ("float", scalar @ Scalar::Float(_)) => scalar,
            _ => return Err(Cause::Invalid("the value does not match its !! tag")),
        },
        _ => Scalar::String,
    };
    Ok(Content::Scalar(scalar, text.into()))
}

/// Rewords the parser's messages for common mistakes. The others are fixed texts that quote no value.
fn syntax_error(text: &str, error: &ScanError) -> Error {
    let line = error.marker().line();
    // Text copied from a web page has invisible no-break spaces. The parser may notice them one line late.
    let has_no_break_space = |text: &str| text.contains(":\u{a0}") || text.trim_ascii_start().starts_with('\u{a0}');
    let mut nearby = (1..=line).zip(text.lines()).skip(line.saturating_sub(2));
    if let Some((line, _)) = nearby.find(|(_, text)| has_no_break_space(text)) {
        return Cause::Syntax("a no-break space (U+00A0) is used in place of a space".to_owned()).at_line(line);
    }
    let message = match error.kind() {
        ErrorKind::RecursionLimitExceeded => return Cause::TooDeep(MAX_DEPTH).at_line(line),
        ErrorKind::UnexpectedCharacter { character: '`' } => {
            "a backtick; remove the Markdown fence, or quote the value"
        }
        ErrorKind::UnexpectedCharacter { .. } => "a character that is not allowed here; quote the value",
        ErrorKind::UnknownAnchor => "an alias has no anchor; quote a value that starts with *",
        ErrorKind::TabNotAllowed
        | ErrorKind::TabInBlockIndentation
        | ErrorKind::TabAtBlockScalarStart
        | ErrorKind::TabInIndentation
        | ErrorKind::TabInPlainScalar => "a tab is not allowed here; indent with spaces",
        ErrorKind::SimpleKeyExpected | ErrorKind::InvalidSimpleKey => "expected \": \" after a key",
        ErrorKind::ExpectedBlockMappingKey => "expected a key; check the indentation",
        ErrorKind::ExpectedBlockSequenceEntry => "expected a list item; check the indentation",
        ErrorKind::MappingValueNotAllowed | ErrorKind::InvalidColonPlacement => {
            "unexpected colon; check the indentation, or quote the value"
        }
        ErrorKind::UnknownQuotedScalarEscape => "unknown escape after a backslash; use single quotes",
        other => return Cause::Syntax(other.to_string()).at_line(line),
    };
    Cause::Syntax(message.to_owned()).at_line(line)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn value(text: &str) -> Result<Value, Error> {
        document(text)?.to_value()
    }

    fn documents(text: &str) -> Result<Vec<Node>, Error> {
        Yaml::new(text)?.documents().collect()
    }

    #[test]
    fn parses_no_further_than_asked() {
        let text = "a: 1\n---\nb: 2\n---\nc: 3\nc: 4\n---\nd: @";
        assert_eq!(value(text).unwrap_err().cause, Cause::SecondDocument);
        let yaml = Yaml::new(text).unwrap();
        let lines = yaml.documents().map(|document| document.map(|node| node.line).map_err(|error| error.line));
        assert_eq!(Vec::from_iter(lines), [Ok(1), Ok(3), Err(Some(6))]);
    }

    #[test]
    fn ignores_empty_documents_and_byte_order_marks() {
        for text in [
            "a: 1",
            "---\na: 1\n---\n",
            "---\r\n---\r\na: 1\r\n---",
            "# comment\n---\na: 1\n...\n--- # end\n# comment\n",
            "%YAML 1.1\n---\na: 1\n",
            "\u{feff}---\n\u{feff}a: 1\n",
            "{\n\t\"a\":\t1\n}\n",
        ] {
            assert_eq!(value(text), Ok(json!({"a": 1})), "{text:?}");
        }
        for text in ["", "# comment", "---\n---\n"] {
            assert_eq!(value(text), Ok(Value::Null), "{text:?}");
        }
        let lines: Vec<usize> = documents("a: 1\n---\n---\nb: 2\n").unwrap().iter().map(Node::line).collect();
        assert_eq!(lines, [1, 4]);
    }

    #[test]
    fn expands_aliases_and_merge_keys() {
        let many = format!("a: &a hello\nb: [{}]", ["*a"; 5000].join(", "));
        assert_eq!(value(&many).unwrap()["b"], json!(vec!["hello"; 5000]));
        let merged = value("a: &a {p: 1, q: 1}\nb: &b {q: 2, r: 2}\nc: {p: 3, <<: [*a, *b], '<<': 4}").unwrap();
        assert_eq!(merged["c"], json!({"p": 3, "q": 1, "r": 2, "<<": 4}));
    }

    #[test]
    fn refuses_input_that_expands_or_nests_too_far() {
        // `length` anchors. Each after the first is a list of `width` aliases of the one before.
        let chain = |length: usize, width: usize| {
            let line = |n: usize| format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); width].join(", "));
            "a0: &a0 x\n".to_owned() + &(1..length).map(line).collect::<String>()
        };
        for (text, cause) in [
            (chain(10, 10), Cause::ExcessiveAliasing),
            (format!("a: &a {}\nb: [{}]", "x".repeat(100_000), ["*a"; 200].join(", ")), Cause::ExcessiveAliasing),
            (format!("{}---\n", chain(6, 10)).repeat(10), Cause::ExcessiveAliasing),
            (chain(200, 1), Cause::TooDeep(MAX_DEPTH)),
            ("[".repeat(100_000), Cause::TooDeep(MAX_DEPTH)),
            ("- ".repeat(100_000), Cause::TooDeep(MAX_DEPTH)),
            ("- a\n".repeat(MAX_NODES), Cause::TooManyNodes(MAX_NODES)),
        ] {
            assert_eq!(documents(&text).err().map(|error| error.cause), Some(cause), "{}", &text[..20]);
        }
        assert!(value(&("[".repeat(MAX_DEPTH) + &"]".repeat(MAX_DEPTH))).is_ok());
    }

    #[test]
    fn errors_give_line_and_cause_but_no_value() {
        for (text, expected) in [
            ("a: hunter2\nb: 1\na: hunter2", "line 3: duplicate key \"a\", first set on line 1"),
            ("a: 1\n---\nb: hunter2", "line 3: a second YAML document"),
            ("a: 1\nb: *hunter2", "line 2: invalid YAML: an alias has no anchor"),
            ("a: 1\nb: @hunter2", "line 2: invalid YAML: a character that is not allowed"),
            ("a: 1\nb: hunter2: x", "line 2: invalid YAML: unexpected colon"),
            ("a:\n\tb: hunter2", "line 2: invalid YAML: a tab"),
            ("a: 1\nb: \"hunter2", "line 2: invalid YAML: unclosed quote"),
            ("a: 1\nb: !!int hunter2", "line 2: the value does not match"),
            ("a: 1\nb: {{ hunter2 }}", "line 2: a key must be a string"),
            ("a:\u{a0}hunter2\nb: 1", "line 1: invalid YAML: a no-break space"),
            ("```yaml\na: hunter2\n```", "line 1: invalid YAML: a backtick"),
            ("a: &a [*a]", "line 1: an alias refers to itself"),
            ("a: 1\nb: x\0hunter2", "line 2: the text has NUL characters"),
        ] {
            let error = value(text).unwrap_err().to_string();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{text:?}: {error}");
        }
    }

    #[test]
    fn last_duplicate_wins_on_request() {
        let (node, duplicate) = document_with_duplicates("a: 1\na: 2\n").unwrap();
        assert_eq!((node.to_value(), duplicate.and_then(|error| error.line)), (Ok(json!({"a": 2})), Some(2)));
    }
}
