//! Content negotiation: the `Accept` and `Content-Type` headers. Pure.

use http::{HeaderMap, header};
use kinds::status::Status;

/// Media types that a response can have.
pub const RESPONSE_MEDIA_TYPES: &[&str] = &["application/json", "application/yaml", PROTOBUF];
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Media types that a request body can have.
pub const REQUEST_MEDIA_TYPES: &[&str] = &["application/json", "application/yaml", PROTOBUF];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetaVersion {
    V1,
    V1beta1,
}

impl MetaVersion {
    pub fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "meta.k8s.io/v1",
            Self::V1beta1 => "meta.k8s.io/v1beta1",
        }
    }
}

/// The representation of each object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Object,
    Table(MetaVersion),
    /// Metadata only.
    Partial(MetaVersion),
    /// Metadata only, for a list.
    PartialList(MetaVersion),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Json,
    Yaml,
    Protobuf,
}

/// The negotiated representation and encoding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    pub shape: Shape,
    pub format: Format,
    pub indent: Indent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Indent {
    Compact,
    /// `?pretty=true`
    Pretty,
}

impl Form {
    pub const JSON: Self = Self { shape: Shape::Object, format: Format::Json, indent: Indent::Compact };

    /// Whether stored bytes can be sent as they are.
    pub fn is_plain(self) -> bool {
        self == Self::JSON
    }

    pub fn is_compact_json(self) -> bool {
        self.format == Format::Json && self.indent == Indent::Compact
    }

    pub fn content_type(self) -> &'static str {
        match self.format {
            Format::Json => "application/json",
            Format::Yaml => "application/yaml",
            Format::Protobuf => PROTOBUF,
        }
    }
}

/// Whether the kind has a protobuf form; custom resources do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtobufSupport {
    Available,
    Missing,
}

/// Picks the first supported form in an `Accept` header.
pub fn response(accept: &str, indent: Indent, protobuf: ProtobufSupport) -> Result<Form, Status> {
    if accept.trim().is_empty() {
        return Ok(Form { indent, ..Form::JSON });
    }
    let mut forms = accept.split(',').filter_map(|clause| parse_clause(clause, indent));
    let form = forms.find(|form| protobuf == ProtobufSupport::Available || form.format != Format::Protobuf);
    form.ok_or_else(|| Status::not_acceptable(RESPONSE_MEDIA_TYPES))
}

fn parse_clause(clause: &str, indent: Indent) -> Option<Form> {
    let mut parts = clause.split(';').map(str::trim);
    let format = match parts.next()? {
        "*/*" | "application/*" | "application/json" => Format::Json,
        "application/yaml" | "application/x-yaml" | "text/yaml" => Format::Yaml,
        PROTOBUF => Format::Protobuf,
        _ => return None,
    };
    let (mut shape, mut version, mut group) = ("", "v1", "meta.k8s.io");
    for (name, value) in parts.filter_map(|p| p.split_once('=')) {
        match name {
            "as" => shape = value,
            "v" => version = value,
            "g" => group = value,
            // Weights, charsets and streaming hints are ignored.
            _ => {}
        }
    }
    let shape = if shape.is_empty() {
        Shape::Object
    } else {
        let version = match (group, version) {
            ("meta.k8s.io", "v1") => MetaVersion::V1,
            ("meta.k8s.io", "v1beta1") => MetaVersion::V1beta1,
            _ => return None,
        };
        match shape {
            "Table" if format == Format::Protobuf => return None,
            "Table" => Shape::Table(version),
            "PartialObjectMetadata" => Shape::Partial(version),
            "PartialObjectMetadataList" => Shape::PartialList(version),
            _ => return None,
        }
    };
    Some(Form { shape, format, indent })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    Json,
    Yaml,
    Protobuf,
}

/// Parses a `Content-Type`. Defaults to JSON, as kube-apiserver does.
pub fn body(content_type: &str) -> Result<BodyFormat, Status> {
    match media_type(content_type) {
        "" | "application/json" | "*/*" => Ok(BodyFormat::Json),
        "application/yaml" | "application/x-yaml" => Ok(BodyFormat::Yaml),
        PROTOBUF => Ok(BodyFormat::Protobuf),
        _ => Err(Status::unsupported_media_type(REQUEST_MEDIA_TYPES)),
    }
}

pub fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

/// Returns a header's value, or an empty string if it is missing or not UTF-8.
pub fn header_text(headers: &HeaderMap, name: header::HeaderName) -> &str {
    headers.get(name).and_then(|value| str::from_utf8(value.as_bytes()).ok()).unwrap_or_default()
}

#[cfg(test)]
mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accept_headers() {
        let kubectl = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json";
        for (accept, want) in [
            ("", Some((Shape::Object, Format::Json))),
            ("*/*", Some((Shape::Object, Format::Json))),
            (kubectl, Some((Shape::Table(MetaVersion::V1), Format::Json))),
            ("application/vnd.kubernetes.protobuf,application/json", Some((Shape::Object, Format::Protobuf))),
            ("application/vnd.kubernetes.protobuf", Some((Shape::Object, Format::Protobuf))),
            ("application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1", None),
            ("application/yaml", Some((Shape::Object, Format::Yaml))),
            (
                "application/json; as=PartialObjectMetadataList;g=meta.k8s.io;v=v1",
                Some((Shape::PartialList(MetaVersion::V1), Format::Json)),
            ),
            ("application/json;as=Table;g=meta.k8s.io;v=v9", None),
            ("application/json;as=Table;g=meta.k8s.io;v=v9,*/*;q=0.1", Some((Shape::Object, Format::Json))),
            ("text/html", None),
        ] {
            let form = response(accept, Indent::Compact, ProtobufSupport::Available);
            assert_eq!(form.as_ref().ok().map(|f| (f.shape, f.format)), want, "{accept}");
            if want.is_none() {
                assert_eq!(form.unwrap_err().code, 406, "{accept}");
            }
        }
        assert!(Form::JSON.is_plain());
        assert!(!response("", Indent::Pretty, ProtobufSupport::Available).unwrap().is_plain());
        let custom_resource =
            response("application/vnd.kubernetes.protobuf,application/json", Indent::Compact, ProtobufSupport::Missing);
        assert!(custom_resource.unwrap().is_plain());
        assert!(response("application/vnd.kubernetes.protobuf", Indent::Compact, ProtobufSupport::Missing).is_err());
    }

    #[test]
    fn content_types() {
        assert_eq!(body("application/json; charset=utf-8").unwrap(), BodyFormat::Json);
        assert_eq!(body("").unwrap(), BodyFormat::Json);
        assert_eq!(body("application/yaml").unwrap(), BodyFormat::Yaml);
        assert_eq!(body("application/vnd.kubernetes.protobuf").unwrap(), BodyFormat::Protobuf);
        assert_eq!(body("text/plain").unwrap_err().code, 415);
    }
}
