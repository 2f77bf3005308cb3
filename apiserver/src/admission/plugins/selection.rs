//! Which admission plugins are enabled. Only a standalone server can disable any. Pure.

use crate::{admission::config::Plugins, error::Error};

/// Declares [`Plugin`], whose variants have kube-apiserver's names.
macro_rules! plugins {
    ($($name:ident,)*) => {
        /// A plugin that can be enabled and disabled.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Plugin { $($name),* }

        const NAMES: &[(Plugin, &str)] = &[$((Plugin::$name, stringify!($name))),*];
    };
}

plugins! {
    AlwaysPullImages,
    DefaultIngressClass,
    DefaultStorageClass,
    DenyServiceExternalIPs,
    EventRateLimit,
    ExtendedResourceToleration,
    LimitPodHardAntiAffinityTopology,
    LimitRanger,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    NamespaceExists,
    NamespaceLifecycle,
    NodeDeclaredFeatureValidator,
    NodeRestriction,
    OwnerReferencesPermissionEnforcement,
    PersistentVolumeClaimResize,
    PodNodeSelector,
    PodResizeValidator,
    PodSecurity,
    PodTolerationRestriction,
    PodTopologyLabels,
    Priority,
    ResourceQuota,
    RuntimeClass,
    ServiceAccount,
    StorageObjectInUseProtection,
    TaintNodesByCondition,
    ValidatingAdmissionPolicy,
    ValidatingAdmissionWebhook,
}

const ALWAYS_ON: &[&str] = &[
    "AlwaysAdmit",
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "ClusterTrustBundleAttest",
    "DefaultTolerationSeconds",
];

const NOT_IMPLEMENTED: &[&str] = &["AlwaysDeny", "ImagePolicyWebhook", "NamespaceAutoProvision", "PodGroupProtection"];

/// Disabled both in a cluster and in kube-apiserver.
const OFF_BY_DEFAULT: [Plugin; 8] = [
    Plugin::AlwaysPullImages,
    Plugin::DenyServiceExternalIPs,
    Plugin::ExtendedResourceToleration,
    Plugin::LimitPodHardAntiAffinityTopology,
    Plugin::NamespaceExists,
    Plugin::OwnerReferencesPermissionEnforcement,
    Plugin::PodNodeSelector,
    Plugin::PodTolerationRestriction,
];

#[derive(Clone, Debug)]
pub struct AdmissionPlugins {
    disabled: Vec<Plugin>,
    /// Those that `--enable-admission-plugins` names.
    requested: Vec<Plugin>,
}

impl Default for AdmissionPlugins {
    /// The plugins of a cluster, where the node lifecycle controller taints new nodes.
    fn default() -> Self {
        Self::defaults_without(&[Plugin::TaintNodesByCondition])
    }
}

impl AdmissionPlugins {
    /// Applies `--enable-admission-plugins` to these plugins.
    pub fn enable(mut self, names: &[String]) -> Result<Self, Error> {
        for name in names.iter().map(|name| name.trim()).filter(|name| !name.is_empty()) {
            match find(name) {
                Some(plugin) => self.requested.push(plugin),
                None if ALWAYS_ON.contains(&name) => {}
                None if NOT_IMPLEMENTED.contains(&name) => {
                    return Err(cannot_enable(name, "minik8s does not have this plugin"));
                }
                None => return Err(cannot_enable(name, "unknown plugin")),
            }
        }
        self.disabled.retain(|plugin| !self.requested.contains(plugin));
        Ok(self)
    }

    /// Applies `--enable-admission-plugins` and `--disable-admission-plugins` to kube-apiserver's defaults.
    pub fn from_flags(enable: &[String], disable: &[String]) -> Result<Self, Error> {
        if let Some(name) = enable.iter().find(|name| !name.is_empty() && disable.contains(name)) {
            return Err(cannot_enable(name, "is also in --disable-admission-plugins"));
        }
        let mut plugins = Self::defaults_without(&[Plugin::EventRateLimit, Plugin::NodeRestriction]).enable(enable)?;
        for name in disable.iter().filter(|name| !name.is_empty()) {
            let reject = |problem| Err(Error::Flag { flag: "disable-admission-plugins", value: name.clone(), problem });
            match find(name) {
                Some(plugin) => plugins.disabled.push(plugin),
                None if NOT_IMPLEMENTED.contains(&name.as_str()) => {}
                None if ALWAYS_ON.contains(&name.as_str()) => return reject("minik8s cannot disable this plugin"),
                None => return reject("unknown plugin"),
            }
        }
        Ok(plugins)
    }

    /// Fails if a plugin was requested that does nothing without a configuration.
    pub(crate) fn check_config(&self, config: &Plugins) -> Result<(), Error> {
        if self.requested.contains(&Plugin::EventRateLimit) && config.event_rate_limits.is_empty() {
            return Err(cannot_enable("EventRateLimit", "needs limits in --admission-control-config-file"));
        }
        Ok(())
    }

    pub fn is_enabled(&self, plugin: Plugin) -> bool {
        !self.disabled.contains(&plugin)
    }

    fn defaults_without(plugins: &[Plugin]) -> Self {
        Self { disabled: OFF_BY_DEFAULT.iter().chain(plugins).copied().collect(), requested: Vec::new() }
    }
}

fn cannot_enable(name: &str, problem: &'static str) -> Error {
    Error::Flag { flag: "enable-admission-plugins", value: name.to_owned(), problem }
}

fn find(name: &str) -> Option<Plugin> {
    NAMES.iter().find(|(_, known)| *known == name).map(|(plugin, _)| *plugin)
}
