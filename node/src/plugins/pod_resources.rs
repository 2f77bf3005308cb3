//! The PodResources API, which tells monitoring agents which devices containers have.
//! <https://kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/device-plugins/#monitoring-device-plugin-resources>

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use api::pod::is_sidecar;
use bytes::Bytes;
use client::{Cache, object};
use host::{paths::KubeletDirs, util::pod_object::is_terminal};
use k8s_openapi::api::core::v1::Pod;
use prost::Message;
use tokio::net::UnixListener;
use tonic::Code;
use utils::socket_path::ShortPath;

use crate::plugins::{
    devices::{Devices, dra},
    grpc::{Error, server},
    messages::pod_resources::{
        AllocatableResourcesResponse, CdiDevice, ClaimResource, ContainerResources, DynamicResource,
        GetPodResourcesRequest, GetPodResourcesResponse, ListPodResourcesResponse, PodResources,
    },
};

const SOCKET: &str = "/var/lib/kubelet/pod-resources/kubelet.sock";
const LIST: &str = "/v1.PodResourcesLister/List";
const GET: &str = "/v1.PodResourcesLister/Get";
const GET_ALLOCATABLE: &str = "/v1.PodResourcesLister/GetAllocatableResources";
/// The delay after failing to bind the socket.
const RETRY_DELAY: Duration = Duration::from_secs(10);

pub struct PodResourcesServer {
    pub kubelet: KubeletDirs,
    /// This node's pods.
    pub pods: Arc<Cache<Pod>>,
    pub devices: Arc<Devices>,
}

impl PodResourcesServer {
    /// Serves until dropped.
    pub async fn run(self) {
        let service = Arc::new(self);
        let listener = loop {
            match service.listen() {
                Ok(listener) => break listener,
                Err(error) => tracing::warn!(%error, "failed to listen on the PodResources socket"),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        };
        let handler = move |method, message| {
            let service = Arc::clone(&service);
            async move { service.respond(method, message) }
        };
        server::serve(listener, &[LIST, GET, GET_ALLOCATABLE], handler).await;
    }

    fn listen(&self) -> io::Result<UnixListener> {
        let socket = self.kubelet.resolve(Path::new(SOCKET));
        socket.parent().map_or(Ok(()), fs::create_dir_all)?;
        match fs::remove_file(&socket) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => UnixListener::bind(ShortPath::to(&socket)?.path()),
        }
    }

    fn respond(&self, method: &str, message: Bytes) -> Result<Vec<u8>, Error> {
        match method {
            LIST => {
                let cached_pods = self.pods.list();
                let pods = cached_pods
                    .iter()
                    .filter(|pod| !pod.status.as_ref().is_some_and(is_terminal))
                    .map(|pod| self.pod_resources(pod))
                    .collect();
                Ok(ListPodResourcesResponse { pod_resources: pods }.encode_to_vec())
            }
            GET => {
                let invalid = |error: prost::DecodeError| Error::Status {
                    code: Code::InvalidArgument,
                    message: error.to_string(),
                };
                let GetPodResourcesRequest { pod_name: name, pod_namespace: namespace } =
                    GetPodResourcesRequest::decode(message).map_err(invalid)?;
                let pod = self.pods.get(&namespace, &name);
                let missing = || format!("pod {name} in namespace {namespace} not found");
                let pod = pod.ok_or_else(|| Error::Status { code: Code::Unknown, message: missing() })?;
                Ok(GetPodResourcesResponse { pod_resources: Some(self.pod_resources(&pod)) }.encode_to_vec())
            }
            _ => Ok(AllocatableResourcesResponse { devices: self.devices.allocatable() }.encode_to_vec()),
        }
    }

    fn pod_resources(&self, pod: &Pod) -> PodResources {
        let mut allocated = self.devices.allocated_to(object::uid(pod));
        let spec = pod.spec.iter();
        let containers = spec.flat_map(|spec| {
            spec.init_containers
                .iter()
                .flatten()
                .filter(|init| is_sidecar(init.restart_policy.as_deref()))
                .chain(&spec.containers)
        });
        let containers = containers.map(|container| ContainerResources {
            name: container.name.clone(),
            devices: allocated.remove(&container.name).unwrap_or_default(),
            // Unprepared claims have no devices yet.
            dynamic_resources: self
                .devices
                .dra
                .claim_devices(pod, container)
                .unwrap_or_default()
                .into_iter()
                .map(dynamic_resource)
                .collect(),
        });
        PodResources {
            containers: containers.collect(),
            name: object::name(pod).to_owned(),
            namespace: object::namespace(pod).to_owned(),
        }
    }
}

fn dynamic_resource(claim: dra::ClaimDevices) -> DynamicResource {
    let claim_resource = |device: dra::Device| ClaimResource {
        cdi_devices: device.names.into_iter().map(|name| CdiDevice { name }).collect(),
        driver_name: device.driver,
        pool_name: device.pool,
        device_name: device.device,
        share_id: device.share,
    };
    DynamicResource {
        claim_name: claim.name,
        claim_namespace: claim.namespace,
        claim_resources: claim.devices.into_iter().map(claim_resource).collect(),
    }
}

