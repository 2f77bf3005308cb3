//! Merges a server's admin credentials into users' kubeconfigs, and removes them again.

pub mod destination;

use std::{
    fs,
    io::Write,
    os::unix::fs::{MetadataExt, OpenOptionsExt, fchown},
    path::{Path, PathBuf},
};

use reporting::{Context, Error, Reporter, Result, bail};
use serde_json::{Map, Value, json};
use utils::{AtomicFile, user::is_rootless};

use self::destination::Destination;
use crate::dev::state::State;

/// Merges a cluster into a kubeconfig. Returns whether its context is the current one.
pub fn merge(destination: &Destination, access: &ClusterAccess, select: Select, reporter: &Reporter) -> Result<bool> {
    let Merged { name, is_current, is_changed } = destination.as_owner(|file| merge_into(file, access, select))?;
    if is_changed {
        reporter.record_change();
        reporter.info(format!("merged cluster {name} into {}", destination.file.display()));
    } else {
        reporter.info(format!("{} already has cluster {name}", destination.file.display()));
    }
    if let Some(alias) = &access.alias {
        let config = destination.as_owner(|file| -> Result<Value> { parse(&input::read(file)?, file) })?;
        let context = config.as_object().and_then(|config| entry(config, "contexts", alias));
        if context.is_none_or(|context| context["context"]["cluster"] != *name) {
            reporter.warning(format!(
                "the context {alias} still leads to another cluster: to replace it, run `kubectl config \
                 delete-context {alias}`, and merge again"
            ));
        }
    }
    Ok(is_current)
}

/// Returns the cluster's server in a kubeconfig into which its admin credentials were merged.
pub fn admin_server(destination: &Destination, access: &ClusterAccess) -> Option<Value> {
    let config = destination.as_owner(|file| -> Result<Value> { parse(&input::read(file)?, file) }).ok()?;
    let config = config.as_object()?;
    entry(config, "users", &format!("{}-admin", access.name))?;
    Some(entry(config, "clusters", &access.name)?["cluster"]["server"].clone())
}

/// Returns the commands that install kubectl, or nothing if it is on the PATH.
pub fn missing_kubectl_hint() -> String {
    if std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).any(|dir| dir.join("kubectl").is_file()) {
        return String::new();
    }
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    let version = api::VERSION.split(['+', '-']).next().unwrap_or_default();
    let install =
        if is_rootless() { "install -D kubectl ~/.local/bin/kubectl" } else { "sudo install kubectl /usr/local/bin/" };
    format!(
        "kubectl is not on the PATH. To install it:\n  \
         curl -fLO https://dl.k8s.io/release/{version}/bin/linux/{architecture}/kubectl\n  \
         {install}\n"
    )
}

/// Reads the admin credentials from a server's data directory.
pub fn read_admin(data_dir: &Path) -> Result<ClusterAccess> {
    let path = data_dir.join("kubeconfig.yaml");
    let text = input::read(&path).map_err(|error| {
        let user = if is_rootless() && !data_dir.exists() { "as the user who started it" } else { "as root" };
        let path = path.display();
        format!("run this on a server, {user}, with its --data-dir or --name: cannot read {path}: {error}")
    })?;
    let access = ClusterAccess::from_kubeconfig(&parse(&text, &path)?);
    let alias = State::load(data_dir).ok().flatten().filter(|state| state.is_disposable).map(|state| state.context());
    Ok(ClusterAccess { alias, ..access.with_context(|| format!("read {}", path.display()))? })
}

/// The kubeconfig field that identifies a cluster.
const CA_FIELD: &str = "certificate-authority-data";

/// What was uninstalled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Uninstalled {
    Cluster,
    /// One server of a cluster that still exists. Entries for its other servers stay valid.
    Server,
}

