//! Declarative validation and defaulting rules, from `data/fields.txt` and `data/rules.txt`.

use std::{collections::HashMap, sync::LazyLock};

use serde_json::Value;

use super::{CowStr, Message, Presence, Type, cross_field};
use crate::validation::names;

static RULES_TEXT: &str = include_str!("../../data/rules.txt");
/// Each type's lines, by names such as `core.PodSpec`.
static BY_TYPE: LazyLock<HashMap<&str, &str>> = LazyLock::new(|| {
    let types = RULES_TEXT.split("\n= ").skip(1);
    types.map(|text| text.split_once('\n').unwrap_or((text, ""))).collect()
});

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
pub enum UnionRole {
    Discriminator,
    Member,
}

/// A field's rules. On a list, the values, range, length and format apply to each item.
#[derive(Clone, Debug, Default)]
pub struct Rules {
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
pub struct FieldRules {
    pub name: CowStr,
    /// The name's bit in a presence filter: see [`hint`].
    pub hint: u64,
    /// Validation must run even if the field is absent.
    pub check_when_absent: bool,
    pub ty: Type,
    pub presence: Presence,
    pub rules: Rules,
}

impl Rules {
    /// Applies one mark: a word such as `required` or `max:10` on the field's line in a data file. Returns `None` if it
    /// is invalid.
    pub fn apply_mark(&mut self, word: &'static str, ty: &Type) -> Option<()> {
        let (mark, value) = word.split_once(':').unwrap_or((word, ""));
        match mark {
            "required" => self.required = true,
            "cel" => (self.cel, self.required) = (true, true),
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
            "distinct" => (self.unique, self.report_item) = (value.split(',').collect(), true),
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
pub fn fields_with_rules(message: &Message) -> Box<[FieldRules]> {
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
        let mut rules = field.rules.as_deref().cloned().unwrap_or_default();
        for (_, marks) in lines().filter(|(name, _)| *name == field.name) {
            for mark in marks.split(' ') {
                rules.apply_mark(mark, &field.ty).unwrap_or_else(|| panic!("rules.txt: {} {mark:?}", field.name));
            }
        }
        let (name, hint) = (field.name.clone(), hint(&field.name));
        let is_value_struct = field.presence == Presence::UnlessEmpty && matches!(field.ty, Type::Message(_));
        let check_when_absent =
            rules.required || rules.validate_if_unset || field.presence == Presence::Always || is_value_struct;
        FieldRules { name, hint, check_when_absent, ty: field.ty.clone(), presence: field.presence, rules }
    });
    fields.collect()
}

/// Hashes a name to one of 64 bits, by its length and its first and last byte. Most fields with rules are absent.
/// Validation combines the bits of an object's keys, and skips the lookup of a field whose bit is not among them.
pub fn hint(name: &str) -> u64 {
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
    use crate::schema::TABLE;

    /// A rule for a nonexistent type or field would be silently ignored.
    #[test]
    fn every_rule_names_a_field() {
        let mut count = 0;
        for (name, lines) in BY_TYPE.iter() {
            let (alias, short) = name.split_once('.').expect("a package and a type");
            let package = TABLE.iter().find(|p| p.alias == alias).expect(alias);
            let message = package.messages.get(short).expect(name);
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
