//! The output of commands that the console runs too. It goes to the terminal, unless the task captures it.

use std::{collections::VecDeque, fmt, sync::Arc};

use parking_lot::Mutex;

/// A drain prints two lines for each pod, and about ten for each volume.
const MAX_LINES: usize = 1000;

tokio::task_local! {
    static CAPTURED: Transcript;
}

/// Like `println!`, but [`Transcript::capture`] redirects it.
macro_rules! outln {
    ($($argument:tt)*) => {{ $crate::cli::transcript::stdout(format_args!($($argument)*)); }};
}

/// Like `eprintln!`, but [`Transcript::capture`] redirects it.
macro_rules! errln {
    ($($argument:tt)*) => {{ $crate::cli::transcript::stderr(format_args!($($argument)*)); }};
}

pub(crate) use errln;
pub(crate) use outln;

/// The last lines that a command has printed. Clones share them.
#[derive(Clone, Default)]
pub struct Transcript(Arc<Mutex<VecDeque<String>>>);

impl Transcript {
    /// Does not cover the tasks that `command` spawns.
    pub async fn capture<T>(self, command: impl Future<Output = T>) -> T {
        CAPTURED.scope(self, command).await
    }

    pub fn lines(&self) -> Vec<String> {
        self.0.lock().iter().cloned().collect()
    }

    fn push(&self, line: fmt::Arguments) {
        let mut lines = self.0.lock();
        if lines.len() == MAX_LINES {
            lines.pop_front();
        }
        lines.push_back(line.to_string());
    }
}

pub fn stdout(line: fmt::Arguments) {
    if CAPTURED.try_with(|transcript| transcript.push(line)).is_err() {
        println!("{line}");
    }
}

pub fn stderr(line: fmt::Arguments) {
    if CAPTURED.try_with(|transcript| transcript.push(line)).is_err() {
        eprintln!("{line}");
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_LINES, Transcript};

    #[tokio::test]
    async fn keeps_the_last_lines_of_its_own_command() {
        let transcript = Transcript::default();
        let command = async {
            (0..MAX_LINES).for_each(|number| outln!("{number}"));
            errln!("warning");
        };
        transcript.clone().capture(command).await;
        outln!("another command");
        let lines = transcript.lines();
        assert_eq!(lines[0], "1");
        assert_eq!(lines[MAX_LINES - 1..], ["warning"]);
    }
}
