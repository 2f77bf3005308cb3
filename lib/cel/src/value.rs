//! CEL runtime values. Lists and maps are reference-counted, so cloning is cheap.

use std::{cmp::Ordering, collections::HashMap, net::IpAddr, sync::Arc};

use api::net::url::Url;
use ipnet::IpNet;
use serde_json::Value;

use super::{
    EvalError,
    fields::escaped,
    library::{
        authz::AuthzCheck,
        named_format::Format,
        quantity::Amount,
        semver::Version,
        time::{Time, format_duration},
    },
};

/// The result of a library call: `None` if the library has no matching overload.
pub type CallResult = Result<Option<Cel>, EvalError>;

#[derive(Clone, Debug)]
pub enum Cel {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(Arc<str>),
    Bytes(Arc<[u8]>),
    List(Arc<Vec<Cel>>),
    /// A list whose `x-kubernetes-list-type` is `map` or `set`: its items and its key fields. Order does not matter.
    /// Items are unique by the key fields, or by value if there are none.
    Set(Arc<Vec<Cel>>, Arc<[String]>),
    Map(Arc<Map>),
    Time(Time),
    /// In nanoseconds.
    Duration(i64),
    Optional(Option<Arc<Cel>>),
    Type(&'static str),
    Quantity(Amount),
    Version(Arc<Version>),
    Ip(IpAddr),
    Network(IpNet),
    Url(Arc<Url>),
    Format(&'static Format),
    AuthzCheck(Arc<AuthzCheck>),
    /// The result of an `authorizer` check.
    Decision(bool),
    /// A policy's `variables`, whose values the activation holds.
    Variables,
}

/// Invariant: entries are sorted by key, and keys are unique.
#[derive(Clone, Debug, Default)]
pub struct Map {
    entries: Vec<(Cel, Cel)>,
    /// The value for all absent keys.
    fallback: Option<Cel>,
    /// The type name of a constructed object, such as `Object.spec`.
    name: Option<Arc<str>>,
    /// How many fields of a custom resource are null. They are absent, but count for equality.
    null_fields: usize,
}

impl Map {
    pub fn entries(&self) -> &[(Cel, Cel)] {
        &self.entries
    }

    pub fn get(&self, key: &Cel) -> Option<&Cel> {
        self.find(|candidate| compare_keys(candidate, key))
    }

    pub fn get_by_name(&self, name: &str) -> Option<&Cel> {
        self.find(|key| if let Cel::String(text) = key { text[..].cmp(name) } else { Ordering::Less })
    }

    fn find(&self, order: impl Fn(&Cel) -> Ordering) -> Option<&Cel> {
        self.entries.binary_search_by(|(key, _)| order(key)).ok().map(|index| &self.entries[index].1)
    }

    pub fn fallback(&self) -> Option<&Cel> {
        self.fallback.as_ref()
    }
}

/// Orders map keys. Strings sort last.
fn compare_keys(lhs: &Cel, rhs: &Cel) -> Ordering {
    let rank = |key: &Cel| match key {
        Cel::Bool(_) => 0,
        Cel::String(_) => 3,
        key if key.double().is_some_and(|number| !number.is_nan()) => 1,
        // Not a valid key, but it may be looked up.
        _ => 2,
    };
    lhs.compare(rhs).unwrap_or_else(|| rank(lhs).cmp(&rank(rhs)))
}

impl Cel {
    pub const NONE: Cel = Cel::Optional(None);

    pub fn some(value: Cel) -> Cel {
        Cel::Optional(Some(Arc::new(value)))
    }

    pub fn string(string: &str) -> Cel {
        Cel::String(string.into())
    }

    pub fn list(items: Vec<Cel>) -> Cel {
        Cel::List(Arc::new(items))
    }

    /// Builds a map. Fails on a duplicate key or an unsupported key type.
    pub fn map(mut entries: Vec<(Cel, Cel)>) -> Result<Cel, EvalError> {
        if !entries.iter().all(|(key, _)| key.is_key()) {
            return Err("unsupported key type".into());
        }
        entries.sort_by(|(lhs, _), (rhs, _)| compare_keys(lhs, rhs));
        if let Some(pair) = entries.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            return Err(format!("insert failed: key {} already exists", pair[0].0.display_string()).into());
        }
        Ok(Cel::Map(Arc::new(Map { entries, ..Map::default() })))
    }

    /// Builds a map in which the last value of each key counts. `None` removes the key.
    pub fn map_of_updates(mut updates: Vec<(Cel, Option<Cel>)>) -> Result<Cel, EvalError> {
        if !updates.iter().all(|(key, _)| key.is_key()) {
            return Err("unsupported key type".into());
        }
        updates.reverse();
        updates.sort_by(|(lhs, _), (rhs, _)| compare_keys(lhs, rhs));
        updates.dedup_by(|(lhs, _), (rhs, _)| lhs == rhs);
        Cel::map(updates.into_iter().filter_map(|(key, value)| Some((key, value?))).collect())
    }

    /// Returns the value of an optional that has one, or else this value.
    pub fn unwrapped(&self) -> &Cel {
        if let Cel::Optional(Some(value)) = self { value } else { self }
    }

    /// Records that an object has null fields besides its entries.
    pub fn with_null_fields(mut self, count: usize) -> Cel {
        if let Cel::Map(map) = &mut self {
            Arc::make_mut(map).null_fields = count;
        }
        self
    }

    pub fn is_key(&self) -> bool {
        matches!(self, Cel::Bool(_) | Cel::Int(_) | Cel::Uint(_) | Cel::String(_))
    }

    /// Builds an object from uniquely named fields.
    pub fn object(fields: impl IntoIterator<Item = (String, Cel)>) -> Cel {
        Cel::with_fallback(fields, None)
    }

    /// Builds an object that yields `fallback` for absent fields.
    pub fn with_fallback(fields: impl IntoIterator<Item = (String, Cel)>, fallback: Option<Cel>) -> Cel {
        let mut entries: Vec<_> = fields.into_iter().map(|(name, value)| (Cel::String(name.into()), value)).collect();
        entries.sort_by(|(lhs, _), (rhs, _)| compare_keys(lhs, rhs));
        Cel::Map(Arc::new(Map { entries, fallback, ..Map::default() }))
    }

    /// Sets an object's type name.
    pub fn with_type_name(self, name: &str) -> Cel {
        match self {
            Cel::Map(map) => Cel::Map(Arc::new(Map { name: Some(name.into()), ..Arc::unwrap_or_clone(map) })),
            value => value,
        }
    }

    /// Returns the first type name other than `expected` in this value or its lists and maps.
    pub fn mismatched_type_name(&self, expected: &str) -> Option<&str> {
        match self {
            Cel::Map(map) => match &map.name {
                Some(name) => Some(&**name).filter(|name| *name != expected),
                None => map.entries.iter().find_map(|(_, value)| value.mismatched_type_name(expected)),
            },
            value => value.items()?.iter().find_map(|item| item.mismatched_type_name(expected)),
        }
    }

    /// Returns the items of a list or set.
    pub fn items(&self) -> Option<&Arc<Vec<Cel>>> {
        match self {
            Cel::List(items) | Cel::Set(items, _) => Some(items),
            _ => None,
        }
    }

    /// Returns the size in bytes for cost accounting, excluding nested values.
    pub fn length(&self) -> usize {
        match self {
            Cel::String(text) => text.len(),
            Cel::Bytes(bytes) => bytes.len(),
            Cel::Version(version) => version.length(),
            Cel::Url(url) => url.length(),
            Cel::AuthzCheck(check) => check.length(),
            _ => 0,
        }
    }

    /// Returns the name that `type()` reports.
    pub fn type_name(&self) -> &'static str {
        match self {
            Cel::Null => "null_type",
            Cel::Bool(_) => "bool",
            Cel::Int(_) => "int",
            Cel::Uint(_) => "uint",
            Cel::Double(_) => "double",
            Cel::String(_) => "string",
            Cel::Bytes(_) => "bytes",
            Cel::List(_) | Cel::Set(..) => "list",
            Cel::Map(_) => "map",
            Cel::Time(_) => "google.protobuf.Timestamp",
            Cel::Duration(_) => "google.protobuf.Duration",
            Cel::Optional(_) => "optional_type",
            Cel::Type(_) => "type",
            Cel::Quantity(_) => "kubernetes.Quantity",
            Cel::Version(_) => "kubernetes.Semver",
            Cel::Ip(_) => "net.IP",
            Cel::Network(_) => "net.CIDR",
            Cel::Url(_) => "kubernetes.URL",
            Cel::Format(_) => "kubernetes.NamedFormat",
            Cel::AuthzCheck(_) => "kubernetes.authorization.Authorizer",
            Cel::Variables => "kubernetes.variables",
            Cel::Decision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// Numbers of all types can be compared with each other.
    pub fn compare(&self, rhs: &Cel) -> Option<Ordering> {
        Some(match (self, rhs) {
            (Cel::Bool(lhs), Cel::Bool(rhs)) => lhs.cmp(rhs),
            (Cel::Int(lhs), Cel::Int(rhs)) => lhs.cmp(rhs),
            (Cel::String(lhs), Cel::String(rhs)) => lhs.cmp(rhs),
            (Cel::Bytes(lhs), Cel::Bytes(rhs)) => lhs.cmp(rhs),
            (Cel::Time(lhs), Cel::Time(rhs)) => lhs.unix_nanos().cmp(&rhs.unix_nanos()),
            (Cel::Duration(lhs), Cel::Duration(rhs)) => lhs.cmp(rhs),
            _ => match (self.integer(), rhs.integer()) {
                (Some(lhs), Some(rhs)) => lhs.cmp(&rhs),
                _ => return self.double()?.partial_cmp(&rhs.double()?),
            },
        })
    }

    fn integer(&self) -> Option<i128> {
        match self {
            Cel::Int(number) => Some((*number).into()),
            Cel::Uint(number) => Some((*number).into()),
            _ => None,
        }
    }

    pub fn double(&self) -> Option<f64> {
        match self {
            Cel::Double(number) => Some(*number),
            _ => self.integer().map(|number| number as f64),
        }
    }

    /// Compares lists, ignoring order if the left one is a set.
    fn has_same_items(&self, rhs: &Cel) -> Option<bool> {
        let (lhs, rhs_items) = (self.items()?, rhs.items()?);
        let Cel::Set(_, keys) = self else { return Some(lhs == rhs_items) };
        let sorted = |items: &[Cel]| {
            let mut result = items.to_vec();
            result.sort_by_cached_key(|item| item.set_key(keys).display_string());
            result
        };
        Some(lhs.len() == rhs_items.len() && sorted(lhs) == sorted(rhs_items))
    }

    /// Returns the key that identifies an item in a set.
    fn set_key(&self, keys: &[String]) -> Cel {
        Cel::list(match self {
            Cel::Map(map) if !keys.is_empty() => {
                keys.iter().map(|key| map.get_by_name(&escaped(key)).cloned().unwrap_or(Cel::Null)).collect()
            }
            item => vec![item.clone()],
        })
    }

    /// Concatenates lists. In a set, an item replaces the one with the same key.
    pub fn concat(&self, rhs: &Cel) -> Option<Cel> {
        let (lhs, rhs_items) = (self.items()?, rhs.items()?);
        let mut result = Vec::with_capacity(lhs.len() + rhs_items.len());
        result.extend_from_slice(lhs);
        let Cel::Set(_, keys) = self else {
            result.extend_from_slice(rhs_items);
            return Some(Cel::list(result));
        };
        let key = |item: &Cel| item.set_key(keys).display_string();
        let mut positions: HashMap<String, usize> = lhs.iter().map(key).zip(0..).collect();
        for item in rhs_items.iter() {
            let position = *positions.entry(key(item)).or_insert(result.len());
            match result.get_mut(position) {
                Some(existing) => *existing = item.clone(),
                None => result.push(item.clone()),
            }
        }
        Some(Cel::Set(Arc::new(result), Arc::clone(keys)))
    }

    /// Formats the value for `string()` and for error messages.
    pub fn display_string(&self) -> String {
        let format_nested =
            |value: &Cel| if let Cel::String(text) = value { format!("{text:?}") } else { value.display_string() };
        let joined = |parts: Vec<String>| parts.join(", ");
        match self {
            Cel::Null => "null".to_owned(),
            Cel::Bool(is_true) => is_true.to_string(),
            Cel::Int(number) => number.to_string(),
            Cel::Uint(number) => number.to_string(),
            Cel::Double(number) if number.is_infinite() => format!("{}Inf", if *number < 0.0 { "-" } else { "+" }),
            Cel::Double(number) => format_double(*number),
            Cel::String(text) => text.to_string(),
            Cel::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Cel::List(items) | Cel::Set(items, _) => format!("[{}]", joined(items.iter().map(format_nested).collect())),
            Cel::Map(map) => {
                let entry = |(key, value): &(Cel, Cel)| format!("{}:{}", format_nested(key), format_nested(value));
                format!("{{{}}}", joined(map.entries.iter().map(entry).collect()))
            }
            Cel::Time(time) => time.to_string(),
            Cel::Duration(nanos) => format_duration(*nanos),
            Cel::Optional(None) => "optional.none()".to_owned(),
            Cel::Optional(Some(value)) => format!("optional.of({})", value.display_string()),
            Cel::Type(name) => (*name).to_owned(),
            Cel::Ip(ip) => ip.to_string(),
            Cel::Network(network) => network.to_string(),
            Cel::Quantity(_)
            | Cel::Variables
            | Cel::Version(_)
            | Cel::Url(_)
            | Cel::Format(_)
            | Cel::AuthzCheck(_)
            | Cel::Decision(_) => self.type_name().to_owned(),
        }
    }

    /// Returns `None` for values that JSON cannot represent.
    pub fn json(&self) -> Option<Value> {
        Some(match self {
            Cel::Null => Value::Null,
            Cel::Bool(is_true) => (*is_true).into(),
            Cel::Int(number) => (*number).into(),
            Cel::Uint(number) => (*number).into(),
            Cel::Double(number) => (*number).into(),
            Cel::String(text) => (**text).into(),
            Cel::List(items) | Cel::Set(items, _) => Value::Array(items.iter().map(Cel::json).collect::<Option<_>>()?),
            Cel::Map(map) => {
                let field = |(key, value): &(Cel, Cel)| Some((key.display_string(), value.json()?));
                Value::Object(map.entries.iter().map(field).collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}

/// `1.5`, `1e+06`
fn format_double(number: f64) -> String {
    let text = format!("{number:e}");
    match text.split_once('e').and_then(|(digits, exponent)| Some((digits, exponent.parse::<i32>().ok()?))) {
        Some((digits, exponent)) if !(-4..6).contains(&exponent) => format!("{digits}e{exponent:+03}"),
        _ => number.to_string(),
    }
}

impl PartialEq for Cel {
    fn eq(&self, rhs: &Cel) -> bool {
        match (self, rhs) {
            (Cel::Null, Cel::Null) => true,
            (Cel::Map(lhs), Cel::Map(rhs)) => {
                Arc::ptr_eq(lhs, rhs) || lhs.null_fields == rhs.null_fields && lhs.entries == rhs.entries
            }
            (Cel::Optional(lhs), Cel::Optional(rhs)) => lhs == rhs,
            (Cel::Type(lhs), Cel::Type(rhs)) => lhs == rhs,
            (Cel::Quantity(lhs), Cel::Quantity(rhs)) => lhs.compare(*rhs).is_eq(),
            (Cel::Format(lhs), Cel::Format(rhs)) => std::ptr::eq(*lhs, *rhs),
            (Cel::Version(lhs), Cel::Version(rhs)) => lhs == rhs,
            (Cel::Ip(lhs), Cel::Ip(rhs)) => lhs == rhs,
            (Cel::Network(lhs), Cel::Network(rhs)) => lhs == rhs,
            (Cel::Url(lhs), Cel::Url(rhs)) => lhs == rhs,
            _ => self.has_same_items(rhs).unwrap_or_else(|| self.compare(rhs) == Some(Ordering::Equal)),
        }
    }
}

/// Converts JSON without a schema.
impl From<&Value> for Cel {
    fn from(value: &Value) -> Cel {
        match value {
            Value::Null => Cel::Null,
            Value::Bool(is_true) => Cel::Bool(*is_true),
            Value::Number(number) => match number.as_i64() {
                Some(whole) => Cel::Int(whole),
                None => Cel::Double(number.as_f64().unwrap_or(f64::NAN)),
            },
            Value::String(text) => Cel::string(text),
            Value::Array(items) => Cel::list(items.iter().map(Cel::from).collect()),
            Value::Object(fields) => Cel::object(fields.iter().map(|(name, value)| (name.clone(), Cel::from(value)))),
        }
    }
}
