//! Volume source validation shared by pods and PersistentVolumes, beyond the per-field rules in `data/*.txt`.

use api::{
    json::{get, int, is_true, items, non_empty_str, str_field},
    validation::{
        field::{Errors, NestedErrors, Path},
        names,
    },
};
use serde_json::Value;

const HOST_PATH_TYPES: &[&str] =
    &["", "DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket", "CharDevice", "BlockDevice"];

/// The allowed source types, in the order Kubernetes checks them.
pub struct VolumeSourceTypes {
    pub kinds: &'static [&'static str],
    /// The one type that is not reported as an extra source beside another: `flexVolume` in a PersistentVolume.
    pub may_coexist: Option<&'static str>,
}

/// Field paths that Kubernetes misspells when it reports an extra source.
const MISSPELLED_PATHS: [(&str, &str); 2] = [("cephfs", "cephFS"), ("downwardAPI", "downwarAPI")];

impl VolumeSourceTypes {
    /// Returns a volume's first source, and reports a missing or extra one.
    pub fn find<'v>(
        &self,
        errors: &mut Errors,
        field_path: &Path<'_>,
        volume: &'v Value,
    ) -> Option<(&'static str, &'v Value)> {
        let mut found = self.kinds.iter().filter_map(|kind| Some((*kind, get(volume, kind)?)));
        let first = found.next();
        if first.is_none() {
            errors.required(field_path, "must specify a volume type");
        }
        for (extra, _) in found.filter(|(extra, _)| self.may_coexist != Some(extra)) {
            let name = MISSPELLED_PATHS.iter().find(|(kind, _)| *kind == extra).map_or(extra, |(_, name)| name);
            errors.forbidden(&field_path.child(name), "may not specify more than 1 volume type");
            errors.nested_errors(&field_path.child(extra), NestedErrors::Suppress);
        }
        first
    }
}

/// Validates a source of the given type.
pub fn check(errors: &mut Errors, volume_path: &Path<'_>, kind: &str, source: &Value) {
    let field_path = &volume_path.child(kind);
    match kind {
        // Kubernetes reports this source as `persistentDisk`.
        "gcePersistentDisk" => gce_disk(errors, &volume_path.child("persistentDisk"), source),
        "azureDisk" => azure_disk(errors, &field_path.child("diskURI"), source),
        "fc" => fibre_channel(errors, field_path, source),
        "flexVolume" => flex_volume(errors, &field_path.child("options"), source),
        "flocker" => flocker(errors, field_path, source),
        "hostPath" => host_path(errors, field_path, source),
        "iscsi" => {
            let uses_chap = is_true(source, "chapAuthDiscovery") || is_true(source, "chapAuthSession");
            if uses_chap && source.get("secretRef").is_none() {
                errors.required(&field_path.child("secretRef"), "required for CHAP authentication");
            }
            if let Some(name) = source.get("initiatorName").and_then(Value::as_str) {
                // Kubernetes' spelling.
                errors.invalid_each(&field_path.child("initiatorname"), name, names::iscsi(name));
            }
        }
        "local" => reject_parent_segments(errors, &field_path.child("path"), str_field(source, "path")),
        "nfs" if !str_field(source, "path").starts_with('/') => {
            errors.invalid_str(&field_path.child("path"), str_field(source, "path"), "must be an absolute path");
        }
        "quobyte" => quobyte(errors, field_path, source),
        _ => {}
    }
}

fn reject_parent_segments(errors: &mut Errors, field_path: &Path<'_>, path: &str) {
    if path.split('/').any(|part| part == "..") {
        errors.invalid_str(field_path, path, "must not contain '..'");
    }
}

fn host_path(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    // The schema rules report an empty path as required. Like Kubernetes, check nothing else in that case.
    let Some(path) = non_empty_str(source, "path") else { return };
    reject_parent_segments(errors, &field_path.child("path"), path);
    errors.one_of(&field_path.child("type"), Some(str_field(source, "type")), HOST_PATH_TYPES);
}

fn gce_disk(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    if str_field(source, "pdName").is_empty() {
        errors.required(&field_path.child("pdName"), "");
    }
    if let Some(partition) = int(source, "partition").filter(|partition| !(0..=255).contains(partition)) {
        errors.invalid(&field_path.child("partition"), &partition.into(), "must be between 0 and 255");
    }
}

fn azure_disk(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    let prefix = if str_field(source, "kind") == "Managed" { "/subscriptions/" } else { "https://" };
    let disk_uri = str_field(source, "diskURI");
    if !disk_uri.starts_with(prefix) {
        errors.not_supported(field_path, disk_uri, &[&format!("{prefix}...")]);
    }
}

fn fibre_channel(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    let (names, path) = (items(source, "targetWWNs"), field_path.child("targetWWNs"));
    match (names.is_empty(), items(source, "wwids").is_empty()) {
        (true, true) => errors.required(&path, "one of `targetWWNs` and `wwids` is required"),
        (false, false) => errors.invalid(&path, &names.to_vec().into(), "excludes `wwids`"),
        _ => {}
    }
    match int(source, "lun") {
        _ if names.is_empty() => {}
        None => errors.required(&field_path.child("lun"), "must be set with `targetWWNs`"),
        Some(0..=255) => {}
        Some(lun) => errors.invalid(&field_path.child("lun"), &lun.into(), "must be between 0 and 255"),
    }
}

fn flex_volume(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    for key in source.get("options").and_then(Value::as_object).into_iter().flat_map(|options| options.keys()) {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if domain.ends_with(".kubernetes.io") || domain.ends_with(".k8s.io") {
            errors.invalid_str(&field_path.key(key), key, "kubernetes.io and k8s.io are reserved");
        }
    }
}

fn flocker(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    let name = str_field(source, "datasetName");
    match (name, str_field(source, "datasetUUID")) {
        ("", "") => errors.required(field_path, "one of `datasetName` and `datasetUUID` is required"),
        ("", _) | (_, "") => {}
        _ => errors.invalid(field_path, source, "`datasetName` and `datasetUUID` exclude each other"),
    }
    if name.contains('/') {
        errors.invalid_str(&field_path.child("datasetName"), name, "must not contain '/'");
    }
}

fn quobyte(errors: &mut Errors, field_path: &Path<'_>, source: &Value) {
    let Some(registry) = non_empty_str(source, "registry") else { return };
    if str_field(source, "tenant").len() > 64 {
        return errors.required(&field_path.child("tenant"), "must be a UUID");
    }
    for server in registry.split(',').filter(|server| !is_host_and_port(server)) {
        errors.invalid_str(
            &field_path.child("registry"),
            server,
            "must be a host:port pair or multiple pairs separated by commas",
        );
    }
}

/// Checks only the punctuation: a host with colons must be in brackets.
fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let has_brackets = [bracketed.unwrap_or(host), port].iter().any(|part| part.contains(['[', ']']));
    !has_brackets && (bracketed.is_some() || !host.contains(':'))
}
