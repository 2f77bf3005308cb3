//! What a server holds of the upgrade.

use std::path::Path;

use tokio::sync::watch;

use super::{binary_dir::BinaryDir, records::StoredUpgrade};

pub struct UpgradeState {
    /// Follows the local replica, so that a change is decoded once for all long polls.
    pub(super) current: watch::Sender<StoredUpgrade>,
    pub(super) binaries: BinaryDir,
}

impl UpgradeState {
    pub fn new(data_dir: &Path) -> UpgradeState {
        UpgradeState { current: watch::Sender::default(), binaries: BinaryDir::new(data_dir) }
    }
}
