//! Picks the lines of a log that can tell why a program fails.
//!
//! A set of phrases is one string in lower case, with `|` between them.

/// Enough for nested exceptions, once their stack frames are gone.
const MAX_LINES: usize = 25;
/// Bounds the work for each line. A structured line has its message near the start.
const MAX_LINE_CHARS: usize = 1000;

/// The program says that it goes on.
const TOLERATED: &str = "ignoring|ignored|continuing|skipping|falling back|fall back|fallback|optional|\
    using default|non-fatal|not fatal|harmless|disabling| disabled|carrying on|best effort|best-effort|: info: ";
/// A fault in the program, which nothing before it explains.
const BUGS: &str = "nil pointer dereference|nullpointerexception|index out of range|segmentation fault|\
    zerodivisionerror|divide by zero|assertionerror|assertion failed|referenceerror|nameerror|attributeerror|\
    cannot read properties of|stackoverflowerror";
const FATAL: &str = "fatal|panic|emerg|error|exception";
const COMPLAINTS: &str = "read-only|no space left|timed out|\
    fail|cannot|can't|could not|couldn't|unable|invalid|denied|refused|not |no such|missing|\
    unknown|unexpected|unsupported|unrecognized|illegal|malformed|bad |wrong|must |required|unauthorized";
const CONNECTION: &str = "connect|econn|etimedout|timed out|timeout|unreachable|no route to host|dial tcp|reach|\
    waiting|retry|giving up|gave up|unavailable|not available|no response|not ready|link failure|deadline exceeded";

#[derive(Default)]
pub struct Log {
    /// The last first, without stack frames and tolerated errors.
    pub lines: Vec<Line>,
    pub tolerated: Vec<Line>,
    pub shows_bug: bool,
    /// Chromium's, however many lines follow it.
    pub sandbox_error: Option<Line>,
}

impl Log {
    pub fn new(text: &str) -> Log {
        let sandbox_error = text.lines().find(|line| has(line, "no usable sandbox|failed to move to new namespace"));
        let mut log = Log { sandbox_error: sandbox_error.map(Line::new), ..Log::default() };
        for line in text.lines().rev().filter(|line| !is_stack_frame(line)).map(Line::new).take(MAX_LINES) {
            // The JVM echoes its options, with names such as `ExitOnOutOfMemoryError`.
            if line.has("picked up java_|picked up _java_|picked up jdk_") {
                continue;
            }
            if line.has(BUGS) {
                log.shows_bug = true;
                break;
            } else if line.has(TOLERATED) && !line.has("fatal:|panic:") {
                log.tolerated.push(line);
            } else if log.lines.iter().all(|later| later.text != line.text) {
                log.lines.push(line);
            }
        }
        log
    }

    pub fn has(&self, phrases: &str) -> bool {
        self.lines.iter().any(|line| line.has(phrases))
    }
}

/// Whether one of a log's last two lines is an error that it has had before, apart from times and other numbers.
pub fn ends_in_repeated_error(text: &str) -> bool {
    let letters = |line: &Line| line.lower.replace(|c: char| !c.is_alphabetic(), "");
    let log = Log::new(text);
    let mut errors = log.lines.iter().take(2).filter(|it| it.is_complaint() && !it.is_warning());
    log.tolerated.is_empty()
        && errors.any(|error| text.lines().filter(|line| letters(&Line::new(line)) == letters(error)).count() > 1)
}

/// Also true for the flags in a usage text.
fn is_stack_frame(line: &str) -> bool {
    let text = line.trim_start();
    let is_indented = text.len() < line.len();
    !text.contains(char::is_alphanumeric)
        || is_indented && ["at ", "File \"", "from ", "... ", "/", "-"].iter().any(|start| text.starts_with(start))
}

pub struct Line {
    pub text: String,
    /// Has the same byte offsets as `text`.
    lower: String,
}

impl Line {
    pub fn new(text: &str) -> Line {
        // Structured logs escape the quotes of the errors that they wrap.
        let text = text.trim().chars().take(MAX_LINE_CHARS).collect::<String>().replace("\\\"", "\"");
        Line { lower: text.to_ascii_lowercase(), text }
    }

    pub fn has(&self, phrases: &str) -> bool {
        phrases.split('|').any(|phrase| self.lower.contains(phrase))
    }

    pub fn is_fatal(&self) -> bool {
        self.has(FATAL) && !self.is_warning()
    }

    pub fn is_warning(&self) -> bool {
        self.has("warn")
    }

    pub fn is_informational(&self) -> bool {
        self.mentions("info") || self.mentions("debug")
    }

    pub fn is_complaint(&self) -> bool {
        self.has(FATAL) || self.has(COMPLAINTS)
    }

    pub fn is_about_connection(&self) -> bool {
        self.has(CONNECTION) && (self.is_complaint() || !self.has("connected|established|accept|for connections"))
    }

    pub fn mentions(&self, name: &str) -> bool {
        mentions(&self.lower, &name.to_ascii_lowercase())
    }

    pub fn words(&self) -> impl Iterator<Item = &str> {
        words(&self.text)
    }

    /// The word that follows the first of the phrases that the line has.
    pub fn word_after(&self, phrases: &str) -> Option<&str> {
        phrases.split('|').find_map(|phrase| words(&self.text[self.lower.find(phrase)? + phrase.len()..]).next())
    }

    pub fn word_before(&self, phrases: &str) -> Option<&str> {
        phrases.split('|').find_map(|phrase| words(&self.text[..self.lower.find(phrase)?]).last())
    }
}

/// Whether a text has one of the phrases, in any case.
pub fn has(text: &str, phrases: &str) -> bool {
    let lower = text.to_ascii_lowercase();
    phrases.split('|').any(|phrase| lower.contains(phrase))
}

pub fn is_one_of(word: &str, choices: &str) -> bool {
    choices.split('|').any(|choice| choice.eq_ignore_ascii_case(word))
}

/// Splits a message, a command or a configuration file. Paths, URLs and `HOST:PORT` stay whole.
pub fn words(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| c.is_whitespace() || "\"'`‘’,;=()[]{}<>|&".contains(c));
    words.map(|word| word.trim_end_matches([':', '.', '!'])).filter(|word| !word.is_empty())
}

/// Whether a text has a name, other than as a part of a longer name.
pub fn mentions(text: &str, name: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || c == '-' || c == '_';
    !name.is_empty()
        && text.match_indices(name).any(|(start, _)| {
            let after = &text[start + name.len()..];
            !text[..start].trim_end_matches('.').ends_with(is_part)
                && !after.strip_prefix('.').unwrap_or(after).starts_with(is_part)
        })
}
