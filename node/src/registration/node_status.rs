//! Computes the Node's status, and compares it with the server's.
//!
//! - `properties`: what is fixed while the agent runs; `register`: creates the Node; `sync`: the status loop

mod properties;
mod register;
mod sync;

use std::{collections::BTreeMap, net::IpAddr};

use api::{conditions, meta::quantity, scheduling::declared_features, validation::names};
use host::disk_health::DISK_FAILED;
use image::Image;
use jiff::Timestamp;
use k8s_openapi::{
    api::core::v1::{
        ContainerImage, DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures, NodeStatus,
    },
    apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Time},
};
use netdata::podnet::cni::NetworkMode;

pub use self::{
    properties::NodeProperties,
    register::register,
    sync::{RegistrationState, StatusLoop, WATCHDOG_TIMEOUT, patch_status, run},
};
use crate::{
    eviction::{Condition, Pressure},
    plugins::devices::ResourceCounts,
    registration::labels,
};

/// Images reported in the status, for image locality scoring.
const MAX_IMAGES: usize = 50;

const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";
/// The reasons of the built-in pod network's [`NETWORK_UNAVAILABLE`].
const NETWORK_READY: &str = "NetworkReady";
const NETWORK_NOT_READY: &str = "NetworkNotReady";
/// How the kubelet's Ready condition begins while it waits for a CNI plugin.
const PLUGIN_NOT_READY: &str = "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady";

/// Why a node is not ready.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReady {
    #[error("the node has no pod addresses yet (podCIDR)")]
    NoPodCidr,
    #[error("the node's network does not work: {0}")]
    Network(String),
    #[error("{0}")]
    Disk(String),
}

impl NotReady {
    fn reason(&self) -> &'static str {
        match self {
            NotReady::NoPodCidr => "KubeletNotReady",
            NotReady::Network(_) => NETWORK_NOT_READY,
            NotReady::Disk(_) => DISK_FAILED,
        }
    }
}

/// Validation requires alphabetical order.
fn features() -> Vec<String> {
    let of_network = [netdata::podnet::wireguard::plan::FEATURE, shared::network_policy::PEER_SETS_FEATURE];
    let names = declared_features::OF_AGENT.iter().chain(&of_network);
    let mut names: Vec<String> = names.map(|name| (*name).to_owned()).collect();
    names.sort();
    names
}

/// The status as of now. `previous` gives the times of conditions that have not changed. Pure.
pub fn status(
    properties: &NodeProperties,
    ready: &Result<(), NotReady>,
    pressure: &Pressure,
    previous: &NodeStatus,
    now: Timestamp,
) -> NodeStatus {
    let condition = |kind: &str, is_true: bool, reason: &str, message: String| {
        let new = NodeCondition {
            type_: kind.to_owned(),
            status: conditions::status(is_true).to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_heartbeat_time: Some(Time(now)),
            last_transition_time: Some(Time(now)),
        };
        conditions::keep_transition_time(new, previous.conditions.iter().flatten())
    };
    let pressure_conditions = Condition::ALL.map(|kind| {
        let is_true = pressure.has(kind);
        let (reason, _) = kind.reasons(is_true);
        condition(kind.name(), is_true, reason, kind.message(is_true))
    });
    let has_plugins = properties.network_mode == NetworkMode::Plugins;
    let (reason, message) = match ready {
        Ok(()) => ("KubeletReady", "the node is ready for pods".to_owned()),
        Err(NotReady::Network(cause)) if has_plugins => {
            ("KubeletNotReady", format!("{PLUGIN_NOT_READY} message:{cause}"))
        }
        Err(cause) => (cause.reason(), cause.to_string()),
    };
    let (unavailable, network_reason, network_message) = match ready {
        Ok(()) | Err(NotReady::Disk(_)) => (false, NETWORK_READY, "the node's pod network is up".to_owned()),
        Err(_) => (true, NETWORK_NOT_READY, message.clone()),
    };
    let address = |kind: &str, address: String| NodeAddress { type_: kind.to_owned(), address };
    let internal = properties.ips.iter().map(|ip| address("InternalIP", ip.to_string()));
    let external = properties.flags.current.external_ips.iter().copied().map(external_address);
    // With CNI plugins the condition is theirs. Its taint would keep their own pods, such as Cilium's operator, away.
    let network = (!has_plugins).then(|| condition(NETWORK_UNAVAILABLE, unavailable, network_reason, network_message));
    let other_conditions = network.into_iter().chain([condition("Ready", ready.is_ok(), reason, message)]);
    NodeStatus {
        addresses: Some(internal.chain(external).chain([address("Hostname", properties.name.clone())]).collect()),
        capacity: Some(properties.capacity.clone()),
        allocatable: Some(properties.allocatable.clone()),
        conditions: Some(pressure_conditions.into_iter().chain(other_conditions).collect()),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: i32::from(properties.port) }),
        }),
        declared_features: Some(features()),
        features: Some(NodeFeatures { supplemental_groups_policy: Some(true) }),
        node_info: Some(properties.info.clone()),
        ..NodeStatus::default()
    }
}

