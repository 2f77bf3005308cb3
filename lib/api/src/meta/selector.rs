//! Label selectors and field selectors.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Map, Value};

use crate::{json, meta, validation::names};

/// Labels or annotations, of typed objects.
pub type Labels = BTreeMap<String, String>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("unable to parse selector {selector:?}: {reason}")]
    Syntax { selector: String, reason: String },
    #[error("field label not supported: {path}")]
    UnknownField { path: String },
}

/// The test that a requirement applies to a label.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Operator {
    In(Vec<String>),
    /// True also when there is no such label.
    NotIn(Vec<String>),
    Exists,
    DoesNotExist,
    GreaterThan(i64),
    LessThan(i64),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
}

impl Requirement {
    fn matches(&self, value: Option<&str>) -> bool {
        let number = || value.and_then(|value| value.parse::<i64>().ok());
        match &self.operator {
            Operator::In(values) => value.is_some_and(|value| values.iter().any(|candidate| candidate == value)),
            Operator::NotIn(values) => value.is_none_or(|value| values.iter().all(|candidate| candidate != value)),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::GreaterThan(bound) => number().is_some_and(|number| number > *bound),
            Operator::LessThan(bound) => number().is_some_and(|number| number < *bound),
        }
    }
}

/// All requirements must hold; [`Selector::nothing`] holds for no object.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Selector {
    requirements: Vec<Requirement>,
    /// Distinguishes [`Selector::nothing`] from [`Selector::everything`]; neither has requirements.
    matches_nothing: bool,
}

impl Selector {
    /// Matches every object.
    pub const fn everything() -> Self {
        Self { requirements: Vec::new(), matches_nothing: false }
    }

    /// Matches no object: what an absent selector means.
    pub const fn nothing() -> Self {
        Self { requirements: Vec::new(), matches_nothing: true }
    }

    pub fn is_everything(&self) -> bool {
        !self.matches_nothing && self.requirements.is_empty()
    }

    /// Returns a label that every match must have, for index lookups.
    pub fn required_label(&self) -> Option<(&str, &str)> {
        self.requirements.iter().find_map(|Requirement { key, operator }| match operator {
            Operator::In(values) if values.len() == 1 => Some((&key[..], &values[0][..])),
            _ => None,
        })
    }

    pub fn requirements(&self) -> &[Requirement] {
        &self.requirements
    }

    /// `a=b,c!=d,e in (x,y),f notin (z),g,!h,i>1`
    pub fn parse(text: &str) -> Result<Self, Error> {
        let parsed = Parser { rest: text }.requirements();
        let requirements = parsed.map_err(|reason| Error::Syntax { selector: text.to_owned(), reason })?;
        Ok(Self { requirements, matches_nothing: false })
    }

    /// A `metav1.LabelSelector` as JSON. Null matches nothing, `{}` everything.
    pub fn from_json(selector: &Value) -> Result<Self, Error> {
        if !selector.is_object() {
            return Ok(Self::nothing());
        }
        let pairs = json::entries(selector, "matchLabels");
        let mut requirements: Vec<Requirement> = pairs.map(|(key, value)| equals(key, value)).collect();
        for expression in json::items(selector, "matchExpressions") {
            let values = json::items(expression, "values").iter().filter_map(Value::as_str);
            let values = values.map(str::to_owned).collect();
            requirements.push(expression_requirement(
                json::str_field(expression, "key"),
                json::str_field(expression, "operator"),
                values,
            )?);
        }
        Ok(Self { requirements, matches_nothing: false })
    }

    /// Converts a typed `metav1.LabelSelector`. An invalid one matches nothing.
    pub fn from_typed(selector: &LabelSelector) -> Self {
        let pairs = selector.match_labels.iter().flatten().map(|(key, value)| Ok(equals(key, value)));
        let expressions = selector.match_expressions.iter().flatten().map(|expression| {
            let values = expression.values.clone().unwrap_or_default();
            expression_requirement(&expression.key, &expression.operator, values)
        });
        let requirements: Result<_, Error> = pairs.chain(expressions).collect();
        requirements.map_or(Self::nothing(), |requirements| Self { requirements, matches_nothing: false })
    }

