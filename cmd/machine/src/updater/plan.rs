//! The updater's decisions. Pure.

use std::path::Path;

use api::cluster_api::upgrade::{Action, OrderKey};

use super::journal::{Journal, Outcome, Replacement, Trial, TrialEnd};
use crate::install::record::PACKAGED_BINARY;

impl Journal {
    /// Whether an order has been carried out, or precedes one that has.
    pub fn has_passed(&self, order: &OrderKey) -> bool {
        let position = |key: &OrderKey| match key.action {
            Action::Stage => (key.attempt, 0),
            Action::Install => (key.attempt, 1),
            Action::RollBack => (key.attempt, 2),
        };
        let last = self.outcome.as_ref().map(|outcome| &outcome.order);
        last.is_some_and(|last| last.upgrade == order.upgrade && position(order) <= position(last))
    }

    /// Returns `None` if the running binary was installed by hand.
    pub fn replacement_by(&self, running_digest: &str) -> Option<&Replacement> {
        self.replacement.as_ref().filter(|replacement| replacement.digest == running_digest)
    }

    /// Returns the digest of the binary that `upgrade` has replaced with the running one.
    pub fn rollback_target(&self, upgrade: &str, running_digest: &str) -> Option<String> {
        let replacement = self.replacement_by(running_digest).filter(|replacement| replacement.upgrade == upgrade)?;
        Some(replacement.previous_digest.clone())
    }

    pub fn end_trial(&mut self, end: TrialEnd) {
        if let Some(trial) = &mut self.trial {
            trial.end = Some(end);
        }
    }

    /// Turns the trial into an outcome. Only the installed binary decides, so a crash during the commit is harmless.
    pub fn conclude_trial(&mut self, installed_digest: &str) {
        let Some(trial) = self.trial.take() else { return };
        let error = (trial.digest != installed_digest).then(|| trial.failure());
        if error.is_none() {
            self.replacement = (trial.order.action == Action::Install).then_some(Replacement {
                upgrade: trial.order.upgrade.clone(),
                digest: trial.digest,
                previous_digest: trial.previous_digest,
            });
        }
        self.outcome = Some(Outcome { order: trial.order, error });
    }
}

impl Trial {
    /// Says why the trial was not committed.
    pub fn failure(&self) -> String {
        let cause = match &self.end {
            None => "exited before it became healthy, or the machine restarted".to_owned(),
            Some(TrialEnd::Stopped) => "was stopped by a signal before it became healthy".to_owned(),
            Some(TrialEnd::TimedOut) => format!("did not become healthy within {} seconds", self.timeout_seconds),
            Some(TrialEnd::Failed(error)) => return error.clone(),
        };
        let binary = if self.order.action == Action::RollBack { "previous" } else { "new" };
        match self.unhealthy.as_ref().filter(|_| self.end == Some(TrialEnd::TimedOut)) {
            Some(reason) => format!("the {binary} binary {cause}: {reason}"),
            None => format!("the {binary} binary {cause}"),
        }
    }
}

/// How this machine's binary is installed.
#[derive(Clone, Copy)]
pub struct Installation<'a> {
    pub binary: &'a Path,
    pub is_disabled: bool,
    pub is_container: bool,
    pub is_writable: bool,
}

impl Installation<'_> {
    /// Says why the updater must leave the binary alone, and what to do instead.
    pub fn unmanaged_reason(self) -> Option<String> {
        let binary = self.binary.display();
        if self.is_container {
            Some("it runs in a container: start that from the new image".to_owned())
        } else if self.binary == Path::new(PACKAGED_BINARY) {
            Some(format!("{binary} belongs to the package manager: install the new .deb or .rpm package"))
        } else if self.is_disabled {
            Some("it runs with --disable-upgrade: upgrade it by hand".to_owned())
        } else if !self.is_writable {
            Some(format!("it cannot write to the directory of {binary}: upgrade it by hand"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As it is stored. The binary on trial reads what the previous one wrote, so the format must not change.
    const ON_TRIAL: &str = r#"{"installed": "/usr/local/bin/minik8s", "trial": {
        "order": {"upgrade": "u", "attempt": 2, "action": "Install"},
        "process": {"boot": "b", "pid": 7, "startTicks": 9},
        "digest": "new", "previousDigest": "old", "timeoutSeconds": 60, "unhealthy": "no quorum", "end": null}}"#;

    fn on_trial() -> Journal {
        serde_json::from_str(ON_TRIAL).unwrap()
    }

    fn key(upgrade: &str, attempt: u32, action: Action) -> OrderKey {
        OrderKey { upgrade: upgrade.to_owned(), attempt, action }
    }

    #[test]
    fn installed_binary_decides_the_outcome() {
        for (end, expected) in [
            (None, "exited before it became healthy"),
            (Some(TrialEnd::Stopped), "stopped by a signal"),
            (Some(TrialEnd::TimedOut), "within 60 seconds: no quorum"),
            (Some(TrialEnd::Failed("disk full".to_owned())), "disk full"),
        ] {
            let mut failed = on_trial();
            failed.trial.as_mut().unwrap().end = end;
            let mut committed = failed.clone();
            failed.conclude_trial("old");
            assert!(failed.outcome.unwrap().error.unwrap().contains(expected), "{expected}");
            assert_eq!((failed.trial, failed.replacement), (None, None));
            committed.conclude_trial("new");
            assert_eq!((committed.trial, committed.outcome.unwrap().error), (None, None));
        }
    }

    #[test]
    fn failed_order_is_repeated_only_by_a_later_attempt() {
        let mut journal = on_trial();
        journal.conclude_trial("old");
        for (order, has_passed) in [
            (key("u", 2, Action::Install), true),
            (key("u", 2, Action::Stage), true),
            (key("u", 1, Action::RollBack), true),
            (key("u", 2, Action::RollBack), false),
            (key("u", 3, Action::Stage), false),
            (key("other", 0, Action::Install), false),
        ] {
            assert_eq!(journal.has_passed(&order), has_passed, "{order:?}");
        }
    }

    #[test]
    fn rollback_undoes_only_its_own_upgrade_and_only_once() {
        let mut journal = on_trial();
        journal.conclude_trial("new");
        assert_eq!(journal.rollback_target("other", "new"), None);
        assert_eq!(journal.rollback_target("u", "installed by hand"), None);
        let order = key("u", 3, Action::RollBack);
        let rollback =
            Trial { order, digest: "old".into(), previous_digest: "new".into(), ..on_trial().trial.unwrap() };
        for (installed, target) in [("new", Some("old")), ("old", None)] {
            journal.trial = Some(rollback.clone());
            journal.conclude_trial(installed);
            assert_eq!(journal.rollback_target("u", installed).as_deref(), target);
        }
    }

    #[test]
    fn unmanaged_machines_say_what_to_do() {
        let binary = Path::new("/usr/local/bin/minik8s");
        let managed = Installation { binary, is_disabled: false, is_container: false, is_writable: true };
        assert_eq!(managed.unmanaged_reason(), None);
        for (installation, expected) in [
            (Installation { binary: Path::new(PACKAGED_BINARY), ..managed }, "package manager"),
            (Installation { is_disabled: true, ..managed }, "--disable-upgrade"),
            (Installation { is_container: true, ..managed }, "new image"),
            (Installation { is_writable: false, ..managed }, "cannot write"),
        ] {
            assert!(installation.unmanaged_reason().unwrap().contains(expected), "{expected}");
        }
    }
}
