//! Command-line conventions: `-` for standard input, and errors on one line.

use std::io::Write;

use anyhow::Context;

/// A reader that stops early, such as `head`, is no error.
pub fn write_stdout(bytes: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().write_all(bytes) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("write to the standard output"),
    }
}

/// Returns a hint to append to a permission error for a non-root user, unless the error already has one.
pub fn sudo_hint(line: &str, is_root: bool) -> &'static str {
    let needs_root = !is_root && line.contains("Permission denied") && !line.contains("as root");
    if needs_root { ": run it as root, for example with sudo" } else { "" }
}

/// Formats a table with aligned columns, as kubectl does.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let rows: Vec<[String; N]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let mut widths = [0; N];
    for row in &rows {
        widths.iter_mut().zip(row).for_each(|(width, cell)| *width = (*width).max(cell.len()));
    }
    let line = |row: &[String; N]| {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        format!("{}\n", cells.join("   ").trim_end())
    };
    rows.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::sudo_hint;

    #[test]
    fn sudo_hint_is_added_once_for_non_root() {
        let denied = "open /var/lib/minik8s/agent/agent.lock: Permission denied";
        for (line, is_root, has_hint) in [
            (denied, false, true),
            (denied, true, false),
            ("no such file", false, false),
            ("Permission denied: run this as root", false, false),
        ] {
            assert_eq!(!sudo_hint(line, is_root).is_empty(), has_hint, "{line}");
        }
    }
}
