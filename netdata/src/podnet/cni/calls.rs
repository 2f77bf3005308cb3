//! Builds CNI plugin invocations and parses their results. Pure.
//!
//! Capabilities follow <https://www.cni.dev/docs/conventions/>.

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use api::net::{
    cidr::Cidr,
    ip_family::{Dual, Family},
};
use client::object;
use k8s_openapi::api::core::v1::{ContainerPort, Pod};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::network::{Network, Plugin, Version};
use crate::{
    error::{Error, Result},
    podnet::{bandwidth::Bandwidth, host_ports, links::POD_LINK},
};

pub const PORT_MAPPINGS: &str = "portMappings";
const BANDWIDTH: &str = "bandwidth";
const IP_RANGES: &str = "ipRanges";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    Add,
    Check,
    Del,
    Gc,
}

impl Verb {
    pub fn name(self) -> &'static str {
        match self {
            Verb::Add => "ADD",
            Verb::Check => "CHECK",
            Verb::Del => "DEL",
            Verb::Gc => "GC",
        }
    }
}

/// One run of a plugin.
#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub verb: Verb,
    pub program: String,
    /// In addition to `CNI_COMMAND` and `CNI_PATH`.
    pub environment: Vec<(&'static str, String)>,
    pub input: Value,
}

/// A pod's attachment to a network. Holds everything that DEL needs, even if the pod or configuration has changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attachment {
    pub network: Network,
    /// Plugin directories.
    pub bin: Vec<PathBuf>,
    /// Also the container ID, since a pod has one sandbox at a time.
    pub uid: String,
    pub namespace: String,
    pub name: String,
    /// `None` if the namespace no longer exists.
    pub netns: Option<PathBuf>,
    /// `runtimeConfig` values by capability.
    pub arguments: Map<String, Value>,
    /// The last plugin's result; `None` until ADD succeeds.
    pub result: Option<Value>,
}

impl Attachment {
    /// `ranges` are the node's podCIDRs.
    pub fn new(
        network: Network,
        bin: &[PathBuf],
        pod: &Pod,
        netns: &Path,
        ranges: Option<Dual<Cidr>>,
    ) -> Result<Attachment> {
        if ranges.is_none() && network.has_capability(IP_RANGES) {
            return Err(Error::Cni("the node has no podCIDR yet, which its CNI plugins require".to_owned()));
        }
        let ports: Vec<Value> = pod.spec.iter().flat_map(host_ports::ports).filter_map(port_mapping).collect();
        let arguments = [
            (PORT_MAPPINGS, (!ports.is_empty()).then(|| ports.into())),
            (BANDWIDTH, bandwidth_limits(Bandwidth::of(pod)?)),
            (
                IP_RANGES,
                ranges.map(|entries| entries.iter().map(|range| json!([{"subnet": range.to_string()}])).collect()),
            ),
        ];
        let arguments = arguments.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
        Ok(Attachment {
            network,
            bin: bin.to_vec(),
            uid: object::uid(pod).to_owned(),
            namespace: object::namespace(pod).to_owned(),
            name: object::name(pod).to_owned(),
            netns: Some(netns.to_owned()),
            arguments: arguments.collect(),
            result: None,
        })
    }

    /// Builds a plugin's ADD call, given the previous plugin's result.
    pub fn add(&self, plugin: &Plugin, prev_result: Option<&Value>) -> Call {
        self.call(Verb::Add, plugin, prev_result)
    }

    pub fn check(&self) -> Vec<Call> {
        let is_checked = self.network.version >= Version::V040 && !self.network.disable_check;
        let plugins = self.network.plugins.iter().filter(|_| is_checked);
        plugins.map(|plugin| self.call(Verb::Check, plugin, self.result.as_ref())).collect()
    }

    pub fn del(&self) -> Vec<Call> {
        let result = self.result.as_ref().filter(|_| self.network.version >= Version::V040);
        self.network.plugins.iter().rev().map(|plugin| self.call(Verb::Del, plugin, result)).collect()
    }

