//! Progress on standard error: one redrawn line on a terminal, and an occasional plain line elsewhere.

use std::{
    io::{self, IsTerminal, Write},
    sync::{
        Arc,
        atomic::Ordering,
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use reporting::Progress;
use utils::text::size;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Plain lines come at doubling intervals, so that a quick command prints none and a slow one few.
const LINE_INTERVAL_MIN: Duration = Duration::from_secs(2);
const LINE_INTERVAL_MAX: Duration = Duration::from_secs(30);
const ERASE_LINE: &str = "\r\x1b[K";
/// A line that wraps on a narrow terminal could not be erased.
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

/// Shows one step of a command until dropped. It has its own thread, so the step may block.
pub struct ProgressLine {
    stop: mpsc::SyncSender<()>,
    thread: Option<JoinHandle<()>>,
}

impl ProgressLine {
    pub fn start(step: String, progress: &Progress) -> ProgressLine {
        let (stop, stopped) = mpsc::sync_channel(1);
        let done = Arc::clone(&progress.done);
        let total = Arc::clone(&progress.total);
        let started = Instant::now();
        let current_line =
            move || line(&step, done.load(Ordering::Relaxed), total.load(Ordering::Relaxed), started.elapsed());
        ProgressLine { stop, thread: thread::Builder::new().spawn(move || draw(&stopped, current_line)).ok() }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        let _ = self.stop.send(());
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

fn draw(stopped: &mpsc::Receiver<()>, current_line: impl Fn() -> String) {
    let is_running_after = |interval| stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout);
    let print = |text: &str| drop(io::stderr().write_all(text.as_bytes()));
    if io::stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|term| term != "dumb") {
        let mut interval = Duration::ZERO;
        while is_running_after(interval) {
            print(&format!("{ERASE_LINE}{WRAP_OFF}{}{WRAP_ON}", current_line()));
            interval = REDRAW_INTERVAL;
        }
        return print(ERASE_LINE);
    }
    let mut interval = LINE_INTERVAL_MIN;
    while is_running_after(interval) {
        print(&format!("{}\n", current_line()));
        interval = LINE_INTERVAL_MAX.min(interval * 2);
    }
}

fn line(step: &str, done: u64, total: u64, elapsed: Duration) -> String {
    let amount = match (done, total) {
        (0, 0) => String::new(),
        (_, 0) => format!("{}, ", size(done)),
        _ => format!("{} of {} ({}%), ", size(done), size(total), done.min(total) * 100 / total),
    };
    format!("{step}: {amount}{}s", elapsed.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_shows_what_is_known() {
        for (done, total, expected) in [
            (0, 0, "saving: 3s"),
            (2048, 0, "saving: 2 KiB, 3s"),
            (1 << 20, 4 << 20, "saving: 1 MiB of 4 MiB (25%), 3s"),
        ] {
            assert_eq!(line("saving", done, total, Duration::from_secs(3)), expected);
        }
    }
}
