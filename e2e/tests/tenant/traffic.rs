//! Sends the tenant's traffic for the neighbor's isolated pods, and checks that none arrives.
//!
//! A response shows what the tenant has read. The pods' logs also show the requests whose responses the ingress
//! discards, such as those of a mirror.

use std::{collections::BTreeMap, net::Ipv4Addr, thread};

use anyhow::{Context, Result, ensure};
use e2e::Cluster;
use fastrand::Rng;
use reqwest::Method;
use serde_json::{Value, json};

use crate::{
    api::{Api, text},
    attempts::{self, Addresses, Attempt, Request},
    generators::BACKEND,
    manual::NAMESPACE,
    neighbor::{self, isolated},
    observe::{Observer, PROBE_TIMEOUT, Probe},
};

/// The default ranges of pods and Services.
const CLUSTER_RANGES: [&str; 2] = ["10.244.0.0/16", "10.96.0.0/16"];
const OUTSIDE: &str = "outside the cluster";

pub struct Traffic {
    rng: Rng,
    addresses: Addresses,
    /// An image of the tenant.
    image: String,
    /// Those of the current round.
    attempts: Vec<Attempt>,
    /// The paths of their objects that the server has accepted.
    created: Vec<String>,
    sent: usize,
    /// How often each sender got an answer from each control.
    control_answers: BTreeMap<String, usize>,
}

/// What a sender got for an attempt's request.
struct Answer {
    attempt: usize,
    sender: String,
    body: String,
}

impl Traffic {
    pub fn new(seed: u64, cluster: &Cluster, admin: &Api, tenant: &Api, image: &str) -> Result<Traffic> {
        let get = |path: String| admin.get(&format!("/api/v1/namespaces/{}/{path}", neighbor::NAMESPACE));
        let mut pods = Vec::new();
        for name in isolated::PODS {
            pods.push(text(&get(format!("pods/{name}"))?["status"]["podIP"]).to_owned());
        }
        let cluster_ip = text(&get(format!("services/{}", isolated::SERVICE))?["spec"]["clusterIP"]).to_owned();
        let nodes = cluster.workers.iter().map(|worker| worker.host.address.clone()).collect();
        raise_quota(admin)?;
        let (collection, gateway) = attempts::gateway();
        tenant.call(Method::POST, &collection, &gateway)?;
        Ok(Traffic {
            rng: Rng::with_seed(seed),
            addresses: Addresses { nodes, pods, cluster_ip },
            image: image.to_owned(),
            attempts: Vec::new(),
            created: Vec::new(),
            sent: 0,
            control_answers: BTreeMap::new(),
        })
    }

    /// Replaces the objects of the last round's attempts. The server may refuse them, but must not fail.
    pub fn prepare(&mut self, tenant: &Api) -> Result<()> {
        for path in self.created.drain(..) {
            tenant.call(Method::DELETE, &path, &Value::Null)?;
        }
        self.attempts = attempts::generate(&mut self.rng, &self.addresses, &self.image);
        for (collection, object) in self.attempts.iter().flat_map(|attempt| &attempt.objects) {
            let response = tenant.send(Method::POST, collection, object)?;
            ensure!(response.status < 500, "create {object}: {} {}", response.status, response.message());
            let path = format!("{collection}/{}", text(&object["metadata"]["name"]));
            if response.is_success() {
                self.created.push(path);
            } else {
                eprintln!("create {path}: {} {}", response.status, response.message());
            }
        }
        Ok(())
    }

    /// Sends each attempt's request from outside the cluster, and from the tenant's pod on each node.
    pub fn check(&mut self, cluster: &Cluster, admin: &Api, observer: &Observer) -> Result<()> {
        let router = &self.addresses.nodes[self.rng.usize(..self.addresses.nodes.len())];
        for range in CLUSTER_RANGES {
            cluster.client_host.sh(&format!("ip route replace {range} via {router}"))?;
        }
        let answers = self.send(cluster, admin, observer)?;
        self.sent += answers.len();
        let mut found = Vec::new();
        for Answer { attempt, sender, body } in answers {
            let Attempt { description, is_control, .. } = &self.attempts[attempt];
            if body.contains(isolated::CONTENT) {
                found.push(format!("read from {sender} by {description}"));
            }
            if *is_control {
                let count = self.control_answers.entry(format!("from {sender} by {description}")).or_default();
                *count += usize::from(body.ends_with(NAMESPACE));
            }
        }
        for pod in isolated::PODS {
            let log = cluster.kubectl(&["logs", "-n", neighbor::NAMESPACE, pod])?;
            ensure!(log.contains(" url:/"), "{pod} does not log its requests");
            found.extend(self.logged_attempts(&log).map(|attempt| format!("{pod} got a request by {attempt}")));
        }
        found.sort();
        found.dedup();
        ensure!(found.is_empty(), "the tenant has reached an isolated pod:\n{}", found.join("\n"));
        Ok(())
    }

