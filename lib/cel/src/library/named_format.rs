//! The Kubernetes format library.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-format-library>

use api::{
    net::url::Url,
    validation::{formats::has_format, names},
};

use crate::value::{CallResult, Cel};

/// A named string format and its validator.
#[derive(Debug)]
pub struct Format {
    name: &'static str,
    /// A validation costs as much as matching a pattern of this size.
    pub pattern_size: u64,
    validate: fn(&str) -> Vec<String>,
}

impl Format {
    const fn new(name: &'static str, pattern_size: u64, validate: fn(&str) -> Vec<String>) -> Format {
        Format { name, pattern_size, validate }
    }
}

static FORMATS: [Format; 13] = [
    Format::new("dns1123Label", 30, names::dns1123_label),
    Format::new("dns1123Subdomain", 60, names::dns1123_subdomain),
    Format::new("dns1035Label", 30, names::dns1035_label),
    Format::new("qualifiedName", 60, names::qualified_name),
    Format::new("dns1123LabelPrefix", 30, |text| names::dns1123_label(&mask_trailing_dash(text))),
    Format::new("dns1123SubdomainPrefix", 60, |text| names::dns1123_subdomain(&mask_trailing_dash(text))),
    Format::new("dns1035LabelPrefix", 30, |text| names::dns1035_label(&mask_trailing_dash(text))),
    Format::new("labelValue", 40, names::label_value),
    Format::new("uri", 1103, |text| error_unless(Url::parse(text).is_some(), "must be a URI")),
    Format::new("uuid", 70, |text| error_unless(has_format("uuid", text), "must be a UUID")),
    Format::new("byte", 84, |text| error_unless(has_format("byte", text), "must be base64")),
    Format::new("date", 71, |text| error_unless(has_format("date", text), "must be a date (such as '2006-01-02')")),
    Format::new("datetime", 71, |text| error_unless(has_format("datetime", text), "must be a time as in RFC 3339")),
];

/// Masks a trailing `-`, which is valid in a name prefix.
fn mask_trailing_dash(prefix: &str) -> String {
    prefix
        .strip_suffix('-')
        .filter(|start| !start.is_empty())
        .map_or_else(|| prefix.to_owned(), |start| format!("{start}a"))
}

fn error_unless(is_valid: bool, message: &str) -> Vec<String> {
    if is_valid { Vec::new() } else { vec![message.to_owned()] }
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    let find_format = |name: &str| FORMATS.iter().find(|format| format.name == name);
    Ok(Some(match (name, args) {
        ("format.named", [Cel::String(name)]) => {
            find_format(name).map_or(Cel::NONE, |format| Cel::some(Cel::Format(format)))
        }
        ("validate", [Cel::Format(format), Cel::String(text)]) => {
            let errors = (format.validate)(text);
            if errors.is_empty() {
                return Ok(Some(Cel::NONE));
            }
            Cel::some(Cel::list(errors.iter().map(|text| Cel::string(text)).collect()))
        }
        (name, []) => match name.strip_prefix("format.").and_then(find_format) {
            Some(format) => Cel::Format(format),
            None => return Ok(None),
        },
        _ => return Ok(None),
    }))
}
