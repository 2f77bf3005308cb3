//! Checks that the kernel supports the pod network, by creating its interfaces and rules in a temporary network
//! namespace. A successful result is cached in [`reservations::DIR`] until the next boot.

mod host;
mod sample_rules;

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::{Path, PathBuf},
    thread,
};

use api::net::{
    cidr::Cidr,
    ip_family::{Family, HasIpFamily},
};
use nix::sched::{CloneFlags, unshare};
use rtnetlink::{LinkBridge, LinkMessageBuilder, LinkVeth, LinkVxlan};

pub use self::host::{HostFirewall, has_kubernetes_chains, host_firewalls, port_conflicts};
use crate::{
    dns::RedirectMode,
    error::{Error, Result},
    names::{self, Names},
    nft::{
        self,
        batch::{Batch, Table},
    },
    podnet::{antispoof, cni::NetworkMode, links::Links, reservations},
    proxy::{
        base_chains::{self, BaseChains},
        ruleset::Ruleset,
    },
};

/// The checks, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KernelFeature {
    Namespace,
    Interfaces,
    Rules,
    /// The rules that only some Services need, and their updates.
    ServiceRules,
    /// Without it, pods that a NetworkPolicy selects do not start.
    PolicyRules,
    /// Without it, pods could use each other's addresses, so they do not start.
    BridgeRules,
    /// Without it, only nodes on the same subnet can reach each other's pods.
    Tunnels,
}

/// Returns whether `nft` is installed.
pub fn has_nft() -> bool {
    nft::program().is_some()
}

/// Returns whether the same checks already passed since the last boot.
pub fn is_known_good(family: Family) -> bool {
    fs::read_to_string(cache_file(family))
        .is_ok_and(|saved_fingerprint| saved_fingerprint == ProbeObjects::new(family).fingerprint())
}

fn cache_file(family: Family) -> PathBuf {
    Path::new(reservations::DIR).join(match family {
        Family::V4 => "tried",
        Family::V6 => "tried-ipv6",
    })
}

/// Runs all checks for an IP family. Stops early if no network namespace can be created.
pub fn check_kernel(family: Family) -> Vec<(KernelFeature, Result<()>)> {
    let results = check_in_temp_netns(family);
    if results.iter().all(|(_, result)| result.is_ok()) {
        // If the result cannot be saved, the next start repeats the checks.
        let _ = fs::create_dir_all(reservations::DIR)
            .and_then(|()| fs::write(cache_file(family), ProbeObjects::new(family).fingerprint()));
    }
    results
}

fn check_in_temp_netns(family: Family) -> Vec<(KernelFeature, Result<()>)> {
    // Use a throwaway thread, since it stays in the new namespace.
    let probe_thread = thread::Builder::new().name("preflight".into()).spawn(move || {
        let isolated_runtime = unshare(CloneFlags::CLONE_NEWNET)
            .map_err(|errno| Error::system("create", "a network namespace")(errno.into()))
            .and_then(|()| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.map_err(Error::system("start", "a runtime"))
            });
        match isolated_runtime {
            Err(error) => vec![(KernelFeature::Namespace, Err(error))],
            Ok(runtime) => runtime.block_on(probe_features(family)),
        }
    });
    let joined = probe_thread.map(thread::JoinHandle::join);
    let thread_error = Error::Thread { task: "checks kernel features" };
    joined.ok().and_then(thread::Result::ok).unwrap_or_else(|| vec![(KernelFeature::Namespace, Err(thread_error))])
}

/// The objects that the checks create.
struct ProbeObjects {
    names: Names,
    /// The cluster CIDR.
    cluster: Cidr,
    rules: String,
    /// Replaces the table of `rules`.
    service_rules: String,
    /// A change of `service_rules`.
    update: Batch,
    policy_rules: String,
    bridge_rules: String,
}

