//! What the `doctor` command finds on the machine on which it runs. The console leaves it empty.

use std::fmt;

#[derive(Default)]
pub struct LocalMachine {
    pub dev_cluster: Option<DevCluster>,
    /// Only if the machine's service is a server of the cluster.
    pub ignored_files: Vec<IgnoredFile>,
}

pub enum DevCluster {
    /// The kubeconfig belongs to a development cluster that is not running.
    Stopped { start_command: String },
    /// The machine has a cluster that is not a service, and the user cannot read its directory.
    Unreadable,
}

/// A file that k3s would read.
#[derive(Debug)]
pub struct IgnoredFile {
    pub path: String,
    /// Names our equivalent.
    pub advice: String,
}

impl fmt::Display for IgnoredFile {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        write!(formatter, "{} is not read by minik8s: {}", self.path, self.advice)
    }
}
