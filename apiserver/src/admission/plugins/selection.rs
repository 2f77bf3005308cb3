//! Which admission plugins are enabled. Only a standalone server can choose. Pure.

use crate::error::Error;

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
    DefaultIngressClass,
    DefaultStorageClass,
    EventRateLimit,
    LimitRanger,
    MutatingAdmissionPolicy,
    MutatingAdmissionWebhook,
    NamespaceLifecycle,
    NodeRestriction,
    OwnerReferencesPermissionEnforcement,
    PersistentVolumeClaimResize,
    PodResizeValidator,
    PodSecurity,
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

const NOT_IMPLEMENTED: &[&str] = &[
    "AlwaysDeny",
    "AlwaysPullImages",
    "DenyServiceExternalIPs",
    "ExtendedResourceToleration",
    "ImagePolicyWebhook",
    "LimitPodHardAntiAffinityTopology",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "NodeDeclaredFeatureValidator",
    "PodGroupProtection",
    "PodNodeSelector",
    "PodTolerationRestriction",
];

#[derive(Clone, Debug)]
pub struct AdmissionPlugins {
    disabled: Vec<Plugin>,
}

impl Default for AdmissionPlugins {
    /// The plugins of a cluster, where the node lifecycle controller taints new nodes.
    fn default() -> Self {
        Self { disabled: vec![Plugin::OwnerReferencesPermissionEnforcement, Plugin::TaintNodesByCondition] }
    }
}

impl AdmissionPlugins {
    /// Applies `--enable-admission-plugins` and `--disable-admission-plugins` to kube-apiserver's defaults.
    pub fn from_flags(enable: &[String], disable: &[String]) -> Result<Self, Error> {
        let mut disabled =
            vec![Plugin::EventRateLimit, Plugin::NodeRestriction, Plugin::OwnerReferencesPermissionEnforcement];
        for name in enable.iter().filter(|name| !name.is_empty()) {
            let reject = |problem| Err(Error::Flag { flag: "enable-admission-plugins", value: name.clone(), problem });
            match find(name) {
                _ if disable.contains(name) => return reject("is also in --disable-admission-plugins"),
                Some(plugin) => disabled.retain(|other| *other != plugin),
                None if ALWAYS_ON.contains(&name.as_str()) => {}
                None if NOT_IMPLEMENTED.contains(&name.as_str()) => return reject("minik8s does not have this plugin"),
                None => return reject("unknown plugin"),
            }
        }
        for name in disable.iter().filter(|name| !name.is_empty()) {
            let reject = |problem| Err(Error::Flag { flag: "disable-admission-plugins", value: name.clone(), problem });
            match find(name) {
                Some(plugin) => disabled.push(plugin),
                None if NOT_IMPLEMENTED.contains(&name.as_str()) => {}
                None if ALWAYS_ON.contains(&name.as_str()) => return reject("minik8s cannot disable this plugin"),
                None => return reject("unknown plugin"),
            }
        }
        Ok(Self { disabled })
    }

    pub fn is_enabled(&self, plugin: Plugin) -> bool {
        !self.disabled.contains(&plugin)
    }
}

fn find(name: &str) -> Option<Plugin> {
    NAMES.iter().find(|(_, known)| *known == name).map(|(plugin, _)| *plugin)
}