    /// Like [`Selector::from_map`], for `&str` pairs. An empty input matches nothing.
    pub fn from_pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let requirements: Vec<_> = pairs.into_iter().map(|(key, value)| equals(key, value)).collect();
        let matches_nothing = requirements.is_empty();
        Self { requirements, matches_nothing }
    }

    /// Converts a plain label map, the selector form of Services and ReplicationControllers. An empty map matches
    /// nothing.
    pub fn from_map<'a>(pairs: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        Self::from_pairs(pairs.into_iter().map(|(key, value)| (key.as_str(), value.as_str())))
    }

    /// Matches an object's labels.
    pub fn matches_object(&self, object: &Value) -> bool {
        self.matches_json(meta::labels(object))
    }

    pub fn matches_json(&self, labels: Option<&Map<String, Value>>) -> bool {
        self.matches_with(|key| labels.and_then(|labels| labels.get(key)).and_then(Value::as_str))
    }

    pub fn matches(&self, labels: Option<&Labels>) -> bool {
        self.matches_with(|key| labels.and_then(|labels| labels.get(key)).map(String::as_str))
    }

    /// Matches the labels that a function looks up.
    pub fn matches_with<'v>(&self, value: impl Fn(&str) -> Option<&'v str>) -> bool {
        !self.matches_nothing
            && self.requirements.iter().all(|requirement| requirement.matches(value(&requirement.key)))
    }
}

impl std::fmt::Display for Selector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (index, Requirement { key, operator }) in self.requirements.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            match operator {
                Operator::In(values) if values.len() == 1 => write!(f, "{key}={}", values[0])?,
                Operator::NotIn(values) if values.len() == 1 => write!(f, "{key}!={}", values[0])?,
                Operator::In(values) => write!(f, "{key} in ({})", values.join(","))?,
                Operator::NotIn(values) => write!(f, "{key} notin ({})", values.join(","))?,
                Operator::Exists => f.write_str(key)?,
                Operator::DoesNotExist => write!(f, "!{key}")?,
                Operator::GreaterThan(bound) => write!(f, "{key}>{bound}")?,
                Operator::LessThan(bound) => write!(f, "{key}<{bound}")?,
            }
        }
        Ok(())
    }
}

fn equals(key: &str, value: &str) -> Requirement {
    Requirement { key: key.to_owned(), operator: Operator::In(vec![value.to_owned()]) }
}

fn expression_requirement(key: &str, operator: &str, values: Vec<String>) -> Result<Requirement, Error> {
    let operator = match operator {
        "In" => Operator::In(values),
        "NotIn" => Operator::NotIn(values),
        "Exists" => Operator::Exists,
        "DoesNotExist" => Operator::DoesNotExist,
        other => {
            let reason = format!("{other:?} is not a valid label selector operator");
            return Err(Error::Syntax { selector: key.to_owned(), reason });
        }
    };
    Ok(Requirement { key: key.to_owned(), operator })
}

struct Parser<'a> {
    rest: &'a str,
}

impl<'a> Parser<'a> {
    fn requirements(mut self) -> Result<Vec<Requirement>, String> {
        let mut out = Vec::new();
        self.skip_whitespace();
        if self.rest.is_empty() {
            return Ok(out);
        }
        loop {
            out.push(self.requirement()?);
            self.skip_whitespace();
            if self.rest.is_empty() {
                return Ok(out);
            }
            if !self.eat(",") {
                return Err(format!("found {:?}, expected ',' or the end", self.rest));
            }
        }
    }

    fn requirement(&mut self) -> Result<Requirement, String> {
        self.skip_whitespace();
        let absent = self.eat("!");
        let key = self.take_token();
        if let Some(message) = names::qualified_name(key).into_iter().next() {
            return Err(format!("invalid label key {key:?}: {message}"));
        }
        let operator = if absent { Operator::DoesNotExist } else { self.operator()? };
        Ok(Requirement { key: key.to_owned(), operator })
    }

