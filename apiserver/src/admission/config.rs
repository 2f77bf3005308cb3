//! The `AdmissionConfiguration` file: the settings of the plugins that have any.

use std::path::{Path, PathBuf};

use api::{json::str_field, validation::names};
use input::Node;
use kinds::policy::pod_security::{DefaultStandards, Standard};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::Value;

use crate::{
    admission::plugins::{pod_node_selector, pod_toleration_restriction},
    util::reloadable_file::{self, ConfigFile},
};

pub mod event_rate_limit;

use event_rate_limit::Limits;

#[derive(Default)]
pub struct Plugins {
    pub event_rate_limits: Limits,
    pub pod_security: PodSecuritySettings,
    /// Settings for one of these two plugins also enable it, so that a restriction is never ignored.
    pub pod_node_selector: Option<pod_node_selector::Settings>,
    pub pod_toleration_restriction: Option<pod_toleration_restriction::Settings>,
    /// The files that the plugins' `path` fields refer to.
    files: Vec<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AdmissionConfiguration {
    #[serde(default)]
    plugins: Vec<PluginConfiguration>,
}

/// A plugin's configuration, inline or in another file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PluginConfiguration {
    name: String,
    #[serde(default)]
    path: String,
    /// Read from the YAML document instead, to keep line numbers.
    #[serde(rename = "configuration")]
    _configuration: Option<IgnoredAny>,
}

const EVENT_RATE_LIMIT: &str = "EventRateLimit";
const POD_NODE_SELECTOR: &str = "PodNodeSelector";
const POD_SECURITY: &str = "PodSecurity";
const POD_TOLERATION_RESTRICTION: &str = "PodTolerationRestriction";
const CONFIGURABLE: [&str; 4] = [EVENT_RATE_LIMIT, POD_NODE_SELECTOR, POD_SECURITY, POD_TOLERATION_RESTRICTION];

impl ConfigFile for Plugins {
    const FLAG: &'static str = "admission-control-config-file";

    fn read(text: &str) -> Result<Self, String> {
        Self::read_in(text, Path::new(""))
    }

    fn read_in(text: &str, dir: &Path) -> Result<Self, String> {
        let document = reloadable_file::document(text)?;
        let config: AdmissionConfiguration =
            reloadable_file::parse_node(&document, reloadable_file::GROUP, &["v1"], "AdmissionConfiguration")?;
        let entries = document.get("plugins").and_then(Node::as_list).unwrap_or_default();
        let (mut configured, mut seen_names) = (Plugins::default(), Vec::new());
        for (index, (plugin, entry)) in config.plugins.into_iter().zip(entries).enumerate() {
            let name = plugin.name.clone();
            if seen_names.contains(&name) {
                return Err(format!("plugins[{index}].name: {name} is listed more than once"));
            }
            configured
                .add(plugin, entry.get("configuration"), dir)
                .map_err(|cause| format!("plugins[{index}]: {name}: {cause}"))?;
            seen_names.push(name);
        }
        Ok(configured)
    }

    fn files(&self) -> Vec<PathBuf> {
        self.files.clone()
    }
}

impl Plugins {
    fn add(&mut self, plugin: PluginConfiguration, inline: Option<&Node>, dir: &Path) -> Result<(), String> {
        if !CONFIGURABLE.contains(&plugin.name.as_str()) {
            return Err(format!(
                "unknown or unconfigurable plugin; only {} can be configured",
                CONFIGURABLE.join(", ")
            ));
        }
        if inline.is_some() || plugin.path.is_empty() {
            return self.configure(&plugin.name, inline);
        }
        let path = dir.join(plugin.path);
        self.files.push(path.clone());
        let in_file = |cause: String| format!("{}: {cause}", path.display());
        let text = input::read(&path).map_err(|error| in_file(error.to_string()))?;
        let document = reloadable_file::document(&text).map_err(in_file)?;
        self.configure(&plugin.name, Some(&document).filter(|it| !it.is_null()))
            .map_err(|cause| in_file(document.locate(&cause)))
    }

