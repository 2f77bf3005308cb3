//! Declarative validation and defaulting rules, from `data/rules.txt` and the `api` crate's `fields.txt`.
//!
//! The fields in `fields.txt` carry the rules that Kubernetes declares on its types. `data/rules.txt` adds, with the
//! same marks, those that exist only in its code. There `= core.PodSpec` starts a type, `restartPolicy required enum`
//! gives the rules of a field (possibly of an inline type), and `#` starts a comment. On a list, the values, range,
//! length and format apply to each item. A mark is one of these words after a field:
//!
//! - `required`: must be present and non-empty
//! - `nonempty`: optional, but not empty
//! - `check-unset`: if absent, its empty value is validated
//! - `cel`: a required, non-blank CEL expression
//! - `off`: behind a disabled feature gate, and dropped
//! - `v:A,B`: the enum values that OpenAPI lists; only `enum` enforces them
//! - `enum`, `enum:A,B`: other values are rejected
//! - `min:1`, `max:9`: numeric bounds
//! - `bytes:63`: the maximum length in bytes
//! - `items:3`: the maximum number of items
//! - `format:label`: the format of a string or map key, from `FORMATS` in this file
//! - `keys:label`: the format of map keys, reported at the map's path
//! - `check:toleration`: a check from `rules/cross_field.rs`
//! - `labels`: a map of labels
//! - `unique`, `unique:name`: items differ, as a whole or in one of these fields; `l:map` does not imply it
//! - `distinct:name`: the same, reported at the item instead of its field
//! - `immutable`: cannot change after creation
//! - `skip-type-rules`: the rules of its type do not apply
//! - `not:type=A`: forbidden if the other field has that value
//! - `one`: exactly one of the fields with this mark is set
//! - `discriminator`, `union-member`: a union's discriminator and members, published in OpenAPI
//! - `default:A`: the default; JSON unless the field is a string

use std::{
    collections::HashMap,
    sync::{LazyLock, OnceLock},
};

use api::{
    schema::{self, CowStr, Field, Message, Mismatch, Presence, Type},
    validation::names,
};
use serde_json::Value;

mod cross_field;
mod validate;

pub use validate::{apply_defaults, check, check_update, is_valid_for};
pub(crate) use validate::{check_as_field, check_except};

static RULES_TEXT: &str = include_str!("../data/rules.txt");
/// Each type's lines, by names such as `core.PodSpec`.
static BY_TYPE: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let types = RULES_TEXT.split("\n= ").skip(1);
    types.map(|text| text.split_once('\n').unwrap_or((text, ""))).collect()
});

/// Each type's fields with rules, by [`Message::index`], parsed on first use.
static FIELDS_WITH_RULES: LazyLock<Vec<OnceLock<Box<[FieldRules]>>>> =
    LazyLock::new(|| (0..schema::message_count()).map(|_| OnceLock::new()).collect());

/// The string formats that rules can name.
const FORMATS: &[(&str, names::Rule)] = &[
    ("label", names::dns1123_label),
    ("subdomain", names::dns1123_subdomain),
    ("subdomain-prefix", names::dns1123_subdomain_prefix),
    ("driver", names::driver),
    ("name", names::qualified_name),
    ("value", names::label_value),
    ("path-segment", names::path_segment),
    ("port-name", names::port_name),
    ("config-key", names::config_key),
    ("env-name", names::env_name),
    ("reason", names::reason),
    ("iscsi", names::iscsi),
    ("ip", names::ip),
    ("endpoint-ip", names::endpoint_ip),
    ("cidr", names::cidr),
    ("file-path", names::file_path),
    ("no-backsteps", names::no_backsteps),
    ("percentage", names::percentage),
    ("dns-name", names::dns_name),
    ("cel-name", names::cel_name),
    ("version", names::version),
    ("uuid", names::uuid),
    ("extended-resource", names::extended_resource),
    ("interface", names::interface_address),
    ("percentage-up-to-100", names::percentage_up_to_100),
];

/// A field's role in a union.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnionRole {
    Discriminator,
    Member,
}

