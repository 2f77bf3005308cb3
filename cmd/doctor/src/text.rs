//! Formats suggested commands and lists, and reads parts of messages.

use std::fmt::Display;

use api::{cluster_api::is_in_future, meta::time::human_duration};
pub use shared::spelling::edit_distance;

use crate::{graph::Id, views::Labels};

/// Longer lists end in "and N more".
const MAX_LISTED: usize = 6;
/// That of a label's key, which has a DNS name before it. Some references may be any text, but then name nothing.
pub const MAX_NAME_BYTES: usize = 253 + 1 + 63;

/// `kubectl -n NAMESPACE VERB KIND[.GROUP]/NAME`
pub fn kubectl(verb: &str, id: Id<'_>) -> String {
    kubectl_in(id.namespace, &format!("{verb} {}", target(id)))
}

/// `KIND[.GROUP]/NAME`
pub fn target(id: Id<'_>) -> String {
    // A custom resource may share its kind with another group, as Knative's Service and Istio's Gateway do.
    let is_built_in = id.group().is_empty() || kinds::catalog::built_in().by_kind(id.api_version, id.kind).is_some();
    let group = if is_built_in { String::new() } else { format!(".{}", id.group()) };
    format!("{}/{}", name(&format!("{}{group}", id.kind.to_lowercase())), name(id.name))
}

/// `minik8s history -n NAMESPACE KIND[.GROUP]/NAME`
pub fn history(id: Id<'_>) -> String {
    match id.namespace {
        "" => format!("minik8s history {}", target(id)),
        namespace => format!("minik8s history -n {} {}", name(namespace), target(id)),
    }
}

pub fn kubectl_in(namespace: &str, arguments: &str) -> String {
    match namespace {
        "" => format!("kubectl {arguments}"),
        _ => format!("kubectl -n {} {arguments}", name(namespace)),
    }
}

/// A name for a command, or the placeholder `NAME` if it has a character that any shell or kubectl may interpret.
/// No quoting is safe in every shell and terminal, so no other text of an object may get into a command.
pub fn name(word: &str) -> &str {
    let is_valid = word.len() <= MAX_NAME_BYTES
        && word.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '/')
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:@".contains(c));
    if is_valid { word } else { "NAME" }
}

/// Ends a text that has more than `max_chars` with an ellipsis.
pub fn shorten(text: &str, max_chars: usize) -> String {
    text.char_indices().nth(max_chars).map_or_else(|| text.to_owned(), |(end, _)| format!("{}...", &text[..end]))
}

pub fn list(mut items: impl Iterator<Item = impl Display>) -> String {
    let listed: Vec<String> = items.by_ref().take(MAX_LISTED).map(|item| item.to_string()).collect();
    // Counting would walk a whole table for each problem.
    let (at_least, at_most) = items.size_hint();
    match if at_most == Some(at_least) { at_least } else { items.count() } {
        _ if listed.is_empty() => "none".to_owned(),
        0 => listed.join(", "),
        more => format!("{} and {more} more", listed.join(", ")),
    }
}

/// When a past event happened, such as `3h ago`.
pub fn ago(time: i64, now: i64) -> String {
    if is_in_future(time, now) {
        format!("{} in the future, so a clock is or was wrong", human_duration(time - now))
    } else {
        format!("{} ago", human_duration((now - time).max(0)))
    }
}

pub fn port(number: u16, name: &str) -> String {
    if name.is_empty() { number.to_string() } else { format!("{number} ({name})") }
}

pub fn labels(labels: &Labels) -> String {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(",")
}

/// Returns what follows `start`, up to `end` or the end of the message.
pub fn between<'a>(message: &'a str, start: &str, end: char) -> Option<&'a str> {
    message.split_once(start)?.1.split(end).next()
}

/// Whether one name is the other with a typo, in another case, or with a prefix or suffix.
pub fn is_similar(a: &str, b: &str) -> bool {
    if a.len().max(b.len()) > MAX_NAME_BYTES {
        return false;
    }
    let [a, b] = [a, b].map(|name| name.to_ascii_lowercase().replace(['_', '.', '/'], "-"));
    let (short, long) = if a.len() < b.len() { (a, b) } else { (b, a) };
    // `DB_HOST` and `DB_PORT` are two edits apart, and so are two swapped letters.
    let has_same_letters = short.chars().all(|c| long.contains(c));
    let allowed = usize::from(long.len() > 3) + usize::from(long.len() > 4 && has_same_letters);
    edit_distance(&short, &long) <= allowed
        || long.ends_with(&format!("-{short}"))
        || long.starts_with(&short) && (short.len() > 4 || long[short.len()..].starts_with('-'))
}