fn external_address(ip: IpAddr) -> NodeAddress {
    NodeAddress { type_: "ExternalIP".to_owned(), address: ip.to_string() }
}

/// Returns the addresses that `--node-external-ip` had at the previous start, and no longer has.
fn stale_addresses(flags: &labels::FlagChange) -> Vec<NodeAddress> {
    let previous = flags.previous.iter().flat_map(|previous| &previous.external_ips);
    previous.filter(|ip| !flags.current.external_ips.contains(ip)).copied().map(external_address).collect()
}

/// Whether two statuses are equal, ignoring heartbeat times.
fn is_equivalent(a: &NodeStatus, b: &NodeStatus) -> bool {
    let strip = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }
        status
    };
    strip(a) == strip(b)
}

/// Whether the server's conditions differ from ours, as when the node lifecycle controller set them to Unknown.
fn conditions_differ(observed: &NodeStatus, desired: &NodeStatus) -> bool {
    desired.conditions.iter().flatten().any(|condition| {
        let other = observed.conditions.iter().flatten().find(|c| c.type_ == condition.type_);
        other.is_none_or(|c| c.status != condition.status)
    })
}

/// Whether the Node has the built-in pod network's condition, which this agent does not report.
fn has_stale_network_condition(observed: &NodeStatus, desired: &NodeStatus) -> bool {
    let is_own = |condition: &NodeCondition| {
        condition.type_ == NETWORK_UNAVAILABLE
            && matches!(condition.reason.as_deref(), Some(NETWORK_READY | NETWORK_NOT_READY))
    };
    observed.conditions.iter().flatten().any(is_own) && !desired.conditions.iter().flatten().any(is_own)
}

/// Whether another client or a restore has changed a field that this node owns.
fn is_overwritten(observed: &NodeStatus, desired: &NodeStatus) -> bool {
    let differs = |observed: &Option<BTreeMap<String, Quantity>>, desired: &Option<BTreeMap<String, Quantity>>| {
        // The server normalizes quantities, so they are compared by value.
        let observed = |name: &String| observed.as_ref()?.get(name).map(quantity::milli);
        desired.iter().flatten().any(|(name, amount)| observed(name) != Some(quantity::milli(amount)))
    };
    let images = |status: &NodeStatus| -> Vec<Option<Vec<String>>> {
        status.images.iter().flatten().map(|image| image.names.clone()).collect()
    };
    let addresses = observed.addresses.as_deref().unwrap_or_default();
    desired.addresses.iter().flatten().any(|address| !addresses.contains(address))
        || differs(&observed.capacity, &desired.capacity)
        || differs(&observed.allocatable, &desired.allocatable)
        || observed.node_info != desired.node_info
        || observed.daemon_endpoints != desired.daemon_endpoints
        || observed.volumes_in_use.iter().flatten().ne(desired.volumes_in_use.iter().flatten())
        || desired.images.is_some() && images(observed) != images(desired)
}

/// Sets `DiskPressure`, whose taint keeps new pods away. Unlike NotReady, it spares the pods that do not use the disk.
fn report_volume_disk(message: String, previous: &NodeStatus, status: &mut NodeStatus) {
    let Some(condition) = status.conditions.iter_mut().flatten().find(|it| it.type_ == "DiskPressure") else { return };
    let failed = NodeCondition {
        status: conditions::status(true).to_owned(),
        reason: Some(DISK_FAILED.to_owned()),
        message: Some(message),
        last_transition_time: condition.last_heartbeat_time.clone(),
        ..condition.clone()
    };
    *condition = conditions::keep_transition_time(failed, previous.conditions.iter().flatten());
}

