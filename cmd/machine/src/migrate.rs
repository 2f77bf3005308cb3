//! Converts what earlier releases left in a data directory.
//!
//! Commands also read the directories of stopped clusters and of other users, so the conversion writes nothing. A
//! cluster's next start stores the result.

use std::path::Path;

use crate::dev::state::{ALLOCATION_FILE, State};

/// Returns the state of a development cluster that has no state file. `None` if nothing marks `data_dir` as one.
///
/// Releases before that file marked only named clusters. They did not record whether a server took one over, so it is
/// not disposable.
pub(crate) fn dev_state(data_dir: &Path) -> Option<State> {
    data_dir.join(ALLOCATION_FILE).exists().then(|| State::new(data_dir, false))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_cluster_without_a_state_file_is_not_disposable() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(State::load(dir.path()).unwrap(), None);
        std::fs::write(dir.path().join(ALLOCATION_FILE), "{}").unwrap();
        assert!(!State::load(dir.path()).unwrap().unwrap().is_disposable);
    }
}