impl ProbeObjects {
    fn new(family: Family) -> ProbeObjects {
        let names = Names::new("00000000");
        let (cluster, services): (IpAddr, IpAddr) = match family {
            Family::V4 => (Ipv4Addr::new(10, 244, 0, 0).into(), Ipv4Addr::new(10, 96, 0, 0).into()),
            Family::V6 => {
                let network = |number| Ipv6Addr::new(0xfd00, 0x10, number, 0, 0, 0, 0, 0).into();
                (network(0x244), network(0x96))
            }
        };
        let service_cidr = range(services, family.bits() - 16);
        let base = BaseChains {
            names: names.clone(),
            cluster_cidr: range(cluster, family.node_prefix_len() - 8),
            service_cidr,
            cluster_dns: service_cidr.nth(10).unwrap_or(services),
            // The fallback, which is all that a node requires.
            dns_redirect: RedirectMode::Dnat,
            network_mode: NetworkMode::Bridge,
            disabled: Default::default(),
            node_port_addresses: Default::default(),
            routed_clients: Vec::new(),
            local_only: None,
        };
        // A minimal podCIDR suffices to test the rule types.
        let pod_cidr = range(cluster, family.bits() - 2);
        let mut ruleset = Ruleset::default();
        ruleset.apply([sample_rules::service(&base, 1)]);
        ProbeObjects {
            cluster: base.cluster_cidr,
            rules: base_chains::replace(&base, &Ruleset::default()).collect(),
            service_rules: base_chains::replace(&base, &ruleset).collect(),
            update: ruleset.apply([sample_rules::service(&base, 2)]).batch,
            policy_rules: sample_rules::policies(&base),
            bridge_rules: antispoof::replace(&names, pod_cidr.into(), &[]),
            names,
        }
    }

    /// Identifies these checks on this boot.
    fn fingerprint(&self) -> String {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        [&*boot, &*self.service_rules, &*self.policy_rules, &*self.bridge_rules].concat()
    }
}

async fn probe_features(family: Family) -> Vec<(KernelFeature, Result<()>)> {
    let ProbeObjects { names, cluster, rules, service_rules, update, policy_rules, bridge_rules } =
        ProbeObjects::new(family);
    // Each nft run takes about 10 ms, so test the tables separately only after a failure.
    let are_all_accepted = nft::apply_text(&format!("{service_rules}{policy_rules}{bridge_rules}")).await.is_ok();
    let apply = async |script: &str| if are_all_accepted { Ok(()) } else { nft::apply_text(script).await };
    let rules = apply(&rules).await;
    let service_rules = match apply(&service_rules).await {
        // Updates are sent as JSON, which nft can be built without.
        Ok(()) => nft::apply(&[(Table { family, name: &names.table }, update)]).await,
        rejected => rejected,
    };
    vec![
        (KernelFeature::Namespace, Ok(())),
        (KernelFeature::Interfaces, probe_interfaces(&names).await),
        (KernelFeature::Rules, rules),
        (KernelFeature::ServiceRules, service_rules),
        (KernelFeature::PolicyRules, apply(&policy_rules).await),
        (KernelFeature::BridgeRules, apply(&bridge_rules).await),
        (KernelFeature::Tunnels, probe_tunnel(&names, cluster).await),
    ]
}

async fn probe_interfaces(names: &Names) -> Result<()> {
    let links = Links::open()?;
    let bridge = LinkBridge::new(&names.bridge).build();
    links.handle.link().add(bridge).execute().await.map_err(Error::netlink("create", "a bridge"))?;
    let pair = LinkVeth::new("mk8left", "mk8right").build();
    links.handle.link().add(pair).execute().await.map_err(Error::netlink("create", "a veth pair"))
}

async fn probe_tunnel(names: &Names, cluster: Cidr) -> Result<()> {
    let links = Links::open()?;
    let family = cluster.family();
    let device: LinkMessageBuilder<LinkVxlan> = LinkVxlan::new(names.vxlan(family), names::vni(cluster));
    let device = match family.loopback() {
        IpAddr::V4(ip) => device.local(ip),
        IpAddr::V6(ip) => device.local6(ip),
    };
    let added = links.handle.link().add(device.port(8472).build()).execute().await;
    added.map_err(Error::netlink("create", names.vxlan(family)))
}

fn range(base: IpAddr, prefix: u8) -> Cidr {
    // The prefixes are valid constants.
    Cidr::containing(base, prefix).unwrap_or_else(|| unreachable!("{base:?}/{prefix} is a range"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_have_each_form_of_rule() {
        for family in [Family::V4, Family::V6] {
            let probe = ProbeObjects::new(family);
            for form in ["numgen random mod 2 vmap", "numgen random mod 2 map", "saddr !=", "update @", " map @"] {
                assert!(probe.service_rules.contains(form), "{form}: {}", probe.service_rules);
            }
            assert!(probe.policy_rules.contains("inet_service; flags interval"), "{}", probe.policy_rules);
            let update = [(Table { family, name: "check" }, probe.update)];
            assert!(nft::json::encode(&update).is_some_and(|json| !json.objects.is_empty()));
            for (feature, result) in check_in_temp_netns(family) {
                assert!(result.is_ok(), "{feature:?}: {result:?}");
            }
        }
    }
}
