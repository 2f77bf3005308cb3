//! The flags that a cluster's objects depend on, and that its clones therefore inherit.
//!
//! Invariant: none of them names a file, holds a credential, or lets pods do more on the machine.

use std::{fmt::Display, path::Path, str::FromStr};

use anyhow::{Context, Result, ensure};
use dev_cluster::saved::Source;
use machine::{
    dev::state::{Settings, State},
    paths::shell_word,
};

use crate::cli::flags::Dev;

/// The clone's addresses and names were allocated under these, so it cannot override them.
const FIXED_FLAGS: [&str; 4] = ["cluster-cidr", "service-cidr", "cluster-dns", "cluster-domain"];

/// Gives a new or restarted clone the flags of its original, and records those of any cluster for `dev save`. Returns
/// the file to restore, if there is one. Writes nothing.
pub fn configure(flags: &mut Dev, state: &mut State, data_dir: &Path, is_new: bool) -> Result<Option<Source>> {
    ensure!(
        state.origin.is_none() || store::store_exists(&data_dir.join("store")),
        "the clone in {} is incomplete: remove it with `minik8s dev rm --data-dir {}`, and clone again",
        data_dir.display(),
        shell_word(data_dir)
    );
    let source =
        flags.from.as_ref().map(|path| Source::for_clone(path, flags.nodes, state, data_dir, is_new)).transpose()?;
    if let Some(origin) = &state.origin {
        ensure!(
            flags.node.storage.default_local_storage_path.is_none(),
            "--default-local-storage-path cannot be used for a clone, whose volumes have the names of the original's: \
             to use another disk, set --data-dir"
        );
        apply(&origin.settings, flags)?;
        let name = flags.node.node_name.get_or_insert_with(|| origin.node_name.clone());
        ensure!(
            *name == origin.node_name,
            "--node-name {name}: a clone keeps the saved cluster's {:?}; omit the flag",
            origin.node_name
        );
    }
    state.settings = Some(settings_of(flags));
    Ok(source)
}

fn settings_of(flags: &mut Dev) -> Settings {
    Settings(inherited_flags(flags).into_iter().map(|(name, value)| (name.to_owned(), value.get())).collect())
}

/// Sets the flags that the user has not set.
fn apply(settings: &Settings, flags: &mut Dev) -> Result<()> {
    let defaulted = Vec::from_iter(flags.defaulted_flags.iter().map(|id| id.replace('_', "-")));
    let max_pods = flags.node.resources.max_pods;
    for (name, mut value) in inherited_flags(flags) {
        let Some(saved) = settings.0.get(name) else { continue };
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

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches, parser::ValueSource};

    use super::*;

    const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/saved-cluster-1.tar");

    fn flags(line: &str) -> Dev {
        let matches = Dev::augment_args(clap::Command::new("dev")).get_matches_from(line.split(' '));
        let ids = matches.ids().map(ToString::to_string);
        let defaulted_flags = ids.filter(|id| matches.value_source(id) == Some(ValueSource::DefaultValue)).collect();
        Dev { defaulted_flags, from: Some(FIXTURE.into()), ..Dev::from_arg_matches(&matches).unwrap() }
    }

    #[test]
    fn clone_inherits_flags_and_refuses_conflicting_ones() {
        let dir = Path::new("/nonexistent");
        let configured = |line: &str| -> Result<Dev> {
            let mut flags = flags(line);
            configure(&mut flags, &mut State::new(dir, true), dir, true)?;
            Ok(flags)
        };
        let inherited = configured("dev --nodes 3 --encrypt configmaps").unwrap();
        assert_eq!(inherited.networks.service_cidr, "10.111.0.0/16");
        assert_eq!(inherited.encrypt.encrypt, ["configmaps"]);
        assert!(inherited.components.disable_metrics_api);
        for flag in ["--nodes 1", "--node-name other", "--service-cidr 10.96.0.0/16", "--cluster-domain other"] {
            assert!(configured(&format!("dev {flag}")).unwrap_err().to_string().starts_with(flag), "{flag}");
        }
    }
}
