//! Builds the files of ConfigMap, Secret, downward API and projected volumes. Pure.

use host::util::pod_object::containers;
use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, ConfigMap, Container, DownwardAPIVolumeFile, KeyToPath, Pod, Secret, Volume,
    VolumeProjection,
};

use super::atomic_writer::{File, Payload};
use crate::podenv::{
    env::{ConfigError, Sources, TokenKey, field_value, resource_value},
    ephemeral_containers,
};

/// The default file mode.
const DEFAULT_MODE: u32 = 0o644;
/// The default service account token expiration.
pub const DEFAULT_TOKEN_EXPIRATION_SECONDS: i64 = 3600;

/// How much a pod's volumes may hold beyond two copies of its ConfigMaps and Secrets. The agent builds the files in
/// memory, and a small pod spec can reference one large ConfigMap or Secret thousands of times.
pub const MAX_EXTRA_BYTES: usize = 32 << 20;
/// The minimum size of a file or directory, on disk or in tmpfs.
const BLOCK_BYTES: usize = 4096;

/// The bytes remaining for the files of one pod's volumes. `None` once the budget is exceeded.
pub struct Budget(Option<usize>);

impl Budget {
    pub fn new(sources: &Sources) -> Budget {
        let maps = sources.config_maps.values().flatten().flat_map(|map| config_map_entries(map));
        let secrets = sources.secrets.values().flatten().flat_map(|secret| secret_entries(secret));
        let one_copy: usize = maps.chain(secrets).map(|(key, content)| cost(key, content)).sum();
        Budget(Some(2 * one_copy + MAX_EXTRA_BYTES))
    }

    fn take(&mut self, bytes: usize) -> Result<(), ConfigError> {
        self.0 = self.0.and_then(|remaining| remaining.checked_sub(bytes));
        self.0.map(drop).ok_or_else(too_large)
    }
}

fn cost(path: &str, content: &[u8]) -> usize {
    content.len() + path.len() + BLOCK_BYTES * path.split('/').count()
}

fn too_large() -> ConfigError {
    ConfigError(format!(
        "the pod's configMap, secret, downwardAPI and projected volumes are larger than twice its ConfigMaps and Secrets \
         plus {} MiB; mount one volume several times instead of repeating a source",
        MAX_EXTRA_BYTES >> 20
    ))
}

fn config_map_entries(map: &ConfigMap) -> impl Iterator<Item = (&str, &[u8])> {
    let text = map.data.iter().flatten().map(|(key, value)| (key.as_str(), value.as_bytes()));
    text.chain(map.binary_data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice())))
}

fn secret_entries(secret: &Secret) -> impl Iterator<Item = (&str, &[u8])> {
    secret.data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice()))
}

/// Whether a volume's content may be written to disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Secrecy {
    Plain,
    /// Kept in memory, never written to a disk.
    Secret,
}

/// Builds a volume's files. Returns `None` for other volume types.
pub fn build(
    pod: &Pod,
    volume: &Volume,
    sources: &Sources,
    budget: &mut Budget,
) -> Option<Result<(Payload, Secrecy), ConfigError>> {
    let mut builder = PayloadBuilder { pod, sources, budget, out: Payload::new() };
    let secrecy;
    let result = if let Some(source) = &volume.config_map {
        secrecy = Secrecy::Plain;
        builder.config_map(&source.name, source.optional, source.items.as_deref(), source.default_mode)
    } else if let Some(source) = &volume.secret {
        secrecy = Secrecy::Secret;
        let name = source.secret_name.as_deref().unwrap_or_default();
        builder.secret(name, source.optional, source.items.as_deref(), source.default_mode)
    } else if let Some(source) = &volume.downward_api {
        secrecy = Secrecy::Plain;
        builder.downward(source.items.as_deref().unwrap_or_default(), source.default_mode)
    } else if let Some(source) = &volume.projected {
        let parts = source.sources.as_deref().unwrap_or_default();
        let is_secret = |part: &VolumeProjection| {
            part.secret.is_some() || part.service_account_token.is_some() || part.pod_certificate.is_some()
        };
        let secret = parts.iter().any(is_secret);
        secrecy = if secret { Secrecy::Secret } else { Secrecy::Plain };
        parts.iter().try_for_each(|part| builder.projection(part, source.default_mode))
    } else {
        return None;
    };
    Some(result.map(|()| (builder.out, secrecy)))
}