    fn operator(&mut self) -> Result<Operator, String> {
        self.skip_whitespace();
        if self.rest.is_empty() || self.rest.starts_with(',') {
            return Ok(Operator::Exists);
        }
        if self.eat("!=") {
            return Ok(Operator::NotIn(vec![self.value()?]));
        }
        if self.eat("==") || self.eat("=") {
            return Ok(Operator::In(vec![self.value()?]));
        }
        if self.eat(">") {
            return Ok(Operator::GreaterThan(self.number()?));
        }
        if self.eat("<") {
            return Ok(Operator::LessThan(self.number()?));
        }
        match self.take_token() {
            "in" => Ok(Operator::In(self.values()?)),
            "notin" => Ok(Operator::NotIn(self.values()?)),
            _ => Err(format!("found {:?}, expected one of: =, ==, !=, in, notin, <, >", self.rest)),
        }
    }

    fn values(&mut self) -> Result<Vec<String>, String> {
        self.skip_whitespace();
        if !self.eat("(") {
            return Err(format!("found {:?}, expected '('", self.rest));
        }
        let mut out = Vec::new();
        loop {
            out.push(self.value()?);
            self.skip_whitespace();
            if self.eat(")") {
                return Ok(out);
            }
            if !self.eat(",") {
                return Err(format!("found {:?}, expected ',' or ')'", self.rest));
            }
        }
    }

    fn value(&mut self) -> Result<String, String> {
        self.skip_whitespace();
        let value = self.take_token();
        match names::label_value(value).into_iter().next() {
            Some(message) => Err(format!("invalid label value {value:?}: {message}")),
            None => Ok(value.to_owned()),
        }
    }

    fn number(&mut self) -> Result<i64, String> {
        self.skip_whitespace();
        let word = self.take_token();
        word.parse().map_err(|_| format!("{word:?} must be an integer to compare with '<' or '>'"))
    }

    fn take_token(&mut self) -> &'a str {
        let end = self.rest.find([' ', '\t', ',', '(', ')', '=', '!', '<', '>']).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }

    fn eat(&mut self, token: &str) -> bool {
        match self.rest.strip_prefix(token) {
            Some(rest) => {
                self.rest = rest;
                true
            }
            None => false,
        }
    }

    fn skip_whitespace(&mut self) {
        self.rest = self.rest.trim_start();
    }
}

/// `metadata.name=x,status.phase!=Failed`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FieldSelector {
    terms: Vec<FieldTerm>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct FieldTerm {
    path: String,
    value: String,
    /// `!=`
    negated: bool,
}

impl FieldSelector {
    /// Parses a selector; a backslash escapes `,`, `=` and itself in a value.
    pub fn parse(text: &str) -> Result<Self, Error> {
        let mut terms = Vec::new();
        for term in split_unescaped(text) {
            if term.is_empty() {
                continue;
            }
            let (path, value, negated) = if let Some((path, value)) = term.split_once("!=") {
                (path, value, true)
            } else if let Some((path, value)) = term.split_once("==").or_else(|| term.split_once('=')) {
                (path, value, false)
            } else {
                let reason = format!("{term:?} has no '=', '==' or '!='");
                return Err(Error::Syntax { selector: text.to_owned(), reason });
            };
            terms.push(FieldTerm { path: path.to_owned(), value: unescape(value), negated });
        }
        Ok(Self { terms })
    }

    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// Checks that every selected field is supported.
    pub fn check(&self, is_supported: impl Fn(&str) -> bool) -> Result<(), Error> {
        match self.terms.iter().find(|term| !is_supported(&term.path)) {
            Some(term) => Err(Error::UnknownField { path: term.path.clone() }),
            None => Ok(()),
        }
    }

