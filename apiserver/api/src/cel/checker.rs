//! The CEL type checker: verifies field selections and function arguments. Unknown types are `dyn` and always pass.

use std::{collections::HashMap, fmt, sync::Arc};

use cel::common::ast::{
    CallExpr, EntryExpr, Expr, IdedEntryExpr, IdedExpr, LiteralValue,
    operators::{CONDITIONAL, LOGICAL_AND, LOGICAL_OR, OPT_SELECT},
};
use serde_json::Value;

use super::{
    fields::{additional_properties, property_by_cel_name},
    macros::{MacroCall, MacroKind},
    signatures::{namespaced_function, resolve_overload, types_compatible},
    value::Cel,
};
use crate::{
    cel::library::standard,
    validation::{
        self,
        field::{is_true, non_empty_str, str_field},
    },
};

/// A CEL type.
#[derive(Clone, Debug, PartialEq)]
pub enum Type<'s> {
    /// An object described by this schema.
    Object(&'s Value),
    /// An object that also has `apiVersion`, `kind` and `metadata`.
    Resource(&'s Value),
    /// A resource's metadata, of which CRD validation rules see only `name` and `generateName`.
    Metadata,
    /// A type name and its parameters, such as `int` or `list(string)`.
    Concrete(&'static str, Vec<Type<'s>>),
    /// A policy's `variables`: named values that support field selection but no map operations.
    Named(Arc<HashMap<String, Type<'s>>>),
    /// A type parameter of a signature.
    Param(&'static str),
    /// CEL's `dyn`.
    Any,
}

/// Identifiers that denote types. `google` and `google.protobuf` are listed because a qualified name resolves one field
/// selection at a time.
pub(super) const TYPES: [&str; 15] = [
    "bool",
    "bytes",
    "double",
    "int",
    "list",
    "map",
    "null_type",
    "optional_type",
    "string",
    "type",
    "uint",
    "google",
    "google.protobuf",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
];
/// The type name and fields of a JSON Patch operation.
pub(super) const JSON_PATCH: &str = "JSONPatch";
const PATCH_FIELDS: [&str; 4] = ["op", "path", "from", "value"];

impl fmt::Display for Type<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Object(_) | Type::Resource(_) | Type::Metadata => f.write_str("object"),
            Type::Named(_) => f.write_str("variables"),
            Type::Any => f.write_str("dyn"),
            Type::Param(name) => f.write_str(name),
            Type::Concrete(name, params) if params.is_empty() => f.write_str(name),
            Type::Concrete(name, params) => {
                write!(f, "{name}({})", params.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
            }
        }
    }
}

impl<'s> Type<'s> {
    pub const BOOL: Type<'static> = Type::plain("bool");
    pub const STRING: Type<'static> = Type::plain("string");

    pub const fn plain(name: &'static str) -> Type<'static> {
        Type::Concrete(name, Vec::new())
    }

    fn list(element: Type<'s>) -> Type<'s> {
        Type::Concrete("list", vec![element])
    }

    /// Wraps a type in `optional_type`, unless it is optional already.
    pub fn optional(inner: Type<'s>) -> Type<'s> {
        if matches!(inner, Type::Concrete("optional_type", _)) {
            inner
        } else {
            Type::Concrete("optional_type", vec![inner])
        }
    }

    /// Replaces everything below `depth` with `dyn`.
    pub fn truncated(&self, depth: usize) -> Type<'s> {
        match self {
            Type::Concrete(name, params) if depth > 0 => {
                Type::Concrete(name, params.iter().map(|param| param.truncated(depth - 1)).collect())
            }
            Type::Concrete(..) | Type::Named(_) => Type::Any,
            ty => ty.clone(),
        }
    }

    /// Returns the type of `self` for a schema node's rules.
    pub fn from_schema(schema: &'s Value, is_resource: bool) -> Type<'s> {
        if is_resource { Type::Resource(schema) } else { Type::from_value_schema(schema).unwrap_or(Type::Any) }
    }

    /// Returns `None` for values that CEL cannot see, such as preserved unknown fields.
    fn from_value_schema(schema: &'s Value) -> Option<Type<'s>> {
        if is_true(schema, "x-kubernetes-int-or-string") || is_true(schema, "nullable") {
            return Some(Type::Any);
        }
        Some(match str_field(schema, "type") {
            "boolean" => Type::BOOL,
            "integer" => Type::plain("int"),
            "number" => Type::plain("double"),
            "string" => Type::plain(match non_empty_str(schema, "format") {
                Some("byte") => "bytes",
                Some("date" | "date-time" | "datetime") => "timestamp",
                Some("duration") => "duration",
                _ => "string",
            }),
            "array" => Type::list(Type::from_value_schema(schema.get("items")?)?),
            "object" if is_true(schema, "x-kubernetes-embedded-resource") => Type::Resource(schema),
            "object" => match additional_properties(schema) {
                Some(value_schema) => Type::Concrete("map", vec![Type::STRING, Type::from_value_schema(value_schema)?]),
                None => Type::Object(schema),
            },
            _ => return None,
        })
    }

    pub(super) fn field(&self, name: &str) -> Result<Type<'s>, String> {
        let found = match (self, name) {
            (Type::Any, _) => Some(Type::Any),
            (Type::Named(values), _) => values.get(name).cloned(),
            (Type::Concrete("map", params), _) => params.get(1).cloned(),
            (Type::Concrete("optional_type", params), _) => return params[0].field(name).map(Type::optional),
            (Type::Concrete("authorizer", _), "requestResource") => Some(Type::plain("authorizer.resource")),
            // `google.protobuf.Timestamp`
            (Type::Concrete("type", _), "protobuf" | "Duration" | "Timestamp") => Some(self.clone()),
            (Type::Concrete(..) | Type::Param(_), _) => {
                return Err(format!("type '{self}' does not support field selection"));
            }
            (Type::Metadata, "name" | "generateName") | (Type::Resource(_), "apiVersion" | "kind") => {
                Some(Type::STRING)
            }
            (Type::Metadata, _) => None,
            (Type::Resource(_), "metadata") => Some(Type::Metadata),
            (Type::Object(schema) | Type::Resource(schema), _) if schema.get("additionalProperties").is_some() => {
                Some(Type::Any)
            }
            (Type::Object(schema) | Type::Resource(schema), _) => {
                property_by_cel_name(schema, name).and_then(Type::from_value_schema)
            }
        };
        found.ok_or_else(|| format!("undefined field '{name}'"))
    }

    /// Infers the type of an expression, or returns a type error.
    pub fn infer(expression: &IdedExpr, scope: Scope<'_, 's>) -> Result<Type<'s>, String> {
        if let Some(macro_call) = MacroCall::recognize(&expression.expr) {
            return macro_type(&macro_call, scope);
        }
        match &expression.expr {
            Expr::Literal(literal) => Ok(Type::plain(match literal {
                LiteralValue::Boolean(_) => "bool",
                LiteralValue::Bytes(_) => "bytes",
                LiteralValue::Double(_) => "double",
                LiteralValue::Int(_) => "int",
                LiteralValue::Null => "null",
                LiteralValue::String(_) => "string",
                LiteralValue::UInt(_) => "uint",
            })),
            Expr::Ident(name) => match lookup_variable(name, scope) {
                Err(_) if TYPES.contains(&name.as_str()) => Ok(Type::plain("type")),
                found => found.cloned(),
            },
            Expr::Select(select) => {
                let found = Type::infer(&select.operand, scope)?.field(&select.field)?;
                Ok(if select.test { Type::BOOL } else { found })
            }
            Expr::List(list) => {
                let types = list.elements.iter().enumerate().map(|(index, element)| {
                    let ty = Type::infer(element, scope)?;
                    Ok(if list.optional_indices.contains(&index) { unwrap_optional(ty) } else { ty })
                });
                common_type(types).map(Type::list)
            }
            Expr::Map(map) => {
                let (mut keys, mut values) = (Vec::new(), Vec::new());
                for entry in &map.entries {
                    if let EntryExpr::MapEntry(entry) = &entry.expr {
                        let value = Type::infer(&entry.value, scope)?;
                        keys.push(Type::infer(&entry.key, scope));
                        values.push(Ok(if entry.optional { unwrap_optional(value) } else { value }));
                    }
                }
                let key = match common_type(keys.into_iter())? {
                    // Keys must be scalars, so any other key type becomes `dyn`. Keeping it would let each nested `{a:
                    // a}` double the size of the type.
                    Type::Concrete(_, params) if !params.is_empty() => Type::Any,
                    key => key,
                };
                Ok(Type::Concrete("map", vec![key, common_type(values.into_iter())?]))
            }
            Expr::Struct(object) => object_type(&object.type_name, &object.entries, scope),
            Expr::Call(call) => call_type(call, scope),
            Expr::Comprehension(_) | Expr::Unspecified => Ok(Type::Any),
        }
    }
}

/// The variables in scope, innermost last.
pub type Scope<'a, 's> = &'a [(&'a str, Type<'s>)];
type OwnedScope<'a, 's> = Vec<(&'a str, Type<'s>)>;

/// A scope that declares this name enables `cel.bind`. Only device selectors have it.
pub(super) const BIND_NAMESPACE: &str = "cel";
/// A scope that declares these names enables the mutation types and `jsonpatch.escapeKey`.
pub(super) const MUTATION_NAMES: [&str; 3] = ["Object", JSON_PATCH, "jsonpatch"];

fn lookup_variable<'a, 's>(name: &str, scope: Scope<'a, 's>) -> Result<&'a Type<'s>, String> {
    let found = scope.iter().rev().find(|(variable, _)| *variable == name);
    found.map(|(_, ty)| ty).ok_or_else(|| format!("undeclared reference to '{name}' (in container '')"))
}

fn unwrap_optional(ty: Type<'_>) -> Type<'_> {
    match ty {
        Type::Concrete("optional_type", mut params) => params.remove(0),
        ty => ty,
    }
}

/// Returns the common type of a literal's elements.
fn common_type<'s>(types: impl Iterator<Item = Result<Type<'s>, String>>) -> Result<Type<'s>, String> {
    let mut common = None;
    for ty in types {
        let ty = ty?;
        common = Some(match common {
            Some(previous) if !types_compatible(&previous, &ty) => {
                return Err(format!("expected type '{previous}' but found '{ty}'"));
            }
            Some(previous) if previous != ty => Type::Any,
            _ => ty,
        });
    }
    Ok(common.unwrap_or(Type::Any))
}

/// `Object.spec{replicas: 1}`, `JSONPatch{op: 'remove', path: '/a'}`
fn object_type<'s>(name: &str, entries: &[IdedEntryExpr], scope: Scope<'_, 's>) -> Result<Type<'s>, String> {
    lookup_variable(name.split('.').next().unwrap_or(name), scope)?;
    let ty = match name {
        JSON_PATCH => JSON_PATCH,
        "Object" => "Object",
        _ if name.starts_with("Object.") => "part of an Object",
        _ => return Err(format!("undeclared reference to '{name}' (in container '')")),
    };
    for entry in entries {
        if let EntryExpr::StructField(field) = &entry.expr {
            let (key, found) = (&*field.field, Type::infer(&field.value, scope)?);
            if ty == JSON_PATCH && !PATCH_FIELDS.contains(&key) {
                return Err(format!("undefined field '{key}'"));
            }
            if ty == JSON_PATCH && key != "value" && !field.optional && !types_compatible(&Type::STRING, &found) {
                return Err(format!("expected type of field '{key}' is 'string' but provided type is '{found}'"));
            }
        }
    }
    Ok(Type::plain(ty))
}

fn call_type<'s>(call: &CallExpr, scope: Scope<'_, 's>) -> Result<Type<'s>, String> {
    if let (OPT_SELECT, [from, IdedExpr { expr: Expr::Literal(LiteralValue::String(field)), .. }]) =
        (&*call.func_name, &call.args[..])
    {
        return Type::infer(from, scope)?.field(field.inner()).map(Type::optional);
    }
    let qualified_name = namespaced_function(call);
    let target = call.target.as_deref().filter(|_| qualified_name.is_none());
    let name = qualified_name.as_deref().unwrap_or(&call.func_name);
    if let Some((namespace, _)) = name.split_once('.').filter(|(namespace, _)| MUTATION_NAMES.contains(namespace)) {
        lookup_variable(namespace, scope)?;
    }
    let arg_type = |arg: &IdedExpr| match &arg.expr {
        // The arguments of `format` are the only list literal that may mix types.
        Expr::List(list) if name == "format" => {
            list.elements.iter().try_for_each(|element| Type::infer(element, scope).map(drop))?;
            Ok(Type::list(Type::Any))
        }
        _ => Type::infer(arg, scope),
    };
    let args = target.into_iter().chain(&call.args).map(arg_type).collect::<Result<Vec<_>, String>>()?;
    let found = resolve_overload(name, target.is_some(), &args)?;
    // Reject an invalid literal pattern, duration or timestamp at compile time. It is the first argument, except in the
    // global form `matches(text, pattern)`.
    let index = usize::from(name == "matches" && target.is_none());
    if let Some(IdedExpr { expr: Expr::Literal(LiteralValue::String(text)), .. }) = call.args.get(index) {
        let text = text.inner();
        let is_valid = match name {
            "matches" | "find" | "findAll" => validation::regex::is_valid_pattern(text),
            "duration" | "timestamp" => standard::call(name, &[Cel::string(text)]).is_ok(),
            _ => true,
        };
        if !is_valid {
            return Err(format!("invalid {name} argument"));
        }
    }
    Ok(found)
}

/// Returns the key type and the scope of a macro's body.
pub(super) fn macro_scope<'a, 's>(
    macro_call: &MacroCall<'a>,
    target_type: &Type<'s>,
    scope: Scope<'a, 's>,
) -> Result<(Type<'s>, OwnedScope<'a, 's>), String> {
    let (key, item) = match (macro_call.kind, target_type) {
        (MacroKind::Bind, _) => (Type::Any, target_type.clone()),
        (MacroKind::OptMap | MacroKind::OptFlatMap, _) => {
            resolve_overload("hasValue", true, std::slice::from_ref(target_type))?;
            (Type::Any, unwrap_optional(target_type.clone()))
        }
        (_, Type::Any) => (Type::Any, Type::Any),
        (_, Type::Concrete("list", params)) => (Type::plain("int"), params[0].clone()),
        (_, Type::Concrete("map", params)) => (params[0].clone(), params[1].clone()),
        _ => {
            let reason = "cannot be range of a comprehension (must be list, map, or dynamic)";
            return Err(format!("expression of type '{target_type}' {reason}"));
        }
    };
    let mut inner = scope.to_vec();
    match macro_call.second_name {
        Some(second) => inner.extend([(macro_call.name, key.clone()), (second, item)]),
        None if matches!(target_type, Type::Concrete("map", _)) && macro_call.kind != MacroKind::Bind => {
            inner.push((macro_call.name, key.clone()))
        }
        None => inner.push((macro_call.name, item)),
    }
    Ok((key, inner))
}

fn macro_type<'s>(macro_call: &MacroCall<'_>, scope: Scope<'_, 's>) -> Result<Type<'s>, String> {
    if macro_call.kind == MacroKind::Bind {
        lookup_variable(BIND_NAMESPACE, scope)?;
    }
    let target_type = Type::infer(macro_call.target, scope)?;
    let (key, inner) = macro_scope(macro_call, &target_type, scope)?;
    // Checks a condition as `condition ? bool : bool`, so that a non-bool fails with that operator's overload error.
    let check_condition =
        |body_type: Type<'s>| resolve_overload(CONDITIONAL, false, &[body_type, Type::BOOL, Type::BOOL]);
    if let Some(filter) = macro_call.filter {
        check_condition(Type::infer(filter, &inner)?)?;
    }
    let body_type = Type::infer(macro_call.body, &inner)?;
    Ok(match macro_call.kind {
        MacroKind::Exists => resolve_overload(LOGICAL_OR, false, &[Type::BOOL, body_type])?,
        MacroKind::All => resolve_overload(LOGICAL_AND, false, &[Type::BOOL, body_type])?,
        MacroKind::ExistsOne => check_condition(body_type)?,
        MacroKind::List => Type::list(body_type),
        MacroKind::Map => Type::Concrete("map", vec![key, body_type]),
        MacroKind::SortBy => resolve_overload("sort", true, &[Type::list(body_type)]).map(|_| target_type)?,
        MacroKind::OptMap => Type::Concrete("optional_type", vec![body_type]),
        MacroKind::Bind | MacroKind::Entries | MacroKind::OptFlatMap => body_type,
    })
}
