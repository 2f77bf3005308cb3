//! All that the commands print goes through here.
//!
//! Invariants:
//! - Printing never fails or panics, so a closed pipe or terminal stops no change halfway. Any other failure of
//!   standard output, such as a full disk, sets the exit code.
//! - Text cannot control the terminal: all but [`write_data`] escape it.

use std::{
    io::{self, ErrorKind, Write},
    path::Path,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use anyhow::{Result, bail};
use machine::{dev::workers, paths::shell_word};
use reporting::Cause;
use serde::Serialize;
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};
use utils::text::{escape, needs_escape};

use super::flags::Output;

/// Holds any `NAMESPACE/NAME`. A wider cell is cut, unless it is in the last column, where it shifts nothing.
const MAX_CELL_WIDTH: usize = 320;
const ELLIPSIS: &str = "...";
const COLUMN_GAP: usize = 3;

static STDOUT_ERROR: OnceLock<io::Error> = OnceLock::new();
static IS_STDOUT_RESERVED: AtomicBool = AtomicBool::new(false);

/// Replaces `print!`, for text with a layout. It keeps line breaks and tabs, so values need [`escape`] or [`table`].
macro_rules! out {
    ($($argument:tt)*) => { $crate::cli::output::write_lines(&format!($($argument)*)) };
}

/// Replaces `println!`. Prints one line, whatever the values hold.
macro_rules! outln {
    ($($argument:tt)*) => { $crate::cli::output::write_lines(&$crate::cli::output::line(&format!($($argument)*))) };
}

/// Replaces `eprintln!`. Prints one line, whatever the values hold.
macro_rules! errln {
    ($($argument:tt)*) => { $crate::cli::output::write_stderr(&$crate::cli::output::line(&format!($($argument)*))) };
}

pub(crate) use errln;
pub(crate) use out;
pub(crate) use outln;

pub fn line(text: &str) -> String {
    escape(text) + "\n"
}

pub fn write_lines(text: &str) {
    if IS_STDOUT_RESERVED.load(Ordering::Relaxed) {
        write_stderr(text);
    } else {
        write_data(escape_lines(text).as_bytes());
    }
}

/// Sends all further text to standard error, so that standard output has only data.
pub fn reserve_stdout() {
    IS_STDOUT_RESERVED.store(true, Ordering::Relaxed);
}

pub fn write_stderr(text: &str) {
    let _ = io::stderr().write_all(escape_lines(text).as_bytes());
}

/// Prints bytes unchanged: a file, a log, or text that is already escaped.
pub fn write_data(bytes: &[u8]) {
    let mut stdout = io::stdout().lock();
    if let Err(error) = stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        STDOUT_ERROR.get_or_init(|| error);
    }
}

pub fn json(value: &impl Serialize) -> Result<()> {
    write_json(&(serde_json::to_string_pretty(value)? + "\n"));
    Ok(())
}

pub fn write_json(json: &str) {
    write_data(escape_json(json).as_bytes());
}

fn escape_lines(text: &str) -> String {
    let escape_fields = |line: &str| Vec::from_iter(line.split('\t').map(escape)).join("\t");
    Vec::from_iter(text.split('\n').map(escape_fields)).join("\n")
}

/// JSON escapes only ASCII's control characters. The others can only stand in strings, where an escape means the same.
fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if c != '\n' && needs_escape(c) {
            escaped += &format!("\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Fails if output was lost. A reader that stops early, such as `head`, is no error.
pub fn check_stdout() -> Result<()> {
    match STDOUT_ERROR.get() {
        Some(error) if error.kind() != ErrorKind::BrokenPipe => bail!("cannot write to the standard output: {error}"),
        _ => Ok(()),
    }
}

/// Prints a result in the format of `-o`.
pub fn report<T: Serialize>(format: Output, result: &T, to_text: impl FnOnce(&T) -> String) -> Result<()> {
    match format {
        Output::Text => out!("{}", to_text(result)),
        Output::Json => json(result)?,
    }
    Ok(())
}

/// For a command whose result could be taken for the whole cluster's.
pub fn note_one_node(data_dir: &Path) {
    let name = node::registration::bootstrap::stored_node_name(data_dir).ok().flatten();
    let node = name.map_or_else(|| "the node".to_owned(), |name| format!("node {name}"));
    let mut note = format!("note: this covers only {node} in {}", data_dir.display());
    if let Some(second) = workers::dirs(data_dir).unwrap_or_default().first() {
        note += &format!("; for the others, use --data-dir {} and so on", shell_word(second));
    }
    errln!("{note}");
}

pub fn is_permission_denied(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let io_error = match cause.downcast_ref::<reporting::Error>().map(reporting::Error::kind) {
            Some(Cause::Io(error)) => Some(error),
            _ => cause.downcast_ref::<io::Error>(),
        };
        io_error.is_some_and(|error| error.kind() == ErrorKind::PermissionDenied)
            || cause.downcast_ref() == Some(&nix::Error::EACCES)
    })
}

/// Formats a table with aligned columns, as kubectl does. Cells are escaped.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut rows: Vec<[String; N]> =
        [header.map(escape)].into_iter().chain(rows.into_iter().map(|row| row.map(|cell| escape(&cell)))).collect();
    for column in 0..N - 1 {
        rows.iter_mut().for_each(|row| shorten(&mut row[column]));
        let width = rows.iter().map(|row| row[column].width()).max().unwrap_or(0) + COLUMN_GAP;
        for row in &mut rows {
            let padding = " ".repeat(width - row[column].width());
            row[column] += &padding;
        }
    }
    rows.iter().map(|row| row.concat().trim_end().to_owned() + "\n").collect()
}

fn shorten(cell: &mut String) {
    if cell.width() <= MAX_CELL_WIDTH {
        return;
    }
    let mut width = ELLIPSIS.len();
    cell.retain(|c| {
        width += c.width().unwrap_or(0);
        width <= MAX_CELL_WIDTH
    });
    cell.push_str(ELLIPSIS);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permission_error_is_recognized_by_its_type() {
        let denied = || io::Error::from(ErrorKind::PermissionDenied);
        assert!(is_permission_denied(&anyhow::Error::from(denied()).context("open")));
        assert!(is_permission_denied(&reporting::Error::from(denied()).context("open").into()));
        assert!(!is_permission_denied(&anyhow::anyhow!("the hook has failed: Permission denied")));
    }

    #[test]
    fn no_text_controls_the_terminal() {
        let text = "a\x1b[2J\r\u{9b}\u{202e}\nPASS";
        assert_eq!(line(text), "a\\u{1b}[2J\\r\\u{9b}\\u{202e}\\nPASS\n");
        assert_eq!(escape_lines(text), "a\\u{1b}[2J\\r\\u{9b}\\u{202e}\nPASS");
        let json = escape_json(&serde_json::to_string_pretty(&[text]).unwrap());
        assert!(json.is_ascii() && json.lines().count() == 3, "{json}");
        assert_eq!(serde_json::from_str::<[String; 1]>(&json).unwrap(), [text]);
    }

    #[test]
    fn no_value_breaks_a_table() {
        let values = ["a".repeat(100_000), "two\nlines\t\x1b[2J".into(), "名前".into(), "é".into(), String::new()];
        let text = table(["NAME", "|", "NOTE"], values.clone().map(|value| [value.clone(), "|".into(), value]));
        let offsets = Vec::from_iter(text.lines().map(|line| line.split_once('|').unwrap().0.width()));
        assert_eq!(offsets, [MAX_CELL_WIDTH + COLUMN_GAP; 6]);
        assert!(text.contains(&values[0]) && !text.contains('\x1b'));
    }
}
