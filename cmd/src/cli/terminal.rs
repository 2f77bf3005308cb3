//! Presents the progress of operations: results on standard output, and the rest on standard error.

use std::sync::LazyLock;

use reporting::{Event, Presenter, Progress, Reporter};
use utils::text::escape;

use super::{
    flags::Output,
    output::{errln, outln},
    progress_line::ProgressLine,
};

pub fn terminal() -> &'static Reporter {
    static REPORTER: LazyLock<Reporter> = LazyLock::new(|| Reporter::new(Terminal { has_json_output: false }));
    &REPORTER
}

/// Keeps standard output free for the JSON, if that is the format.
pub fn for_format(format: Output) -> Reporter {
    Reporter::new(Terminal { has_json_output: format == Output::Json })
}

struct Terminal {
    has_json_output: bool,
}

impl Presenter for Terminal {
    fn event(&self, event: &Event) {
        let is_result = match event {
            Event::Volume { .. }
            | Event::MovePlanned { .. }
            | Event::Pod { .. }
            | Event::Node { .. }
            | Event::Machine { .. }
            | Event::Info(_) => true,
            Event::ObjectsCopied { .. }
            | Event::Retrying { .. }
            | Event::Notice(_)
            | Event::Warning(_)
            | Event::Failure(_) => false,
        };
        if !is_result {
            errln!("{event}");
        } else if !self.has_json_output {
            outln!("{event}");
        }
    }

    fn progress(&self, step: &str, progress: &Progress) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(ProgressLine::start(escape(step), progress)))
    }
}