/// Removes the entries for an uninstalled cluster or server from a kubeconfig. Returns whether it had any.
pub fn remove_entries(destination: &Destination, access: &ClusterAccess, uninstalled: Uninstalled) -> Result<bool> {
    destination.as_owner(|file| {
        let is_changed = remove_entries_from(file, access, uninstalled)?;
        if let Some(dir) = file.parent().filter(|_| is_changed && !file.exists()) {
            // Fails unless it is empty.
            let _ = fs::remove_dir(dir);
        }
        Ok(is_changed)
    })
}

fn remove_entries_from(file: &Path, access: &ClusterAccess, uninstalled: Uninstalled) -> Result<bool> {
    let is_default_file = file.ends_with(".kube/config") && !file.is_symlink();
    let Ok(file) = file.canonicalize() else { return Ok(false) };
    let updated = || -> Result<Option<Value>> {
        let text = input::read(&file).with_context(|| format!("read {}", file.display()))?;
        Ok(if text.trim().is_empty() { None } else { without_cluster(parse(&text, &file)?, access, uninstalled) })
    };
    // Do not lock a file that needs no change.
    if updated()?.is_none() {
        return Ok(false);
    }
    let _lock = Lock::take(&file)?;
    let Some(config) = updated()? else { return Ok(false) };
    let empty = json!({
        "apiVersion": "v1", "kind": "Config", "clusters": [], "users": [], "contexts": [], "current-context": "",
    });
    let written =
        if is_default_file && config == empty { fs::remove_file(&file) } else { replace(&file, &yaml(&config)?) };
    written.with_context(|| format!("write {}", file.display()))?;
    Ok(true)
}

/// Removes the clusters with this CA (and, for a single server, its URL), their contexts, and the users that no other
/// context uses. Returns `None` if nothing matches.
fn without_cluster(mut config: Value, access: &ClusterAccess, uninstalled: Uninstalled) -> Option<Value> {
    let names = |entries: &Value, predicate: &dyn Fn(&Value) -> bool, name: &dyn Fn(&Value) -> Value| -> Vec<Value> {
        entries.as_array().into_iter().flatten().filter(|entry| predicate(entry)).map(name).collect()
    };
    let name = |entry: &Value| entry["name"].clone();
    let is_uninstalled = |entry: &Value| {
        access.cluster[CA_FIELD].is_string()
            && entry["cluster"][CA_FIELD] == access.cluster[CA_FIELD]
            && (uninstalled == Uninstalled::Cluster || entry["cluster"]["server"] == access.cluster["server"])
    };
    let clusters = names(&config["clusters"], &is_uninstalled, &name);
    if clusters.is_empty() {
        return None;
    }
    let uses_cluster = |entry: &Value| clusters.contains(&entry["context"]["cluster"]);
    let user = |entry: &Value| entry["context"]["user"].clone();
    let contexts = names(&config["contexts"], &uses_cluster, &name);
    let mut users = names(&config["contexts"], &uses_cluster, &user);
    let remaining_users = names(&config["contexts"], &|entry| !uses_cluster(entry), &user);
    users.retain(|user| !remaining_users.contains(user));
    for (list, removed_names) in [("clusters", &clusters), ("contexts", &contexts), ("users", &users)] {
        if let Some(entries) = config[list].as_array_mut() {
            entries.retain(|entry| !removed_names.contains(&entry["name"]));
        }
    }
    if contexts.contains(&config["current-context"]) {
        config["current-context"] = "".into();
    }
    Some(config)
}

fn parse(text: &str, file: &Path) -> Result<Value> {
    let config = input::document(text).and_then(|document| document.to_value_with(input::Numbers::KeepSpelling));
    config.with_context(|| format!("{} cannot be parsed and was not modified", file.display()))
}

/// Serializes like kubectl: certificates stay on one line instead of becoming block scalars.
pub fn yaml(value: &Value) -> Result<String> {
    let options = serde_saphyr::ser_options! { prefer_block_scalars: false };
    serde_saphyr::to_string_with_options(value, options).map_err(Error::library)
}

