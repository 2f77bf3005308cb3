//! CEL's static types, and how they derive from a schema.

use std::{collections::HashMap, fmt, sync::Arc};

use api::json::{is_true, str_field};
use serde_json::Value;

use super::fields::{additional_properties, property_by_cel_name, resource_property};

pub const OPTIONAL: &str = "optional_type";

/// A CEL type.
#[derive(Clone, Debug)]
pub enum Type<'s> {
    /// An object described by this schema.
    Object(&'s Value),
    /// An object that also has `apiVersion`, `kind` and `metadata`.
    Resource(&'s Value),
    /// A type name and its parameters, such as `int` or `list(string)`.
    Concrete(&'static str, Vec<Type<'s>>),
    /// A policy's `variables`: named values that support field selection but no map operations.
    Named(Arc<HashMap<String, Type<'s>>>),
    /// A type variable: a parameter of a signature, or a type that is yet to be inferred.
    Var(usize),
    /// CEL's `dyn`.
    Any,
}

/// The variables in scope, innermost last.
pub type Scope<'a, 's> = &'a [(&'a str, Type<'s>)];

impl<'s> Type<'s> {
    pub const BOOL: Type<'static> = Type::plain("bool");
    pub const STRING: Type<'static> = Type::plain("string");
    pub const NULL: Type<'static> = Type::plain("null");

    pub const fn plain(name: &'static str) -> Type<'static> {
        Type::Concrete(name, Vec::new())
    }

    pub fn list(element: Type<'s>) -> Type<'s> {
        Type::Concrete("list", vec![element])
    }

    pub fn map(key: Type<'s>, value: Type<'s>) -> Type<'s> {
        Type::Concrete("map", vec![key, value])
    }

    pub fn optional(inner: Type<'s>) -> Type<'s> {
        Type::Concrete(OPTIONAL, vec![inner])
    }

    /// Returns the name without parameters.
    pub fn name(&self) -> &'static str {
        match self {
            Type::Object(_) | Type::Resource(_) => "object",
            Type::Named(_) => "variables",
            Type::Var(_) | Type::Any => "dyn",
            Type::Concrete(name, _) => name,
        }
    }

    pub fn params(&self) -> &[Type<'s>] {
        if let Type::Concrete(_, params) = self { params } else { &[] }
    }

    /// Strips one `optional_type`, if there is one.
    pub fn unwrapped(&self) -> &Type<'s> {
        if let Type::Concrete(OPTIONAL, params) = self { &params[0] } else { self }
    }

    /// Returns the type that a policy variable is declared with. Only primitives, lists and maps are kept, down to
    /// `depth`; the rest is `dyn`.
    pub fn truncated(&self, depth: usize) -> Type<'s> {
        match self.name() {
            name @ ("bool" | "bytes" | "double" | "duration" | "int" | "null" | "string" | "timestamp" | "uint"
            | "list" | "map")
                if depth > 0 =>
            {
                Type::Concrete(name, self.params().iter().map(|param| param.truncated(depth - 1)).collect())
            }
            _ => Type::Any,
        }
    }

    /// Returns the type of `self` for a schema node's rules.
    pub fn from_schema(schema: &'s Value, is_resource: bool) -> Type<'s> {
        if is_resource { Type::Resource(schema) } else { Type::from_value_schema(schema).unwrap_or(Type::Any) }
    }

    /// Returns `None` for values that CEL cannot see, such as preserved unknown fields.
    pub(super) fn from_value_schema(schema: &'s Value) -> Option<Type<'s>> {
        if is_true(schema, "x-kubernetes-int-or-string") {
            return Some(Type::Any);
        }
        Some(match str_field(schema, "type") {
            "boolean" => Type::BOOL,
            "integer" => Type::plain("int"),
            "number" => Type::plain("double"),
            "string" => Type::plain(match str_field(schema, "format") {
                "byte" => "bytes",
                "date" | "date-time" => "timestamp",
                "duration" => "duration",
                _ => "string",
            }),
            "array" => Type::list(Type::from_value_schema(schema.get("items")?)?),
            "object" if is_true(schema, "x-kubernetes-embedded-resource") => Type::Resource(schema),
            "object" => match additional_properties(schema) {
                Some(values) => Type::map(Type::STRING, Type::from_value_schema(values)?),
                None => Type::Object(schema),
            },
            _ => return None,
        })
    }

    pub(super) fn field(&self, name: &str) -> Result<Type<'s>, String> {
        let found = match self {
            Type::Any | Type::Var(_) | Type::Concrete("Object" | "part of an Object" | "JSONPatch", _) => {
                Some(Type::Any)
            }
            Type::Named(values) => values.get(name).cloned(),
            Type::Object(schema) => property_by_cel_name(schema, name).and_then(Type::from_value_schema),
            Type::Resource(schema) => resource_property(schema, name).and_then(Type::from_value_schema),
            Type::Concrete("map", params) => params.get(1).cloned(),
            Type::Concrete("authorizer", _) if name == "requestResource" => Some(Type::plain("authorizer.resource")),
            Type::Concrete(..) => return Err(format!("type '{self}' does not support field selection")),
        };
        found.ok_or_else(|| format!("undefined field '{name}'"))
    }
}

/// Each object in a schema is a type of its own, unless two have the same `$id`, which a CRD cannot set.
impl PartialEq for Type<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Type::Object(lhs), Type::Object(rhs)) | (Type::Resource(lhs), Type::Resource(rhs)) => {
                std::ptr::eq(*lhs, *rhs) || lhs.get("$id").is_some_and(|id| *id == rhs["$id"])
            }
            (Type::Concrete(lhs, _), Type::Concrete(rhs, _)) => lhs == rhs && self.params() == other.params(),
            (Type::Var(lhs), Type::Var(rhs)) => lhs == rhs,
            (Type::Named(_), Type::Named(_)) | (Type::Any, Type::Any) => true,
            _ => false,
        }
    }
}

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        if self.params().is_empty() { Ok(()) } else { write!(f, "({})", type_names(self.params())) }
    }
}

pub fn type_names(types: &[Type<'_>]) -> String {
    types.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Looks up an identifier that denotes a type. Returns the identifier and that type.
pub fn type_constant(name: &str) -> Option<(&'static str, Type<'static>)> {
    const NAMES: [&str; 15] = [
        "bool",
        "bytes",
        "double",
        "int",
        "list",
        "map",
        "null_type",
        OPTIONAL,
        "string",
        "type",
        "uint",
        "google.protobuf.Duration",
        "google.protobuf.Timestamp",
        "net.IP",
        "net.CIDR",
    ];
    let name = NAMES.into_iter().find(|known| *known == name)?;
    let ty = match name {
        "list" | OPTIONAL => Type::Concrete(name, vec![Type::Any]),
        "map" => Type::map(Type::Any, Type::Any),
        "null_type" => Type::NULL,
        "google.protobuf.Duration" => Type::plain("duration"),
        "google.protobuf.Timestamp" => Type::plain("timestamp"),
        _ => Type::plain(name),
    };
    Some((name, ty))
}
