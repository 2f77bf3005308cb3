//! Notices edits of the reloaded files that this server's own flags name.

use std::time::Duration;

use tokio::{task::spawn_blocking, time::sleep};
use utils::text::printable;

use super::Keeper;
use crate::cli::parse::overlay::Given;

/// Leaves time for an edit to reach all servers within ten seconds.
const POLL_INTERVAL: Duration = Duration::from_secs(4);
/// The reason for an invalid edit goes into the record, and may quote the file.
const MAX_REASON_CHARS: usize = 500;

/// A file system that hangs holds up only this future, and one thread.
pub async fn reread_later(given: Given) -> Given {
    sleep(POLL_INTERVAL).await;
    let unchanged = given.clone();
    spawn_blocking(move || given.reread()).await.unwrap_or(unchanged)
}

impl Keeper<'_> {
    /// Takes each valid edit into the server's sources, from where the plan publishes it. It reports the others.
    pub(super) async fn take_edits(&mut self, given: Given) {
        self.given = given;
        self.log_failures();
        let mut invalid = self.given.invalid_files();
        let edited = self.given.sources(Some(&self.server.sources));
        // Only the default file of registries can leave the sources.
        self.server.sources.retain(|name, _| edited.contains_key(name));
        for (name, own) in edited {
            let subject = format!("failed to reload the file of --{name}; keeping the previous configuration");
            if self.server.sources.get(&name) == Some(&own) {
                self.log_once(&subject, None);
                continue;
            }
            let mut candidate = self.server.clone();
            candidate.sources.insert(name.clone(), own);
            let values = candidate.local.values(&candidate.sources);
            let error = self.validate(&candidate, &values).await.err();
            match &error {
                None => self.server.sources = candidate.sources,
                Some(reason) => drop(invalid.insert(name, reason.clone())),
            }
            self.log_once(&subject, error);
        }
        self.server.invalid_edits =
            invalid.into_iter().map(|(name, reason)| (name, printable(&reason, MAX_REASON_CHARS))).collect();
    }

    pub(super) fn log_failures(&mut self) {
        let failures = Vec::from_iter(self.given.failures().into_values()).join("; ");
        let error = (!failures.is_empty()).then_some(failures);
        self.log_once("cannot use a file; keeping the previous configuration", error);
    }
}