/// The cluster and user entries for one cluster.
#[derive(Debug, PartialEq)]
pub struct ClusterAccess {
    /// The server makes this name unique among clusters.
    pub name: String,
    /// The name of a second context, for a development cluster.
    pub alias: Option<String>,
    pub cluster: Value,
    user: Value,
}

/// Whether the context becomes the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Select {
    Always,
    /// Only if no context is current, or the current one is for an earlier cluster at the same URL.
    IfNone,
}

impl ClusterAccess {
    /// Takes the first cluster and user of a kubeconfig.
    fn from_kubeconfig(config: &Value) -> Result<ClusterAccess> {
        let first_entry = |list: &str, field: &'static str| {
            let entry = config[list].as_array().and_then(|entries| entries.first());
            entry
                .map(|entry| (entry["name"].clone(), entry[field].clone()))
                .with_context(|| format!("the kubeconfig has no {field}"))
        };
        let (name, cluster) = first_entry("clusters", "cluster")?;
        let (_, user) = first_entry("users", "user")?;
        let name = name.as_str().unwrap_or("minik8s").to_owned();
        Ok(ClusterAccess { name, alias: None, cluster, user })
    }
}

/// Merges `access` into a kubeconfig. Returns the result, the context's name, and whether that context is current.
pub fn merged(config: Value, access: &ClusterAccess, select: Select) -> Result<(Value, String, bool)> {
    let mut config = match config {
        Value::Object(config) => config,
        Value::Null => Map::new(),
        _ => bail!("not a kubeconfig: expected a map with apiVersion, clusters, contexts and users"),
    };
    config.entry("apiVersion").or_insert_with(|| "v1".into());
    config.entry("kind").or_insert_with(|| "Config".into());
    let name = access.name.clone();
    let admin = format!("{name}-admin");
    upsert(&mut config, "clusters", json!({ "name": name, "cluster": access.cluster }))?;
    upsert(&mut config, "users", json!({ "name": admin, "user": access.user }))?;
    let alias = access.alias.as_ref().filter(|alias| entry(&config, "contexts", alias).is_none_or(is_dev_context));
    for context_name in [&name].into_iter().chain(alias) {
        let old = entry(&config, "contexts", context_name).map(|context| context["context"].clone());
        // Keep the context's namespace.
        let mut context = old.filter(Value::is_object).unwrap_or_else(|| json!({}));
        context["cluster"] = name.clone().into();
        context["user"] = admin.clone().into();
        if *context_name != name {
            mark_as_dev(&mut context);
        }
        upsert(&mut config, "contexts", json!({ "name": context_name, "context": context }))?;
    }
    let current = config.get("current-context").and_then(Value::as_str).unwrap_or_default();
    if select == Select::Always || current.is_empty() || is_stale_context(&config, current, access) {
        config.insert("current-context".to_owned(), name.clone().into());
    }
    let selected = config["current-context"] == *name;
    Ok((Value::Object(config), name, selected))
}

/// The extension that marks the second context of a development cluster. No other context is replaced for one.
const DEV_EXTENSION: &str = "minik8s-dev";

/// Names the cluster, so that the mark lapses if the user points the context at another.
fn dev_mark(context: &Value) -> Value {
    json!({ "name": DEV_EXTENSION, "extension": { "cluster": context["cluster"] } })
}

fn mark_as_dev(context: &mut Value) {
    let mut extensions = context["extensions"].as_array().cloned().unwrap_or_default();
    extensions.retain(|extension| extension["name"] != DEV_EXTENSION);
    extensions.push(dev_mark(context));
    context["extensions"] = extensions.into();
}

fn is_dev_context(entry: &Value) -> bool {
    let context = &entry["context"];
    context["extensions"].as_array().is_some_and(|extensions| extensions.contains(&dev_mark(context)))
}