struct PayloadBuilder<'a> {
    pod: &'a Pod,
    sources: &'a Sources,
    budget: &'a mut Budget,
    out: Payload,
}

impl PayloadBuilder<'_> {
    fn projection(&mut self, part: &VolumeProjection, mode: Option<i32>) -> Result<(), ConfigError> {
        if let Some(source) = &part.config_map {
            self.config_map(&source.name, source.optional, source.items.as_deref(), mode)?;
        }
        if let Some(source) = &part.secret {
            self.secret(&source.name, source.optional, source.items.as_deref(), mode)?;
        }
        if let Some(source) = &part.downward_api {
            self.downward(source.items.as_deref().unwrap_or_default(), mode)?;
        }
        if let Some(source) = &part.service_account_token {
            let key = token_key(source);
            // If the API server issues no tokens, omit the file; the rest of the volume is still useful.
            if let Some(token) = self.sources.tokens.get(&key) {
                self.credential(&source.path, token, mode)?;
            }
        }
        if let Some(source) = &part.cluster_trust_bundle {
            // A bundle has no entry only if fetching stopped because the pod's bundles exceeded `MAX_EXTRA_BYTES`.
            let found = self.sources.bundles.get(&bundle_key(source)).ok_or_else(too_large)?.as_deref();
            let found = found.or((source.optional == Some(true)).then_some(""));
            let missing = || ConfigError(format!("no ClusterTrustBundle matches the projection for {:?}", source.path));
            self.credential(&source.path, found.ok_or_else(missing)?, mode)?;
        }
        if let Some(source) = &part.pod_certificate {
            let issued = self.sources.certificates.get(&projection_key(source)).cloned();
            let issued = issued.unwrap_or_else(|| Err("it has not been requested".to_owned()));
            let issued = issued
                .map_err(|reason| ConfigError(format!("no certificate from {}: {reason}", source.signer_name)))?;
            let key_and_chain = format!("{}{}", issued.key, issued.chain);
            let files = [
                (&source.credential_bundle_path, &key_and_chain),
                (&source.key_path, &issued.key),
                (&source.certificate_chain_path, &issued.chain),
            ];
            for (path, content) in files {
                path.iter()
                    .filter(|path| !path.is_empty())
                    .try_for_each(|path| self.credential(path, content, mode))?;
            }
        }
        Ok(())
    }

    /// Adds a token, certificate or trust bundle. As with the kubelet, it is private to the pod's user or `fsGroup` if
    /// there is one, and has the volume's `defaultMode` otherwise. `atomic_writer` later adds read permission for
    /// `fsGroup`.
    fn credential(&mut self, path: &str, content: &str, default_mode: Option<i32>) -> Result<(), ConfigError> {
        let uid = run_as_user(self.pod);
        let fs_group = self.pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref()?.fs_group);
        let mode = if uid.is_some() || fs_group.is_some() { Some(0o600) } else { default_mode };
        self.add(path, content.as_bytes(), mode)?.uid = uid;
        Ok(())
    }

    fn add(&mut self, path: &str, content: &[u8], mode: Option<i32>) -> Result<&mut File, ConfigError> {
        self.budget.take(cost(path, content))?;
        let mode = mode.and_then(|mode| u32::try_from(mode).ok()).unwrap_or(DEFAULT_MODE);
        let file = self.out.entry(path.to_owned()).or_default();
        *file = File { content: content.to_vec(), mode, uid: None };
        Ok(file)
    }

    fn config_map(
        &mut self,
        name: &str,
        optional: Option<bool>,
        items: Option<&[KeyToPath]>,
        mode: Option<i32>,
    ) -> Result<(), ConfigError> {
        let Some(map) = self.sources.config_maps.get(name).and_then(Option::as_deref) else {
            let missing = ConfigError(format!("configmap {name:?} not found"));
            return if optional == Some(true) { Ok(()) } else { Err(missing) };
        };
        let value = |key: &str| {
            let text = map.data.as_ref().and_then(|data| data.get(key)).map(String::as_bytes);
            text.or_else(|| Some(map.binary_data.as_ref()?.get(key)?.0.as_slice()))
        };
        match items.filter(|items| !items.is_empty()) {
            Some(items) => self.items(value, &format!("configmap {name:?}"), optional, items, mode),
            None => config_map_entries(map).try_for_each(|(key, content)| self.add(key, content, mode).map(drop)),
        }
    }

    fn secret(
        &mut self,
        name: &str,
        optional: Option<bool>,
        items: Option<&[KeyToPath]>,
        mode: Option<i32>,
    ) -> Result<(), ConfigError> {
        let Some(secret) = self.sources.secrets.get(name).and_then(Option::as_deref) else {
            let missing = ConfigError(format!("secret {name:?} not found"));
            return if optional == Some(true) { Ok(()) } else { Err(missing) };
        };
        let value = |key: &str| Some(secret.data.as_ref()?.get(key)?.0.as_slice());
        match items.filter(|items| !items.is_empty()) {
            Some(items) => self.items(value, &format!("secret {name:?}"), optional, items, mode),
            None => secret_entries(secret).try_for_each(|(key, content)| self.add(key, content, mode).map(drop)),
        }
    }

    fn items<'v>(
        &mut self,
        value: impl Fn(&str) -> Option<&'v [u8]>,
        owner: &str,
        optional: Option<bool>,
        items: &[KeyToPath],
        mode: Option<i32>,
    ) -> Result<(), ConfigError> {
        for item in items {
            match value(&item.key) {
                Some(content) => {
                    self.add(&item.path, content, item.mode.or(mode))?;
                }
                None if optional == Some(true) => {}
                None => return Err(ConfigError(format!("{owner} references non-existent key {:?}", item.key))),
            }
        }
        Ok(())
    }

    fn downward(&mut self, items: &[DownwardAPIVolumeFile], mode: Option<i32>) -> Result<(), ConfigError> {
        // Fail early if the budget is already exceeded: a field has to be rendered before its size is known.
        self.budget.take(0)?;
        for item in items {
            let text = if let Some(field) = &item.field_ref {
                field_value(self.pod, field, &self.sources.node, &[])?
            } else if let Some(resource) = &item.resource_field_ref {
                resource_value(self.pod, &Container::default(), resource, &self.sources.node)?
            } else {
                String::new()
            };
            self.add(&item.path, text.as_bytes(), item.mode.or(mode))?;
        }
        Ok(())
    }
}

