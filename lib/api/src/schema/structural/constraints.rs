//! A schema node's value constraints: lengths, ranges, patterns and logical junctors.

use std::{
    fmt::{self, Display, Formatter},
    sync::OnceLock,
};

use regex::Regex;
use serde_json::Value;

use super::StructuralSchema;
use crate::{
    json::{is_true, items, non_empty_str},
    validation,
};

#[derive(Debug, Default)]
pub struct Constraints {
    pub required: Box<[String]>,
    pub enum_values: Box<[Value]>,
    pub all_of: Vec<StructuralSchema>,
    pub any_of: Vec<StructuralSchema>,
    pub one_of: Vec<StructuralSchema>,
    pub not: Option<StructuralSchema>,
    pub unique: bool,
    pub max_length: Option<usize>,
    pub max_items: Option<usize>,
    pub min_length: Option<usize>,
    min_items: Option<usize>,
    min_fields: Option<usize>,
    pub max_fields: Option<usize>,
    minimum: Option<Bound>,
    maximum: Option<Bound>,
    multiple_of: Option<f64>,
    pub pattern: Option<Pattern>,
    pub format: Option<String>,
}

/// An inclusive or exclusive bound.
#[derive(Clone, Copy, Debug)]
struct Bound {
    limit: f64,
    exclusive: bool,
}

/// A `pattern`, compiled on first use to save time and memory.
#[derive(Debug)]
pub struct Pattern {
    text: String,
    /// Holds `None` if the pattern is invalid.
    compiled: OnceLock<Option<Regex>>,
}

impl Constraints {
    pub fn read(schema: &Value) -> Option<Constraints> {
        const KEYWORDS: [&str; 20] = [
            "required",
            "enum",
            "allOf",
            "anyOf",
            "oneOf",
            "not",
            "uniqueItems",
            "maxLength",
            "minLength",
            "maxItems",
            "minItems",
            "maxProperties",
            "minProperties",
            "minimum",
            "maximum",
            "multipleOf",
            "pattern",
            "format",
            "exclusiveMinimum",
            "exclusiveMaximum",
        ];
        if !KEYWORDS.iter().any(|keyword| schema.get(keyword).is_some()) {
            return None;
        }
        let count = |key: &str| schema.get(key).and_then(Value::as_u64).map(|count| count as usize);
        let subschemas = |key: &str| items(schema, key).iter().map(StructuralSchema::read).collect();
        let bound = |key: &str, exclusive: &str| {
            let limit = schema.get(key).and_then(Value::as_f64)?;
            Some(Bound { limit, exclusive: is_true(schema, exclusive) })
        };
        let pattern = non_empty_str(schema, "pattern");
        Some(Constraints {
            required: items(schema, "required").iter().filter_map(Value::as_str).map(str::to_owned).collect(),
            enum_values: items(schema, "enum").into(),
            all_of: subschemas("allOf"),
            any_of: subschemas("anyOf"),
            one_of: subschemas("oneOf"),
            not: schema.get("not").filter(|not| not.is_object()).map(StructuralSchema::read),
            unique: is_true(schema, "uniqueItems"),
            max_length: count("maxLength"),
            max_items: count("maxItems"),
            min_length: count("minLength"),
            min_items: count("minItems"),
            min_fields: count("minProperties"),
            max_fields: count("maxProperties"),
            minimum: bound("minimum", "exclusiveMinimum"),
            maximum: bound("maximum", "exclusiveMaximum"),
            multiple_of: schema.get("multipleOf").and_then(Value::as_f64),
            pattern: pattern.map(|text| Pattern { text: text.to_owned(), compiled: OnceLock::new() }),
            format: non_empty_str(schema, "format").map(str::to_owned),
        })
    }

    /// Returns the error messages for a non-string value, ignoring its children.
    pub fn error_messages(&self, value: &Value) -> Vec<String> {
        match value {
            Value::Number(_) => self.number_errors(value.as_f64().unwrap_or_default()),
            Value::Array(items) if self.min_items.is_some_and(|min| items.len() < min) => {
                vec![format!("should have at least {} items", self.min_items.unwrap_or_default())]
            }
            Value::Object(fields) => {
                let too_few = self.min_fields.filter(|min| fields.len() < *min);
                too_few.map(|min| format!("should have at least {min} properties")).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    fn number_errors(&self, number: f64) -> Vec<String> {
        let mut messages = Vec::new();
        if let Some(Bound { limit, exclusive }) = self.maximum
            && (number > limit || exclusive && number >= limit)
        {
            messages.push(format!("should be less than{} {limit}", if exclusive { "" } else { " or equal to" }));
        }
        if let Some(Bound { limit, exclusive }) = self.minimum
            && (number < limit || exclusive && number <= limit)
        {
            messages.push(format!("should be greater than{} {limit}", if exclusive { "" } else { " or equal to" }));
        }
        if let Some(factor) = self.multiple_of.filter(|factor| *factor > 0.0 && !is_multiple(number, *factor)) {
            messages.push(format!("should be a multiple of {factor}"));
        }
        if self.format.as_deref() == Some("int32") && i32::try_from(number as i64).is_err() {
            messages.push("must be of type int32".to_owned());
        }
        messages
    }
}

/// Allows a tolerance for fractions: 19.99 divided by 0.01 is not exactly whole.
fn is_multiple(number: f64, factor: f64) -> bool {
    const TOLERANCE: f64 = 1e-9;
    if number.fract() == 0.0 && factor.fract() == 0.0 {
        return number % factor == 0.0;
    }
    let quotient = number / factor;
    (quotient - quotient.round()).abs() <= TOLERANCE * quotient.abs()
}

impl Display for Pattern {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Pattern {
    /// An invalid pattern matches everything. CRD validation rejects such patterns, but a CRD that is already stored
    /// may have one.
    pub fn matches(&self, text: &str) -> bool {
        let compiled = self.compiled.get_or_init(|| validation::regex::compile_pattern(&self.text));
        compiled.as_ref().is_none_or(|pattern| pattern.is_match(text))
    }
}
