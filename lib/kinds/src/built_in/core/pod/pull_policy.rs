//! The default pull policy of an image. It depends on whether the reference is valid in Docker's grammar.

const MAX_REPOSITORY_BYTES: usize = 255;
/// The length of an image ID, which is not a valid repository name.
const ID_DIGITS: usize = 64;

/// Returns `Always` for a valid reference that has the tag `latest`, or neither a tag nor a digest.
pub fn pull_policy(image: &str) -> &'static str {
    let name = match image.split_once('@') {
        Some((tagged, digest)) => tagged.strip_suffix(":latest").filter(|_| is_digest(digest)),
        None if is_hex(image, ID_DIGITS) => None,
        // Any other tag makes the name invalid.
        None => Some(image.strip_suffix(":latest").unwrap_or(image)),
    };
    if name.is_some_and(is_name) { "Always" } else { "IfNotPresent" }
}

fn is_name(name: &str) -> bool {
    let (registry, repository) =
        name.split_once('/').filter(|(first, _)| is_registry(first)).unwrap_or(("docker.io", name));
    let prefix = if registry == "docker.io" && !repository.contains('/') { "library/" } else { "" };
    prefix.len() + repository.len() <= MAX_REPOSITORY_BYTES && repository.split('/').all(is_path_component)
}

fn is_registry(text: &str) -> bool {
    let is_port = |port: &str| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit());
    let host = text.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(text, |(host, _)| host);
    if let Some(ipv6) = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        return !ipv6.is_empty() && ipv6.bytes().all(|b| b.is_ascii_hexdigit() || b == b':');
    }
    let is_label = |label: &str| !label.contains('_') && is_path_component(label);
    (text == "localhost" || text.contains(|c| matches!(c, '.' | ':' | 'A'..='Z')))
        && host.to_ascii_lowercase().split('.').all(is_label)
}

/// Lower-case words, joined by a dot, one or two underscores, or dashes.
fn is_path_component(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |part: &str| matches!(part, "." | "_" | "__") || part.bytes().all(|b| b == b'-');
    text.starts_with(is_alphanumeric)
        && text.ends_with(is_alphanumeric)
        && text.split(is_alphanumeric).all(is_separator)
}

fn is_digest(text: &str) -> bool {
    let algorithms = [("sha256:", 64), ("sha384:", 96), ("sha512:", 128)];
    algorithms.iter().any(|(prefix, digits)| text.strip_prefix(prefix).is_some_and(|hex| is_hex(hex, *digits)))
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_tag_of_a_valid_reference() {
        let id = "a".repeat(ID_DIGITS);
        for image in ["a", "a:latest", "host:5000/a", "Host/a__b", "[::1]:5/a", &format!("a:latest@sha256:{id}")] {
            assert_eq!(pull_policy(image), "Always", "{image}");
        }
        for image in
            ["", "a:1", "h:5/a:1", "A", "a-", "a..b", "/a", "a:latest@sha256:a", &id, &format!("a@sha256:{id}")]
        {
            assert_eq!(pull_policy(image), "IfNotPresent", "{image}");
        }
    }
}