    fn configure(&mut self, plugin: &str, configuration: Option<&Node>) -> Result<(), String> {
        match (plugin, configuration) {
            (EVENT_RATE_LIMIT, None) => return Err("either configuration or path is required".to_owned()),
            (EVENT_RATE_LIMIT, Some(configuration)) => {
                let group = "eventratelimit.admission.k8s.io";
                self.event_rate_limits =
                    Limits::new(reloadable_file::parse_node(configuration, group, &["v1alpha1"], "Configuration")?)?;
            }
            (_, None) => {}
            (POD_NODE_SELECTOR, Some(configuration)) => {
                self.pod_node_selector = Some(pod_node_selector::Settings::read(configuration)?);
            }
            (POD_TOLERATION_RESTRICTION, Some(configuration)) => {
                self.pod_toleration_restriction = Some(pod_toleration_restriction::Settings::read(configuration)?);
            }
            (_, Some(configuration)) => {
                let (group, versions) = ("pod-security.admission.config.k8s.io", &["v1", "v1beta1", "v1alpha1"]);
                let parsed = reloadable_file::parse_node(configuration, group, versions, "PodSecurityConfiguration")?;
                self.pod_security = PodSecuritySettings::new(parsed)?;
            }
        }
        Ok(())
    }
}

/// PodSecurity defaults and exemptions.
#[derive(Default)]
pub struct PodSecuritySettings {
    pub defaults: DefaultStandards,
    exempt: Exemptions,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PodSecurityConfiguration {
    defaults: PodSecurityDefaults,
    exemptions: Exemptions,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields, default)]
struct PodSecurityDefaults {
    enforce: String,
    enforce_version: String,
    audit: String,
    audit_version: String,
    warn: String,
    warn_version: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct Exemptions {
    usernames: Vec<String>,
    namespaces: Vec<String>,
    runtime_classes: Vec<String>,
}

impl PodSecuritySettings {
    fn new(config: PodSecurityConfiguration) -> Result<PodSecuritySettings, String> {
        let PodSecurityConfiguration { defaults: levels, exemptions: exempt } = config;
        // `cause` starts with `: ` or `-version: `, which completes the field's name.
        let standard = |mode: &str, level: &str, version: &str| {
            Standard::parse(level, version).map_err(|cause| format!("defaults.{mode}{cause}"))
        };
        let defaults = DefaultStandards {
            enforce: standard("enforce", &levels.enforce, &levels.enforce_version)?,
            warn: standard("warn", &levels.warn, &levels.warn_version)?,
            audit: standard("audit", &levels.audit, &levels.audit_version)?,
        };
        type NameCheck = fn(&str) -> bool;
        let name_checks: [(&str, &[String], NameCheck); 3] = [
            ("usernames", &exempt.usernames, |name| !name.is_empty()),
            ("namespaces", &exempt.namespaces, |name| names::dns1123_label(name).is_empty()),
            ("runtimeClasses", &exempt.runtime_classes, |name| names::dns1123_subdomain(name).is_empty()),
        ];
        for (field, entries, is_valid) in name_checks {
            if let Some(index) = entries.iter().position(|name| !is_valid(name)) {
                return Err(format!("exemptions.{field}[{index}]: {:?} is not a valid name", entries[index]));
            }
        }
        Ok(PodSecuritySettings { defaults, exempt })
    }

    pub fn exempts_namespace(&self, namespace: &str) -> bool {
        self.exempt.namespaces.iter().any(|exempt| exempt == namespace)
    }

    pub fn exempts_user(&self, user: &str) -> bool {
        self.exempt.usernames.iter().any(|exempt| exempt == user)
    }

