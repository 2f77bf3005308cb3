//! Collects what the neighbor sees: answers to requests, DNS names, files and objects. Also the agents' memory.

use std::{
    collections::BTreeMap,
    fs,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    net::SocketAddr,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use e2e::{Cluster, cluster::Worker, netns_runtime::NetnsRuntime, wait::seconds};
use reqwest::{Client, Url, header::LOCATION, redirect::Policy, tls::TlsInfo};
use serde_json::Value;

use crate::{
    api::{Api, Resource, text},
    backup::RESTORED_CLAIM_PREFIX,
    generators::POD_PORT,
    invariants::{Answers, ObservedState},
    neighbor::{self, LOAD_BALANCER_PORT, NAMESPACE, NODE_PORT},
};

/// A request that takes longer is repeated with the next observation.
pub const PROBE_TIMEOUT: Duration = seconds(5);

/// A GET request on a new connection.
pub struct Probe {
    subject: String,
    /// The index of the node that sends it, to the API server. By default a client outside the cluster does.
    node: Option<usize>,
    url: String,
    /// The address of the URL's host.
    address: Option<String>,
}

impl Probe {
    pub fn external(subject: &str, url: String) -> Probe {
        Probe { subject: format!("{subject} {url}"), node: None, url, address: None }
    }

    pub fn ingress(url: &str, worker: &Worker) -> Probe {
        Probe::at_address(&format!("ingress {url} at {}", worker.node), url, &worker.host.address)
    }

    pub fn at_address(subject: &str, url: &str, address: &str) -> Probe {
        Probe { subject: subject.to_owned(), node: None, url: url.to_owned(), address: Some(address.to_owned()) }
    }
}

pub struct Observer {
    external: NetnsRuntime,
    nodes: Vec<NetnsRuntime>,
    probes: Vec<Probe>,
    /// The shell commands that the neighbor's pod on each node runs, each with its subject.
    commands: Vec<Vec<(String, String)>>,
    resources: Vec<Resource>,
    volume_path: String,
}

impl Observer {
    pub fn new(cluster: &Cluster, admin: &Api, resources: &[Resource]) -> Result<Observer> {
        let field = |path: &str, pointer: &str| -> Result<String> {
            let object = admin.get(&format!("/api/v1/namespaces/{path}"))?;
            Ok(text(object.pointer(pointer).with_context(|| format!("{path} has no {pointer}"))?).to_owned())
        };
        let api_service = field("default/services/kubernetes", "/spec/clusterIP")?;
        let mut probes = Vec::new();
        let mut commands = Vec::new();
        for (index, worker) in cluster.workers.iter().enumerate() {
            let address = &worker.host.address;
            probes.push(Probe::external("node port", format!("http://{address}:{NODE_PORT}/")));
            probes.push(Probe::external("load balancer", format!("http://{address}:{LOAD_BALANCER_PORT}/")));
            let listener_ports =
                neighbor::LISTENER_PORTS.into_iter().chain((index == 0).then_some(neighbor::HOST_PORT));
            probes.extend(listener_ports.map(|port| Probe::external("listener", format!("http://{address}:{port}/"))));
            probes
                .extend(neighbor::PAGE_URLS.iter().chain(&neighbor::OTHER_URLS).map(|url| Probe::ingress(url, worker)));
            for server in [format!("{}:6443", cluster.server_host.address), api_service.clone()] {
                let subject = format!("API server {server} from {}", worker.node);
                probes.push(Probe {
                    subject,
                    node: Some(index),
                    url: format!("https://{server}/livez"),
                    address: None,
                });
            }
            let peer = &cluster.workers[(index + 1) % cluster.workers.len()].node;
            let cluster_ip = field(&format!("{NAMESPACE}/services/web-{peer}"), "/spec/clusterIP")?;
            let pod_ip = field(&format!("{NAMESPACE}/pods/web-{peer}"), "/status/podIP")?;
            let isolated_ip = field(&format!("{NAMESPACE}/pods/{}", neighbor::isolated::PODS[index]), "/status/podIP")?;
            let fetch = |target: &str| format!("timeout {} wget -qO- http://{target}/", PROBE_TIMEOUT.as_secs());
            let mut in_pod = vec![
                (format!("cluster IP of web-{peer}"), fetch(&cluster_ip)),
                (format!("pod IP of web-{peer}"), fetch(&format!("{pod_ip}:{POD_PORT}"))),
                ("pod IP of an isolated pod".to_owned(), fetch(&format!("{isolated_ip}:{POD_PORT}"))),
                ("file in the image".to_owned(), "cat /www/index.html".to_owned()),
                ("file in the volume".to_owned(), "cat /data/file".to_owned()),
            ];
            for name in ["web.shop", "peers.shop", "web-a.peers.shop", "kubernetes.default"] {
                in_pod.push((format!("DNS name {name}"), lookup(&format!("{name}.svc.cluster.local"))));
            }
            commands.push(in_pod);
        }
        let volume = field(&format!("{NAMESPACE}/persistentvolumeclaims/{}", neighbor::CLAIM), "/spec/volumeName")?;
        Ok(Observer {
            external: NetnsRuntime::new(&cluster.client_host)?,
            nodes: cluster.workers.iter().map(|worker| NetnsRuntime::new(&worker.host)).collect::<Result<_>>()?,
            probes,
            commands,
            resources: resources.iter().filter(|it| it.is_namespaced && it.kind != "Event").cloned().collect(),
            volume_path: format!("/api/v1/persistentvolumes/{volume}"),
        })
    }

    /// A pod gives no answers until its node resolves `marker_name`.
    pub fn observe(&self, cluster: &Cluster, admin: &Api, marker_name: &str) -> Result<ObservedState> {
        let mut observed = ObservedState { answers: self.send(admin, &self.probes)?, ..ObservedState::default() };
        for (index, worker) in cluster.workers.iter().enumerate() {
            observed.answers.extend(run_in_pod(cluster, &worker.node, &self.commands[index], marker_name));
            let ingress: u64 = cluster.ingress_pids(index)?.into_iter().flat_map(anonymous_memory).sum();
            observed.agent_memory.insert(worker.node.clone(), anonymous_memory(cluster.agent_pid(index)?)? + ingress);
        }
        observed.objects = self.objects(admin)?;
        Ok(observed)
    }

    /// Sends all requests at once.
    pub fn send(&self, admin: &Api, probes: &[Probe]) -> Result<Answers> {
        let mut tasks = Vec::new();
        for probe in probes {
            let url = Url::parse(&probe.url)?;
            let mut client = Client::builder().no_proxy().redirect(Policy::none()).timeout(PROBE_TIMEOUT);
            if let Some(address) = &probe.address {
                client = client.resolve(url.host_str().unwrap_or_default(), SocketAddr::new(address.parse()?, 0));
            }
            let (runtime, client) = match probe.node {
                Some(node) => (&self.nodes[node], client.tls_certs_only(admin.ca.clone())),
                // The certificate is part of the answer.
                None => (&self.external, client.tls_danger_accept_invalid_certs(true).tls_info(true)),
            };
            tasks.push((probe.subject.clone(), runtime.spawn(fetch(client.build()?, url))));
        }
        let mut answers = Answers::new();
        for (subject, task) in tasks {
            answers.insert(subject, self.external.join(task)?.map_err(|error| error.root_cause().to_string()));
        }
        Ok(answers)
    }

    fn objects(&self, admin: &Api) -> Result<BTreeMap<String, Value>> {
        let mut listed = vec![admin.get(&self.volume_path)?];
        for resource in &self.resources {
            listed.extend(admin.list(resource, NAMESPACE)?);
        }
        let mut objects = BTreeMap::new();
        for mut object in listed {
            let name = text(&object["metadata"]["name"]).to_owned();
            if let Some(metadata) = object["metadata"].as_object_mut() {
                metadata.remove("resourceVersion");
                metadata.remove("managedFields");
            }
            // A Gateway counts the routes and ListenerSets that it allows.
            if object["kind"] == "Gateway" {
                object["status"] = object["status"]["addresses"].take();
            }
            // Its Service has their ports.
            if !name.starts_with("gateway-") && !name.starts_with(RESTORED_CLAIM_PREFIX) {
                objects.insert(format!("{}/{name}", text(&object["kind"])), object);
            }
        }
        Ok(objects)
    }
}

/// Returns the status, the body, and any redirect and certificate.
async fn fetch(client: Client, url: Url) -> Result<String> {
    let response = client.get(url).send().await?;
    let mut details = String::new();
    if let Some(location) = response.headers().get(LOCATION) {
        details += &format!(" to {}", location.to_str()?);
    }
    if let Some(certificate) = response.extensions().get::<TlsInfo>().and_then(TlsInfo::peer_certificate) {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(certificate);
        details += &format!(" with certificate {:08x}", hash as u32);
    }
    let status = response.status().as_u16();
    Ok(format!("{status} {}{details}", response.text().await?.trim()))
}

fn lookup(name: &str) -> String {
    format!("timeout {} nslookup -type=a {name} | sed -n 's/^Address: //p' | sort", PROBE_TIMEOUT.as_secs())
}

/// Runs commands in the neighbor's pod on a node. A command without output has no answer.
fn run_in_pod(cluster: &Cluster, node: &str, commands: &[(String, String)], marker_name: &str) -> Answers {
    let mut script = format!("echo $({})", lookup(marker_name));
    for (_, command) in commands {
        script += &format!("; echo $({command})");
    }
    let pod = format!("web-{node}");
    let lines = cluster.kubectl(&["exec", "--request-timeout=60s", "-n", NAMESPACE, &pod, "--", "sh", "-c", &script]);
    let lines = lines.and_then(|output| {
        ensure!(!output.starts_with('\n'), "the marker's DNS name does not resolve");
        Ok(output.lines().skip(1).map(str::to_owned).collect::<Vec<_>>())
    });
    let answer = |index: usize| match &lines {
        Ok(lines) => lines.get(index).filter(|line| !line.is_empty()).cloned().ok_or_else(|| "no answer".to_owned()),
        Err(error) => Err(error.to_string().lines().last().unwrap_or_default().to_owned()),
    };
    commands.iter().enumerate().map(|(index, (subject, _))| (format!("{subject} from {pod}"), answer(index))).collect()
}

fn anonymous_memory(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("the agent has exited")?;
    Ok(line.trim_end_matches("kB").trim().parse::<u64>()? << 10)
}
