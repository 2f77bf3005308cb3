//! The inputs and results of CIS checks, and the evaluations that several sections share. Pure.

use std::{collections::BTreeMap, path::PathBuf};

use api::{
    cluster_api::{EncryptionStatus, Settings, SigningStatus},
    json::str_field,
};
use serde_json::Value;

/// One or more benchmark items with the same requirement.
pub struct Check {
    /// The items' numbers in the benchmark.
    pub ids: &'static [&'static str],
    /// The requirement, as shown in the report.
    pub title: &'static str,
    pub evaluator: Evaluator,
}

pub const fn row(ids: &'static [&'static str], title: &'static str, evaluator: Evaluator) -> Check {
    Check { ids, title, evaluator }
}

/// How a check is evaluated.
#[derive(Clone, Copy)]
pub enum Evaluator {
    /// Always passes by design, for the given reason.
    ByDesign(&'static str),
    /// Does not apply to minik8s, for the given reason.
    NotApplicable(&'static str),
    Server(fn(&Server) -> Verdict),
    Node(fn(&Node) -> Verdict),
    Cluster(fn(&Cluster) -> Verdict),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Pass {
        reason: String,
    },
    /// Needs manual review.
    Warn {
        reason: String,
        remediation: String,
    },
    Fail {
        reason: String,
        remediation: String,
    },
    /// Not applicable.
    Skip {
        reason: String,
    },
}

pub fn pass(reason: impl Into<String>) -> Verdict {
    Verdict::Pass { reason: reason.into() }
}

pub fn warn(reason: impl Into<String>, remediation: impl Into<String>) -> Verdict {
    Verdict::Warn { reason: reason.into(), remediation: remediation.into() }
}

pub fn fail(reason: impl Into<String>, remediation: impl Into<String>) -> Verdict {
    Verdict::Fail { reason: reason.into(), remediation: remediation.into() }
}

pub fn skip(reason: impl Into<String>) -> Verdict {
    Verdict::Skip { reason: reason.into() }
}

/// The collected facts. Checks of an absent component are omitted.
#[derive(Default)]
pub struct Facts {
    pub server: Option<Server>,
    pub node: Option<Node>,
    /// `None` if there is no cluster to check, and an error if the API server could not be queried.
    pub cluster: Option<Result<Cluster, String>>,
}

/// A server's data directory on this machine.
#[derive(Default)]
pub struct Server {
    /// Includes directories.
    pub files: Vec<File>,
}

#[derive(Default)]
pub struct Node {
    pub files: Vec<File>,
    /// The systemd units at the documented location.
    pub units: Vec<File>,
    /// The config files at the documented location.
    pub config_files: Vec<File>,
    /// `None` if the agent does not respond.
    pub probe: Option<EndpointProbe>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct File {
    /// The path relative to the data directory, or to `/` for files outside it.
    pub name: String,
    pub path: PathBuf,
    /// The permission bits.
    pub mode: u32,
    /// Whether the owner is neither root nor the owner of the data directory.
    pub has_foreign_owner: bool,
}

/// What an unauthenticated client can do at an HTTPS endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndpointProbe {
    /// The probed paths, each with the HTTP status of an anonymous request.
    pub anonymous_statuses: Vec<(String, u16)>,
    /// Whether TLS versions before 1.2 are accepted.
    pub accepts_old_tls: bool,
    /// Whether ciphers without forward secrecy or authenticated encryption are accepted.
    pub accepts_weak_ciphers: bool,
}

/// Cluster state, read with admin credentials.
#[derive(Default)]
pub struct Cluster {
    pub settings: Settings,
    pub encryption: EncryptionStatus,
    pub signing: SigningStatus,
    /// Objects by resource name.
    pub lists: BTreeMap<&'static str, Vec<Value>>,
    pub probe: EndpointProbe,
}

impl Cluster {
    pub fn list(&self, plural: &str) -> &[Value] {
        self.lists.get(plural).map(Vec::as_slice).unwrap_or_default()
    }
}

pub fn name(object: &Value) -> &str {
    str_field(&object["metadata"], "name")
}

pub fn namespace(object: &Value) -> &str {
    str_field(&object["metadata"], "namespace")
}

pub fn qualified_name(object: &Value) -> String {
    match namespace(object) {
        "" => name(object).to_owned(),
        namespace => format!("{namespace}/{}", name(object)),
    }
}

/// Joins the first few names and counts the rest.
pub fn summarize(names: &[String]) -> String {
    const MAX_SHOWN: usize = 5;
    let listed = names.iter().take(MAX_SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_SHOWN) {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}

/// Checks that only the owner can access the files.
pub fn owner_only<'f>(files: impl IntoIterator<Item = &'f File>) -> Verdict {
    let (mut private, mut exposed, mut foreign) = (Vec::new(), Vec::new(), Vec::new());
    for file in files {
        let path = file.path.display().to_string();
        match file {
            File { has_foreign_owner: true, .. } => foreign.push(path),
            File { mode, .. } if mode & 0o077 != 0 => exposed.push(path),
            _ => private.push(file.name.clone()),
        }
    }
    match (&foreign[..], &exposed[..]) {
        ([], []) if private.is_empty() => skip("no such files exist"),
        ([], []) => pass(format!("{}: accessible only to the owner", summarize(&private))),
        ([], exposed) => {
            fail(format!("other users can access {}", summarize(exposed)), format!("chmod go= {}", exposed.join(" ")))
        }
        (foreign, _) => {
            fail(format!("root does not own {}", summarize(foreign)), format!("chown root: {}", foreign.join(" ")))
        }
    }
}

/// Checks that only strong TLS versions and ciphers are accepted.
pub fn strong_tls(probe: &EndpointProbe) -> Verdict {
    let hint = "a proxy terminates TLS in front of the server: restrict it to TLS 1.2 and 1.3, or use TLS passthrough";
    match (probe.accepts_old_tls, probe.accepts_weak_ciphers) {
        (false, false) => pass("TLS 1.2 and 1.3, with AES-GCM or ChaCha20 and forward secrecy"),
        (true, _) => fail("TLS versions before 1.2 are accepted", hint),
        (false, true) => fail("weak ciphers are accepted", hint),
    }
}

/// Checks that anonymous requests are denied.
pub fn denies_anonymous(probe: &EndpointProbe) -> Verdict {
    let exposed = probe.anonymous_statuses.iter().filter(|(_, code)| (200..300).contains(code));
    let exposed: Vec<String> = exposed.map(|(path, _)| path.clone()).collect();
    match exposed.is_empty() {
        true => pass("all unauthenticated probes were rejected"),
        false => fail(
            format!("anonymous clients can read {}", summarize(&exposed)),
            "remove the role bindings for system:anonymous and system:unauthenticated",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_must_be_owner_only() {
        let file = |name: &str, mode, has_foreign_owner| File {
            name: name.into(),
            path: format!("/d/{name}").into(),
            mode,
            has_foreign_owner,
        };
        let (good, exposed, foreign) = (file("a", 0o600, false), file("b", 0o640, false), file("c", 0o600, true));
        assert_eq!(owner_only([]), skip("no such files exist"));
        assert_eq!(owner_only([&good]), pass("a: accessible only to the owner"));
        assert_eq!(owner_only([&good, &exposed]), fail("other users can access /d/b", "chmod go= /d/b"));
        assert_eq!(owner_only([&exposed, &foreign]), fail("root does not own /d/c", "chown root: /d/c"));
    }

    #[test]
    fn anonymous_access_and_weak_tls_fail() {
        let probe =
            |code| EndpointProbe { anonymous_statuses: vec![("/pods".into(), code)], ..EndpointProbe::default() };
        for (code, passes) in [(200, false), (401, true), (403, true)] {
            assert_eq!(matches!(denies_anonymous(&probe(code)), Verdict::Pass { .. }), passes, "{code}");
        }
        assert!(matches!(
            strong_tls(&EndpointProbe { accepts_weak_ciphers: true, ..EndpointProbe::default() }),
            Verdict::Fail { .. }
        ));
    }

    #[test]
    fn long_lists_are_truncated() {
        let names: Vec<String> = (0..7).map(|n| n.to_string()).collect();
        assert_eq!(
            (summarize(&names), summarize(&names[..2])),
            ("0, 1, 2, 3, 4 and 2 more".to_owned(), "0, 1".to_owned())
        );
    }
}