/// Returns the key under which [`Sources`] holds what was fetched for a projection.
pub fn projection_key<T: serde::Serialize>(source: &T) -> String {
    serde_json::to_string(source).unwrap_or_default()
}

/// Returns a trust bundle's key in [`Sources::bundles`]. Projections that differ only in their path share a key.
pub fn bundle_key(source: &ClusterTrustBundleProjection) -> String {
    projection_key(&(&source.name, &source.signer_name, &source.label_selector))
}

/// Returns the UID of the pod's containers, if they all run as the same user.
fn run_as_user(pod: &Pod) -> Option<u32> {
    let spec = pod.spec.as_ref()?;
    let pod_user = spec.security_context.as_ref().and_then(|s| s.run_as_user);
    let effective_user = |c: &Container| c.security_context.as_ref().and_then(|s| s.run_as_user).or(pod_user);
    let first = effective_user(spec.containers.first()?)?;
    // `kubectl debug` must not change who can read the token.
    let is_regular = |c: &&Container| ephemeral_containers::find(spec, &c.name).is_none();
    let same = containers(spec).filter(is_regular).all(|c| effective_user(c) == Some(first));
    same.then(|| u32::try_from(first).ok()).flatten()
}

fn token_key(source: &k8s_openapi::api::core::v1::ServiceAccountTokenProjection) -> TokenKey {
    TokenKey {
        audience: source.audience.clone().filter(|a| !a.is_empty()),
        expiration_seconds: source.expiration_seconds.unwrap_or(DEFAULT_TOKEN_EXPIRATION_SECONDS),
    }
}

