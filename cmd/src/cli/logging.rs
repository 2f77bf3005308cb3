//! Formats the fields of log events so that each event is exactly one line, whatever text it quotes.

use std::fmt;

use tracing_subscriber::{
    field::RecordFields,
    fmt::format::{DefaultFields, FormatFields, Writer},
};
use utils::text::escape;

/// The default format of fields, the message among them, with line breaks and control characters escaped.
pub struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_one_line() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let format = tracing_subscriber::fmt().with_ansi(false).fmt_fields(EscapedFields);
        let subscriber = format.with_writer(file.reopen().expect("opened")).finish();
        let text = "a\nb\r\u{1b}[2J\u{85}\u{2028}\u{202e}\u{e9}";
        tracing::subscriber::with_default(subscriber, || {
            let error = std::io::Error::other(text);
            let _span = tracing::warn_span!("span", field = %text).entered();
            tracing::warn!(shown = %text, quoted = text, error = &error as &dyn std::error::Error, "message {text}");
        });
        let log = std::fs::read_to_string(file.path()).expect("read");
        let line = log.strip_suffix('\n').expect("a line");
        assert!(line.chars().all(|c| c.is_ascii_graphic() || c == ' ' || c == '\u{e9}'), "{line:?}");
        assert!(line.contains("message a\\nb\\r") && line.matches('\u{e9}').count() == 5, "{line}");
    }
}
