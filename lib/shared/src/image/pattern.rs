//! Matches images against the keys of pull secrets and the patterns of credential providers. Pure.
//! <https://kubernetes.io/docs/concepts/containers/images/#config-json>

use serde_json::Value;

use super::reference::Reference;

/// Returns the entries of a Docker config file that apply to an image, each with its [`match_length`].
pub fn matching_entries<'a>(config: &'a Value, image: &Reference) -> Vec<(usize, &'a Value)> {
    let auths = config.as_object().into_iter().flatten().find(|(key, _)| key.eq_ignore_ascii_case("auths"));
    let registries = auths.map_or(config, |(_, auths)| auths).as_object().into_iter().flatten();
    registries.filter_map(|(key, entry)| Some((match_length(key, image)?, entry))).collect()
}

/// Returns the length of the repository prefix that a pattern such as `*.azurecr.io/team` matches, or `None` if it does
/// not match.
pub fn match_length(pattern: &str, image: &Reference) -> Option<usize> {
    let bare = pattern.trim_start_matches("https://").trim_start_matches("http://");
    let (host, path) = bare.split_once('/').unwrap_or((bare, ""));
    // Normalize Docker Hub's aliases, and strip the API version.
    let host = if matches!(host, "index.docker.io" | "registry-1.docker.io") { "docker.io" } else { host };
    let mut parts = path.split('/').filter(|part| !part.is_empty()).peekable();
    parts.next_if(|part| matches!(*part, "v1" | "v2"));
    let path = parts.collect::<Vec<_>>().join("/");
    (host_matches(host, &image.registry) && image.repository.starts_with(&path)).then_some(path.len())
}

/// Splits `host:port`. An IPv6 address keeps its brackets.
pub fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, Some(port)),
        _ => (host, None),
    }
}

/// A `*` matches within one label, and never a port.
fn host_matches(pattern: &str, host: &str) -> bool {
    let ((pattern, expected_port), (name, port)) = (split_port(pattern), split_port(host));
    port == expected_port
        && pattern.split('.').count() == name.split('.').count()
        && pattern.split('.').zip(name.split('.')).all(|(pattern, label)| label_matches(pattern, label))
}

fn label_matches(pattern: &str, label: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else { return pattern == label };
    let (middle, end) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = label.strip_prefix(start).and_then(|label| label.strip_suffix(end));
    between.and_then(|text| middle.split('*').try_fold(text, |text, part| Some(text.split_once(part)?.1))).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_as_the_kubelet_does() {
        for (pattern, image, expected) in [
            ("*.dkr.ecr.*.amazonaws.com", "1.dkr.ecr.us-east-1.amazonaws.com/a", true),
            ("*.dkr.ecr.*.amazonaws.com", "1.dkr.ecr.cn-north-1.amazonaws.com.cn/a", false),
            ("*.io", "registry.k8s.io/a", false),
            ("app*.k8s.*", "app1.k8s.io/a", true),
            ("*-docker*.pkg.dev", "eu-docker2.pkg.dev/a", true),
            ("*-docker*.pkg.dev", "eu-maven.pkg.dev/a", false),
            ("a*a.io", "a.io/a", false),
            ("registry.*", "registry.io:8080/a", false),
            ("*.io:8080/path", "registry.io:8080/path/a", true),
            ("*.io:8080/path", "registry.io:8080/other/a", false),
            ("registry.io:8080", "registry.io/a", false),
            ("[::1]:5000", "[::1]:5000/a", true),
            ("docker.io", "nginx", true),
        ] {
            let found = match_length(pattern, &Reference::parse(image).unwrap());
            assert_eq!(found.is_some(), expected, "{pattern} {image}");
        }
    }
}