/// Whether a context points to this server's URL with another CA, which means that its cluster has been replaced.
fn is_stale_context(config: &Map<String, Value>, context: &str, access: &ClusterAccess) -> bool {
    let cluster = entry(config, "contexts", context).and_then(|context| context["context"]["cluster"].as_str());
    let cluster = cluster.and_then(|cluster| entry(config, "clusters", cluster));
    cluster.is_some_and(|cluster| {
        cluster["cluster"]["server"] == access.cluster["server"]
            && cluster["cluster"][CA_FIELD] != access.cluster[CA_FIELD]
    })
}

fn entry<'a>(config: &'a Map<String, Value>, list: &str, name: &str) -> Option<&'a Value> {
    config.get(list)?.as_array()?.iter().find(|entry| entry["name"] == *name)
}

/// Replaces the entry with the same name, or appends it.
fn upsert(config: &mut Map<String, Value>, list: &str, new: Value) -> Result<()> {
    let entries = config.entry(list).or_insert(Value::Null);
    if entries.is_null() {
        *entries = json!([]);
    }
    let entries = entries.as_array_mut().with_context(|| format!("{list} must be a list"))?;
    match entries.iter_mut().find(|entry| entry["name"] == new["name"]) {
        Some(old) => *old = new,
        None => entries.push(new),
    }
    Ok(())
}

#[derive(Debug)]
struct Merged {
    /// That of the context.
    name: String,
    is_current: bool,
    is_changed: bool,
}

/// Merges `access` into a kubeconfig file.
fn merge_into(file: &Path, access: &ClusterAccess, select: Select) -> Result<Merged> {
    // Replace the target of a symbolic link, not the link.
    let file = file.canonicalize().unwrap_or_else(|_| file.to_owned());
    let display_path = file.display();
    let dir = file.parent().context("the file has no directory")?;
    fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
    let _lock = Lock::take(&file)?;
    let old = match input::read(&file) {
        Ok(text) => Some(text),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        Err(error) => return Err(error).with_context(|| format!("read {display_path}")),
    };
    let config = match &old {
        Some(text) if !text.trim().is_empty() => parse(text, &file)?,
        _ => Value::Null,
    };
    let (updated, name, is_current) =
        merged(config.clone(), access, select).with_context(|| format!("{display_path} was not modified"))?;
    let is_private = fs::metadata(&file).is_ok_and(|metadata| metadata.mode() & 0o077 == 0);
    let is_changed = updated != config || !is_private;
    if is_changed {
        replace(&file, &yaml(&updated)?).with_context(|| format!("write {display_path}"))?;
    }
    Ok(Merged { name, is_current, is_changed })
}

/// Replaces a file atomically, with mode 0600.
fn replace(file: &Path, text: &str) -> std::io::Result<()> {
    AtomicFile::new(file).write_with(|new| {
        if let Ok(old) = fs::metadata(file) {
            // Keep the owner when run with sudo. If that is not permitted, the user is the owner already.
            let _ = fchown(&*new, Some(old.uid()), Some(old.gid()));
        }
        new.write_all(text.as_bytes())
    })
}