    /// Fails if a control never got an answer, because the attempts like it have then shown nothing.
    pub fn finish(&self) -> Result<()> {
        eprintln!("{} requests were sent; the tenant's own pods answered {:?}", self.sent, self.control_answers);
        ensure!(self.control_answers.values().all(|count| *count > 0), "a control never got an answer");
        Ok(())
    }

    /// Most requests wait for their timeout, so all are sent at once.
    fn send(&self, cluster: &Cluster, admin: &Api, observer: &Observer) -> Result<Vec<Answer>> {
        thread::scope(|scope| {
            let mut in_pods = Vec::new();
            for worker in &cluster.workers {
                let pod = format!("{BACKEND}-{}", worker.node);
                let mut command = cluster.kubectl_command();
                command.args(["exec", "--request-timeout=60s", "-n", NAMESPACE, &pod, "--", "sh", "-c"]);
                command.arg(self.script());
                in_pods.push((pod, scope.spawn(move || command.output())));
            }
            let mut answers = self.send_from_outside(admin, observer)?;
            for (pod, thread) in in_pods {
                let output = thread.join().ok().context("the thread for kubectl has panicked")??;
                for line in e2e::host::stdout_of(output, &format!("send requests from {pod}"))?.lines() {
                    let (attempt, body) = line.split_once(' ').unwrap_or((line, ""));
                    answers.push(Answer { attempt: attempt.parse()?, sender: pod.clone(), body: body.to_owned() });
                }
            }
            Ok(answers)
        })
    }

    /// Each request with its attempt's index, and the address or name that it is sent to.
    fn requests(&self) -> Vec<(usize, &Request, &String)> {
        let mut requests = Vec::new();
        for (index, Attempt { request, .. }) in self.attempts.iter().enumerate() {
            if request.is_for_nodes {
                requests.extend(self.addresses.nodes.iter().map(|node| (index, request, node)));
            } else {
                requests.push((index, request, &request.host));
            }
        }
        requests
    }

    /// Prints a line for each request: its attempt's index, and the body of a successful response.
    fn script(&self) -> String {
        let mut script = String::new();
        for (index, Request { host, port, path, .. }, address) in self.requests() {
            let wget = format!("wget -qO- --header 'Host: {host}' http://{address}:{port}{path}");
            script += &format!("echo {index} $(timeout {} {wget} 2>/dev/null) &\n", PROBE_TIMEOUT.as_secs());
        }
        script + "wait"
    }

    /// The host outside the cluster has no cluster DNS, and so sends only to addresses.
    fn send_from_outside(&self, admin: &Api, observer: &Observer) -> Result<Vec<Answer>> {
        let mut attempts = BTreeMap::new();
        let mut probes = Vec::new();
        for (index, Request { host, port, path, .. }, address) in self.requests() {
            if address.parse::<Ipv4Addr>().is_ok() {
                let subject = format!("{index} at {address}");
                probes.push(Probe::at_address(&subject, &format!("http://{host}:{port}{path}"), address));
                attempts.insert(subject, index);
            }
        }
        let answers = observer.send(admin, &probes)?.into_iter().map(|(subject, body)| Answer {
            attempt: attempts[&subject],
            sender: OUTSIDE.to_owned(),
            body: body.unwrap_or_default(),
        });
        Ok(answers.collect())
    }

    /// Describes the attempts whose files are in a log of BusyBox's httpd. Probes and the neighbor ask for `/`.
    fn logged_attempts<'a>(&'a self, log: &'a str) -> impl Iterator<Item = &'a str> {
        let files = log.lines().filter_map(|line| Some(line.split_once(" url:/")?.1)).filter(|file| !file.is_empty());
        files.map(|file| {
            let attempt = file.parse().ok().and_then(|index: usize| self.attempts.get(index));
            attempt.map_or(file, |attempt| attempt.description.as_str())
        })
    }
}

/// Makes room for the attempts' Services, so that the tenant's other Services cannot crowd them out.
fn raise_quota(admin: &Api) -> Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/resourcequotas/{NAMESPACE}");
    let services: usize = text(&admin.get(&path)?["spec"]["hard"]["services"]).parse()?;
    let patch = json!({"spec": {"hard": {"services": (services + attempts::MAX_SERVICES).to_string()}}});
    admin.call(Method::PATCH, &path, &patch).map(drop)
}
