//! Keeps the events of an operation for the page.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use reporting::{Event, Presenter};
use utils::text::escape;

/// A drain reports two for each pod, and about ten for each volume.
const MAX_EVENTS: usize = 1000;

/// The last events. Clones share them.
#[derive(Clone, Default)]
pub struct Transcript(Arc<Mutex<VecDeque<Event>>>);

impl Transcript {
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().iter().map(|event| escape(&event.to_string())).collect()
    }
}

impl Presenter for Transcript {
    fn event(&self, event: &Event) {
        let mut events = self.0.lock();
        if events.len() == MAX_EVENTS {
            events.pop_front();
        }
        events.push_back(event.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_last_events() {
        let transcript = Transcript::default();
        (0..MAX_EVENTS).for_each(|number| transcript.event(&Event::Info(number.to_string())));
        transcript.event(&Event::Warning("a\nb".into()));
        assert_eq!(transcript.lines()[0], "1");
        assert_eq!(transcript.lines()[MAX_EVENTS - 1..], ["warning: a\\nb"]);
    }
}