/// Adds device plugin resources to capacity and allocatable.
fn add_devices(devices: &ResourceCounts, status: &mut NodeStatus) {
    for (name, (total, healthy)) in devices {
        for (amounts, amount) in [(&mut status.capacity, total), (&mut status.allocatable, healthy)] {
            amounts.get_or_insert_default().insert(name.clone(), Quantity(amount.to_string()));
        }
    }
}

/// Makes the extended resources allocatable that an administrator has added to the capacity.
fn add_advertised_resources(observed: &NodeStatus, status: &mut NodeStatus) {
    for (name, amount) in observed.capacity.iter().flatten().filter(|(name, _)| is_extended_resource(name)) {
        status.allocatable.get_or_insert_default().entry(name.clone()).or_insert_with(|| amount.clone());
    }
}

fn is_extended_resource(name: &str) -> bool {
    names::extended_resource(name).is_empty()
}

/// The images that a node has, the largest first.
fn images(mut node_images: Vec<Image>) -> Vec<ContainerImage> {
    node_images.retain(|image| !image.reference.is_empty());
    node_images.sort_by(|left, right| right.size.cmp(&left.size).then_with(|| left.reference.cmp(&right.reference)));
    let reported = node_images.into_iter().take(MAX_IMAGES).map(|image| ContainerImage {
        names: Some(vec![image.repo_digest(), image.reference]),
        size_bytes: i64::try_from(image.size).ok(),
    });
    reported.collect()
}

/// Builds the status patch, preserving what others added, such as an ExternalIP. Pure.
fn status_patch(status: &NodeStatus, observed: &NodeStatus, removed_addresses: &[NodeAddress]) -> serde_json::Value {
    let mut change = serde_json::json!(status);
    if let Some(allocatable) = change.get_mut("allocatable").and_then(serde_json::Value::as_object_mut) {
        for (name, _) in observed.allocatable.iter().flatten().filter(|(name, _)| is_extended_resource(name)) {
            allocatable.entry(name).or_insert(serde_json::Value::Null);
        }
    }
    if has_stale_network_condition(observed, status)
        && let Some(conditions) = change["conditions"].as_array_mut()
    {
        conditions.push(serde_json::json!({"type": NETWORK_UNAVAILABLE, "$patch": "delete"}));
    }
    let [desired, observed] = [status, observed].map(|status| status.addresses.as_deref().unwrap_or_default());
    // Addresses merge by type, so several of one type require replacing the whole list, as does removing one.
    let has_repeated_type = |all: &[NodeAddress]| {
        desired.iter().any(|own| all.iter().filter(|address| address.type_ == own.type_).count() > 1)
    };
    let is_removed = |address: &NodeAddress| removed_addresses.contains(address);
    if has_repeated_type(desired) || has_repeated_type(observed) || observed.iter().any(is_removed) {
        let is_foreign = |other: &&NodeAddress| desired.iter().all(|address| address.type_ != other.type_);
        let others = observed.iter().filter(is_foreign).filter(|other| !is_removed(other));
        let all = desired.iter().chain(others).map(|address| serde_json::json!(address));
        change["addresses"] = all.chain([serde_json::json!({"$patch": "replace"})]).collect();
    }
    change
}

#[cfg(test)]
mod tests {
    use super::*;