/// A field's rules. On a list, the values, range, length and format apply to each item.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    pub required: bool,
    /// A non-blank CEL expression.
    pub cel: bool,
    /// Optional, but not empty.
    pub non_empty: bool,
    /// If absent, its empty value is validated.
    pub validate_if_unset: bool,
    /// Dropped, as behind a disabled feature gate.
    pub disabled: bool,
    pub immutable: bool,
    /// The rules of its type do not apply.
    pub skip_type_rules: bool,
    /// Exactly one of the type's fields that are marked `one` in `data/rules.txt` is set.
    pub exactly_one: bool,
    /// Published in OpenAPI, but not enforced.
    pub union_role: Option<UnionRole>,
    /// A map of labels.
    pub labels: bool,
    /// Forbidden if this other field has this value.
    pub forbidden_if: Option<(&'static str, &'static str)>,
    /// The values of its enum type. Enforced only if `is_closed_enum` is set.
    pub enum_values: Box<[&'static str]>,
    /// Values outside `enum_values` are rejected.
    pub is_closed_enum: bool,
    pub min: Option<i64>,
    pub max: Option<i64>,
    pub max_bytes: Option<usize>,
    pub max_items: Option<usize>,
    /// The format of a string, or of a map's keys.
    pub format: Option<names::Rule>,
    /// The format of a map's keys, reported at the map's path.
    pub key_format: Option<names::Rule>,
    pub check: Option<cross_field::Check>,
    /// The fields that must be unique among a list's items. An empty name stands for the item itself, in a list of
    /// strings.
    pub unique: Box<[&'static str]>,
    /// Report duplicates at the item, not at its field.
    pub report_item: bool,
    pub default: Option<Value>,
}

/// A field with rules, or with some below it.
#[derive(Debug)]
struct FieldRules {
    pub name: CowStr,
    /// The name's bit in a presence filter: see [`hint`].
    pub hint: u64,
    /// Validation must run even if the field is absent.
    pub check_when_absent: bool,
    pub ty: Type,
    pub presence: Presence,
    pub rules: Rules,
}

/// Decodes an object for validation: unlike [`schema::decode`], keeps required lists that are empty.
pub fn decode(message: &Message, value: &mut Value) -> Result<Vec<String>, Mismatch> {
    schema::decode_keeping(message, value, |message, name| of_field(message, name).is_some_and(|rules| rules.required))
}

/// Returns a field's default.
pub(crate) fn default(message: &Message, name: &str) -> Option<&'static Value> {
    of_field(message, name)?.default.as_ref()
}

fn of_field(message: &Message, name: &str) -> Option<&'static Rules> {
    fields_with_rules(message).iter().find(|field| field.name == name).map(|field| &field.rules)
}

impl Rules {
    /// Returns the rules that `fields.txt` declares for a field, without those of `rules.txt`.
    pub(crate) fn declared(field: &Field) -> Rules {
        let mut rules = Rules::default();
        for mark in &field.rule_marks {
            rules.apply_mark(mark, &field.ty).unwrap_or_else(|| panic!("fields.txt: {} {mark:?}", field.name));
        }
        rules
    }

    /// Applies one mark: a word such as `required` or `max:10` on the field's line in a data file. Returns `None` if it
    /// is invalid.
    fn apply_mark(&mut self, word: &'static str, ty: &Type) -> Option<()> {
        let (mark, value) = word.split_once(':').unwrap_or((word, ""));
        match mark {
            "required" => self.required = true,
            "cel" => {
                self.cel = true;
                self.required = true;
            }
            "nonempty" => self.non_empty = true,
            "check-unset" => self.validate_if_unset = true,
            "off" => self.disabled = true,
            "immutable" => self.immutable = true,
            "skip-type-rules" => self.skip_type_rules = true,
            "one" => self.exactly_one = true,
            "discriminator" => self.union_role = Some(UnionRole::Discriminator),
            "union-member" => self.union_role = Some(UnionRole::Member),
            "labels" => self.labels = true,
            "not" => self.forbidden_if = Some(value.split_once('=')?),
            "v" => self.enum_values = value.split(',').collect(),
            "enum" => {
                self.is_closed_enum = true;
                if !value.is_empty() {
                    self.enum_values = value.split(',').collect();
                }
            }
            "min" => self.min = Some(value.parse().ok()?),
            "max" => self.max = Some(value.parse().ok()?),
            "bytes" => self.max_bytes = Some(value.parse().ok()?),
            "items" => self.max_items = Some(value.parse().ok()?),
            "format" => self.format = Some(format_by_name(value)?),
            "keys" => self.key_format = Some(format_by_name(value)?),
            "check" => self.check = Some(cross_field::CHECKS.iter().find(|(name, _)| *name == value)?.1),
            "unique" => self.unique = value.split(',').collect(),
            "distinct" => {
                self.unique = value.split(',').collect();
                self.report_item = true;
            }
            "default" => self.default = Some(read_default(value, ty)?),
            _ => return None,
        }
        Some(())
    }

    /// Returns whether any rule has an effect. Enum values that are only listed (`v:`) have none.
    fn has_effect(&self) -> bool {
        let flags = self.required
            || self.non_empty
            || self.disabled
            || self.immutable
            || self.exactly_one
            || self.labels
            || self.is_closed_enum;
        let limits = self.min.is_some() || self.max.is_some() || self.max_bytes.is_some() || self.max_items.is_some();
        flags
            || limits
            || self.forbidden_if.is_some()
            || self.format.is_some()
            || self.key_format.is_some()
            || self.check.is_some()
            || !self.unique.is_empty()
            || self.default.is_some()
    }
}

