//! Errors that name a line, a field and a cause.

use std::fmt;

/// Why a text cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// Counted from 1.
    pub line: Option<usize>,
    /// Such as `rules[0].level`. Empty if the error is not about a field.
    pub field: String,
    pub cause: Cause,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("the text is not valid UTF-8, or UTF-16 with a byte order mark; save it as UTF-8")]
    Encoding,
    #[error("the text has NUL characters, as in a binary file or UTF-16 without a byte order mark; save it as UTF-8")]
    Nul,
    #[error("invalid YAML: {0}")]
    Syntax(String),
    #[error("duplicate key {key:?}, first set on line {first_line}")]
    DuplicateKey { key: String, first_line: usize },
    #[error("a second YAML document starts here, but only one is allowed")]
    SecondDocument,
    #[error("maps and lists are nested more than {0} levels deep")]
    TooDeep(usize),
    #[error("the document has more than {0} keys and values")]
    TooManyNodes(usize),
    #[error("aliases expand to too much data")]
    ExcessiveAliasing,
    #[error("expected {expected}, got {found}")]
    Type { expected: &'static str, found: &'static str },
    /// `name` is `None` if the key may be part of a value, and so must not be shown.
    #[error("unknown field{}; the known fields are {}", quoted(name), known.join(", "))]
    UnknownField { name: Option<String>, known: &'static [&'static str] },
    #[error("missing field `{0}`")]
    MissingField(&'static str),
    #[error("must be one of {}", .0.join(", "))]
    NotOneOf(&'static [&'static str]),
    #[error("{0}")]
    Invalid(&'static str),
}

fn quoted(name: &Option<String>) -> String {
    name.as_ref().map(|name| format!(" `{name}`")).unwrap_or_default()
}

impl Cause {
    pub(crate) fn at_line(self, line: usize) -> Error {
        Error::from(self).or_at_line(line)
    }
}

impl From<Cause> for Error {
    fn from(cause: Cause) -> Error {
        Error { line: None, field: String::new(), cause }
    }
}

impl Error {
    /// Sets the line, unless a more exact one is known.
    pub(crate) fn or_at_line(self, line: usize) -> Error {
        Error { line: self.line.or(Some(line)), ..self }
    }

    /// Prepends a key or an `[index]` to the field.
    pub(crate) fn within(self, segment: &str, line: usize) -> Error {
        let dot = if self.field.is_empty() || self.field.starts_with('[') { "" } else { "." };
        Error { field: format!("{segment}{dot}{}", self.field), ..self }.or_at_line(line)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(line) = self.line {
            write!(f, "line {line}: ")?;
        }
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        self.cause.fmt(f)
    }
}

impl std::error::Error for Error {}

/// The longest name in Kubernetes, a DNS subdomain.
const MAX_REPORTED_KEY_BYTES: usize = 253;

/// The part of a key that an error may show. A typo such as `password:hunter2` makes a value part of a key, so the key
/// is cut at the first character that is not part of a name or of `host:port`.
pub(crate) fn redacted_key(key: &str) -> String {
    let end = key.find(|c: char| !c.is_ascii_alphanumeric() && !"-_./*".contains(c)).unwrap_or(key.len());
    let (name, rest) = key.split_at(end.min(MAX_REPORTED_KEY_BYTES));
    let is_host = name.contains('.') || name == "localhost";
    let has_port = is_host && rest.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
    if rest.is_empty() || has_port { key.to_owned() } else { format!("{name}...") }
}