    fn call(&self, verb: Verb, plugin: &Plugin, result: Option<&Value>) -> Call {
        let Attachment { uid, namespace, name, .. } = self;
        let mut call = base_call(verb, &self.network, plugin);
        let supported = self.arguments.iter().filter(|(capability, _)| plugin.has_capability(capability));
        for (capability, argument) in supported {
            call.input["runtimeConfig"][capability] = argument.clone();
        }
        if let Some(result) = result {
            call.input["prevResult"] = result.clone();
        }
        let cni_args = format!(
            "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_INFRA_CONTAINER_ID={uid};K8S_POD_UID={uid}"
        );
        call.environment = vec![
            ("CNI_CONTAINERID", uid.clone()),
            ("CNI_NETNS", self.netns.as_ref().map_or_else(String::new, |netns| netns.display().to_string())),
            ("CNI_IFNAME", POD_LINK.to_owned()),
            ("CNI_ARGS", cni_args),
        ];
        call
    }
}

/// Builds the GC calls that release everything except `attachments`.
pub fn gc(network: &Network, attachments: &[Attachment]) -> Vec<Call> {
    let valid = attachments.iter().filter(|attachment| attachment.network.name == network.name);
    let valid: Value = valid.map(|attachment| json!({"containerID": attachment.uid, "ifname": POD_LINK})).collect();
    let call = |plugin| {
        let mut call = base_call(Verb::Gc, network, plugin);
        call.input["cni.dev/valid-attachments"] = valid.clone();
        call
    };
    network.plugins.iter().map(call).collect()
}

/// Returns the pod's first IP of each family in a result.
pub fn addresses(result: &Value, families: impl Iterator<Item = Family>) -> Option<Dual<IpAddr>> {
    let pod_ip = |entry: &Value| -> Option<IpAddr> {
        // An address that names no interface is the pod's.
        let interface = entry["interface"].as_u64().and_then(|n| result["interfaces"].get(usize::try_from(n).ok()?));
        let is_pod_interface = interface.is_none_or(|interface| interface["name"] == POD_LINK);
        entry["address"].as_str().filter(|_| is_pod_interface)?.split('/').next()?.parse().ok()
    };
    let entries: Vec<IpAddr> = result["ips"].as_array()?.iter().filter_map(pod_ip).collect();
    Dual::from_values(families.filter_map(|family| entries.iter().copied().find(|ip| Family::of(*ip) == family)))
}

/// Returns the host-side interfaces in a result.
pub fn host_interfaces(result: &Value) -> impl Iterator<Item = &str> {
    let entries = result["interfaces"].as_array().into_iter().flatten();
    entries.filter(|it| it["sandbox"].as_str().is_none_or(str::is_empty)).filter_map(|it| it["name"].as_str())
}

/// Parses the error that a plugin printed.
pub fn parse_error(output: &[u8]) -> Option<String> {
    let error: Value = serde_json::from_slice(output).ok()?;
    let details = error["details"].as_str().filter(|details| !details.is_empty());
    let details = details.map_or_else(String::new, |details| format!(": {details}"));
    Some(format!("{}{details} (code {})", error["msg"].as_str()?, error["code"]))
}

/// Builds the fields common to all calls.
fn base_call(verb: Verb, network: &Network, plugin: &Plugin) -> Call {
    let mut input = plugin.extra.clone();
    // Only the runtime may set these.
    input.retain(|field, _| !["runtimeConfig", "prevResult"].contains(&field.as_str()));
    let mut input = Value::Object(input);
    input["type"] = json!(plugin.program);
    input["name"] = json!(network.name);
    input["cniVersion"] = json!(network.version);
    Call { verb, program: plugin.program.clone(), environment: Vec::new(), input }
}

fn port_mapping(port: &ContainerPort) -> Option<Value> {
    Some(json!({
        "hostPort": port.host_port.filter(|port| *port > 0)?,
        "containerPort": port.container_port,
        "protocol": port.protocol.as_deref().unwrap_or("TCP").to_lowercase(),
        "hostIP": port.host_ip.as_deref().unwrap_or_default(),
    }))
}

/// Builds the `bandwidth` capability. Bursts are in bits too.
fn bandwidth_limits(Bandwidth { ingress, egress }: Bandwidth) -> Option<Value> {
    let mut limits = None;
    for (direction, rate) in [("ingress", ingress), ("egress", egress)] {
        let Some(rate) = rate else { continue };
        let limits = limits.get_or_insert(Value::Null);
        limits[format!("{direction}Rate")] = rate.bits_per_second.into();
        limits[format!("{direction}Burst")] = (u64::from(rate.burst_bytes()) * 8).into();
    }
    limits
}