/// The objects that the pod's volumes reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct References {
    pub config_maps: Vec<String>,
    pub secrets: Vec<String>,
    pub tokens: Vec<TokenKey>,
}

pub fn references(pod: &Pod) -> References {
    let mut out = References::default();
    for volume in pod.spec.iter().flat_map(|s| s.volumes.iter().flatten()) {
        out.config_maps.extend(volume.config_map.iter().map(|s| s.name.clone()));
        out.secrets.extend(volume.secret.iter().filter_map(|s| s.secret_name.clone()));
        for part in volume.projected.iter().flat_map(|p| p.sources.iter().flatten()) {
            out.config_maps.extend(part.config_map.iter().map(|s| s.name.clone()));
            out.secrets.extend(part.secret.iter().map(|s| s.name.clone()));
            out.tokens.extend(part.service_account_token.iter().map(token_key));
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    fn files(volume: serde_json::Value) -> Result<Vec<(String, String, u32)>, ConfigError> {
        let value = json!({
            "metadata": {"name": "p", "namespace": "ns", "labels": {"a": "b", "c": "d"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1500m"}}}]},
        });
        let pod: Pod = serde_json::from_value(value).expect("a pod");
        let map = serde_json::from_value(json!({"data": {"x": "1", "y": "2"}, "binaryData": {"z": "AA=="}}));
        let secret = serde_json::from_value(json!({"data": {"pw": "c2VjcmV0"}}));
        let sources = Sources {
            config_maps: [("cm".to_owned(), Some(Arc::new(map.expect("a map"))))].into(),
            secrets: [("sec".to_owned(), Some(Arc::new(secret.expect("a secret"))))].into(),
            ..Sources::default()
        };
        let volume = serde_json::from_value(volume).expect("a volume");
        let (payload, _) = build(&pod, &volume, &sources, &mut Budget::new(&sources)).expect("a volume of files")?;
        let to_row = |(path, f): (String, File)| (path, String::from_utf8_lossy(&f.content).into_owned(), f.mode);
        Ok(payload.into_iter().map(to_row).collect())
    }

    fn row(path: &str, text: &str, mode: u32) -> (String, String, u32) {
        (path.to_owned(), text.to_owned(), mode)
    }

    #[test]
    fn files_of_every_source() {
        let table = [
            (
                json!({"name": "v", "configMap": {"name": "cm", "defaultMode": 0o400}}),
                vec![row("x", "1", 0o400), row("y", "2", 0o400), row("z", "\0", 0o400)],
            ),
            (
                json!({"name": "v", "configMap": {"name": "cm", "items": [{"key": "y", "path": "d/e", "mode": 0o600}]}}),
                vec![row("d/e", "2", 0o600)],
            ),
            (json!({"name": "v", "configMap": {"name": "no", "optional": true}}), vec![]),
            (json!({"name": "v", "secret": {"secretName": "sec"}}), vec![row("pw", "secret", 0o644)]),
            (
                json!({"name": "v", "downwardAPI": {"items": [
                    {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
                    {"path": "cpu", "resourceFieldRef": {"containerName": "c", "resource": "limits.cpu", "divisor": "1m"}},
                ]}}),
                vec![row("cpu", "1500", 0o644), row("labels", "a=\"b\"\nc=\"d\"", 0o644)],
            ),
            (
                json!({"name": "v", "projected": {"sources": [
                    {"serviceAccountToken": {"path": "token"}},
                    {"configMap": {"name": "cm", "items": [{"key": "x", "path": "ca"}]}},
                    {"secret": {"name": "sec"}},
                ]}}),
                vec![row("ca", "1", 0o644), row("pw", "secret", 0o644)],
            ),
        ];
        for (volume, expected) in table {
            assert_eq!(files(volume.clone()), Ok(expected), "{volume}");
        }
    }

    #[test]
    fn errors_name_missing_source() {
        let table = [
            (json!({"name": "v", "configMap": {"name": "no"}}), "configmap \"no\" not found"),
            (json!({"name": "v", "secret": {"secretName": "no"}}), "secret \"no\" not found"),
            (
                json!({"name": "v", "configMap": {"name": "cm", "items": [{"key": "q", "path": "q"}]}}),
                "configmap \"cm\" references non-existent key \"q\"",
            ),
        ];
        for (volume, expected) in table {
            assert_eq!(files(volume), Err(ConfigError(expected.to_owned())));
        }
    }

    /// Prepares the volumes of a pod that mounts all of them. `big` and `big0` to `big39` are ConfigMaps of 1 MiB.
    fn prepare(volumes: Vec<serde_json::Value>, check: impl FnOnce(Result<&std::path::Path, String>)) {
        let mounts: Vec<_> = volumes.iter().map(|volume| json!({"name": volume["name"], "mountPath": "/v"})).collect();
        let pod = json!({"metadata": {"annotations": {"a": "x".repeat(1 << 20)}}, "spec": {"volumes": volumes,
            "securityContext": {"fsGroup": 2000}, "containers": [{"name": "c", "volumeMounts": mounts}]}});
        let big = Arc::new(serde_json::from_value(json!({"data": {"k": "x".repeat(1 << 20)}})).expect("a map"));
        let names = (0..40).map(|n| format!("big{n}")).chain(["big".to_owned()]);
        let used = names.filter(|name| pod["spec"].to_string().contains(&format!("{name:?}")));
        let sources =
            Sources { config_maps: used.map(|name| (name, Some(Arc::clone(&big)))).collect(), ..Sources::default() };
        let temp_dir = tempfile::tempdir().expect("a directory");
        let prepared = crate::volumes::prepare(temp_dir.path(), &serde_json::from_value(pod).expect("a pod"), &sources);
        check(prepared.map(|_| temp_dir.path()).map_err(|error| error.to_string()));
    }

    #[test]
    fn rejects_volumes_that_repeat_their_sources_too_often() {
        let list = |item: &dyn Fn(usize) -> serde_json::Value| (0..40).map(item).collect::<Vec<_>>();
        let items = list(&|n| json!({"key": "k", "path": format!("f{n}")}));
        let field = json!({"fieldPath": "metadata.annotations['a']"});
        let fields = list(&|n| json!({"path": format!("f{n}"), "fieldRef": field}));
        for volumes in [
            vec![json!({"name": "v", "configMap": {"name": "big", "items": items}})],
            vec![json!({"name": "v", "projected": {"sources": list(&|_| json!({"configMap": {"name": "big"}}))}})],
            vec![json!({"name": "v", "downwardAPI": {"items": fields}})],
            list(&|n| json!({"name": format!("v{n}"), "configMap": {"name": "big"}})),
        ] {
            prepare(volumes, |result| assert!(result.expect_err("too large").contains("32 MiB")));
        }
        let distinct = list(&|n| json!({"name": format!("v{n}"), "configMap": {"name": format!("big{n}")}}));
        prepare(distinct, |result| assert_eq!(result.err(), None));
    }

    #[test]
    fn fs_group_owns_files_and_directories() {
        use std::os::unix::fs::MetadataExt;
        let source = json!({"name": "big", "items": [{"key": "k", "path": "d/e/f", "mode": 0o400}]});
        prepare(vec![json!({"name": "v", "configMap": source})], |temp_dir| {
            let volume = temp_dir.expect("prepared").join("volumes/v");
            for (path, mode) in [(".", 0o2755), ("..data", 0o2755), ("d", 0o2755), ("d/e", 0o2755), ("d/e/f", 0o440)] {
                let found = std::fs::metadata(volume.join(path)).expect(path);
                assert_eq!((found.gid(), found.mode() & 0o7777), (2000, mode), "{path}");
            }
        });
    }

    #[test]
    fn credential_modes_follow_default_mode_fs_group_and_run_as_user() {
        let volume = json!({"name": "v", "projected": {"defaultMode": 0o400, "sources": [
            {"serviceAccountToken": {"path": "token"}},
            {"clusterTrustBundle": {"name": "b", "path": "bundle"}},
            {"podCertificate": {"signerName": "a/b", "keyType": "ED25519", "keyPath": "key", "credentialBundlePath": "both"}},
        ]}});
        let volume: Volume = serde_json::from_value(volume).expect("a volume");
        let parts = volume.projected.as_ref().and_then(|projected| projected.sources.as_ref()).expect("sources");
        let issued = crate::podenv::env::IssuedCertificate {
            key: "k".into(),
            chain: "c".into(),
            refresh_at: jiff::Timestamp::UNIX_EPOCH,
        };
        let sources = Sources {
            tokens: [(
                TokenKey { audience: None, expiration_seconds: DEFAULT_TOKEN_EXPIRATION_SECONDS },
                "t".to_owned(),
            )]
            .into(),
            bundles: [(bundle_key(parts[1].cluster_trust_bundle.as_ref().expect("a bundle")), Some("b".to_owned()))]
                .into(),
            certificates: [(projection_key(&parts[2].pod_certificate), Ok(Arc::new(issued)))].into(),
            ..Sources::default()
        };
        for (pod_context, init_context, expected) in [
            (json!({}), json!({}), (0o400, None)),
            (json!({"fsGroup": 2000}), json!({}), (0o600, None)),
            (json!({"runAsUser": 7}), json!({}), (0o600, Some(7))),
            (json!({"runAsUser": 7}), json!({"runAsUser": 8}), (0o400, None)),
        ] {
            let spec = json!({"securityContext": pod_context, "containers": [{"name": "c"}],
                "initContainers": [{"name": "i", "securityContext": init_context}],
                "ephemeralContainers": [{"name": "debug", "securityContext": {"runAsUser": 0}}]});
            let pod =
                ephemeral_containers::merged(Arc::new(serde_json::from_value(json!({"spec": spec})).expect("a pod")));
            let (files, _) = build(&pod, &volume, &sources, &mut Budget::new(&sources))
                .expect("a volume of files")
                .expect("its files");
            let modes: Vec<_> = files.values().map(|file| (file.mode, file.uid)).collect();
            assert_eq!(modes, [expected; 4], "{spec}");
        }
    }

    #[test]
    fn env_files_are_bounded_in_total() {
        use runtime::Access;

        use crate::volumes::PreparedVolume;
        let temp_dir = tempfile::tempdir().expect("a directory");
        std::fs::write(temp_dir.path().join("f"), "#".repeat(64 << 10)).expect("written");
        let prepared = [("v".to_owned(), PreparedVolume::new(temp_dir.path().to_owned(), Access::Write))].into();
        // Each variable spells the path differently, so the one file is read once per variable.
        let variable = |n: usize| {
            let file = json!({"volumeName": "v", "path": "./".repeat(n) + "f", "key": "K"});
            json!({"name": "V", "valueFrom": {"fileKeyRef": file}})
        };
        let container = json!({"name": "c", "env": (0..200).map(variable).collect::<Vec<_>>()});
        let files = crate::volumes::read_env_files(&prepared, &serde_json::from_value(container).expect("a container"));
        // 64 files of 64 KiB reach the total limit of 4 MiB.
        assert_eq!(files.values().filter(|file| file.is_ok()).count(), 64);
    }
}