    /// The value that a field must have, such as that of `metadata.name`.
    pub fn exact(&self, path: &str) -> Option<&str> {
        self.equalities().find(|(field, _)| *field == path).map(|(_, value)| value)
    }

    /// The fields that must have a certain value, with that value.
    pub fn equalities(&self) -> impl Iterator<Item = (&str, &str)> {
        self.terms.iter().filter(|term| !term.negated).map(|term| (&term.path[..], &term.value[..]))
    }

    /// Matches an object, given a function that reads its fields. Unsupported fields never match.
    pub fn matches_with(&self, field: impl Fn(&str) -> Option<String>) -> bool {
        self.terms.iter().all(|term| field(&term.path).is_some_and(|value| (value == term.value) != term.negated))
    }
}

fn split_unescaped(text: &str) -> Vec<&str> {
    let mut out = Vec::new();
    let (mut start, mut escaped) = (0, false);
    for (index, c) in text.char_indices() {
        if c == ',' && !escaped {
            out.push(&text[start..index]);
            start = index + 1;
        }
        escaped = c == '\\' && !escaped;
    }
    out.push(&text[start..]);
    out
}

fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut escaped = false;
    for c in text.chars() {
        if c == '\\' && !escaped {
            escaped = true;
            continue;
        }
        out.push(c);
        escaped = false;
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn label_selectors_match() {
        let labels = json!({"a": "b", "n": "5", "x.io/y": ""});
        let table = [
            ("", true),
            ("a=b", true),
            ("a==b", true),
            ("a = b , n", true),
            ("a!=b", false),
            ("z!=b", true),
            ("a in (c, b)", true),
            ("a notin (c,d)", true),
            ("z notin (c)", true),
            ("z in (c)", false),
            ("a,n", true),
            ("!z", true),
            ("!a", false),
            ("n>4", true),
            ("n<5", false),
            ("x.io/y=", true),
            ("x.io/y in (,q)", true),
            ("a=b,z", false),
        ];
        for (text, expected) in table {
            let selector = Selector::parse(text).unwrap_or_else(|error| panic!("{error}"));
            assert_eq!(selector.matches_json(labels.as_object()), expected, "{text}");
            assert_eq!(Selector::parse(&selector.to_string()).as_ref(), Ok(&selector), "{text} prints as it parses");
        }
    }

    #[test]
    fn rejects_invalid_selectors() {
        for text in ["a b", "=b", "a=b c", "a in b", "a in (b", "a>x", ",", "a=b,", "A/b/c=d", "a=-", "!", "a(b)"] {
            assert!(Selector::parse(text).is_err(), "{text}");
        }
        for repeated in ["a(", "a in (", "!", "a"] {
            assert!(Selector::parse(&repeated.repeat(100_000)).is_err(), "{repeated}");
        }
        assert!(Selector::parse(&vec!["a"; 100_000].join(",")).is_ok(), "a long list of terms must not recurse");
    }

    #[test]
    fn converts_json_typed_and_map_selectors() {
        let labels = json!({"a": "b"});
        let table = [
            (json!({"matchLabels": {"a": "b"}}), true),
            (json!({"matchLabels": {"a": "b"}, "matchExpressions": [{"key": "c", "operator": "Exists"}]}), false),
            (json!({"matchExpressions": [{"key": "a", "operator": "NotIn", "values": ["c"]}]}), true),
            (json!({}), true),
            (Value::Null, false),
        ];
        for (selector, expected) in table {
            let parsed = Selector::from_json(&selector).expect("parses");
            assert_eq!(parsed.matches_json(labels.as_object()), expected, "{selector}");
            if let Ok(typed) = serde_json::from_value(selector) {
                assert_eq!(Selector::from_typed(&typed), parsed);
            }
        }
        assert!(Selector::from_json(&json!({"matchExpressions": [{"key": "a", "operator": "Is"}]})).is_err());
        let map = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        assert!(Selector::from_map(&map).matches(Some(&map)));
        assert!(!Selector::from_map(&BTreeMap::new()).matches(Some(&map)));
    }
}