#[cfg(test)]
mod tests {
    use host::paths::Paths;
    use serde_json::{Value, json};

    use super::*;
    use crate::plugins::{
        grpc::GrpcClient,
        messages::pod_resources::{AllocatableResourcesRequest, ListPodResourcesRequest},
    };

    /// Returns a pod cache that lists `items` and never changes.
    fn pods(items: Value) -> Arc<Cache<Pod>> {
        let list = json!({"kind": "PodList", "apiVersion": "v1", "metadata": {"resourceVersion": "5"}, "items": items});
        let handler = move |uri: http::Uri| {
            let is_watch = uri.query().is_some_and(|query| query.contains("watch="));
            let list = list.to_string();
            async move {
                if is_watch {
                    std::future::pending::<()>().await;
                }
                list
            }
        };
        let router = axum::Router::new().route("/api/v1/pods", axum::routing::get(handler));
        client::Client::in_process(router).cache()
    }

    #[tokio::test]
    async fn reports_devices_per_container() {
        let tmp = tempfile::tempdir().expect("a directory");
        let paths = Paths::new(tmp.path());
        let pod = |name: &str, phase: &str| {
            let init_containers = json!([{"name": "init"}, {"name": "side", "restartPolicy": "Always"}]);
            let main = json!([{"name": "c", "resources": {"claims": [{"name": "nic"}]}}]);
            let claims = json!([{"name": "nic", "resourceClaimName": "nic-1"}]);
            let spec = json!({"initContainers": init_containers, "containers": main, "resourceClaims": claims});
            let metadata = json!({"name": name, "namespace": "n", "uid": name, "resourceVersion": "5"});
            json!({"metadata": metadata, "spec": spec, "status": {"phase": phase}})
        };
        let pods = pods(json!([pod("a", "Running"), pod("b", "Succeeded")]));
        pods.synced().await;
        let dir = paths.pod("a").expect("a directory");
        fs::create_dir_all(&dir).expect("made");
        let allocations = json!({"c": {"v.com/gpu": {"ids": ["0", "1"]}}});
        fs::write(dir.join("devices.json"), allocations.to_string()).expect("written");
        let device = json!({"names": ["v.com/nic=x"], "driver": "v.com", "pool": "p", "device": "x"});
        let prepared_claims = json!([{"claim": "nic", "namespace": "n", "name": "nic-1", "devices": [device]}]);
        fs::write(dir.join("claims.json"), prepared_claims.to_string()).expect("written");

        let (kubelet, devices) = (paths.kubelet(), Arc::new(Devices::new(paths)));
        let socket = kubelet.resolve(Path::new(SOCKET));
        let requests = async {
            let mut client = loop {
                match GrpcClient::connect_unix(&socket).await {
                    Ok(client) => break client,
                    Err(_) => tokio::task::yield_now().await,
                }
            };
            let ListPodResourcesResponse { pod_resources: pods } =
                client.call(LIST, &ListPodResourcesRequest {}).await.expect("pods");
            let [PodResources { name, containers, .. }] = &pods[..] else { panic!("{pods:?}") };
            let [side, main] = &containers[..] else { panic!("{containers:?}") };
            assert_eq!(side, &ContainerResources { name: "side".to_owned(), ..ContainerResources::default() });
            let ids: Vec<&str> = main.devices.iter().map(|it| &*it.device_ids[0]).collect();
            let claimed = &main.dynamic_resources[0];
            assert_eq!((&**name, ids, &*claimed.claim_name), ("a", vec!["0", "1"], "nic-1"));
            let device = &claimed.claim_resources[0];
            assert_eq!((&*device.device_name, &*device.cdi_devices[0].name), ("x", "v.com/nic=x"));
            let request =
                |name: &str| GetPodResourcesRequest { pod_name: name.to_owned(), pod_namespace: "n".to_owned() };
            let found: GetPodResourcesResponse = client.call(GET, &request("a")).await.expect("a pod");
            assert_eq!(found.pod_resources.as_ref(), pods.first());
            let missing = client
                .call::<GetPodResourcesResponse>(GET, &request("z"))
                .await
                .expect_err("the pod does not exist")
                .to_string();
            assert_eq!(missing, "gRPC status 2: pod z in namespace n not found");
            assert_eq!(
                client
                    .call::<AllocatableResourcesResponse>(GET_ALLOCATABLE, &AllocatableResourcesRequest {})
                    .await
                    .expect("devices"),
                AllocatableResourcesResponse::default()
            );
        };
        tokio::select! {
            () = PodResourcesServer { kubelet, pods, devices }.run() => panic!("the server exited"),
            result = tokio::time::timeout(Duration::from_secs(20), requests) => result.expect("in time"),
        }
    }
}
