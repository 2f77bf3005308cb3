//! The flags that a cluster's objects depend on, and that its clones therefore inherit. Pure.
//!
//! Invariant: none of them names a file, holds a credential, or lets pods do more on the machine.

use std::{collections::BTreeMap, fmt::Display, str::FromStr};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::cli::flags::Dev;

/// The clone's addresses and names were allocated under these, so it cannot override them.
const FIXED_FLAGS: [&str; 4] = ["cluster-cidr", "service-cidr", "cluster-dns", "cluster-domain"];

/// The values of flags by name, as on a command line. A name that this release does not know is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings(BTreeMap<String, String>);

fn inherited_flags(flags: &mut Dev) -> Vec<(&'static str, Box<dyn FlagValue + '_>)> {
    vec![
        ("cluster-cidr", Box::new(Single(&mut flags.networks.cluster_cidr))),
        ("service-cidr", Box::new(Single(&mut flags.networks.service_cidr))),
        ("cluster-dns", Box::new(Single(&mut flags.networks.cluster_dns))),
        ("cluster-domain", Box::new(Single(&mut flags.networks.cluster_domain))),
        ("service-node-port-range", Box::new(Single(&mut flags.networks.service_node_port_range))),
        ("load-balancer-pool", Box::new(List(&mut flags.networks.load_balancer_pool))),
        ("encrypt", Box::new(List(&mut flags.encrypt.encrypt))),
        ("controllers", Box::new(List(&mut flags.controllers.controllers))),
        ("helm-job-image", Box::new(Single(&mut flags.controllers.helm_job_image))),
        ("enable-admission-plugins", Box::new(List(&mut flags.access.enable_admission_plugins))),
        ("disable-kube-proxy", Box::new(Single(&mut flags.components.disable_kube_proxy))),
        ("disable-network-policy", Box::new(Single(&mut flags.components.disable_network_policy))),
        ("disable-dns", Box::new(Single(&mut flags.components.disable_dns))),
        ("disable-local-storage", Box::new(Single(&mut flags.components.disable_local_storage))),
        ("disable-metrics-api", Box::new(Single(&mut flags.components.disable_metrics_api))),
        ("max-pods", Box::new(Single(&mut flags.node.resources.max_pods))),
    ]
}

impl Settings {
    pub fn of(flags: &mut Dev) -> Settings {
        Settings(inherited_flags(flags).into_iter().map(|(name, value)| (name.to_owned(), value.get())).collect())
    }

    pub fn contains(&self, flag: &str) -> bool {
        self.0.contains_key(flag.trim_start_matches('-'))
    }

    /// Sets the flags that the user has not set.
    pub fn apply(&self, flags: &mut Dev) -> Result<()> {
        let defaulted = Vec::from_iter(flags.defaulted_flags.iter().map(|id| id.replace('_', "-")));
        let max_pods = flags.node.resources.max_pods;
        for (name, mut value) in inherited_flags(flags) {
            let Some(saved) = self.0.get(name) else { continue };
            if value.is_unset() || defaulted.iter().any(|flag| flag == name) {
                value.set(saved).with_context(|| format!("the saved cluster has an invalid --{name}"))?;
            } else {
                ensure!(
                    value.get() == *saved || !FIXED_FLAGS.contains(&name),
                    "--{name} {}: a clone keeps the saved cluster's {saved:?}; omit the flag",
                    value.get()
                );
            }
        }
        if flags.node.resources.max_pods != max_pods {
            flags.worker_args.0.push(format!("--max-pods={}", flags.node.resources.max_pods).into());
        }
        Ok(())
    }
}

trait FlagValue {
    fn get(&self) -> String;
    /// Returns `None` if the text is invalid.
    fn set(&mut self, text: &str) -> Option<()>;
    /// Whether the flag has no value, not even a default.
    fn is_unset(&self) -> bool;
}

struct Single<'a, T>(&'a mut T);

impl<T: Display + FromStr> FlagValue for Single<'_, T> {
    fn get(&self) -> String {
        self.0.to_string()
    }

    fn set(&mut self, text: &str) -> Option<()> {
        *self.0 = text.parse().ok()?;
        Some(())
    }

    fn is_unset(&self) -> bool {
        false
    }
}

struct List<'a, T>(&'a mut Vec<T>);

impl<T: Display + FromStr> FlagValue for List<'_, T> {
    fn get(&self) -> String {
        Vec::from_iter(self.0.iter().map(T::to_string)).join(",")
    }

    fn set(&mut self, text: &str) -> Option<()> {
        *self.0 = text.split_terminator(',').map(|item| item.parse().ok()).collect::<Option<_>>()?;
        Some(())
    }

    fn is_unset(&self) -> bool {
        self.0.is_empty()
    }
}