fn with_suffix(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// The lock file that kubectl uses, so that concurrent updates are not lost.
struct Lock(PathBuf);

impl Lock {
    fn take(file: &Path) -> Result<Lock> {
        let lock = with_suffix(file, ".lock");
        let display_path = lock.display();
        fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&lock).with_context(|| {
            format!("cannot lock {}: if no other program is modifying it, remove {display_path}", file.display())
        })?;
        Ok(Lock(lock))
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn access(name: &str, server: &str) -> ClusterAccess {
        let config = json!({
            "clusters": [{ "name": name, "cluster": { "server": server, "certificate-authority-data": "Y2E=" } }],
            "users": [{ "name": "u", "user": { "client-key-data": "a2V5" } }],
        });
        ClusterAccess::from_kubeconfig(&config).expect("a valid kubeconfig")
    }

    #[test]
    fn merges_several_clusters() {
        let (a, b) = (access("minik8s-a", "https://a:6443"), access("minik8s-b", "https://b:6443"));
        let (config, first, selected) = merged(Value::Null, &a, Select::IfNone).expect("merged");
        assert_eq!((first.as_str(), selected), ("minik8s-a", true));
        let (config, second, selected) = merged(config, &b, Select::IfNone).expect("merged");
        assert_eq!((second.as_str(), selected), ("minik8s-b", false));
        assert_eq!(config["current-context"], "minik8s-a");
        // Merging both again, one with a new URL, adds no duplicates.
        let (config, ..) = merged(config, &access("minik8s-a", "https://c:6443"), Select::IfNone).expect("merged");
        let (config, again, selected) = merged(config, &b, Select::Always).expect("merged");
        assert_eq!((again, selected), (second, true));
        let servers: Vec<&Value> =
            config["clusters"].as_array().expect("a list").iter().map(|c| &c["cluster"]["server"]).collect();
        assert_eq!(servers, ["https://c:6443", "https://b:6443"]);
        assert_eq!(config["contexts"][1]["context"]["user"], "minik8s-b-admin");
        assert_eq!(config["users"].as_array().map(Vec::len), Some(2));
        let mut c = access("minik8s-c", "https://b:6443");
        let (_, _, selected) = merged(config.clone(), &c, Select::IfNone).expect("merged");
        assert!(!selected, "the current context already points to this cluster under another name");
        c.cluster[CA_FIELD] = "b3RoZXI=".into();
        let (_, _, selected) = merged(config, &c, Select::IfNone).expect("merged");
        assert!(selected, "the cluster of the current context was replaced");
    }

    #[test]
    fn second_context_replaces_only_one_that_dev_wrote() {
        let dev = |name, alias: &str| ClusterAccess { alias: Some(alias.to_owned()), ..access(name, "https://d") };
        let merge = |config, access| merged(config, &access, Select::IfNone).expect("merged").0;
        let server = merge(Value::Null, access("minik8s-prod", "https://p"));
        let mut renamed = server.clone();
        renamed["contexts"][0]["name"] = "prod".into();
        let earlier = merge(Value::Null, dev("minik8s-old", "test"));
        let mut redirected = earlier.clone();
        redirected["contexts"][1]["context"]["cluster"] = "minik8s-prod".into();
        for (config, alias, expected) in [
            (server, "minik8s-prod", "minik8s-prod"),
            (renamed, "prod", "minik8s-prod"),
            (redirected, "test", "minik8s-prod"),
            (earlier, "test", "minik8s-new"),
        ] {
            let config = merge(config, dev("minik8s-new", alias));
            let context = entry(config.as_object().expect("a map"), "contexts", alias).expect("a context");
            assert_eq!(context["context"]["cluster"], expected, "{config}");
        }
    }

    #[test]
    fn merge_preserves_other_entries() {
        let old = json!({
            "apiVersion": "v1", "kind": "Config", "preferences": { "colors": true }, "current-context": "work",
            "clusters": [{ "name": "work", "cluster": { "server": "https://w" } }], "users": null,
            "contexts": [{ "name": "minik8s", "context": { "cluster": "minik8s", "user": "x", "namespace": "mine" } }],
            "extensions": [{ "name": "e", "extension": { "n": 1 } }],
        });
        let (new, ..) = merged(old.clone(), &access("minik8s", "https://a"), Select::IfNone).expect("merged");
        for name in ["preferences", "current-context", "extensions", "kind"] {
            assert_eq!(new[name], old[name], "{name}");
        }
        assert_eq!(new["clusters"][0], old["clusters"][0]);
        let context = json!({ "cluster": "minik8s", "user": "minik8s-admin", "namespace": "mine" });
        assert_eq!(new["contexts"][0]["context"], context);
        for broken in [json!([]), json!("x"), json!({ "clusters": "x" })] {
            assert!(merged(broken.clone(), &access("m", "https://a"), Select::IfNone).is_err(), "{broken}");
        }
    }

    #[test]
    fn strings_that_look_like_other_types_survive_a_rewrite() {
        let config =
            json!({"a": ["0644", "089", "1e3", "1_000", "1__0", "0x1F", "0b1", "1.", "+1", "y", "No", "~", 7, true]});
        let written = yaml(&config).expect("YAML");
        assert_eq!(input::document(&written).and_then(|document| document.to_value()), Ok(config), "{written}");
    }

    #[test]
    fn merge_is_atomic() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, link) = (dir.path().join("deep/config"), dir.path().join("link"));
        let access = access("minik8s", "https://a:6443");
        merge_into(&file, &access, Select::IfNone).expect("a new file");
        std::os::unix::fs::symlink(&file, &link).expect("a link");
        merge_into(&link, &access, Select::IfNone).expect("merged");
        assert!(link.is_symlink());
        let kubeconfig = fs::read_to_string(&file).expect("read");
        assert!(kubeconfig.contains("server: https://a:6443\n") && !kubeconfig.contains('>'), "{kubeconfig}");
        assert_eq!(parse(&kubeconfig, &file).expect("YAML")["clusters"].as_array().map(Vec::len), Some(1));
        assert_eq!(fs::metadata(&file).expect("there").permissions().mode() & 0o777, 0o600);
        let remaining: Vec<_> = fs::read_dir(file.parent().expect("a directory")).expect("read").collect();
        assert_eq!(remaining.len(), 1, "{remaining:?}");

        fs::write(&file, "clusters: [\n").expect("written");
        let error = merge_into(&file, &access, Select::IfNone).expect_err("broken");
        assert!(error.to_string().contains("not modified") && !error.to_string().contains('\n'), "{error}");
        assert_eq!(fs::read_to_string(&file).expect("read"), "clusters: [\n");
        fs::write(with_suffix(&file, ".lock"), "").expect("written");
        let error = merge_into(&file, &access, Select::IfNone).expect_err("locked");
        assert!(error.to_string().contains("remove"), "{error}");
    }

    #[test]
    fn removes_entries_of_uninstalled_cluster() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("config");
        let (uninstalled, mut other) = (access("minik8s", "https://a:6443"), access("work", "https://b:6443"));
        assert!(
            !remove_entries_from(&file, &uninstalled, Uninstalled::Cluster).expect("a missing file is not an error")
        );
        other.cluster["certificate-authority-data"] = "b3RoZXI=".into();
        merge_into(&file, &uninstalled, Select::Always).expect("merged");
        merge_into(&file, &other, Select::IfNone).expect("merged");
        let mut other_server = access("minik8s", "https://c:6443");
        assert!(
            !remove_entries_from(&file, &other_server, Uninstalled::Server)
                .expect("entries for other servers are kept")
        );
        // With the URL of the merged entry, the entry is removed.
        other_server.cluster["server"] = uninstalled.cluster["server"].clone();
        assert!(remove_entries_from(&file, &other_server, Uninstalled::Server).expect("remove the entries"));
        merge_into(&file, &uninstalled, Select::Always).expect("merged");
        let remove = || remove_entries_from(&file, &uninstalled, Uninstalled::Cluster).expect("remove the entries");
        assert!(remove() && !remove(), "the second removal changes nothing");
        let remaining = parse(&fs::read_to_string(&file).expect("read"), &file).expect("YAML");
        for list in ["clusters", "contexts", "users"] {
            assert_eq!(remaining[list].as_array().map(Vec::len), Some(1), "{remaining}");
        }
        assert_eq!((&remaining["contexts"][0]["name"], &remaining["current-context"]), (&json!("work"), &json!("")));
    }
}
