//! Text for messages and terminals. Pure.

/// Text that stays on its line and cannot control a terminal: line breaks, other control characters, zero-width
/// characters and overrides of the writing direction become escapes such as `\n` and `\u{1b}`.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Whether [`escape`] replaces a character.
pub fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}')
}

/// The start of a peer's message as one line: white space becomes spaces, and the rest is [escaped](escape).
pub fn printable(text: &str, max_chars: usize) -> String {
    let start: String = text.chars().take(max_chars).collect();
    escape(&start.replace(['\n', '\r', '\t'], " "))
}

/// `1 file`, `2 files`
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// The largest first.
const SIZE_UNITS: [(&str, u64); 4] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];

/// `1536 MiB`. It has no larger unit, so that the figure of a running transfer keeps changing.
pub fn size(bytes: u64) -> String {
    let (name, unit) = unit_of(bytes.min(1 << 20));
    format!("{} {name}", bytes / unit)
}

/// `1.5 GiB`
pub fn fractional_size(bytes: u64) -> String {
    match unit_of(bytes) {
        (_, 1) => size(bytes),
        (name, unit) => format!("{:.1} {name}", bytes as f64 / unit as f64),
    }
}

fn unit_of(bytes: u64) -> (&'static str, u64) {
    SIZE_UNITS.into_iter().find(|(_, unit)| bytes >= *unit).unwrap_or(("B", 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_sizes() {
        assert_eq!([1023, 1024, 3 << 29].map(size), ["1023 B", "1 KiB", "1536 MiB"]);
        assert_eq!([1023, 1024, 3 << 29].map(fractional_size), ["1023 B", "1.0 KiB", "1.5 GiB"]);
    }

    #[test]
    fn escapes_terminal_control_characters() {
        for (raw, expected) in [
            ("no such container: \"c\" é", "no such container: \"c\" é"),
            ("two\nlines\r\n", "two lines  "),
            ("\u{1b}[2J\u{1b}]0;owned\u{7}", "\\u{1b}[2J\\u{1b}]0;owned\\u{7}"),
            ("\u{9b}31m", "\\u{9b}31m"),
            ("a\u{202e}b\u{200b}", "a\\u{202e}b\\u{200b}"),
        ] {
            assert_eq!(printable(raw, 100), expected);
        }
    }
}
