//! API objects as admission expressions see them.

use api::{
    json::str_field,
    schema::{self, Form, Message, Presence, Type},
};
use serde_json::Value;

use super::value::Cel;

/// Converts an object. In a built-in kind, an unset field that Kubernetes always serializes is null, such as the
/// `rules` of a Role.
pub fn object_value(object: &Value) -> Cel {
    let api_version = str_field(object, "apiVersion");
    match schema::by_kind(api_version, str_field(object, "kind")) {
        Some(message) if message.api_version() == api_version => message_value(message, object),
        _ => Cel::from(object),
    }
}

fn message_value(message: &Message, value: &Value) -> Cel {
    let (Form::Object, Value::Object(fields)) = (message.form, value) else { return Cel::from(value) };
    let present = fields.iter().map(|(name, value)| {
        (name.clone(), message.field(name).map_or_else(|| Cel::from(value), |field| typed_value(&field.ty, value)))
    });
    let unset = message.json_fields().into_iter().filter(|field| {
        field.is_never_omitted
            && (field.presence == Presence::Optional
                || matches!(field.ty, Type::List(_) | Type::Map(_) | Type::Bytes | Type::MicroTime | Type::Raw))
            && !fields.contains_key(&*field.name)
    });
    Cel::object(present.chain(unset.map(|field| (field.name.to_string(), Cel::Null))))
}

fn typed_value(ty: &Type, value: &Value) -> Cel {
    match (ty, value) {
        (Type::Message(message), _) => message_value(message, value),
        (Type::List(ty), Value::Array(items)) => Cel::list(items.iter().map(|item| typed_value(ty, item)).collect()),
        (Type::Map(ty), Value::Object(entries)) => {
            Cel::object(entries.iter().map(|(key, value)| (key.clone(), typed_value(ty, value))))
        }
        _ => Cel::from(value),
    }
}