fn format_by_name(name: &str) -> Option<names::Rule> {
    FORMATS.iter().find(|(format, _)| *format == name).map(|(_, rule)| *rule)
}

fn read_default(text: &'static str, ty: &Type) -> Option<Value> {
    match ty {
        Type::String | Type::Quantity => Some(text.into()),
        Type::IntOrString => Some(text.parse::<i64>().map_or_else(|_| text.into(), Value::from)),
        _ => serde_json::from_str(text).ok(),
    }
}

/// Returns the fields that validation and defaulting must visit.
fn fields_with_rules(message: &Message) -> &'static [FieldRules] {
    FIELDS_WITH_RULES[message.index].get_or_init(|| read_fields_with_rules(message))
}

fn read_fields_with_rules(message: &Message) -> Box<[FieldRules]> {
    let fields = all_field_rules(message).into_iter();
    let has_nested_rules = |field_rules: &FieldRules| {
        !field_rules.rules.skip_type_rules && has_rules_below(&field_rules.ty, &mut Vec::new())
    };
    fields.filter(|field_rules| field_rules.rules.has_effect() || has_nested_rules(field_rules)).collect()
}

/// Returns all JSON fields with their rules. `rules.txt` lists an inline type's fields under the containing type.
fn all_field_rules(message: &Message) -> Vec<FieldRules> {
    let type_lines = BY_TYPE.get(&*format!("{}.{}", message.alias, message.short_name)).copied().unwrap_or_default();
    let lines = || type_lines.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(' '));
    let fields = message.json_fields().into_iter().map(|field| {
        let mut rules = Rules::declared(field);
        for (_, marks) in lines().filter(|(name, _)| *name == field.name) {
            for mark in marks.split(' ') {
                rules.apply_mark(mark, &field.ty).unwrap_or_else(|| panic!("rules.txt: {} {mark:?}", field.name));
            }
        }
        let name = field.name.clone();
        let hint = hint(&name);
        let is_value_struct = field.presence == Presence::UnlessEmpty && matches!(field.ty, Type::Message(_));
        let check_when_absent =
            rules.required || rules.validate_if_unset || field.presence == Presence::Always || is_value_struct;
        FieldRules { name, hint, check_when_absent, ty: field.ty.clone(), presence: field.presence, rules }
    });
    fields.collect()
}

/// Hashes a name to one of 64 bits, by its length and its first and last byte. Most fields with rules are absent.
/// Validation combines the bits of an object's keys, and skips the lookup of a field whose bit is not among them.
fn hint(name: &str) -> u64 {
    let byte_value = |byte: Option<&u8>| byte.map_or(0, |byte| usize::from(*byte));
    let name = name.as_bytes();
    1 << ((3 * name.len() + 5 * byte_value(name.first()) + 13 * byte_value(name.last())) % 64)
}

/// Types can be recursive; `seen` holds those already visited.
fn has_rules_below(ty: &Type, seen: &mut Vec<*const Message>) -> bool {
    let Some(message) = ty.message() else { return false };
    if seen.contains(&std::ptr::from_ref(message)) {
        return false;
    }
    seen.push(message);
    all_field_rules(message)
        .iter()
        .any(|field_rules| field_rules.rules.has_effect() || has_rules_below(&field_rules.ty, seen))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_keeps_an_empty_required_list() {
        let mut rules = serde_json::json!({"policies": [], "selectPolicy": null});
        decode(schema::message("io.k8s.api.autoscaling.v2.HPAScalingRules").unwrap(), &mut rules).unwrap();
        assert_eq!(rules, serde_json::json!({"policies": []}));
    }

    #[test]
    fn every_declared_rule_parses() {
        let fields = schema::messages().flat_map(|message| message.fields());
        let count = fields.filter(|field| Rules::declared(field).has_effect()).count();
        assert!(count > 50, "{count}");
    }

    /// A rule for a nonexistent type or field would be silently ignored.
    #[test]
    fn every_rule_names_a_field() {
        let mut count = 0;
        for (name, lines) in BY_TYPE.iter() {
            let (alias, short) = name.split_once('.').expect("a package and a type");
            let message = schema::messages().find(|it| it.alias == alias && it.short_name == short).expect(name);
            for line in lines.lines().filter(|line| !line.starts_with('#')) {
                let field = line.split(' ').next().unwrap_or_default();
                assert!(message.field(field).is_some(), "{name} has no {field}");
                count += 1;
            }
            assert!(!fields_with_rules(message).is_empty() || lines.ends_with(" skip-type-rules"), "{name}");
        }
        assert_eq!(RULES_TEXT.matches("\n= ").count(), BY_TYPE.len(), "a type is listed twice");
        assert!(count > 50, "{count}");
    }
}
