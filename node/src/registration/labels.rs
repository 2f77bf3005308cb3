//! `--node-label` and `--node-taint`. Labels follow the flags across restarts. Taints apply only at registration, since
//! a node may not change its own; a changed flag logs the kubectl command instead.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    path::Path,
};

use k8s_openapi::api::core::v1::Taint;
use serde::{Deserialize, Serialize};

use crate::{Error, state_files};

const FILE: &str = "flags.json";

/// The label, taint and external IP flags of one start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFlags {
    /// The label keys, without values.
    pub labels: BTreeSet<String>,
    /// `key=value:Effect`
    pub taints: BTreeSet<String>,
    #[serde(default)]
    pub external_ips: Vec<IpAddr>,
}

/// The flags of the previous start, if any, and of this one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlagChange {
    pub previous: Option<NodeFlags>,
    pub current: NodeFlags,
}

impl FlagChange {
    /// Returns the labels whose flags were removed.
    pub fn stale_labels(&self) -> impl Iterator<Item = &String> {
        self.previous.iter().flat_map(|previous| previous.labels.difference(&self.current.labels))
    }

    /// Returns warnings for taint flags that changed after registration.
    pub fn taint_warnings(&self, node: &str) -> Vec<String> {
        let Some(previous) = &self.previous else { return Vec::new() };
        let added = self.current.taints.difference(&previous.taints).cloned();
        let removed =
            previous.taints.difference(&self.current.taints).map(|taint| format!("{}-", without_value(taint)));
        added
            .chain(removed)
            .map(|taint| {
                format!(
                    "changing --node-taint has no effect on a registered node; to apply it, run: \
                     kubectl taint node {node} {taint}"
                )
            })
            .collect()
    }
}

fn without_value(taint: &str) -> String {
    let (rest, effect) = taint.rsplit_once(':').unwrap_or((taint, ""));
    let key = rest.split_once('=').map_or(rest, |(key, _)| key);
    format!("{key}:{effect}")
}

/// Parses `key=value` label flags.
pub fn parse_labels(flags: &[String]) -> Result<BTreeMap<String, String>, Error> {
    let parse =
        |text: &String| parse_label(text).map_err(|reason| Error::Refused(format!("--node-label {text:?}: {reason}")));
    flags.iter().map(parse).collect()
}

/// Parses a label flag, rejecting labels that a node may not set.
pub fn parse_label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("a label has the form key=value")?;
    let mut errors = api::validation::names::qualified_name(key);
    errors.extend(api::validation::names::label_value(value));
    if !api::validation::names::is_kubelet_label(key) {
        errors.push("a node may not give itself this label: have it set by `kubectl label node`".to_owned());
    }
    match errors.into_iter().next() {
        Some(reason) => Err(reason),
        None => Ok((key.to_owned(), value.to_owned())),
    }
}

/// Parses a `key=value:Effect` taint flag.
pub fn parse_taint(text: &str) -> Result<Taint, Error> {
    let invalid = || {
        Error::Refused(format!(
            "a node taint has the form key=value:Effect with NoSchedule, PreferNoSchedule or NoExecute, not {text:?}"
        ))
    };
    let (rest, effect) = text.rsplit_once(':').ok_or_else(invalid)?;
    let (key, value) = rest.split_once('=').map_or((rest, None), |(key, value)| (key, Some(value.to_owned())));
    let is_valid = api::validation::names::qualified_name(key).is_empty()
        && value.as_deref().is_none_or(|value| api::validation::names::label_value(value).is_empty());
    if !is_valid || !matches!(effect, "NoSchedule" | "PreferNoSchedule" | "NoExecute") {
        return Err(invalid());
    }
    Ok(Taint { key: key.to_owned(), value, effect: effect.to_owned(), time_added: None })
}

/// Loads the flags of the previous start.
pub fn load(dir: &Path) -> Result<Option<NodeFlags>, Error> {
    // A file that does not parse counts as absent, so no label is removed.
    Ok(state_files::read(dir, FILE)?.and_then(|text| serde_json::from_str(&text).ok()))
}

pub fn save(dir: &Path, flags: &NodeFlags) -> Result<(), Error> {
    state_files::write(dir, FILE, &serde_json::to_string(flags).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(labels: &[&str], taints: &[&str]) -> NodeFlags {
        let set = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        NodeFlags { labels: set(labels), taints: set(taints), ..NodeFlags::default() }
    }

    #[test]
    fn labels_and_taints_are_parsed() {
        let found = parse_labels(&["disk=ssd".to_owned(), "empty=".to_owned()]).expect("labels");
        assert_eq!(found, [("disk".to_owned(), "ssd".to_owned()), ("empty".to_owned(), String::new())].into());
        for invalid in ["disk", "=x", "a/b/c=d", "a=b c", "node-role.kubernetes.io/worker="] {
            let result = parse_labels(&[invalid.to_owned()]);
            assert!(result.is_err_and(|e| e.to_string().starts_with("--node-label")), "{invalid}");
        }
        let found = parse_taint("dedicated=gpu:NoSchedule").expect("a taint");
        assert_eq!(
            (found.key.as_str(), found.value.as_deref(), found.effect.as_str()),
            ("dedicated", Some("gpu"), "NoSchedule")
        );
        assert_eq!(parse_taint("dedicated:NoExecute").expect("a taint").value, None);
        for bad in ["dedicated", "x=y:Never", ":NoSchedule", "a b=c:NoSchedule", "a=b c:NoSchedule", ""] {
            assert!(parse_taint(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn changed_flags_yield_stale_labels_and_advice() {
        let current = flags(&["disk"], &["a=b:NoSchedule", "c:NoExecute"]);
        let first = FlagChange { previous: None, current: current.clone() };
        assert_eq!((first.stale_labels().count(), first.taint_warnings("n")), (0, Vec::new()));
        let same = FlagChange { previous: Some(current.clone()), current: current.clone() };
        assert_eq!((same.stale_labels().count(), same.taint_warnings("n")), (0, Vec::new()));
        let changed =
            FlagChange { previous: Some(flags(&["disk", "zone"], &["c:NoExecute", "x=y:NoSchedule"])), current };
        assert_eq!(changed.stale_labels().collect::<Vec<_>>(), ["zone"]);
        let taint_warnings = changed.taint_warnings("n");
        assert!(taint_warnings[0].ends_with("kubectl taint node n a=b:NoSchedule"), "{taint_warnings:?}");
        assert!(taint_warnings[1].ends_with("kubectl taint node n x:NoSchedule-"), "{taint_warnings:?}");
        assert_eq!(taint_warnings.len(), 2);
    }

    #[test]
    fn flags_are_persisted() {
        let tmp = tempfile::tempdir().expect("a directory");
        assert_eq!(load(tmp.path()).expect("readable"), None);
        let flags = flags(&["disk"], &["a=b:NoSchedule"]);
        save(tmp.path(), &flags).expect("saved");
        assert_eq!(load(tmp.path()).expect("readable"), Some(flags));
    }
}
