//! The Kubernetes URL library.
//! <https://kubernetes.io/docs/reference/using-api/cel/#kubernetes-url-library>

use std::{collections::BTreeMap, sync::Arc};

use api::net::url::{Url, has_valid_escapes};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use crate::value::{CallResult, Cel};

/// The characters to percent-encode in a path: all but alphanumerics and the punctuation listed here.
const PATH_ESCAPES: &AsciiSet = &{
    let mut set = NON_ALPHANUMERIC.add(b'%');
    let mut chars: &[u8] = b"-_.~$&+,/:;=@";
    while let [byte, rest @ ..] = chars {
        set = set.remove(*byte);
        chars = rest;
    }
    set
};

/// Keeps a path that is validly percent-encoded, and re-encodes any other.
fn escaped_path(path: &str) -> String {
    if path.bytes().all(|byte| byte.is_ascii_graphic() && !br#""<>\^`{|}"#.contains(&byte)) {
        return path.to_owned();
    }
    let decoded: Vec<u8> = percent_decode_str(path).collect();
    percent_encode(&decoded, PATH_ESCAPES).to_string()
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("url", [Cel::String(text)]) => Cel::Url(Arc::new(
            Url::parse_reference(text)
                .ok_or_else(|| format!("URL parse error during conversion from string: {text:?}"))?,
        )),
        ("isURL", [Cel::String(text)]) => Cel::Bool(Url::parse(text).is_some()),
        ("getScheme", [Cel::Url(url)]) => Cel::string(&url.scheme),
        ("getHost", [Cel::Url(url)]) => Cel::string(&url.host),
        ("getHostname", [Cel::Url(url)]) => Cel::string(url.name_and_port().0),
        ("getPort", [Cel::Url(url)]) => Cel::string(url.name_and_port().1),
        ("getEscapedPath", [Cel::Url(url)]) => Cel::string(&escaped_path(&url.path)),
        ("getQuery", [Cel::Url(url)]) => {
            let mut params = BTreeMap::<String, Vec<Cel>>::new();
            let decode = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
            for pair in
                url.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';') && has_valid_escapes(pair))
            {
                let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
                params.entry(decode(key)).or_default().push(Cel::string(&decode(value)));
            }
            Cel::object(params.into_iter().map(|(key, values)| (key, Cel::list(values))))
        }
        _ => return Ok(None),
    }))
}
