//! Saves what a pod's containers are started from, so that a restarted agent can restart them without an API server.
//!
//! The file holds the Secrets that `env` and `envFrom` refer to. So it is kept in the sandbox's run directory, which
//! already holds the containers' environment variables, and is removed with the sandbox. A static pod refers to no
//! Secret and must start after a reboot, so its file is in the data directory.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use client::{Key, object};
use host::util::pod_object::{containers, is_static};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use runtime::Access;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shared::views::service::Service;
use utils::AtomicFile;

use crate::{
    context::Context,
    podenv::env::{self, NodeView, Sources},
    volumes::{PreparedVolume, PreparedVolumes},
};

const FILE: &str = "inputs.json";

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Inputs {
    volumes: BTreeMap<String, Volume>,
    /// Only those that `env` and `envFrom` refer to. None: the object does not exist.
    config_maps: BTreeMap<String, Option<ConfigMap>>,
    secrets: BTreeMap<String, Option<Secret>>,
    /// Service objects, reduced to the fields that service variables show.
    services: Vec<Value>,
}

#[derive(Serialize, Deserialize)]
struct Volume {
    path: PathBuf,
    #[serde(with = "SavedAccess")]
    access: Access,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Access")]
enum SavedAccess {
    Write,
    Read,
    RecursiveRead,
    Projected,
}

/// The directory of a pod's `inputs.json`.
pub fn directory(context: &Context, pod: &Pod) -> Option<PathBuf> {
    let uid = object::uid(pod);
    if is_static(pod) { context.paths.pod(uid).ok() } else { context.runtime.sandbox_dir(uid) }
}

impl Inputs {
    pub fn new(pod: &Pod, prepared: &PreparedVolumes, sources: &Sources) -> Inputs {
        let (mut config_maps, mut secrets) = (BTreeMap::new(), BTreeMap::new());
        for (map_names, secret_names) in pod.spec.iter().flat_map(containers).map(env::references) {
            for (name, map) in map_names.iter().filter_map(|name| sources.config_maps.get_key_value(name)) {
                let data = map.as_ref().map(|map| ConfigMap { data: map.data.clone(), ..ConfigMap::default() });
                config_maps.insert(name.clone(), data);
            }
            // Never save Secrets for a static pod: its file is in the persistent data directory. A real static pod has
            // none, but any user can annotate a pod as static.
            let secret_names = secret_names.iter().filter(|_| !is_static(pod));
            for (name, secret) in secret_names.filter_map(|name| sources.secrets.get_key_value(name)) {
                let data = secret.as_ref().map(|secret| Secret { data: secret.data.clone(), ..Secret::default() });
                secrets.insert(name.clone(), data);
            }
        }
        let has_links = pod.spec.as_ref().and_then(|spec| spec.enable_service_links).unwrap_or(true);
        let linked = linked_services(&sources.services, has_links.then(|| object::namespace(pod)));
        let services = linked.map(|service| service_env_fields(service)).collect();
        let volume = |prepared: &PreparedVolume| Volume { path: prepared.path.clone(), access: prepared.access };
        let volumes = prepared.iter().map(|(name, prepared)| (name.clone(), volume(prepared))).collect();
        Inputs { volumes, config_maps, secrets, services }
    }

    /// Replaces the file atomically, unless it is up to date. `dir` is not created: the pod may be deleted.
    pub fn save(&self, dir: &Path) -> io::Result<()> {
        let (path, bytes) = (dir.join(FILE), serde_json::to_vec(self)?);
        if fs::read(&path).is_ok_and(|saved| saved == bytes) {
            return Ok(());
        }
        AtomicFile::new(&path).without_sync().write(bytes)
    }

    /// None if the file is missing or damaged: the pod then waits for an API server.
    pub fn load(dir: &Path) -> Option<Inputs> {
        serde_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()
    }

    /// Never touches the paths.
    pub fn volumes(&self) -> PreparedVolumes {
        let prepared = |volume: &Volume| PreparedVolume::new(volume.path.clone(), volume.access);
        self.volumes.iter().map(|(name, volume)| (name.clone(), prepared(volume))).collect()
    }

    /// Where a volume was set up. Never touches the path.
    pub fn volume_path(&self, name: &str) -> Option<&Path> {
        Some(&self.volumes.get(name)?.path)
    }