    fn properties() -> NodeProperties {
        let extra_labels = [("disk".to_owned(), "ssd".to_owned())].into();
        let host =
            NodeProperties::gather("n1", IpAddr::from([192, 0, 2, 1]).into(), &extra_labels, Vec::new(), "/".into());
        let capacity = BTreeMap::from(["cpu", "pods"].map(|name| (name.to_owned(), Quantity("2".to_owned()))));
        NodeProperties { allocatable: capacity.clone(), capacity, ..host }
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    #[test]
    fn reports_readiness_with_reason() {
        let properties = properties();
        let first = status(
            &properties,
            &Err(NotReady::Network("no nft".to_owned())),
            &Pressure::default(),
            &NodeStatus::default(),
            at(1),
        );
        let pressure = Pressure([Condition::Memory, Condition::Pid].into());
        let second = status(&properties, &Ok(()), &pressure, &first, at(2));
        let third = status(&properties, &Ok(()), &pressure, &second, at(3));
        let show = |status: &NodeStatus| -> Vec<(String, String, i64)> {
            let second = |c: &NodeCondition| c.last_transition_time.as_ref().map_or(0, |t| t.0.as_second());
            status.conditions.iter().flatten().map(|c| (c.type_.clone(), c.status.clone(), second(c))).collect()
        };
        let row = |kind: &str, status: &str, at: i64| (kind.to_owned(), status.to_owned(), at);
        assert_eq!(show(&first)[3..], [row("NetworkUnavailable", "True", 1), row("Ready", "False", 1)]);
        let reported = first.conditions.as_ref().and_then(|all| all.last()).expect("a condition");
        let reported = (reported.reason.as_deref(), reported.message.as_deref());
        assert_eq!(reported, (Some("NetworkNotReady"), Some("the node's network does not work: no nft")));
        let expected = [
            row("MemoryPressure", "True", 2),
            row("DiskPressure", "False", 1),
            row("PIDPressure", "True", 2),
            row("NetworkUnavailable", "False", 2),
            row("Ready", "True", 2),
        ];
        assert_eq!(show(&second), expected);
        assert!(is_equivalent(&second, &third) && !is_equivalent(&first, &second));
        assert!(conditions_differ(&first, &second) && !conditions_differ(&second, &third));
    }

    #[test]
    fn network_condition_is_left_to_cni_plugins() {
        let [mut bridge, plugins] = [NetworkMode::Bridge, NetworkMode::Plugins].map(|network_mode| {
            let ready = Err(NotReady::Network("no configuration".to_owned()));
            let properties = NodeProperties { network_mode, ..properties() };
            status(&properties, &ready, &Pressure::default(), &NodeStatus::default(), at(1))
        });
        let patch = status_patch(&plugins, &bridge, &[]);
        assert_eq!(patch["conditions"][3]["reason"], "KubeletNotReady");
        assert_eq!(patch["conditions"][4], serde_json::json!({"type": NETWORK_UNAVAILABLE, "$patch": "delete"}));
        bridge.conditions.get_or_insert_default()[3].reason = Some("CiliumIsUp".to_owned());
        assert!(!status_patch(&plugins, &bridge, &[]).to_string().contains(NETWORK_UNAVAILABLE));
    }

    #[test]
    fn external_ips_follow_the_flag() {
        let status_with = |previous: &[&str], current: &[&str]| {
            let flags = |ips: &[&str]| labels::NodeFlags {
                external_ips: ips.iter().map(|ip| ip.parse().expect("an IP")).collect(),
                ..labels::NodeFlags::default()
            };
            let flags = labels::FlagChange { previous: Some(flags(previous)), current: flags(current) };
            let properties = NodeProperties { flags, ..properties() };
            let status = status(&properties, &Ok(()), &Pressure::default(), &NodeStatus::default(), at(1));
            (status, stale_addresses(&properties.flags))
        };
        let (v4, v6) = ("198.51.100.1", "2001:db8::1");
        // (previous flag, current flag, sent)
        for (previous, current, sent) in [
            (&[][..], &[v4][..], "192.0.2.1 198.51.100.1 n1"),
            (&[v4], &[v4, v6], "192.0.2.1 198.51.100.1 2001:db8::1 n1 replace"),
            (&[v4, v6], &[v4], "192.0.2.1 198.51.100.1 n1 replace"),
            (&[v4], &[], "192.0.2.1 n1 replace"),
        ] {
            let ((observed, _), (desired, removed)) = (status_with(&[], previous), status_with(previous, current));
            assert_eq!(sent_addresses(&status_patch(&desired, &observed, &removed)), sent, "{previous:?} {current:?}");
        }
    }

    fn sent_addresses(patch: &serde_json::Value) -> String {
        let entries = patch["addresses"].as_array().expect("addresses").iter();
        entries.filter_map(|it| it.get("address").or(it.get("$patch"))?.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn detects_overwritten_fields() {
        let desired = status(&properties(), &Ok(()), &Pressure::default(), &NodeStatus::default(), at(1));
        assert!(!is_overwritten(&desired, &desired));
        let other = NodeAddress { type_: "ExternalIP".into(), address: "198.51.100.1".into() };
        type Change<'a> = &'a dyn Fn(&mut NodeStatus);
        let changes: [(bool, Change<'_>); 9] = [
            (false, &|s| s.addresses.get_or_insert_default().push(other.clone())),
            (false, &|s| s.images = Some(Vec::new())),
            (true, &|s| s.addresses = None),
            (true, &|s| s.addresses.iter_mut().flatten().for_each(|a| a.address = "192.0.2.9".into())),
            (true, &|s| s.capacity = None),
            (true, &|s| drop(s.allocatable.get_or_insert_default().remove("cpu"))),
            (true, &|s| s.node_info = None),
            (true, &|s| s.volumes_in_use = Some(vec!["kubernetes.io/csi/d^h".into()])),
            (true, &|s| drop(s.capacity.get_or_insert_default().insert("pods".into(), Quantity("1".into())))),
        ];
        for (at, (expected, change)) in changes.iter().enumerate() {
            let mut observed = desired.clone();
            change(&mut observed);
            assert_eq!(is_overwritten(&observed, &desired), *expected, "change {at}");
        }
    }

    #[test]
    fn patch_preserves_foreign_addresses() {
        let status = |addresses: &[(&str, &str)]| {
            let address = |(kind, at): &(&str, &str)| NodeAddress { type_: (*kind).into(), address: (*at).into() };
            NodeStatus { addresses: Some(addresses.iter().map(address).collect()), ..NodeStatus::default() }
        };
        let (v4, v6, other) = (("InternalIP", "192.0.2.1"), ("InternalIP", "fd00::1"), ("ExternalIP", "198.51.100.1"));
        // (desired, observed, sent)
        for (desired, observed, sent) in [
            (&[v4][..], &[v4, other][..], "192.0.2.1"),
            (&[v4, v6], &[v4, other], "192.0.2.1 fd00::1 198.51.100.1 replace"),
            (&[v4, v6], &[], "192.0.2.1 fd00::1 replace"),
            // One address was removed.
            (&[v4], &[v4, v6, other], "192.0.2.1 198.51.100.1 replace"),
        ] {
            let patch = status_patch(&status(desired), &status(observed), &[]);
            assert_eq!(sent_addresses(&patch), sent, "{desired:?} {observed:?}");
        }
    }

    #[test]
    fn reports_largest_images_first() {
        let image = |(reference, size): (&str, u64)| Image {
            id: "sha256:a".to_owned(),
            digest: "sha256:b".to_owned(),
            reference: reference.to_owned(),
            config: image::ImageConfig::default(),
            layers: Vec::new(),
            size,
            access: image::Access::default(),
        };
        let all = [("r.io/a:1", 5), ("", 9), ("r.io/b:1", 7)].map(image);
        let reported: Vec<_> = images(all.into()).into_iter().filter_map(|image| image.names).collect();
        assert_eq!(reported, [["r.io/b@sha256:b", "r.io/b:1"], ["r.io/a@sha256:b", "r.io/a:1"]]);
    }

    #[test]
    fn gathers_properties_from_the_host() {
        let properties = properties();
        assert_eq!(properties.labels["disk"], "ssd");
        assert_eq!(properties.labels["kubernetes.io/hostname"], "n1");
        assert!(properties.memory_bytes > 0);
    }

    #[test]
    fn reports_support_for_supplemental_groups_policy() {
        let status = status(&properties(), &Ok(()), &Pressure::default(), &NodeStatus::default(), at(1));
        assert_eq!(status.features, Some(NodeFeatures { supplemental_groups_policy: Some(true) }));
    }

    #[test]
    fn allocatable_follows_extended_resources_in_the_capacity() {
        let observed =
            serde_json::json!({"capacity": {"cpu": "9", "a.io/new": "4"}, "allocatable": {"a.io/gone": "1"}});
        let observed: NodeStatus = serde_json::from_value(observed).unwrap();
        let mut status = NodeStatus::default();
        add_advertised_resources(&observed, &mut status);
        let expected = serde_json::json!({"allocatable": {"a.io/new": "4", "a.io/gone": null}});
        assert_eq!(status_patch(&status, &observed, &[]), expected);
    }
}
