//! Reads and validates `CredentialProviderConfig` files.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, de::IgnoredAny};

use crate::pattern::split_port;

const CONFIG_GROUP: &str = "kubelet.config.k8s.io";
const PLUGIN_GROUP: &str = "credentialprovider.kubelet.k8s.io";
/// The versions of both groups. Their fields are the same.
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];

/// A validated provider.
pub(super) struct Plugin {
    pub name: String,
    pub path: PathBuf,
    /// The version of requests and responses.
    pub api_version: String,
    pub match_images: Vec<String>,
    pub default_cache_duration: Duration,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct File {
    api_version: String,
    kind: String,
    providers: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Entry {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    args: Vec<String>,
    env: Vec<Variable>,
    token_attributes: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Variable {
    name: String,
    value: String,
}

/// Loads a file, or the files of a directory in the order of their names.
pub(super) fn load(path: &Path, bin_dir: &Path) -> Result<Vec<Plugin>, String> {
    let invalid =
        |file: &Path, reason: String| format!("--image-credential-provider-config {}: {reason}", file.display());
    let mut plugins = Vec::new();
    for file in files(path).map_err(|error| invalid(path, error.to_string()))? {
        let text = input::read(&file).map_err(|error| invalid(&file, error.to_string()))?;
        parse(&text, bin_dir, &mut plugins).map_err(|reason| invalid(&file, reason))?;
    }
    if plugins.is_empty() {
        return Err(invalid(path, "providers: at least one provider is required".to_owned()));
    }
    let is_executable =
        |path: &Path| fs::metadata(path).is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0);
    if let Some(Plugin { name, .. }) = plugins.iter().find(|plugin| !is_executable(&plugin.path)) {
        return Err(format!("--image-credential-provider-bin-dir {} has no executable {name}", bin_dir.display()));
    }
    Ok(plugins)
}

fn files(path: &Path) -> std::io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = fs::read_dir(path)?.map(|entry| entry.map(|it| it.path())).collect::<Result<Vec<_>, _>>()?;
    files.retain(|file| input::has_extension(file, &["json", "yaml", "yml"]) && !file.is_dir());
    files.sort();
    Ok(files)
}

/// Appends the providers of one file to `plugins`.
fn parse(text: &str, bin_dir: &Path, plugins: &mut Vec<Plugin>) -> Result<(), String> {
    let document = input::document(text).map_err(|error| error.to_string())?;
    let file: File = document.deserialize().map_err(|error| error.to_string())?;
    if file.kind != "CredentialProviderConfig" {
        return Err(document.locate("kind: must be CredentialProviderConfig"));
    }
    check_version(&file.api_version, CONFIG_GROUP).map_err(|reason| document.locate(&reason))?;
    for (index, entry) in file.providers.into_iter().enumerate() {
        let located = |reason: String| document.locate(&format!("providers[{index}].{reason}"));
        if plugins.iter().any(|other| other.name == entry.name) {
            return Err(located("name: another provider has this name".to_owned()));
        }
        plugins.push(validate(entry, bin_dir).map_err(located)?);
    }
    Ok(())
}

fn validate(entry: Entry, bin_dir: &Path) -> Result<Plugin, String> {
    if matches!(entry.name.as_str(), "" | "." | "..") || entry.name.contains(['/', ' ']) {
        return Err("name: must be the file name of the plugin, without a directory or spaces".to_owned());
    }
    check_version(&entry.api_version, PLUGIN_GROUP)?;
    if entry.match_images.is_empty() {
        return Err("matchImages: at least one pattern is required".to_owned());
    }
    if let Some(index) = entry.match_images.iter().position(|pattern| !is_pattern(pattern)) {
        return Err(format!("matchImages[{index}]: expected HOST[:PORT][/PATH], such as *.example.com:5000/team"));
    }
    if let Some(index) = entry.env.iter().position(|variable| variable.name.is_empty() || variable.name.contains('=')) {
        return Err(format!("env[{index}].name: must be the name of a variable"));
    }
    if entry.token_attributes.is_some() {
        return Err("tokenAttributes: ServiceAccount tokens for credential providers are not supported".to_owned());
    }
    let nanos = api::meta::time::duration(&entry.default_cache_duration).and_then(|nanos| u64::try_from(nanos).ok());
    let nanos = nanos.ok_or("defaultCacheDuration: a duration such as 12h or 0s is required")?;
    Ok(Plugin {
        path: bin_dir.join(&entry.name),
        name: entry.name,
        api_version: entry.api_version,
        match_images: entry.match_images,
        default_cache_duration: Duration::from_nanos(nanos),
        args: entry.args,
        env: entry.env.into_iter().map(|variable| (variable.name, variable.value)).collect(),
    })
}

fn check_version(api_version: &str, group: &str) -> Result<(), String> {
    match api_version.split_once('/') {
        Some((found, version)) if found == group && VERSIONS.contains(&version) => Ok(()),
        _ => Err(format!("apiVersion: must be {group}/v1, v1beta1 or v1alpha1")),
    }
}

fn is_pattern(pattern: &str) -> bool {
    let (name, port) = split_port(pattern.split('/').next().unwrap_or_default());
    !name.is_empty() && !name.contains(char::is_whitespace) && port.is_none_or(|port| port.parse::<u16>().is_ok())
}