    pub fn into_sources(self, node: NodeView) -> Sources {
        let services = self.services.into_iter().filter_map(|service| serde_json::from_value::<Service>(service).ok());
        Sources {
            config_maps: self.config_maps.into_iter().map(|(name, map)| (name, map.map(Arc::new))).collect(),
            secrets: self.secrets.into_iter().map(|(name, secret)| (name, secret.map(Arc::new))).collect(),
            services: services.map(Arc::new).collect(),
            node,
            ..Sources::default()
        }
    }
}

/// Whether a pod of this namespace would save the same Services from both lists.
pub fn saves_same_services(old: &[Arc<Service>], new: &[Arc<Service>], namespace: &str) -> bool {
    let [old, new] = [old, new].map(|services| linked_services(services, Some(namespace)).map(Arc::as_ptr));
    old.eq(new)
}

/// Returns the Services that get variables: the API server's, and those of the pod's namespace if it enables links.
fn linked_services<'a>(
    services: &'a [Arc<Service>],
    linked_namespace: Option<&str>,
) -> impl Iterator<Item = &'a Arc<Service>> {
    services.iter().filter(move |service| {
        let Key { namespace, name } = &service.identity.key;
        (namespace == "default" && name == "kubernetes") || linked_namespace.is_some_and(|linked| namespace == linked)
    })
}

fn service_env_fields(service: &Service) -> Value {
    let Key { namespace, name } = &service.identity.key;
    let ports = service.ports.iter();
    let ports: Vec<Value> = ports
        .map(|port| json!({"name": port.name, "port": port.number, "protocol": port.protocol.name().to_uppercase()}))
        .collect();
    let spec = json!({"clusterIPs": service.cluster_ips, "ports": ports});
    json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec})
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn services_of_other_namespaces_are_no_change() {
        for (namespace, name, is_same) in
            [("other", "web", true), ("ns", "db", false), ("default", "kubernetes", false)]
        {
            let service =
                json!({"metadata": {"namespace": namespace, "name": name}, "spec": {"clusterIP": "10.96.0.7"}});
            let added = [Arc::new(from_value::<Service>(service).expect("a service"))];
            assert_eq!(saves_same_services(&[], &added, "ns"), is_same, "{namespace}/{name}");
        }
    }

    #[test]
    fn saved_inputs_give_the_same_environment_and_volumes() {
        let env_from = json!([{"secretRef": {"name": "env"}}, {"configMapRef": {"name": "absent", "optional": true}}]);
        let spec = json!({"containers": [{"name": "c", "envFrom": env_from}]});
        let pod: Pod = from_value(json!({"metadata": {"namespace": "ns"}, "spec": spec})).expect("a pod");
        let service = |(namespace, name): (&str, &str)| {
            let spec = json!({"clusterIP": "10.96.0.7", "ports": [{"name": "dns", "port": 53, "protocol": "UDP"}]});
            let service = json!({"metadata": {"namespace": namespace, "name": name}, "spec": spec});
            Arc::new(from_value::<Service>(service).expect("a service"))
        };
        let secret = Some(Arc::new(from_value::<Secret>(json!({"data": {"K": "cHc="}})).expect("a secret")));
        let sources = Sources {
            config_maps: [("absent".to_owned(), None)].into(),
            secrets: [("env".to_owned(), secret.clone()), ("mounted".to_owned(), secret)].into(),
            services: [("default", "kubernetes"), ("ns", "db"), ("other", "web")].map(service).into(),
            ..Sources::default()
        };
        let tmp = tempfile::tempdir().expect("a directory");
        let path = tmp.path().join("volume");
        fs::create_dir(&path).expect("created");
        let prepared: PreparedVolumes = [("v".to_owned(), PreparedVolume::new(path.clone(), Access::Projected))].into();
        Inputs::new(&pod, &prepared, &sources).save(tmp.path()).expect("saved");

        let loaded = Inputs::load(tmp.path()).expect("loaded");
        assert_eq!((loaded.secrets.len(), loaded.services.len()), (1, 2), "only what environments show is saved");
        assert_eq!(loaded.volumes(), prepared);
        let container = &pod.spec.as_ref().expect("a spec").containers[0];
        let environment = |sources: &Sources| env::environment(&pod, container, sources, &[]).expect("an environment");
        assert_eq!(environment(&loaded.into_sources(NodeView::default())), environment(&sources));
    }
}
