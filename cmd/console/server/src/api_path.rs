//! Decides which paths of the API server the page may request.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::response::Failure;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');

/// A path and query of the Kubernetes API that is no proxy subresource.
pub struct ApiPath {
    /// Encoded again from the checked segments, so that no URL parser finds other segments in it.
    encoded: String,
    pub is_exec: bool,
}

impl ApiPath {
    pub fn parse(target: &str) -> Result<ApiPath, Failure> {
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let decoded: Option<Vec<String>> =
            path.strip_prefix('/').and_then(|path| path.split('/').map(decode).collect());
        let decoded =
            decoded.ok_or_else(|| Failure::forbidden("the path has an empty, relative or ambiguous segment"))?;
        let segments: Vec<&str> = decoded.iter().map(String::as_str).collect();
        match &segments[..] {
            ["api", _, rest @ ..] | ["apis", _, _, rest @ ..] if is_proxy(rest) => {
                return Err(Failure::forbidden("the console does not relay proxy subresources"));
            }
            ["api" | "apis", ..] | ["version"] => {}
            _ => return Err(Failure::forbidden("the console relays only /api, /apis and /version")),
        }
        let mut encoded = String::new();
        for segment in &segments {
            encoded.push('/');
            encoded.extend(utf8_percent_encode(segment, ESCAPED));
        }
        let is_exec = matches!(segments[..], ["api", "v1", "namespaces", _, "pods", _, "exec"]);
        Ok(ApiPath { encoded: encoded + query, is_exec })
    }

    pub fn as_str(&self) -> &str {
        &self.encoded
    }
}

/// Refuses what Kubernetes allows in no name, and what a server could resolve or decode once more.
fn decode(segment: &str) -> Option<String> {
    let decoded = percent_decode_str(segment).decode_utf8().ok()?;
    let is_ambiguous = matches!(&*decoded, "" | "." | "..") || decoded.contains(['/', '%']);
    (!is_ambiguous).then(|| decoded.into_owned())
}

/// `segments` follow the API version. Only a namespace or an object may be named `proxy`.
fn is_proxy(segments: &[&str]) -> bool {
    let segments = segments.strip_prefix(&["watch"]).unwrap_or(segments);
    let name_positions: &[usize] = if segments.first() == Some(&"namespaces") { &[1, 3] } else { &[1] };
    let mut others = segments.iter().enumerate().filter(|(position, _)| !name_positions.contains(position));
    others.any(|(_, segment)| segment.eq_ignore_ascii_case("proxy"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_proxies_and_other_apis_in_any_spelling() {
        for target in [
            "/api/v1/nodes/a/proxy",
            "/api/v1/nodes/a/proxy?x",
            "/api/v1/nodes/a/%70roxy/pods",
            "/api/v1/nodes/a/%2570roxy",
            "/api/v1/nodes/a%2Fproxy",
            "/api/v1/nodes//a/proxy",
            "/api/v1/nodes/a/./proxy",
            "/api/v1/proxy/nodes/a",
            "/api/v1/watch/nodes/a/proxy",
            "/api/v1/%77atch/namespaces/a/pods/b/proxy",
            "/api/v1/namespaces/a/services/https:b:443/proxy/x",
            "/apis/group/v1/namespaces/a/things/b/proxy",
            "/api/../minik8s/v1/snapshot",
            "/api/%2e%2E/metrics",
            "/api/%ff",
            "/minik8s/v1/snapshot",
            "/apix",
            "//api",
            "@other.test/api",
            "",
        ] {
            assert!(ApiPath::parse(target).is_err(), "{target}");
        }
    }

    #[test]
    fn url_parser_finds_the_checked_segments() {
        for (target, path) in [
            ("/version", "/version"),
            ("/api/v1/namespaces/proxy/pods/proxy/log?a=/../proxy", "/api/v1/namespaces/proxy/pods/proxy/log"),
            ("/apis/g/v1/clusterroles/system%3Anode", "/apis/g/v1/clusterroles/system:node"),
            ("/api/v1/nodes/a\\proxy", "/api/v1/nodes/a%5Cproxy"),
            ("/api/v1/nodes/a/pro\txy", "/api/v1/nodes/a/pro%09xy"),
            ("/api/v1/nodes/a/proxy#", "/api/v1/nodes/a/proxy%23"),
            ("/api/v1/nodes/a/proxy ", "/api/v1/nodes/a/proxy%20"),
        ] {
            let url = format!("https://127.0.0.1{}", ApiPath::parse(target).expect(target).as_str());
            assert_eq!(reqwest::Url::parse(&url).expect("a URL").path(), path);
        }
    }
}
