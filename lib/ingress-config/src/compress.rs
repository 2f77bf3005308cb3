//! The settings of Traefik's `compress` Middleware, and the choice of an encoding. Pure.

use std::cmp::Reverse;

use api::json::{int, items, non_empty_str, str_field};
use serde_json::Value;

/// As in Traefik.
const DEFAULT_MIN_BYTES: u64 = 1024;
/// Clients read these as they arrive, and gRPC has its own compression. Each is a prefix of media types.
const NEVER_COMPRESSED: [&str; 2] = ["text/event-stream", "application/grpc"];
const ENCODINGS: [Encoding; 2] = [Encoding::Gzip, Encoding::Zstd];
/// The largest weight in `Accept-Encoding`, in thousandths.
const FULL_WEIGHT: u16 = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compress {
    pub min_bytes: u64,
    /// The preferred one first.
    encodings: Vec<Encoding>,
    /// For a client that names no encoding, or only `*`.
    default_encoding: Option<Encoding>,
    /// Media types. An empty list includes all.
    included: Vec<String>,
    excluded: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    Gzip,
    Zstd,
}

impl Compress {
    /// Returns `None` if the options leave no encoding that the proxy has.
    pub fn parse(options: &Value) -> Option<Compress> {
        let strings = |field: &str| items(options, field).iter().filter_map(Value::as_str);
        let media_types = |field: &str| Vec::from_iter(strings(field).map(media_type));
        let encodings = match items(options, "encodings") {
            [] => ENCODINGS.to_vec(),
            _ => strings("encodings").filter_map(Encoding::parse).collect(),
        };
        let min_bytes = int(options, "minResponseBodyBytes").and_then(|bytes| u64::try_from(bytes).ok());
        (!encodings.is_empty()).then(|| Compress {
            min_bytes: min_bytes.filter(|bytes| *bytes > 0).unwrap_or(DEFAULT_MIN_BYTES),
            default_encoding: Encoding::parse(str_field(options, "defaultEncoding"))
                .filter(|it| encodings.contains(it)),
            encodings,
            included: media_types("includedContentTypes"),
            excluded: media_types("excludedContentTypes"),
        })
    }

    /// Returns the first encoding in the options that the proxy does not have.
    pub fn unsupported_encoding(options: &Value) -> Option<&str> {
        let listed = items(options, "encodings").iter().filter_map(Value::as_str);
        listed.chain(non_empty_str(options, "defaultEncoding")).find(|name| Encoding::parse(name).is_none())
    }

    /// Chooses by the items of `Accept-Encoding`, if the request has that header.
    /// <https://www.rfc-editor.org/rfc/rfc9110#section-12.5.3>
    pub fn encoding_for<'a>(&self, accepted: Option<impl Iterator<Item = &'a str>>) -> Option<Encoding> {
        let Some(accepted) = accepted else { return self.default_encoding };
        let weights: Vec<(&str, u16)> = accepted.map(name_and_weight).collect();
        let named =
            |name: &str| weights.iter().find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, weight)| *weight);
        let weight = |encoding: Encoding| named(encoding.name()).or_else(|| named("*")).unwrap_or(0);
        let rank = |encoding: &Encoding| {
            let is_named = named(encoding.name()).is_some();
            Reverse((weight(*encoding), is_named, !is_named && self.default_encoding == Some(*encoding)))
        };
        let best = self.encodings.iter().copied().min_by_key(rank)?;
        (weight(best) > 0 && weight(best) >= named("identity").unwrap_or(0)).then_some(best)
    }

    /// Returns whether a response with this `Content-Type` is compressed.
    pub fn covers(&self, content_type: &str) -> bool {
        let media_type = media_type(content_type);
        !NEVER_COMPRESSED.iter().any(|prefix| media_type.starts_with(prefix))
            && !self.excluded.contains(&media_type)
            && (self.included.is_empty() || self.included.contains(&media_type))
    }
}

impl Encoding {
    pub fn name(self) -> &'static str {
        match self {
            Encoding::Gzip => "gzip",
            Encoding::Zstd => "zstd",
        }
    }

    fn parse(name: &str) -> Option<Encoding> {
        ENCODINGS.into_iter().find(|encoding| encoding.name() == name)
    }
}

fn media_type(content_type: &str) -> String {
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// An invalid weight counts as 0.
fn name_and_weight(item: &str) -> (&str, u16) {
    let Some((name, parameter)) = item.split_once(';') else { return (item.trim(), FULL_WEIGHT) };
    let number = parameter.split_once('=').filter(|(key, _)| key.trim().eq_ignore_ascii_case("q"));
    let number = number.and_then(|(_, number)| number.trim().parse::<f32>().ok()).filter(|it| (0.0..=1.0).contains(it));
    (name.trim(), number.map_or(0, |it| (it * f32::from(FULL_WEIGHT)).round() as u16))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn chooses_the_encoding_by_weight_and_then_by_order() {
        let usual = json!({});
        let custom = json!({"encodings": ["br", "zstd", "gzip"], "defaultEncoding": "gzip"});
        for (options, accepted, expected) in [
            (&usual, None, None),
            (&usual, Some(""), None),
            (&usual, Some("br, zstd, GZIP"), Some("gzip")),
            (&usual, Some("gzip;q=0.5, zstd ; q=0.8"), Some("zstd")),
            (&usual, Some("gzip;q=0, *"), Some("zstd")),
            (&usual, Some("gzip;q=x, *;q=0"), None),
            (&usual, Some("gzip;q=0.5, identity"), None),
            (&custom, Some("gzip, br, zstd"), Some("zstd")),
            (&custom, Some("*"), Some("gzip")),
            (&custom, None, Some("gzip")),
        ] {
            let chosen = Compress::parse(options).expect("settings").encoding_for(accepted.map(|it| it.split(',')));
            assert_eq!(chosen.map(Encoding::name), expected, "{options} {accepted:?}");
        }
        assert_eq!(Compress::parse(&json!({"encodings": ["br"]})), None);
    }

    #[test]
    fn selects_responses_by_media_type() {
        for (options, content_type, expected) in [
            (json!({}), "", true),
            (json!({}), "application/grpc+proto", false),
            (json!({"excludedContentTypes": ["Text/CSS"]}), "text/css; charset=utf-8", false),
            (json!({"includedContentTypes": ["text/css"]}), "text/css; charset=utf-8", true),
            (json!({"includedContentTypes": ["text/css"]}), "text/html", false),
            (json!({"includedContentTypes": ["text/event-stream"]}), "text/event-stream", false),
        ] {
            assert_eq!(Compress::parse(&options).expect("settings").covers(content_type), expected, "{options}");
        }
    }
}
