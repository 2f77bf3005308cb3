//! The result of a diagnosis, as `-o json` prints it.

use serde::Serialize;

#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// Errors before warnings.
    pub findings: Vec<Finding>,
    pub skipped: Vec<Skipped>,
    /// The ages of backups and snapshots, and the expiry of certificates. Only for the whole cluster.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub summary: Vec<String>,
}

/// One root cause.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub rule: &'static str,
    pub severity: Severity,
    /// The object to fix.
    pub object: Ref,
    /// Holds names and numbers, never a message from the cluster: support bundles include it.
    pub cause: String,
    /// May quote logs and messages, and therefore secrets.
    pub evidence: Vec<String>,
    pub next_command: String,
    /// The other objects that suffer from this cause, with pods last.
    pub affected: Vec<Ref>,
    #[serde(skip)]
    pub attachment: Option<Attachment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Something will stop working, or is probably a mistake.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Ref {
    pub api_version: String,
    pub kind: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub name: String,
}

impl std::fmt::Display for Ref {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.namespace {
            Some(namespace) => write!(f, "{} {namespace}/{}", self.kind, self.name),
            None => write!(f, "{} {}", self.kind, self.name),
        }
    }
}

/// Evidence in the finding's namespace that is worth a request only once there is a finding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attachment {
    /// The last lines of a container's log.
    Log { pod: String, container: String, previous: bool },
    /// The keys of the finding's object, a ConfigMap or Secret.
    Keys,
}

/// Something that could not be checked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Skipped {
    pub check: String,
    pub reason: String,
}
