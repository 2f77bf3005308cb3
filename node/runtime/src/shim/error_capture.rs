//! Captures libcontainer's error-level trace events, the only place where it reports causes. Some come from forked
//! children, so they go to a file whose tail becomes the error for the agent.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

use nix::errno::Errno;
use tracing::field::{Field, Visit};
use tracing::span;
use tracing::{Event, Level, Metadata, Subscriber};

use super::executor::errno_text;

/// Bytes from the end that are reported per failure.
const MAX_TAIL_BYTES: u64 = 2048;
/// The file is truncated beyond this size.
const MAX_FILE_BYTES: u64 = 256 * 1024;

/// The highest errno that Linux defines, `EHWPOISON`.
const LAST_ERRNO: i32 = 133;

/// Appends errors to a file that children share by inheritance.
pub struct ErrorCapture {
    file: fs::File,
}

impl ErrorCapture {
    /// Installs the global subscriber and returns a reader for its file.
    pub fn install(path: &Path) -> io::Result<Tail> {
        let file = fs::OpenOptions::new().create(true).append(true).read(true).open(path)?;
        let tail = Tail { file: file.try_clone()? };
        tracing::subscriber::set_global_default(ErrorCapture { file }).map_err(io::Error::other)?;
        Ok(tail)
    }

    /// Appends the errors of one action to a file, in a process without a global subscriber.
    pub fn during(file: fs::File, action: impl FnOnce()) {
        tracing::subscriber::with_default(ErrorCapture { file }, action);
    }
}

/// Reads the errors that were logged during one shim request.
pub struct Tail {
    file: fs::File,
}

impl Tail {
    /// Call before an operation; hand the mark to `since` after it.
    pub fn mark(&self) -> u64 {
        let length = self.file.metadata().map_or(0, |m| m.len());
        if length < MAX_FILE_BYTES {
            return length;
        }
        let _ = self.file.set_len(0);
        0
    }

    /// Returns the end of what was logged since `mark`, with lines joined by `; `.
    pub fn since(&mut self, mark: u64) -> String {
        let length = self.file.metadata().map_or(0, |m| m.len());
        let from = mark.max(length.saturating_sub(MAX_TAIL_BYTES));
        let mut bytes = Vec::new();
        if self.file.seek(SeekFrom::Start(from)).is_ok() {
            let _ = (&mut self.file).take(MAX_TAIL_BYTES).read_to_end(&mut bytes);
        }
        let text = String::from_utf8_lossy(&bytes);
        text.trim().replace('\n', "; ")
    }
}

/// Extracts a readable cause from the log, whose first line is the innermost failure. libcontainer logs Rust debug
/// structs; only the message, a path and the errno are kept.
pub fn plain_cause(causes: &str) -> Option<String> {
    let first = causes.split("; ").map(str::trim).find(|line| !line.is_empty())?;
    let mut head = Vec::new();
    let mut in_struct = false;
    for word in first.split(' ') {
        if word.starts_with('{') {
            // The word before is the struct's name.
            head.pop();
            in_struct = true;
            break;
        }
        if is_field(word) {
            break;
        }
        head.push(word);
    }
    let mut text = head.join(" ").trim_end_matches([':', ' ', '(']).to_owned();
    let suffix = first.rsplit_once("}: ").map(|(_, suffix)| suffix).filter(|_| in_struct);
    // Use the text after the struct only if it has several words. A single word only names another layer, whose error
    // follows later.
    let suffix = suffix.filter(|text| text.contains(' ')).map(str::to_owned);
    // An error from the `pathrs` library only names the step that failed, so prefer the errno.
    let suffix = kernel_error(causes).filter(|_| causes.contains("Pathrs(")).or(suffix);
    let error = suffix.or_else(|| kernel_error(first)).or_else(|| kernel_error(causes));
    if let Some(path) = first.split('"').nth(1).filter(|path| path.starts_with('/') && !text.contains(*path)) {
        text = format!("{text} {path}").trim_start().to_owned();
    }
    let lowered = text.to_lowercase();
    if let Some(error) = error.filter(|error| !lowered.contains(&error.to_lowercase())) {
        text = if text.is_empty() { error } else { format!("{text}: {error}") };
    }
    Some(strip_os_error_code(&text)).filter(|text| !text.is_empty())
}

/// Returns whether a word is a `name=value` field, as the tracing subscriber appends to a message.
fn is_field(word: &str) -> bool {
    let name = word.split_once('=').map_or("", |(name, _)| name);
    !name.is_empty() && name.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')
}

/// Strips the standard library's ` (os error 2)` suffix.
fn strip_os_error_code(text: &str) -> String {
    let number = text.find(" (os error ").and_then(|at| Some((at, at + text[at..].find(')')? + 1)));
    number.map_or_else(|| text.to_owned(), |(from, to)| format!("{}{}", &text[..from], &text[to..]))
}

/// The kernel's error in a struct's text: `Nix(ENOENT)`, or `Os { code: 2, ..`.
fn kernel_error(text: &str) -> Option<String> {
    let by_number = text
        .split("code: ")
        .skip(1)
        .find_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok().map(Errno::from_raw));
    let is_name = |word: &&str| {
        word.len() > 2 && word.starts_with('E') && word.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit())
    };
    let by_name = || {
        let name = text.split(|c: char| !c.is_ascii_alphanumeric()).find(is_name)?;
        (1..=LAST_ERRNO).map(Errno::from_raw).find(|errno| format!("{errno:?}") == name)
    };
    by_number.or_else(by_name).filter(|errno| *errno != Errno::UnknownErrno).map(errno_text)
}

impl Subscriber for ErrorCapture {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::ERROR
    }

    fn max_level_hint(&self) -> Option<tracing::level_filters::LevelFilter> {
        Some(tracing::level_filters::LevelFilter::ERROR)
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn event(&self, event: &Event<'_>) {
        let mut line = Line(String::new());
        event.record(&mut line);
        line.0.push('\n');
        let _ = (&self.file).write_all(line.0.as_bytes());
    }

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}

struct Line(String);

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        let separator = if self.0.is_empty() { "" } else { " " };
        let _ = match field.name() {
            "message" => write!(self.0, "{separator}{value:?}"),
            name => write!(self.0, "{separator}{name}={value:?}"),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extracts_readable_causes() {
        for (log, expected) in [
            (
                "failed to chdir err=ENOTDIR; failed to initialize container process: x",
                "failed to chdir: not a directory",
            ),
            (
                "failed to canonicalize \"/gone\": No such file or directory (os error 2); more err=Nix(ENOENT)",
                "failed to canonicalize \"/gone\": No such file or directory",
            ),
            (
                "failed to mount Mount { destination: \"/bin\", typ: Some(\"bind\") }: not a directory",
                "failed to mount /bin: not a directory",
            ),
            (
                "failed to mount Mount { destination: \"/bin\" }: syscall; failed to prepare rootfs err=Nix(ENOTDIR)",
                "failed to mount /bin: not a directory",
            ),
            (
                "failed to set readonly path err=MountPathReadonly(Nix(EACCES)) path=\"/proc/bus\"",
                "failed to set readonly path /proc/bus: permission denied",
            ),
            ("err=IO(Os { code: 28, kind: StorageFull, message: \"No space left\" })", "no space left on device"),
        ] {
            assert_eq!(plain_cause(log).as_deref(), Some(expected));
        }
        assert_eq!(plain_cause(""), None);
    }
}
