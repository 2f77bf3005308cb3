//! The cluster's settings that the operator changes, what they may be, and how to see which a server enforces.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use e2e::{
    api::{Api, NAMESPACE, items, text},
    wait,
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    DEADLINE,
    run::{Operator, SERVERS},
};

/// The servers accept tokens for it from their first start.
pub const AUDIENCE: &str = "operator";
/// Kubernetes' default. No other value is lower, so no pod is evicted sooner.
pub const DEFAULT_TOLERATION_SECONDS: u64 = 300;
/// The key of the toleration that the admission configuration adds.
pub const CONFIGURED_TAINT: &str = "example.org/configured";
const DEVICE: &str = "example.org/device";
const STATUS_PATH: &str = "/minik8s/v1/cluster-settings";

/// Each adds a toleration to new pods, and so harms none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Settings {
    pub not_ready_seconds: u64,
    pub unreachable_seconds: u64,
    /// Whether the admission plugin ExtendedResourceToleration is enabled.
    pub has_plugin: bool,
    /// The value of the toleration for [`CONFIGURED_TAINT`]. `None` without an admission configuration.
    pub configured: Option<String>,
}

/// What the cluster's settings may be.
#[derive(Clone)]
pub struct Expected {
    /// All servers enforce the same one. There are several while an outcome is unknown.
    candidates: BTreeSet<Settings>,
    /// Counts the restores onto new disks. Nothing else makes the cluster forget a change.
    timeline: usize,
}

impl Expected {
    pub fn defaults() -> Expected {
        let settings = Settings {
            not_ready_seconds: DEFAULT_TOLERATION_SECONDS,
            unreachable_seconds: DEFAULT_TOLERATION_SECONDS,
            has_plugin: false,
            configured: None,
        };
        Expected { candidates: BTreeSet::from([settings]), timeline: 0 }
    }

    /// Returns the settings, which a check has made certain.
    pub fn current(&self) -> Settings {
        assert_eq!(self.candidates.len(), 1, "the last change has not been checked");
        self.candidates.first().expect("a candidate").clone()
    }

    pub fn set(&mut self, settings: Settings) {
        self.candidates = BTreeSet::from([settings]);
    }

    /// For a change whose outcome is unknown.
    pub fn allow(&mut self, settings: Settings) {
        self.candidates.insert(settings);
    }

    /// For a restore in place, or an earlier image of a disk. The later settings win, so these take no change back.
    /// Only those from before a restore onto new disks may be later than the cluster's.
    pub fn meet(&mut self, earlier: &Expected) {
        if earlier.timeline != self.timeline {
            self.candidates.extend(earlier.candidates.iter().cloned());
        }
    }

    pub fn restore_onto_new_disks(&mut self, saved: &Expected) {
        self.candidates.clone_from(&saved.candidates);
        self.timeline += 1;
    }

    /// Checks what a server enforces, and returns it. Its first response counts, even if it has just started.
    pub fn check(&self, api: &Api, server: &str) -> Result<Settings> {
        let found = wait("admission of a pod", DEADLINE, || probe(api, server).map(Some))?;
        ensure!(self.candidates.contains(&found), "{server} enforces {found:?}; expected one of {:?}", self.candidates);
        Ok(found)
    }
}

impl Operator {
    /// Checks that all servers enforce the same of the expected settings. Needs a healthy cluster.
    pub fn check_settings(&mut self) -> Result<()> {
        for index in SERVERS {
            let found = self.settings.check(&self.api(), &self.machines[index].url())?;
            self.settings.set(found);
        }
        Ok(())
    }

    /// Fails while a server sees a change under way, or a member that lacks the last one.
    pub fn check_rollout_ended(&self) -> Result<()> {
        let mut versions = BTreeSet::new();
        for server in &self.machines[SERVERS] {
            let status = self.api().get(&server.url(), STATUS_PATH)?;
            let is_current = items(&status["servers"]).iter().all(|it| it["version"] == status["version"]);
            ensure!(status["version"] != 0 && status["rollingOut"] == false && is_current, "{status}");
            versions.insert(status["version"].as_u64());
        }
        ensure!(versions.len() == 1, "the servers have the settings of the versions {versions:?}");
        Ok(())
    }

    /// Waits until all servers have a change that no command waits for. The condition gets the setting as it is shown,
    /// which is null for the default.
    pub fn wait_for_setting(&self, name: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<()> {
        wait(&format!("rollout of {name}"), DEADLINE, || {
            let status = self.api().get(&self.machines[0].url(), STATUS_PATH)?;
            ensure!(is_wanted(&status["settings"][name]), "{status}");
            self.check_rollout_ended().map(Some)
        })
    }
}

/// Reads the settings from what a server's admission adds to a pod.
fn probe(api: &Api, server: &str) -> Result<Settings> {
    let container = json!({"name": "c", "image": "busybox", "resources": {"limits": {DEVICE: "1"}}});
    let pod = json!({"metadata": {"name": "settings-probe"}, "spec": {"containers": [container]}});
    let admitted = api.write(Method::POST, server, &format!("{NAMESPACE}/pods?dryRun=All"), &pod)?;
    let toleration = |key: &str| items(&admitted["spec"]["tolerations"]).iter().find(|it| it["key"] == key);
    let seconds = |key: &str| {
        let seconds = toleration(key).and_then(|it| it["tolerationSeconds"].as_u64());
        seconds.with_context(|| format!("the pod does not tolerate {key}: {admitted}"))
    };
    Ok(Settings {
        not_ready_seconds: seconds("node.kubernetes.io/not-ready")?,
        unreachable_seconds: seconds("node.kubernetes.io/unreachable")?,
        has_plugin: toleration(DEVICE).is_some(),
        configured: toleration(CONFIGURED_TAINT).map(|it| text(&it["value"]).to_owned()),
    })
}