    pub fn exempts_runtime_class(&self, pod: &Value) -> bool {
        let class = str_field(&pod["spec"], "runtimeClassName");
        !class.is_empty() && self.exempt.runtime_classes.iter().any(|exempt| exempt == class)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(plugins: &str) -> Result<Plugins, String> {
        let text =
            format!("apiVersion: {}/v1\nkind: AdmissionConfiguration\nplugins: [{plugins}]", reloadable_file::GROUP);
        Plugins::read(&text)
    }

    fn event_rate_limit_plugin(limits: &str) -> String {
        let type_meta = "apiVersion: eventratelimit.admission.k8s.io/v1alpha1, kind: Configuration";
        format!("{{name: EventRateLimit, configuration: {{{type_meta}, limits: [{limits}]}}}}")
    }

    fn pod_security_plugin(fields: &str) -> String {
        let type_meta = "apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration";
        format!("{{name: PodSecurity, configuration: {{{type_meta}, {fields}}}}}")
    }

    fn node_selector_plugin(selectors: &str) -> String {
        format!("{{name: PodNodeSelector, configuration: {{podNodeSelectorPluginConfig: {{{selectors}}}}}}}")
    }

    fn toleration_plugin(fields: &str) -> String {
        let type_meta = "apiVersion: podtolerationrestriction.admission.k8s.io/v1alpha1, kind: Configuration";
        format!("{{name: PodTolerationRestriction, configuration: {{{type_meta}, {fields}}}}}")
    }

    #[test]
    fn errors_name_the_invalid_field() {
        assert!(read("").is_ok() && read("{name: PodSecurity}").is_ok());
        assert!(read(&event_rate_limit_plugin("{type: Server, qps: 1, burst: 2}")).is_ok());
        for (plugins, want) in [
            ("{name: ImagePolicyWebhook, path: x}", "plugins[0]: ImagePolicyWebhook: "),
            ("{name: EventRateLimit}", "plugins[0]: EventRateLimit: "),
            ("{name: EventRateLimit, path: /none}", "/none: "),
            ("{name: PodSecurity}, {name: PodSecurity}", "plugins[1].name: "),
            (&*event_rate_limit_plugin(""), "limits: "),
            (&*event_rate_limit_plugin("{type: Pod, qps: 1, burst: 2}"), "limits[0].type: must be one of "),
            (&*event_rate_limit_plugin("{type: User, qps: 0, burst: 2}"), "limits[0].qps: "),
            (&*event_rate_limit_plugin("{type: User, qps: 1, burst: 0}"), "limits[0].burst: "),
            (&*event_rate_limit_plugin("{type: User, qps: 1, burst: 1, cacheSize: -1}"), "limits[0].cacheSize: "),
            (&*pod_security_plugin("defaults: {enforce: strict}"), "defaults.enforce: "),
            (&*pod_security_plugin("defaults: {audit-version: '1.30'}"), "defaults.audit-version: "),
            (&*pod_security_plugin("exemptions: {namespaces: [a, B]}"), "exemptions.namespaces[1]: "),
            (&*pod_security_plugin("exemption: {}"), "exemption"),
            (&*node_selector_plugin("shop: 'a!=b'"), "podNodeSelectorPluginConfig.shop: invalid selector"),
            (&*node_selector_plugin("clusterDefault: a=b"), "podNodeSelectorPluginConfig.clusterDefault: "),
            (&*toleration_plugin("default: [{key: a, operator: Is}]"), "default[0].operator: "),
            (&*toleration_plugin("whitelist: [{key: a, efect: NoSchedule}]"), "efect"),
        ] {
            let error = read(plugins).err().unwrap_or_default();
            assert!(error.contains(want), "{plugins}: {error}");
        }
    }

    #[test]
    fn plugin_path_is_relative_to_config_file() {
        let dir = tempfile::tempdir().unwrap();
        let limits = "apiVersion: eventratelimit.admission.k8s.io/v1alpha1\nkind: Configuration\nlimits: [{type: Server, qps: 1, burst: 1}]";
        std::fs::write(dir.path().join("events.yaml"), limits).unwrap();
        let text = format!(
            "apiVersion: {}/v1\nkind: AdmissionConfiguration\nplugins: [{{name: EventRateLimit, path: events.yaml}}]",
            reloadable_file::GROUP
        );
        let plugins = Plugins::read_in(&text, dir.path()).unwrap();
        assert_eq!(plugins.files(), [dir.path().join("events.yaml")]);
    }
}
